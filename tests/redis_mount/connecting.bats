#!/usr/bin/env bats
# A wrong address or TLS setting fails the mount and kv with its cause. A server that is down does not fail the mount.

load ../lib/common
load ../lib/expect
load ../lib/redis_servers

setup() {
    setup_kvfs
    is_long
    needs_mount
    REDIS_IP=127.0.0.1
    prepare_redis
    start_server
    cd "$T"
    mkdir mnt
}

make_certificate() {
    openssl req -x509 -newkey ed25519 -noenc -keyout "$1.key" -out "$1.pem" -subj "/CN=$1" "${@:2}" 2>/dev/null
}

# start_tls_redis ARGUMENT...: starts the server a with server.pem. Its TLS port has the name tls.
start_tls_redis() {
    reserve_redis_port tls
    start_redis a --tls-port "${REDIS_PORTS[tls]}" --tls-cert-file "$T/server.pem" --tls-key-file "$T/server.key" \
        --tls-ca-cert-file "$T/server.pem" "$@"
    is OK redis_at a set k value
}

# start_proxy SCRIPT ARGUMENT...: starts or replaces the proxy, and sets PROXY to its address.
start_proxy() {
    [ -z "${PROXY:-}" ] || kill_redis proxy
    rm -f proxy.address
    /usr/bin/python3 -S "$BATS_TEST_DIRNAME/$1" "${@:2}" >proxy.address 3>&- &
    REDIS_PID["proxy"]=$!
    wait_until test -s proxy.address
    PROXY=$(<proxy.address)
}

mount_fails() {
    exits 1 "$1" kvfs "${@:2}" "$T/mnt"
    fails is_mounted "$T/mnt"
}

# redis_fails PATTERN URL and store_fails PATTERN URL check both the mount and kv.
redis_fails() {
    mount_fails "$@"
    exits 4 "$1" kv import "$2"
}

store_fails() {
    mount_fails "$@"
    exits 4 "$1" kv -s "$2" get k
}

mount_waits() {
    mount_kvfs "$1" "$T/mnt"
    grep -q 'warning: .*requests wait for it' kvfs.log
    umount_kvfs "$T/mnt"
}

@test "a certificate without a name needs an option, which still checks the CA" {
    make_certificate server
    make_certificate other
    start_tls_redis --tls-auth-clients no
    local url
    url=rediss://$(redis_address tls)
    mount_fails 'no subjectAltName.*tls-skip-name-check' -o tls-ca-cert-file=server.pem "$url"
    exits 4 'no subjectAltName.*--redis-skip-name-check' kv import --redis-ca-cert-file server.pem "$url"
    mount_fails 'unknown authority' -o tls-skip-name-check,tls-ca-cert-file=other.pem "$url"
    exits 4 'unknown authority' kv import --redis-skip-name-check --redis-ca-cert-file other.pem "$url"
    exits 4 "needs the server's CA" kv import --redis-skip-name-check "$url"
    exits 2 'tls-skip-name-check' kvfs -o tls-skip-name-check "kvs://$(redis_address tls)" "$T/mnt"

    exits 0 '^1 copied' kv import --redis-skip-name-check --redis-ca-cert-file server.pem "$url"
    mount_kvfs "$url" "$T/mnt" -o tls-skip-name-check,tls-ca-cert-file=server.pem
    is value cat mnt/k
}

@test "a missing or foreign client certificate fails with TLS 1.2 and 1.3" {
    make_certificate server -addext subjectAltName=IP:127.0.0.1
    make_certificate other
    start_tls_redis
    export KV_TLS_CA_CERT_FILE=$T/server.pem
    local version url
    url=rediss://$(redis_address tls)
    for version in TLSv1.2 TLSv1.3; do
        is OK redis_at a config set tls-protocols $version
        redis_fails 'without a certificate|requires a client certificate' "$url"
        mount_fails 'refuses.*certificate' -o tls-cert-file=other.pem,tls-key-file=other.key "$url"
    done
}

@test "TLS to a plain port fails, and so does the reverse" {
    make_certificate server -addext subjectAltName=IP:127.0.0.1
    start_tls_redis --tls-auth-clients no
    redis_fails 'requires TLS.*rediss://' "redis://$(redis_address tls)"
    redis_fails 'does not use TLS' "rediss://$(redis_address a)"
    is OK redis_at a config set requirepass secret
    mount_fails 'does not use TLS' "rediss://:secret@$(redis_address a)"
}

@test "the address of a store fails if it leads to a Redis" {
    make_certificate server -addext subjectAltName=IP:127.0.0.1
    start_tls_redis --tls-auth-clients no
    export KV_TLS_CA_CERT_FILE=$T/server.pem
    store_fails 'is a Redis.* redis://' "kv://$(redis_address a)"
    store_fails 'requires TLS' "kv://$(redis_address tls)"
    mount_fails 'is a Redis.* rediss://' "kvs://$(redis_address tls)"
    mount_fails 'is a Redis.* redis://' "kvs://$(redis_address a)"
    is OK redis_at a config set requirepass secret
    mount_fails 'is a Redis.* redis.unix://' "kv+unix://$T/a.sock"
}

@test "twemproxy is reported as a proxy" {
    command -v nutcracker >/dev/null || skip "there is no nutcracker: run scripts/install long"
    start_redis a
    reserve_redis_port proxy
    reserve_redis_port stats
    printf '%s\n' pool: "  listen: $(redis_address proxy)" '  redis: true' '  servers:' "   - $(redis_address a):1" >pool.yml
    nutcracker -c pool.yml -a "$REDIS_IP" -s "${REDIS_PORTS[stats]}" -o proxy.log 3>&- &
    REDIS_PID["proxy"]=$!
    wait_until redis-cli -h "$REDIS_IP" -p "${REDIS_PORTS[proxy]}" ping
    redis_fails 'proxy such as twemproxy' "redis://$(redis_address proxy)"
    mount_fails 'does not use TLS' "rediss://$(redis_address proxy)"
}

@test "a proxy fails if it lacks only SCAN, whether it replies or closes the connection" {
    start_proxy closing_proxy.py closes-at-scan
    redis_fails 'SCAN.*proxy' "redis://$PROXY"
    start_proxy closing_proxy.py rejects-scan
    redis_fails 'lacks SCAN.*proxy' "redis://$PROXY"
}

@test "a mount waits for a server that is stopped, or down behind a port forwarder" {
    local scheme
    start_proxy closing_proxy.py closes-at-once
    for scheme in redis rediss kv kvs; do mount_waits "$scheme://$PROXY"; done
    exits 3 'closed the connection' kv import "redis://$PROXY"
    start_redis a
    freeze_redis a
    mount_waits "rediss://$(redis_address a)"
    kill -STOP "$SERVER_PID"
    mount_kvfs "$KV_STORE" "$T/mnt"
    kill -CONT "$SERVER_PID"
    echo value >mnt/k
    is value kv get k
}

@test "a store works behind a balancer that closes every other connection" {
    make_certificate server -addext subjectAltName=IP:127.0.0.1
    local port scheme
    port=$(reserve_ports 127.0.0.1)
    stop_server
    start_server --listen "127.0.0.1:$port" --tls-cert-file server.pem --tls-key-file server.key
    kv set k value
    for scheme in kv kvs; do
        [ $scheme = kv ] || export KV_TLS_CA_CERT_FILE=$T/server.pem
        start_proxy balancer.py alternate "$port"
        is value kv -s "$scheme://$PROXY" get k
        start_proxy balancer.py alternate "$port"
        mount_kvfs "$scheme://$PROXY" "$T/mnt"
        is value cat mnt/k
        umount_kvfs "$T/mnt"
    done
}

@test "a stalled store gets no plaintext connection" {
    make_certificate server -days 365 -addext subjectAltName=IP:127.0.0.1
    local port
    port=$(reserve_ports 127.0.0.1)
    stop_server
    start_server --listen "127.0.0.1:$port" --tls-cert-file server.pem --tls-key-file server.key \
        --tls-plaintext nowhere
    export KV_TLS_CA_CERT_FILE=$T/server.pem
    kill -STOP "$SERVER_PID"
    exits 3 '' kv -s "kvs://127.0.0.1:$port" --timeout 1s get k
    kill -CONT "$SERVER_PID"
    exits 1 '' kv -s "kvs://127.0.0.1:$port" get k
    fails grep -E 'plaintext|warning' server.log
}

@test "a Redis is mounted behind a balancer that closes every other connection" {
    start_redis a
    is OK redis_at a set k value
    start_proxy balancer.py alternate "${REDIS_PORTS[a]}"
    mount_kvfs "redis://$PROXY" "$T/mnt"
    is value cat mnt/k
}

@test "a Redis that closes idle connections is not reported as a proxy" {
    start_redis a --timeout 1
    is OK redis_at a set k value
    start_proxy balancer.py once "${REDIS_PORTS[a]}"
    mount_kvfs "redis://$PROXY" "$T/mnt"
    is value cat mnt/k
}

# The fastest of several attempts counts, because the machine may be busy.
mounts_within_2_s() {
    local begin_us=${EPOCHREALTIME/[.,]/} elapsed_us
    mount_kvfs "$KV_STORE" "$T/mnt"
    elapsed_us=$((${EPOCHREALTIME/[.,]/} - begin_us))
    umount_kvfs "$T/mnt"
    ((elapsed_us < 2000000))
}

@test "the probe does not delay the mount of a stopped store" {
    local status=0
    kill -STOP "$SERVER_PID"
    mounts_within_2_s || mounts_within_2_s || mounts_within_2_s || status=$?
    kill -CONT "$SERVER_PID"
    [ $status -eq 0 ]
}
