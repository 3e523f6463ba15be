# Servers that listen on both IPv4 and IPv6.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() {
    grep -qsE '^0{31}1 ' /proc/net/if_inet6 || skip "this machine has no IPv6 loopback address"
    setup_nodes
    cd "$T"
    echo secret >password
    export KV_PASSWORD=secret
}

teardown() {
    cd /
    [ -z "${T:-}" ] || teardown_nodes
}

# start_daemon NAME PROGRAM ARGUMENT...: starts a server and waits until it is ready. Records 127.0.0.1 and its first
# port as its address.
start_daemon() {
    : >"$1.out"
    "${@:2}" >"$1.out" 2>>"$1.log" </dev/null 3>&- &
    NODE_PID[$1]=$! NODE_PORT[$1]=0
    wait_until node_ready_or_gone "$1"
    node_is_ready "$1"
    NODE_PORT[$1]=$(awk '{ sub(/.*:/, "", $4); print $4 }' "$1.out")
    echo "127.0.0.1:${NODE_PORT[$1]}" >"$1.address"
}

# start_dual NAME ARGUMENT...: starts a node on [::]. A restarted node keeps its port.
start_dual() {
    set_timeout_options
    start_daemon "$1" kvcored --dir "$1" --listen "[::]:${NODE_PORT[$1]:-0}" --password-file password \
        "${TIMEOUT_OPTIONS[@]}" "${NODE_ARGUMENTS[@]}" "${@:2}"
}

serves_both_families() { kv -s "kv://127.0.0.1:$1" ping && kv -s "kv://[::1]:$1" ping; }

@test "a node, a proxy and a sentinel listen on both wildcards, in either order" {
    local port
    port=$(reserve_ports 0.0.0.0)
    start_daemon a kvcored --listen "0.0.0.0:$port" --listen "[::]:$port" --password-file password
    serves_both_families "$port"
    port=$(reserve_ports 0.0.0.0)
    start_daemon p kvproxy --listen "[::]:$port" --listen "0.0.0.0:$port" --listen "127.0.0.1:$port" \
        --password-file password --store-password-file password "kv://$(address_of a)"
    serves_both_families "$port"
    port=$(reserve_ports 0.0.0.0)
    echo "listen = {\"0.0.0.0:$port\", \"[::]:$port\"}  dir = s  password-file = password  sentinels = {127.0.0.1:$port}" >s.conf
    start_daemon s kvsentinel -c s.conf
    kv -s "kv+sentinel://127.0.0.1:$port" sentinel events
    kv -s "kv+sentinel://[::1]:$port" sentinel events
}

@test "[::] alone serves both families, and shows an IPv4 client by its IPv4 address" {
    start_dual a
    serves_both_families "${NODE_PORT[a]}"
    exits 0 ' 127\.0\.0\.1:[0-9]+ ' on a clients
}

# Creates a certificate for 127.0.0.1, and sets the array TLS to the matching node options.
use_tls() {
    "$KV_TOP/tests/failover/certify" . 127.0.0.1
    TLS=(--tls-cert-file 127.0.0.1.pem --tls-key-file 127.0.0.1.pem --tls-ca-cert-file ca.crt)
    export KV_TLS_CA_CERT_FILE=$T/ca.crt KV_TLS_CERT_FILE=$T/127.0.0.1.pem KV_TLS_KEY_FILE=$T/127.0.0.1.pem
    sed -i 's,kv://,kvs://,' bin/on
}

@test "members on [::] that connect by IPv4 replicate and switch over with TLS" {
    use_tls
    start_dual a "${TLS[@]}"
    start_dual b "${TLS[@]}" --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a set key value
    on a failover "$(address_of b)"
    wait_until is_primary b
    is value on a get key
    is value kv -s "kvs://[::ffff:127.0.0.1]:${NODE_PORT[b]}" get key
    wait_until in_sync b a
    on b failover "[::ffff:127.0.0.1]:${NODE_PORT[a]}"
    wait_until is_primary a
}

@test "a cluster on [::] fails a shard over with TLS, also for the clients of a proxy on [::]" {
    is_long
    local name
    use_tls
    for name in a b c; do start_dual $name "${TLS[@]}"; done
    kv --tls cluster create --quiet "$(address_of a),$(address_of b),$(address_of c)"
    start_daemon p kvproxy --listen '[::]:0' --password-file password --store-password-file password "${TLS[@]}" \
        "kvs://$(address_of a)"
    on p set key value
    kill_node a
    is value on p get key
    on b cluster status >status || true
    grep -F "$(address_of b)" status
    fails grep ffff status ./*.log
}
