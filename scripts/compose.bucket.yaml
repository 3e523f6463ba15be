# Makes the store of compose.yaml a cache that keeps most files in S3; see docs/operating/containers.md.
#
#     include: [{path: [kvfs/scripts/compose.yaml, kvfs/scripts/compose.bucket.yaml]}]
x-node: &node
  command: >-
    kvcored --config /server/kvcored.conf --members kvfs-1,kvfs-2,kvfs-3 --dir /data
    --maxmemory "${KVFS_MAXMEMORY:?set it to the memory of each node, such as 4gb}" --maxmemory-policy allkeys-lru
    --bucket "${KVFS_BUCKET:?set it to s3://BUCKET/PREFIX}"
    --max-size "${KVFS_MAX_SIZE:?set it to the size of the whole cache, such as 200gb}"
    --s3-credentials /s3/credentials ${KVFS_S3_OPTIONS:-}
  # A mount of the file alone would keep showing the old key after an editor has replaced it.
  volumes:
    - type: bind
      source: ${KVFS_S3_DIR:?set it to the absolute path of a directory with the file credentials}
      target: /s3
      read_only: true
      bind: {create_host_path: false}

services:
  kvfs-1: *node
  kvfs-2: *node
  kvfs-3: *node
