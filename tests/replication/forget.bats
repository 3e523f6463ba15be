#!/usr/bin/env bats
# kv forget: a replica that will not come back.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

lists() { on "$1" replicas | grep -qF "$(address_of "$2")"; }

@test "a replica that is gone for good is forgotten by all, and one that is there is not" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a b c
    exits 4 'still connected or in sync' on b forget "$(address_of c)"
    exits 1 'no such member' on b forget 192.0.2.1:7400
    kill_node c
    wait_until on b forget "$(address_of c)"
    until_not() { ! "$@"; }
    wait_until until_not lists a c
    wait_until until_not lists b c
    start_node c
    wait_until in_sync a b c
}
