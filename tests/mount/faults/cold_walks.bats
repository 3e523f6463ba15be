#!/usr/bin/env bats
# One mount walks cold trees while another changes them. No walk may miss a write that has returned.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/shard
load ../../lib/cluster

setup() {
    is_long
    setup_nodes
    needs_mount
}

teardown() {
    local status=0
    touch "$T/stop"
    [ -z "${RACE:-}" ] || wait "$RACE" || true
    umount_all || status=1
    teardown_nodes && return $status
}

start_race() {
    mount_kvfs "$KV_STORE" "$T/reader"
    mount_kvfs "$KV_STORE" "$T/writer"
    python3 "$KV_TOP/tests/mount/shared/trees.py" race "$T"/{reader,writer}/top "$T/stop" >"$T/rounds" 3>&- &
    RACE=$!
}

has_rounds_or_ended() { has_lines "$T/rounds" "$1" || process_ended "$RACE"; }

await_rounds() { wait_until has_rounds_or_ended $(($(wc -l <"$T/rounds") + $1)); }

# Only prefetched subtrees fetch most of a round's 84 files: each directory has four, and two are read first.
finish_race() {
    touch "$T/stop"
    wait "$RACE"
    RACE=
    [ "$(sed -n 's/^data.fetched: //p' "$T/reader/.kvfs/stats")" -gt $((44 * $(wc -l <"$T/rounds"))) ]
}

@test "cold walks are never stale beside a writer" {
    start_cluster 1
    start_race
    await_rounds 8
    finish_race
}

is_in_sync() { [ "$(kv replicas --json | jq '[.[] | select(.in_sync == 1)] | length')" = 3 ]; }

@test "cold walks are never stale during a switchover and a failover" {
    start_cluster 1 2
    start_race
    await_rounds 1
    wait_until is_in_sync
    kv failover
    await_rounds 2
    wait_until is_in_sync
    kill_node "$(primary_of 1)"
    await_rounds 2
    finish_race
}

has_evicted() { [ "$(kv --json info keyspace | jq .keyspace.evicted)" -gt 0 ]; }

@test "cold walks are never stale in a full cache" {
    start_node cache --maxmemory 2M --maxmemory-policy allkeys-lru
    KV_STORE=kv://$(address_of cache)
    export KV_STORE
    EVICTS=yes start_race
    wait_until has_evicted
    await_rounds 5
    finish_race
}

@test "cold walks are never stale while their slot migrates" {
    local shard
    start_cluster 2
    start_race
    for shard in 1 2 1 2 1; do
        await_rounds 1
        move_key top $shard
    done
    await_rounds 1
    finish_race
}
