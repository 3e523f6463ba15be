#!/usr/bin/env bats
# Sub-replicas (replicas of replicas) serve reads, but are not members of the shard.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

@test "a sub-replica replicates from the replica that it names, and no write waits for it" {
    tolerate_stalls 20s # such a wait would outlast the timeout of kv
    start_node a
    on a set key 1
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    start_node c --replica-of "$(address_of b)" --sub-replica yes
    wait_until node_has c key 1
    [ "$(member_field b c ROLE)" = sub-replica ]
    kill -STOP "${NODE_PID[c]}"
    on a set key 2
    kill -CONT "${NODE_PID[c]}"
    wait_until node_has c key 2
}

@test "a sub-replica that started with a full sync redirects clients to the primary" {
    start_node a
    on a set key 1
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    start_node c --replica-of "$(address_of b)" --sub-replica yes
    wait_until node_has c key 1
    on c set key 2
    is 2 on a get key
}

@test "a sub-replica keeps replicating after a switchover, and is never promoted" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    start_node c
    on c replicaof --sub "$(address_of b)"
    on a set key 1
    wait_until node_has c key 1
    on a failover
    on a set key 2
    wait_until node_has c key 2
    kill_node c
    start_node c
    on a set key 3
    wait_until node_has c key 3
    kill_node a
    kill_node b
    exits 4 'a sub-replica never takes over' on c promote --force
    on c replicaof none
    is 3 on c get key
}
