#!/usr/bin/env bats
# A member of a shard restarts with an empty disk, or with unrelated data.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

counts_members() { [ "$(on "$1" replicas --json | jq length)" = "$2" ]; }

@test "a member that rejoins with an empty disk counts once" {
    start_node a --min-in-sync 2
    start_node b --min-in-sync 2 --replica-of "$(address_of a)"
    start_node c --min-in-sync 2 --replica-of "$(address_of a)"
    wait_until in_sync a b c
    on a set key value
    kill_node c
    rm -r "$T/c"
    start_node c --min-in-sync 2 --replica-of "$(address_of a)"
    wait_until in_sync a b c
    wait_until counts_members b 3
    kill_node a
    exits 0 'has every acknowledged write' on b promote
}

@test "a node that the primary rejects gives clients the reason, without suggesting promote" {
    start_node a
    start_node b
    on b set own value
    kill_node b
    start_node b --replica-of "$(address_of a)"
    wait_until exits 4 'data of its own' on b replicas
    run on b --timeout 500ms get own
    [[ $output == *'has not been accepted'*'data of its own'* && $output != *promote* ]]
    /usr/bin/python3 "$KV_TOP/tests/lib/raw_client.py" "kv://$(address_of b)" moved_cause not_accepted
}

@test "a replica whose primary is dead suggests promote to its clients" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    kill_node a
    run on b --timeout 500ms get key
    [[ $output == *'no primary responds'*promote* ]]
}

@test "a watcher that connected before the first replica rejects the wiped node, and finds the new primary" {
    start_node a
    on a set early 1
    on a watch --since 0 >"$T/watch.out" 2>&1 3>&- &
    NODE_PID[watcher]=$!
    wait_until grep -q early "$T/watch.out"
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    sleep 3.3 # CLIENT_MEMBERS_MS; the watcher's member query cannot be observed from outside
    kill_node a
    rm -r "$T/a"
    start_node a
    sleep 1.2 # CLIENT_BACKOFF_LAST_MS, so that the watcher has tried the node
    fails grep 'reconnected' "$T/watch.out"
    on b promote --force
    wait_until grep -q 'reconnected' "$T/watch.out"
}

@test "a watcher that connected before the first replica continues after a switchover" {
    start_node a
    on a set early 1
    on a watch --since 0 >"$T/watch.out" 2>&1 3>&- &
    NODE_PID[watcher]=$!
    wait_until grep -q early "$T/watch.out"
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a failover
    on b set late 1
    wait_until grep -q late "$T/watch.out"
}
