#!/usr/bin/env bats
# kv forget: removing a replica that will not return.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

start_with_quorum_of_two() {
    start_node a --min-in-sync 2
    start_node b --min-in-sync 2 --replica-of "$(address_of a)"
    start_node c --min-in-sync 2 --replica-of "$(address_of a)"
    wait_until in_sync a b c
}

@test "forget replies only once a quorum has saved the removal" {
    is_long
    start_with_quorum_of_two
    kill_node c
    wait_until on a forget "$(address_of c)"
    kill_node a
    start_node a --min-in-sync 2
    wait_until in_sync a b
    has_forgotten a c
}

@test "a replica that leaves while another is down does not cost the primary its quorum" {
    is_long
    start_with_quorum_of_two
    kill_node c
    on b replicaof none
    wait_until has_forgotten a b
    start_node d --replica-of "$(address_of a)"
    wait_until on a set key value
}

@test "a primary that has lost its quorum accepts other members and settings only after promote --force" {
    is_long
    use_product_timeouts
    start_with_quorum_of_two
    kill_node b
    kill_node c
    # Until the primary has noticed both failures, it accepts a removal, which promote --force would then complete.
    wait_until grep -q "$(address_of b) is no longer in sync" "$T/a.log"
    wait_until grep -q "$(address_of c) is no longer in sync" "$T/a.log"
    start_node d --replica-of "$(address_of a)"
    asks_for_force() { on a --timeout 1s "$@" 2>&1 | grep -q 'another primary.*promote --force'; }
    wait_until asks_for_force forget "$(address_of b)"
    wait_until asks_for_force mkdir directory
    exits 3 'Set on 2 of 4 members' on a config set min-in-sync 1
    fails on a --timeout 1s set key value
    exits 4 'enough to have a primary' on a promote
    on a promote --force
    on a forget "$(address_of b)"
    on a set key value
}

@test "forget removes a dead replica from all members, and rejects a connected one" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a b c
    exits 4 'still connected or in sync' on b forget "$(address_of c)"
    exits 1 'no such member' on b forget 192.0.2.1:7400
    kill_node c
    wait_until on b forget "$(address_of c)"
    wait_until has_forgotten a c
    wait_until has_forgotten b c
    start_node c
    wait_until in_sync a b c
}
