#!/usr/bin/env bats
# SCAN ends although keys arrive faster than COUNT.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/cluster

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# scan_ends NODE DATABASE PREFIX KEYS_PER_CALL
scan_ends() { timeout 120 /usr/bin/python3 -B "$BATS_TEST_DIRNAME/scan_churn.py" "$(address_of "$1")" "${@:2}"; }

@test "a SCAN of a node ends although keys keep arriving" {
    start_node a
    scan_ends a 1 '' 1000
}

@test "a SCAN of a shard or through a proxy ends although keys keep arriving" {
    is_long
    start_cluster 2
    scan_ends n2a 0 "$(key_of 2)/" 1000
    start_proxy p "kv://$(address_of n1a)"
    scan_ends p 1 '' 1000
}
