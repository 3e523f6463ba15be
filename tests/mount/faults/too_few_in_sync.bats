#!/usr/bin/env bats
# A mount of a shard that refuses changes, since fewer members are in sync than min-in-sync says.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/sentinel

setup() { setup_sentinels; }

teardown() {
    cd / && umount_all
    teardown_nodes
}

# Asks without a change, which would wait in the log if it came too early. The record of its session does wait.
refuses_changes() { on a --timeout 1s del missing 2>&1 | grep -q min-in-sync; }

@test "a reader gets its first lock below a name while changes are refused" {
    local missing
    missing=$("$KV_TOP/scripts/fuse-check" 2>&1) || skip "$missing"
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
    wait_until refuses_changes
    is old timeout 5 flock -s "$T/m/d/f" cat "$T/m/d/f"
    is f timeout 5 ls "$T/m/d"
}
