#!/usr/bin/env bats
# What the operator sees and does when a store with `members` lacks in-sync members, or has lost writes to a rollback.
# The shard simulator (tests/sim/shard) covers the orders of events.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

setup() {
    local name
    is_long
    setup_nodes
    declare -gA NODE_PORT=() SENTINEL_PORT=()
    MEMBERS=
    for name in a b c; do
        NODE_PORT[$name]=$(reserve_ports 127.0.0.1)
        SENTINEL_PORT[$name]=$(reserve_ports 127.0.0.1)
        MEMBERS+=${MEMBERS:+,}127.0.0.1:${NODE_PORT[$name]}
    done
    export KV_STORE=kv://$MEMBERS
    WAIT_S=60
    NODE_ARGUMENTS=(--priority 0) # a busy machine must not cause a failover
    start_members a b c
    for name in a b c; do on "$name" ready --wait 1m; done
    wait_until has_in_sync 3
    wait_until kv set key old
    wait_until is_monitored
}

teardown() {
    local name
    for name in "${!NODE_PID[@]}"; do kill_node "$name"; done
    teardown_nodes
}

start_members() {
    local name
    for name; do start_node "$name" --members "$MEMBERS" --sentinel-port "${SENTINEL_PORT[$name]}" || return 1; done
}

has_in_sync() { [ "$(kv replicas | grep -c ' yes ')" = "$1" ]; }
is_primary() { kv replicas | grep -Eq ":${NODE_PORT[$1]} +primary +serving"; }
is_monitored() { kv info replication | grep -q shard-1; }
make_primary() { is_primary "$1" || { kv failover "127.0.0.1:${NODE_PORT[$1]}" && is_primary "$1"; }; }
last_logged_epoch() { grep -ohE 'epoch [0-9]+' "$T"/[abc].log | cut -d' ' -f2 | sort -n | tail -n 1; }
reaches_epoch() { kv --json info replication | jq -en "input | .replication.epoch >= $1" || { kv failover && false; }; }
check_reports() { ! cluster_check_passes && grep -q "$1" "$T/check.out"; }

@test "a primary keeps a dead member that min-in-sync requires, until the operator lowers the setting" {
    wait_until make_primary a
    wait_until has_in_sync 3
    kv config set min-in-sync 3
    kill_node c
    wait_until grep -q "waits until 127.0.0.1:${NODE_PORT[c]} returns" "$T/a.log"
    has_in_sync 3
    run kv config set min-in-sync 2 # it reports the missing member
    wait_until kv set key new
    has_in_sync 2
}

# diverge_and_repair PRIMARY: takes a snapshot of b while PRIMARY is the primary, and rolls b back after a write at a.
diverge_and_repair() {
    local i lost_epoch
    wait_until make_primary "$1"
    wait_until has_in_sync 3
    kill -STOP "${NODE_PID[a]}" "${NODE_PID[b]}" "${NODE_PID[c]}"
    cp -a "$T/b" "$T/image"
    ln -f "$T/b/node.conf" "$T/image/node.conf" # as in a disk image
    kill_node c
    kill -CONT "${NODE_PID[a]}" "${NODE_PID[b]}"
    wait_until make_primary a
    wait_until kv set key new
    for i in {1..30}; do kv set lost "$i"; done # the diverged log stays the longer one
    kill -STOP "${NODE_PID[b]}"
    end_node TERM a
    kill_node b
    rm -r "$T/b"
    mv "$T/image" "$T/b"
    lost_epoch=$(last_logged_epoch)
    NODE_ARGUMENTS=()
    start_members b c
    # A stall may have begun further epochs before the rollback. A member with a later epoch would depose the primary.
    wait_until reaches_epoch "$lost_epoch"
    wait_until kv set other value
    is old kv get key
    start_members a
    wait_until check_reports "127.0.0.1:${NODE_PORT[a]} has acknowledged writes that the primary lacks"
    eval "$(grep -o 'kv -s [^`]* replicaof --force [^`]*' "$T/check.out" | head -1)"
    wait_until has_in_sync 3
    wait_until cluster_check_passes
    is old on a --replica get key
}

@test "the check fails once a member returns with writes that a rollback has lost, and its advice works" {
    diverge_and_repair a
}

@test "the check also fails if both sides of a rollback have used the same epoch" {
    diverge_and_repair b
}
