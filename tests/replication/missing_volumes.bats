#!/usr/bin/env bats
# Nodes that start at a shard's addresses without its data.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/cluster
load ../lib/redis

setup() {
    setup_sentinels
    is_long
}

teardown() { teardown_sentinels; }

start_pair() {
    start_node a "$@"
    start_node b --replica-of "$(address_of a)"
}

start_monitored_pair() {
    start_pair
    start_sentinels
    wait_until shard_is_healthy 2 s1 s2 s3
    on a set key ours
}

# swap_volumes NAME...: kills the nodes, and exchanges each data directory with a second one, which is empty at first.
swap_volumes() {
    local name
    for name; do kill -STOP "${NODE_PID[$name]}"; done
    for name; do
        kill_node "$name"
        mkdir -p "$T/$name.other"
        mv "$T/$name" "$T/swapped"
        mv "$T/$name.other" "$T/$name"
        mv "$T/swapped" "$T/$name.other"
    done
}

adopt() { exits "$1" "$2" kv -s "$SENTINEL_STORE" sentinel adopt "${@:3}"; }

@test "a shard that has started once without its volumes serves its data again" {
    start_monitored_pair
    swap_volumes a b
    start_pair
    wait_until in_sync a b
    wait_until sentinel_reports s1 advice 'kv sentinel adopt cache'
    swap_volumes a b
    start_pair
    is ours kv -s "$SENTINEL_STORE" get key
}

@test "kv sentinel adopt replaces a shard only when no member runs, and can be undone" {
    start_monitored_pair
    wait_until adopt 4 "running with the shard's data" --force
    swap_volumes a b
    wait_until adopt 4 'add --force'
    start_pair
    wait_until adopt 0 abandoned
    wait_until kv -s "$SENTINEL_STORE" set key new
    swap_volumes a b
    start_pair
    wait_until adopt 0 abandoned
    wait_until on a sentinel release --force
    is ours kv -s "$SENTINEL_STORE" get key
}

@test "a cluster does not enroll another store at the addresses of its shards" {
    for name in a b c d e f x; do start_node $name; done
    kv cluster create --quiet --empty "$(address_of a)" "$(address_of b)" "$(address_of c)" \
        "$(address_of d),$(address_of e)" "$(address_of f)"
    start_node y --replica-of "$(address_of x)"
    wait_until in_sync x y
    for name in d e f y x; do kill_node $name; done
    NODE_PORT[x]=${NODE_PORT[f]} NODE_PORT[y]=${NODE_PORT[d]}
    start_node y
    start_node x --replica-of "$(address_of y)"
    wait_until in_sync x y
    wait_until exits 1 'shard-4: .*kv cluster add --force' on a sentinel check
    exits 4 'kv cluster add --force' on a sentinel adopt --force shard-4
    on x info replication >"$T/info"
    fails grep monitor: "$T/info"
}
