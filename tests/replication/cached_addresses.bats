#!/usr/bin/env bats
# Clients whose address lists only nodes that have been replaced. tests/docs/members.bats does that with a cluster, TLS
# and the default directories.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy

setup() {
    setup_nodes
    is_long
    tolerate_stalls
    export KV_ADDRESS_CACHE=$T/addresses
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a set key value
    KV_STORE=kv://$(address_of a)
    export KV_STORE
}

teardown() { teardown_nodes; }

retire_a() {
    on a failover
    wait_until in_sync b a
    stop_node a
    wait_until on b forget "$(address_of a)"
}

@test "kv, kvproxy and a mount find the store through the addresses that a proxy has cached" {
    start_proxy p "$KV_STORE"
    is value on p get key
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
    is value kv get key
    kill_node a
    kill_node b
    rm -r "$T/b"
    start_node b
    exits 3 'cached address that belongs to another store' kv set key other
    exits 1 '' on b get key
}

@test "a new store at the given address replaces the cached one" {
    is value kv get key
    retire_a
    rm -r "$T/a"
    start_node a
    exits 1 '' kv get key
    stop_node a
    exits 3 refused kv get key
}

@test "a mount warns, and works, if it cannot use the directory" {
    touch "$T/file"
    for KV_ADDRESS_CACHE in "$T/file/addresses" "$T/mnt/addresses" relative; do
        mount_kvfs "$KV_STORE" "$T/mnt"
        grep "cannot cache .* in $KV_ADDRESS_CACHE" "$T/kvfs.log"
        is key ls "$T/mnt"
        umount_kvfs "$T/mnt"
    done
}
