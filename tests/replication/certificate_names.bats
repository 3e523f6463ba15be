#!/usr/bin/env bats
# Members whose certificates have only a host name. As on Debian, the names resolve to 127.0.1.1.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/network

setup() {
    setup_nodes
    is_long
    start_network
    echo '127.0.1.1 a.test b.test c.test' >>"$T/hosts"
    "$KV_TOP/tests/failover/certify" "$T" {a,b,c}.test
    export KV_TLS_CA_CERT_FILE=$T/ca.crt KV_TLS_CERT_FILE=$T/a.test.pem
    declare -gA NODE_PORT=([a]=7401 [b]=7402 [c]=7403)
    ALL=a.test:7401,b.test:7402,c.test:7403
}

teardown() {
    stop_network
    teardown_nodes
}

start_named() {
    : >"$T/$1.out"
    set_timeout_options
    kvcored --dir "$T/$1" --listen "0.0.0.0:${NODE_PORT[$1]}" --tls-cert-file "$T/$1.test.pem" \
        --tls-ca-cert-file "$T/ca.crt" "${TIMEOUT_OPTIONS[@]}" "${@:2}" >"$T/$1.out" 2>>"$T/$1.log" </dev/null 3>&- &
    NODE_PID[$1]=$!
    wait_until node_is_ready "$1"
}

are_in_sync_by_name() {
    [ "$(kv -s "kvs://$ALL" replicas | awk '/ (serving|following) +yes / { print $2 }' | sort | paste -sd,)" = "$ALL" ]
}

keep_names_after_restart() {
    local name
    for name in b a; do
        wait_until are_in_sync_by_name
        stop_node $name
        start_named $name
    done
    wait_until are_in_sync_by_name
    wait_until kv -s "kvs://$ALL" set key value
    fails grep refuses "$T"/?.log
}

@test "members keep the names in replica-of" {
    for name in c b a; do start_named $name --replica-of "$ALL"; done
    keep_names_after_restart
}

@test "members keep the names given to kv cluster create" {
    for name in a b c; do start_named $name --shard-member yes; done
    kv --tls cluster create "$ALL"
    keep_names_after_restart
}
