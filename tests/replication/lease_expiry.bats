#!/usr/bin/env bats
# A primary whose lease has expired executes no request and appends nothing to its log until the lease is renewed.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel

setup() {
    setup_sentinels
    use_product_timeouts
}

teardown() { teardown_sentinels; }

check() { /usr/bin/python3 -B "$BATS_TEST_DIRNAME/lease_expiry.py" "$1" "kv://$(address_of a)" "${@:2}"; }

start_pair() {
    start_node a --min-in-sync 2
    start_node b --min-in-sync 2 --replica-of "$(address_of a)"
    wait_until in_sync a b
}

@test "requests, key expiry and session cleanup wait for the lease" {
    start_pair
    check postponed "${NODE_PID[b]}"
}

@test "a long pipeline waits for the lease in bounded memory, and later writes are rejected" {
    is_long
    start_pair
    check flood "${NODE_PID[b]}"
}

@test "a primary that was replaced while paused becomes a replica without reloading its store" {
    is_long
    start_monitored_shard
    check deposed "${NODE_PID[a]}" kv --timeout 0.3 -s "$SENTINEL_STORE" set other x
    wait_until node_has a other x
    fails grep 'loaded up to index' "$T/a.log"
    exits 1 ENOENT kv -s "$SENTINEL_STORE" get late
}
