#!/usr/bin/env bats
# Real programs on a mount of a shard during failovers by sentinels. They may pause, but must not fail.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/sentinel
load ../../lib/workers

setup() {
    setup_sentinels
    setup_workers
}

teardown() {
    local status=0
    teardown_workers || status=1
    teardown_sentinels && return $status
}

# find_primary: sets PRIMARY. Fails unless all members are in sync.
find_primary() {
    local address
    address=$(sentinel_request s1 shards cache | jq -r '.[0] | select(.state == "ok" and .in_sync == 3) | .primary')
    for PRIMARY in a b c; do
        [ "$address" != "$(address_of $PRIMARY)" ] || return 0
    done
    return 1
}

@test "git, sqlite3 and a compiler produce correct results through five consecutive failovers" {
    local name signal
    use_product_timeouts
    start_monitored_shard
    mount_kvfs "$SENTINEL_STORE" "$M"
    for name in commit insert compile; do start_worker $name; done
    workers_make_progress
    for signal in KILL STOP KILL STOP KILL; do
        wait_until find_primary
        if [ $signal = KILL ]; then kill_node "$PRIMARY"; else kill -STOP "${NODE_PID[$PRIMARY]}"; fi
        workers_make_progress
        if [ $signal = KILL ]; then start_node "$PRIMARY"; else kill -CONT "${NODE_PID[$PRIMARY]}"; fi
    done
    stop_workers

    # A new mount has nothing cached.
    umount_kvfs "$M"
    mount_kvfs "$SENTINEL_STORE" "$M"
    check_worker_results
}
