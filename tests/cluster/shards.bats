#!/usr/bin/env bats
# The nodes of a cluster: what they say to a stranger, and what they know after a restart.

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

stranger() { timeout 60 /usr/bin/python3 -B "$BATS_TEST_DIRNAME/shards.py" "$1" "$(address_of n1a)" "${@:2}"; }

@test "a stranger is sent to the owner, and requests wait in order for a file that is on its way" {
    stranger corrected "$near" "$far"
    stranger parked "$near" "$far" "${NODE_PID[n2a]}"
    is 1 on n2a get "$far"
}

@test "a lock goes along with its slot, and who waits for it follows" {
    stranger waiting_lock "$near" kv cluster move --quiet --to 2 --key "$near"
}

has_snapshot() { ls "$T/$1"/snapshot-*.rdb >/dev/null 2>&1; }

transfers_are() { on "$1" info cluster | grep -qx "transfers:$2"; }

@test "a rename is finished by a source that starts again from its snapshot, and a new replica knows its shard" {
    on n1a set "$near" value
    kill -STOP "${NODE_PID[n2a]}"
    on n1a mv "$near" "$far" 2>/dev/null 3>&- &
    mover=$!
    wait_until transfers_are n1a 1
    on n1a snapshot
    wait_until has_snapshot n1a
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
