#!/usr/bin/env bats
# Real programs on a mount of a cluster during slot migrations and failovers. They may pause, but must not fail.
# KV_MOVING_ROUNDS=n sets the number of rounds.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/cluster
load ../../lib/workers

setup() {
    setup_nodes
    setup_workers
}

teardown() {
    local status=0
    teardown_workers || status=1
    teardown_nodes && return $status
}

# Copies into the root, where rsync's temporary name and the final name usually belong to different shards.
mirror() {
    mkdir -p "$T/source/copied"
    seq "$1" >"$T/source/copy-$(($1 % 9))"
    seq "$1" 9999 >"$T/source/copied/$(($1 % 5))"
    rsync -rc "$T/source/" "$M/"
}

# Writes to a database in the root, whose journal belongs to another shard.
tally() {
    sqlite3 -bail "$M/tally.db" "CREATE TABLE IF NOT EXISTS t(step INTEGER); INSERT INTO t VALUES ($1);"
}

is_healthy() { [ "$(cluster_status '[.shards[].state, .sentinels[].state] | unique | join(" ")')" = 'ok up' ]; }

# move_all ROUND: migrates every name that the workers use to the next shard.
move_all() {
    local slots
    mapfile -t slots < <(kv cluster locate commit insert compile copied tally.db copy-{0..4} | cut -d ' ' -f 2)
    kv cluster move --quiet --to $(($1 % 3 + 1)) "${slots[@]}"
}

@test "git, rsync, sqlite3 and a compiler produce correct results during slot migrations and failovers" {
    local name round primary migration
    command -v rsync >/dev/null || skip "there is no rsync: run scripts/install"
    start_cluster 3 1
    mount_kvfs "$KV_STORE" "$M"
    for name in commit insert compile mirror tally; do start_worker $name; done
    workers_make_progress
    for ((round = 1; round <= ${KV_MOVING_ROUNDS:-2}; round++)); do
        wait_until is_healthy
        primary=$(primary_of $(((KV_TEST_SEED % 3 + round / 2) % 3 + 1)))
        move_all $round 3>&- &
        migration=$!
        case $((round % 4)) in
        0) kill -STOP "${NODE_PID[$primary]}" ;;
        2 | 3) kill_node "$primary" ;;
        esac
        wait $migration
        workers_make_progress
        case $((round % 4)) in
        0) kill -CONT "${NODE_PID[$primary]}" ;;
        2 | 3) start_node "$primary" ;;
        esac
    done
    stop_workers

    # A new mount has nothing cached.
    umount_kvfs "$M"
    mount_kvfs "$KV_STORE" "$M"
    check_worker_results
    is '' rsync -rcni "$T/source/" "$M/"
    is '' find "$M" -name '.copy-*'
    sqlite3 "$M/tally.db" 'SELECT step FROM t' | cmp - "$T/tally"
    wait_until cluster_check_passes
}
