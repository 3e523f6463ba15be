#!/usr/bin/env bats
# Clients whose address lists only nodes that have been replaced. tests/docs/members.bats does that with a cluster, TLS
# and the default directories.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/cluster

setup() {
    setup_nodes
    is_long
    tolerate_stalls
    export KV_ADDRESS_CACHE=$T/addresses
}

start_pair() {
    start_node a "$@"
    start_node b --replica-of "$(address_of a)" "$@"
    wait_until in_sync a b
    on a set key value
    KV_STORE=kv://$(address_of a)
    export KV_STORE
}

is_cached() { grep -rqwF "$(address_of "$1")" "$KV_ADDRESS_CACHE"; }

teardown() { teardown_nodes; }

retire_a() {
    on a failover
    wait_until in_sync b a
    stop_node a
    wait_until on b forget "$(address_of a)"
}

@test "kv, kvproxy and a mount find the store through the addresses that a proxy has cached" {
    start_pair
    start_proxy p "$KV_STORE"
    is value on p get key
    wait_until is_cached b
    stop_node p
    retire_a
    is value kv get key
    exits 3 refused kv ready
    exits 3 refused kv -s "$KV_STORE" get key
    start_proxy p "$KV_STORE"
    is value on p get key
    mount_kvfs "$KV_STORE" "$T/mnt"
    is value cat "$T/mnt/key"
    umount_kvfs "$T/mnt"
}

@test "another store at a cached address is not used" {
    start_pair
    is value kv get key
    kill_node a
    kill_node b
    rm -r "$T/b"
    start_node b
    exits 3 'cached address that belongs to another store' kv set key other
    exits 1 '' on b get key
}

@test "an empty node at the given address leaves the cache, and a new shard replaces it" {
    start_pair
    is value kv get key
    retire_a
    rm -r "$T/a"
    start_node a
    exits 1 '' kv get key
    is_cached b
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a c
    start_proxy p "$KV_STORE"
    wait_until grep -q "has a new id.*$(address_of b)" "$T/p.log"
    wait_until is_cached c
}

@test "an outdated replica removes no address" {
    start_pair
    stop_node b
    wait_until on a forget "$(address_of b)"
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a c
    KV_STORE=$KV_STORE,$(address_of b)
    is value kv get key
    kill_node a
    kill_node c
    start_node b
    run kv --replica ls # b accepts the client, but may not serve reads yet
    is_cached c
}

@test "a command for the shard at an address reaches no other shard" {
    start_cluster 2 1
    KV_STORE=kv://$(members_of 1)
    local key
    key=$(key_of 2)
    kv set "$key" value
    kill_shard 1
    is value kv get "$key"
    exits 3 refused kv failover
    exits 3 refused kv forget "$(address_of n2b)"
    exits 3 refused kv replicas
    exits 3 refused kv snapshot
}

@test "a mount with a wrong password fails, whether a given or a cached node rejects it" {
    needs_mount
    echo secret >"$T/password"
    export KV_PASSWORD=secret
    start_pair --password-file "$T/password"
    is value kv get key
    mkdir "$T/mnt"
    kill -STOP "${NODE_PID[b]}"
    KV_PASSWORD=wrong exits 1 'give the password' kvfs -f "$KV_STORE" "$T/mnt"
    kill_node a
    kill -CONT "${NODE_PID[b]}"
    KV_PASSWORD=wrong exits 1 'give the password' kvfs -f "$KV_STORE" "$T/mnt"
}

@test "a proxy warns, and works, if it cannot use the directory" {
    start_pair
    touch "$T/file"
    has_warned() { is value on p get key && grep "cannot cache .* in $KV_ADDRESS_CACHE" "$T/p.log"; }
    for KV_ADDRESS_CACHE in "$T/file/addresses" relative; do
        start_proxy p "$KV_STORE"
        wait_until has_warned
        stop_node p
    done
}

@test "a mount warns of a directory inside itself, and kv exits while that is unresponsive" {
    start_pair
    KV_ADDRESS_CACHE=$T/mnt/addresses
    mount_kvfs "$KV_STORE" "$T/mnt"
    grep "cannot cache .* in $KV_ADDRESS_CACHE, which is inside the mount" "$T/kvfs.log"
    is value kv get key
    wait_until is_cached b
    start_node other
    on other set key other
    kill -STOP "${NODE_PID[a]}"
    KV_STORE=kv://$(address_of other) is other timeout 20 "$KV_BIN/kv" get key
    kill -CONT "${NODE_PID[a]}"
    wait_until umount_kvfs "$T/mnt"
}

@test "a command for the shard uses a cached node if the cluster has one shard" {
    start_cluster 1 1
    KV_STORE=kv://$(address_of n1a),127.0.0.1:$(reserve_ports 127.0.0.1)
    kv set key value
    kill_node n1a
    kv replicas | grep -F "$(address_of n1b)"
}
