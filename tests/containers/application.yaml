include: [../../scripts/compose.yaml]
services:
  writer:
    image: kvfs:1
    command: writer
    user: "1000:1000"
    cap_drop: [ALL]
    volumes: ["kvfs:/data:nocopy"]
    depends_on: {kvfs-mount: {condition: service_healthy}}
