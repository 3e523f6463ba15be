#!/usr/bin/env bats
# The permission `monitor`, on nodes, sentinels and proxies (docs/reference/permissions.md). http.bats covers HTTP.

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
    mark=$(users_mark)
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
    kv passwd -f "$T/users" -k eye read=other
    wait_until users_mark_differs "$mark"
    denied eye clients
    mark=$(users_mark)
    kv passwd -f "$T/users" -k eye read=other monitor
    wait_until users_mark_differs "$mark"
    eye clients
}

# observes_the_store: runs the commands that work at a node and at a proxy alike.
observes_the_store() {
    local command
    for command in info clients locks slowlog prefixes du 'config get' ready; do
        # shellcheck disable=SC2086
        eye $command >"$T/out"
        fails grep -E 'secret|the-value' "$T/out"
    done
    eye du hidden | grep -q hidden/key
    eye --json top -n 1 >"$T/top"
    fails grep -E 'EACCES|permission|admin=' "$T/top"
    for command in 'get hidden/key' 'slowlog reset' 'config set log-level debug' 'config reload'; do
        # shellcheck disable=SC2086
        denied eye $command
    done
    for command in clients slowlog prefixes 'config get' 'du hidden'; do
        # shellcheck disable=SC2086
        denied alice $command
    done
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
    sentinel=$(cluster_status '.sentinels[0].address')
    denied eye sentinel remove "$sentinel"
    eye -s "kv://$sentinel" info
    denied alice -s "kv://$sentinel" info
    denied eye -s "kv://$sentinel" config reload
    observes_the_store
    KV_STORE=kv://$(address_of p)
    eye --json info | is_json 'v["server"]["mode"] == "proxy"'
    eye clients | grep -q eye
    observes_the_store
}
