#!/usr/bin/env bats
# A mount of a shard that rejects writes because fewer than min-in-sync members are in sync.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/sentinel

setup() {
    setup_sentinels
    use_product_timeouts
}

teardown() {
    cd / && umount_all
    teardown_nodes
}

# Probes with a request that modifies nothing, because a real write that came too early would wait in the log. The
# record of the probe's session does wait there.
rejects_writes() { on a --timeout 1s del missing 2>&1 | grep -q min-in-sync; }

@test "a reader gets its first lock under a top-level name while writes are rejected" {
    needs_mount
    start_node a --min-in-sync 2
    start_node b --min-in-sync 2 --replica-of "$(address_of a)"
    wait_until in_sync a b
    start_sentinels
    wait_until shard_is_healthy 2 s1 s2 s3
    on a set d/f old
    mkdir "$T/m"
    "$KV_BIN/kvfs" -f "kv://$(address_of a)" "$T/m" 2>>"$T/kvfs.log" </dev/null 3>&- &
    wait_until is_mounted "$T/m"
    ls "$T/m"
    kill_node b
    wait_until rejects_writes
    is old flock -s "$T/m/d/f" cat "$T/m/d/f"
    is f ls "$T/m/d"
}
