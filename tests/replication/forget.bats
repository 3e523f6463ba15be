#!/usr/bin/env bats
# kv forget: removing a replica that will not return.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() {
    setup_nodes
    tolerate_stalls
}

teardown() { teardown_nodes; }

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
