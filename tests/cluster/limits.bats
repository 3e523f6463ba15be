#!/usr/bin/env bats
# Directory limits and whole entries across failovers, slot migrations and renames between shards.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/limits

setup() {
    setup_nodes
    is_long
}

teardown() { teardown_nodes; }

# leave_session_open NODE: the node's successor expects this client to reconnect.
leave_session_open() { hold "$1" '["hello", {"session": 0}]' '["incr", "counter", 1]'; }

@test "a limit and its entries survive a full sync and a failover" {
    start_node a --maxmemory-policy allkeys-lru
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    limit_directory synced
    publish_packages synced
    start_node b --maxmemory-policy allkeys-lru --lease 2s --replica-of "$(address_of a)"
    wait_until in_sync a b
    limit_directory streamed
    evicts_at_limit streamed
    publish_packages streamed
    leave_session_open a
    kill_node a
    on b promote --force
    KV_STORE=kv://$(address_of b)
    for dir in synced streamed; do
        evicts_whole_packages $dir
        has_keys $dir 10 13
    done
}

@test "a directory exceeds its limit by a quarter while a session may reconnect, and then shrinks without a write" {
    start_node a
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    limit_directory app
    leave_session_open a
    kill_node a
    start_node a --maxmemory-policy allkeys-lru --lease 1h
    set_values app/ 15
    has_keys app 13 13
    kill_node a
    start_node a --maxmemory-policy allkeys-lru --lease 1s
    wait_until has_keys app 10 10
}

@test "a limit and its entries move with their slot, and with their directory to another shard" {
    start_cluster 2 0 --maxmemory-policy allkeys-lru
    migrated=$(key_of 1) renamed=$(key_of 1 r) target=$(key_of 2)
    for dir in "$migrated" "$renamed"; do
        limit_directory "$dir"
        publish_packages "$dir"
    done
    move_key "$migrated" 2
    kv mv "$renamed" "$target"
    for dir in "$migrated" "$target"; do
        evicts_whole_packages "$dir"
        has_keys "$dir" 10 13
    done
}

@test "a rename from another shard counts towards the limit" {
    start_cluster 2
    source=$(key_of 1) app=$(key_of 2)
    limit_directory "$app"
    set_values "$app/" 10
    kv mset "$source/file" "$VALUE" "$source/dir/file" "$VALUE"
    for name in file dir; do exits 4 limit kv mv "$source/$name" "$app/$name"; done
    has_keys "$source" 2 2
    kv config set maxmemory-policy allkeys-lru
    for name in file dir; do kv mv "$source/$name" "$app/$name"; done
    is 2 kv exists "$app/file" "$app/dir/file"
    has_keys "$app" 7 10
}

@test "a limit never covers more than one shard" {
    start_cluster 2 0 --maxmemory-policy allkeys-lru
    kv mkdir -p outer/spread limited/inner
    kv cluster spread -q outer/spread
    for dir in outer outer/spread; do exits 4 'spread' kv policy --limit 1mb $dir; done
    exits 4 'maxmemory' kv policy --limit 1mb /
    kv policy --limit 1mb limited
    for dir in limited limited/inner; do exits 4 limit kv cluster spread -q $dir; done
    limit_directory outer/spread/app
    evicts_at_limit outer/spread/app
}
