#!/usr/bin/env bats
# The permission `monitor`, on nodes, sentinels and proxies (docs/operating/users.md).

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/proxy

setup() {
    setup_nodes
    export KV_STORE=kv+unix://$T/none KV_PASSWORD=secret
    echo secret >"$T/password"
    HASH=$(openssl passwd -6 secret)
    printf '%s\n' "eye $HASH monitor" "alice $HASH write=jobs" >"$T/users"
    ACCESS=(--password-file "$T/password" --users-file "$T/users")
}

teardown() { teardown_nodes; }

eye() { kv --user eye "$@"; }

denied() { exits 4 'EACCES' kv --user "$@"; }

users_mark() { kv --json info clients | jq .clients.users_mark; }

users_mark_differs() { [ "$(users_mark)" != "$1" ]; }

@test "monitor shows a node's state, but neither reads nor changes anything" {
    start_node a "${ACCESS[@]}"
    KV_STORE=kv://$(address_of a)
    kv set hidden/key the-value
    eye whoami | grep -q 'eye *monitor'
    eye --json info | is_json 'v["keyspace"]["nodes"] >= 2'
    eye clients | grep -q eye
    eye locks
    eye locks hidden/key
    eye replicas
    for command in 'get hidden/key' 'stat hidden/key' 'set new v' 'del hidden/key' snapshot 'clients --kill 1' promote \
        'replicaof none' failover; do
        # shellcheck disable=SC2086
        denied eye $command
    done
    denied alice replicas
    mark=$(users_mark)
    kv passwd -f "$T/users" -k eye read=other
    wait_until users_mark_differs "$mark"
    denied eye clients
    mark=$(users_mark)
    kv passwd -f "$T/users" -k eye read=other monitor
    wait_until users_mark_differs "$mark"
    eye clients
}

@test "monitor inspects a cluster, its sentinels and a proxy" {
    is_long
    start_cluster 2 1 "${ACCESS[@]}"
    start_proxy p "${ACCESS[@]}" "$KV_STORE"
    kv set hidden/key the-value
    wait_until cluster_check_passes
    eye cluster status
    eye cluster check
    for command in status events; do eye sentinel "$command"; done
    [ "$(eye sentinel check 2>&1 | wc -l)" = "$(kv sentinel check 2>&1 | wc -l)" ]
    eye -s "$(cluster_by_sentinels)" cluster status
    denied alice cluster status
    denied eye cluster move --to "$((3 - $(shard_of hidden)))" --key hidden
    denied eye sentinel remove "$(cluster_status '.sentinels[0].address')"
    KV_STORE=kv://$(address_of p)
    eye --json info | is_json 'v["server"]["mode"] == "proxy"'
    eye clients | grep -q eye
    eye locks
    denied eye get hidden/key
    denied alice clients
}
