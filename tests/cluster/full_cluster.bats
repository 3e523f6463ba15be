#!/usr/bin/env bats
# Shards that are full caches, during slot migrations and failovers.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

setup() { setup_nodes; }

teardown() { teardown_nodes; }

CACHE=(--maxmemory 4mb --maxmemory-policy allkeys-lru)

# fill DIR: writes 20 kB values until their total exceeds a shard's memory.
fill() {
    local value batch i
    printf -v value '%20000s' ''
    for batch in {0..9}; do
        for i in {1..30}; do echo "$((batch * 30 + i)) x${value}x"; done | kv import -q --lines - "$1" || return
    done
}

count() { kv ls "$1" | wc -l; }

@test "a large directory migrates into a full shard, and keeps its files and policies" {
    start_cluster 2 0 "${CACHE[@]}"
    one=$(key_of 1) two=$(key_of 2)
    kv set "$two/config/app" value
    kv policy --evict never --default-ttl 1h "$two/config"
    fill "$one"
    fill "$two"
    before=$(count "$two")
    move_key "$two" 1
    [ "$(count "$two")" -eq "$before" ]
    [ "$(count "$one")" -gt $((before / 6)) ]
    fill "$one/new"
    [ "$(count "$one/new")" -gt $((before * 9 / 10)) ]
    is value kv get "$two/config/app"
    kv set "$two/config/later" value
    [ "$(kv ttl "$two/config/later")" -gt 3500 ]
    is 0 jq .keyspace.refused < <(kv info --json keyspace)
}

@test "a promoted replica evicts the oldest files, and honours the eviction policies" {
    tolerate_stalls 20s
    start_cluster 1 1 "${CACHE[@]}"
    kv set config/app value
    kv policy --evict never config
    fill old
    kv failover
    head -c 20000 /dev/zero >"$T/value"
    for i in {1..20}; do kv set "new/$i" <"$T/value"; done
    [ "$(count new)" -eq 20 ]
    kv exists old/300
    fill newer
    is value kv get config/app
    exits 1 "" kv exists old
}
