#!/usr/bin/env bats
# TLS on a shard with sentinels on three hosts: a rolling switch from plaintext, a certificate with the wrong name, and
# the number of handshakes during a failover.

load ../lib/common
load ../crash/hosts

setup() {
    setup_kvfs
    declare -gA NODES=() SENTINELS=()
    export KV_PASSWORD=sesame KV_TLS_CA_CERT_FILE=$T/ca.crt KV_TLS_CERT_FILE=$T/clients.pem
    echo "$KV_PASSWORD" >"$T/password"
    start_network a b c
    "$KV_TOP/tests/failover/certify" "$T" a b c clients
}

teardown() {
    local process
    for process in "${NODES[@]}" "${SENTINELS[@]}" ${WRITER:-}; do
        { kill -KILL "$process" && wait "$process"; } 2>/dev/null || true
    done
    tail -n 25 "$T"/*.log || true
    stop_network
    teardown_kvfs
}

# start_node NAME [OPTION=VALUE...], start_sentinel NAME [OPTION=VALUE...]: a running instance is stopped first.
start_node() {
    local options=("${@:2}")
    [ "$1" = a ] || options+=(replica-of=a)
    [ -z "${NODES[$1]:-}" ] || { kill "${NODES[$1]}" && wait "${NODES[$1]}"; }
    set_timeout_options
    start_at "$1" kvcored --listen 0.0.0.0:7400 --announce "$1:7400" --dir "$T/$1" --password-file "$T/password" \
        "${TIMEOUT_OPTIONS[@]}" "${options[@]/#/--}" >>"$T/$1.log" 2>&1
    NODES[$1]=$STARTED_PID
}

start_sentinel() {
    [ -z "${SENTINELS[$1]:-}" ] || { kill "${SENTINELS[$1]}" && wait "${SENTINELS[$1]}"; }
    printf '%s\n' 'listen = {"0.0.0.0:27400"}' "dir = \"$T/$1.sentinel\"" "password = $KV_PASSWORD" "${@:2}" \
        'sentinels = {a, b, c}' 'monitor cache {' 'nodes = {a}' 'down-after = 2s' '}' >"$T/$1.conf"
    start_at "$1" kvsentinel -c "$T/$1.conf" >>"$T/$1.sentinel.log" 2>&1
    SENTINELS[$1]=$STARTED_PID
}

certificate_of() { echo "tls-cert-file=$T/$1.pem tls-ca-cert-file=$T/ca.crt"; }

store() { at clients kv -s "$(cat "$T/scheme")+sentinel://a,b,c/cache" "$@"; }

is_healthy() {
    [ "$(store --timeout 2s replicas | grep -cE '(serving|following) +yes')" = 3 ]
}

# restart_each [OPTION=VALUE...]: restarts one host after the other, with its certificate and these options.
restart_each() {
    local name
    for name in a b c; do
        # shellcheck disable=SC2046
        set -- $(certificate_of $name) "$@"
        : >"$T/$name.sentinel.log"
        start_sentinel $name "$@"
        wait_until grep -q ' ready: ' "$T/$name.sentinel.log"
        start_node $name "$@"
        shift 2
        wait_until is_healthy
    done
}

keep_writing() {
    while [ ! -e "$T/enough" ]; do
        store incr count >>"$T/counts"
        sleep 0.4
    done
}

@test "a running shard with sentinels switches to TLS without a failed write" {
    local name
    [ -n "${KV_FAILOVER_TLS:-}" ] || skip "too long for make check: make failover TLS=yes"
    echo kv >"$T/scheme"
    for name in a b c; do
        start_node $name
        start_sentinel $name
    done
    wait_until is_healthy
    keep_writing 3>&- &
    WRITER=$!
    restart_each tls-plaintext=anywhere tls-replication=no
    echo kvs >"$T/next"
    mv "$T/next" "$T/scheme"
    restart_each tls-plaintext=anywhere
    restart_each
    touch "$T/enough"
    wait "$WRITER"
    [ "$(cat "$T/counts")" = "$(seq "$(store get count)")" ]
    run at clients kv -s kv://a,b,c get count
    [[ $output == *"accepts only connections with TLS"* ]]
}

@test "a client that searches for the primary does not handshake for each query" {
    local name before
    # shellcheck disable=SC2046
    for name in a b; do start_node $name $(certificate_of $name); done
    wait_until grep -q 'b:7400 is in sync' "$T/a.log"
    kill -KILL "${NODES[a]}"
    accepted() { at clients kv -s kvs://b info clients | sed -n 's/^accepted://p'; }
    before=$(accepted)
    run at clients kv -s kvs://a,b --timeout 1s get key
    [ "$status" = 3 ]
    [ $(($(accepted) - before)) -le 15 ]
}

@test "a replica whose certificate has the wrong name is not a switchover target until that is fixed" {
    local name why="this client refuses the server's certificate 'c': wrong name: it is not for b, but for c"
    cp "$T/c.pem" "$T/wrong.pem"
    # shellcheck disable=SC2046
    start_node a $(certificate_of a)
    # shellcheck disable=SC2046
    start_node b $(certificate_of wrong)
    wait_until grep -q 'b:7400 is in sync' "$T/a.log"
    wait_until grep -qF "b:7400 cannot take over: $why" "$T/a.log"
    at clients kv -s kvs://a replicas | grep -qF "b:7400: it cannot take over: $why"
    run at clients kv -s kvs://a failover
    [[ $status != 0 && $output == *"b:7400 cannot take over: $why"* ]]
    # shellcheck disable=SC2046
    for name in a b c; do start_sentinel $name $(certificate_of $name); done
    reports_reason() { at clients kv -s kvs+sentinel://a/cache --timeout 2s sentinel status | grep -qxF "b:7400: $why"; }
    wait_until reports_reason
    mv "$T/b.pem" "$T/wrong.pem"
    wait_until grep -q 'b:7400 is accepted again' "$T/a.log"
    [ "$(at clients kv -s kvs://a failover)" = b:7400 ]
}
