# Three kvfs nodes, a mount, and a proxy for Redis clients. An application adds the following for the mount; see
# docs/operating/containers.md.
#
#     volumes: ["kvfs:/data:nocopy"]
#     depends_on: {kvfs-mount: {condition: service_healthy}}
name: kvfs

x-common: &common
  image: kvfs
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  environment: {KV_CONFIG: /client/client.conf}
  stop_grace_period: 30s

x-probe: &probe {interval: 2s, timeout: 5s, start_period: 10m}

x-node: &node
  <<: *common
  user: "7400:7400"
  # The root is read-only, and `kv dump -` needs a temporary file for a point-in-time copy.
  environment: {KV_CONFIG: /client/client.conf, TMPDIR: /data}
  command: kvcored --config /server/kvcored.conf --members kvfs-1,kvfs-2,kvfs-3 --dir /data
  depends_on: {kvfs-init: {condition: service_completed_successfully}}
  healthcheck:
    <<: *probe
    test: for port in 7400 27400; do kv -s kv://127.0.0.1:$$port --password-file /client/password ready || exit 1; done

x-fuse: &fuse
  <<: *common
  # All daemons of a mount need the same PID namespace, and they inspect the processes that call them.
  pid: host
  cap_add: [SYS_ADMIN, SYS_PTRACE, DAC_READ_SEARCH]
  security_opt: ["apparmor=unconfined"]
  working_dir: /kvfs/${COMPOSE_PROJECT_NAME}

# Create this directory before the first start.
x-host-directory: &host-directory /var/lib/kvfs-compose:/kvfs:rshared

services:
  # Gives new volumes to the nodes' user. The first run also generates the password and the certificate.
  kvfs-init:
    <<: *common
    restart: "no"
    network_mode: none
    cap_add: [CHOWN]
    environment: {TLS: "${KVFS_TLS:-}"}
    volumes: ["kvfs-client:/client", "kvfs-server:/server", "kvfs-1:/data/1", "kvfs-2:/data/2", "kvfs-3:/data/3"]
    command:
      - sh
      - -euc
      - |
        case $$TLS in yes | no | '') ;; *) echo 'KVFS_TLS must be yes or no' >&2; exit 1 ;; esac
        chown 7400:7400 /data/*
        if [ -s /server/tls ]; then
            case $$TLS in '' | "$$(cat /server/tls)") exit ;; esac
            echo 'KVFS_TLS cannot change after the first start' >&2
            exit 1
        fi
        rm -f /client/* /server/*
        umask 077
        openssl rand -hex 32 >/client/password
        shared='password-file = /client/password' scheme=kv
        if [ "$$TLS" = yes ]; then
            openssl req -x509 -newkey ec -pkeyopt group:P-256 -noenc -days 3650 -subj /CN=kvfs \
                -addext subjectAltName=DNS:kvfs-1,DNS:kvfs-2,DNS:kvfs-3,DNS:kvfs-redis \
                -keyout /server/node.key -out /client/node.pem
            printf '%s = %s\n' tls-cert-file /client/node.pem tls-key-file /server/node.key tls-auth-clients no \
                >/server/kvcored.conf
            shared="$$shared
        tls-ca-cert-file = /client/node.pem" scheme=kvs
        fi
        echo "$$shared" >>/server/kvcored.conf
        printf '%s\n' "store = \"$$scheme://kvfs-1,kvfs-2,kvfs-3\"" "$$shared" >/client/client.conf
        sync /client/* /server/*
        chown 7400:7400 /client/* /server/*
        echo "$${TLS:-no}" >/server/tls

  kvfs-1:
    <<: *node
    volumes: ["kvfs-client:/client:ro", "kvfs-server:/server:ro", "kvfs-1:/data"]
  kvfs-2:
    <<: *node
    volumes: ["kvfs-client:/client:ro", "kvfs-server:/server:ro", "kvfs-2:/data"]
  kvfs-3:
    <<: *node
    volumes: ["kvfs-client:/client:ro", "kvfs-server:/server:ro", "kvfs-3:/data"]

  # Redis clients connect to kvfs-redis:6379. The proxy has the nodes' password, and with TLS their certificate.
  kvfs-redis:
    <<: *common
    user: "7400:7400"
    volumes: ["kvfs-client:/client:ro", "kvfs-server:/server:ro"]
    command:
      - sh
      - -euc
      - |
        store=$$(sed -n 's/^store = "\(.*\)"/\1/p' /client/client.conf)
        exec kvproxy --config /server/kvcored.conf --listen 0.0.0.0:6379 "$$store"
    depends_on:
      kvfs-1: {condition: service_healthy}
      kvfs-2: {condition: service_healthy}
      kvfs-3: {condition: service_healthy}
    healthcheck:
      <<: *probe
      test: kv -s kv://127.0.0.1:6379 --password-file /client/password ready

  # Holds the mount while kvfs-mount restarts. Its image has a separate tag, so that an upgrade does not replace it.
  # The link `store` resolves only while the store is mounted.
  #
  # `stop` and `down` stop kvfs-mount first, and the keeper then unmounts. `restart` stops the keeper first, while the
  # daemon has its lock. The keeper is then killed, so that the daemon keeps the mount and gives it to the next keeper.
  kvfs-keeper:
    <<: *fuse
    image: kvfs:keeper
    network_mode: none
    volumes: [*host-directory]
    command:
      - sh
      - -c
      - |
        chmod 700 .; { mkdir mnt; ln -sT mnt/.kvfs/.. store; } 2>/dev/null
        kvfs --keeper keeper.sock &
        trap 'if flock --nonblock 9 9>>daemons.lock; then kill $$!; else kill -KILL $$!; fi' TERM
        wait $$! || wait $$!
    # The first check follows after the interval, in which a running daemon connects to the new keeper.
    healthcheck:
      <<: *probe
      test: [CMD, test, -S, keeper.sock]

  kvfs-mount:
    <<: *fuse
    devices: [/dev/fuse]
    volumes: [*host-directory, "kvfs-client:/client:ro"]
    command: >-
      sh -ec 'exec 9>>daemons.lock; flock --shared 9; exec "$$@"' sh
      kvfs -f mnt -o keeper=keeper.sock,timeo=60,${KVFS_MOUNT_OPTIONS:-umask=000}
    depends_on:
      kvfs-keeper: {condition: service_healthy, restart: true}
      kvfs-1: {condition: service_healthy}
      kvfs-2: {condition: service_healthy}
      kvfs-3: {condition: service_healthy}
    healthcheck:
      <<: *probe
      test: [CMD, test, -d, store]

volumes:
  kvfs:
    driver_opts: {type: none, o: bind, device: "/var/lib/kvfs-compose/${COMPOSE_PROJECT_NAME}/store"}
  kvfs-client:
  kvfs-server:
  kvfs-1:
  kvfs-2:
  kvfs-3:
