#!/usr/bin/env bats
# The nodes of a cluster: their replies to an independent client, and their state after a restart.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

setup() {
    setup_nodes
    start_cluster 2
    near=$(key_of 1) far=$(key_of 2)
}

teardown() { teardown_nodes; }

check() { timeout 60 /usr/bin/python3 -B "$BATS_TEST_DIRNAME/shards.py" "$1" "$(address_of n1a)" "${@:2}"; }

@test "a client is redirected to the slot's owner, and requests wait in order during a cross-shard rename" {
    check redirect "$near" "$far"
    check parked "$near" "$far" "${NODE_PID[n2a]}"
    is 1 on n2a get "$far"
}

@test "a lock migrates with its slot, and a waiter is redirected" {
    check waiting_lock "$near" kv cluster move --quiet --to 2 --key "$near"
}

transfers_are() { on "$1" info cluster | grep -qx "transfers:$2"; }

@test "a source that restarts from its snapshot completes a rename, and a new replica learns its shard" {
    on n1a set "$near" value
    kill -STOP "${NODE_PID[n2a]}"
    on n1a mv "$near" "$far" 2>/dev/null 3>&- &
    mover=$!
    wait_until transfers_are n1a 1
    on n1a snapshot --wait
    kill_node n1a
    kill_node n2a
    kill "$mover" 2>/dev/null || true
    start_node n1a
    start_node n2a
    wait_until transfers_are n1a 0
    is value on n2a get "$far"
    exits 1 ENOENT on n1a get "$near"
    start_node n2b --replica-of "$(address_of n2a)"
    wait_until in_sync n2a n2b
    on n2a failover
    on n2b mv "$far" "$near"
    is value on n1a get "$near"
    stop_node n2a
    kv check "$T/n2a"
}
