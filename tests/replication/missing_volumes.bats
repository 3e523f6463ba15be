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
    on a replicaof none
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
    on a replicaof none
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

# rejects_lock NAME: succeeds if the node rejects both a Redis client and kv.
rejects_lock() {
    use_redis_at "$(address_of "$1")"
    [[ $(rcli set key stolen nx) == *'started without data'* ]] || return 1
    exits 4 'started without data' on "$1" set --nx key stolen
}

# The bound is a lower one, which a slow machine cannot break.
@test "an empty node at a fixed port holds its first request, and then serves" {
    NODE_PORT[a]=$(reserve_ports 127.0.0.1)
    use_redis_at "127.0.0.1:${NODE_PORT[a]}"
    local start_us=${EPOCHREALTIME/[.,]/}
    start_node a
    is OK rcli set key value
    ((${EPOCHREALTIME/[.,]/} - start_us >= 250000))
}

@test "a suspended node accepts no replica, at a member's address or at another" {
    start_monitored_pair
    swap_volumes a b
    start_node a
    wait_until grep -q 'started without data' "$T/a.log"
    for name in b c; do
        start_node $name --replica-of "$(address_of a)"
        wait_until exits 4 'its primary reports.*started without data' on $name replicas
    done
    rejects_lock a
    stop_node a
    start_node a
    rejects_lock a
}

@test "the emptied node of a shard without replicas does not serve" {
    start_cluster 3
    swap_volumes n3a
    start_node n3a
    wait_until grep -q 'kv cluster add --force' "$T/n3a.log"
    rejects_lock n3a
    wait_until exits 1 "shard-1: .*shard-member = yes.*$(address_of n1a)" on n1a cluster check
}

@test "with shard-member, an empty node serves only after an operator's command" {
    start_pair --shard-member yes
    exits 0 'shard_member:1' on a info replication
    wait_until grep -q 'kv replicaof none' "$T/b.log"
    rejects_lock a
    fails on a ready
    on a replicaof none
    wait_until in_sync a b
    on a set key ours
    swap_volumes a b
    for _ in 1 2; do
        kill_node a
        start_node a --shard-member yes
        rejects_lock a
    done
    kill_node a
    rm -r "$T/a"
    mv "$T/a.other" "$T/a"
    start_node a --shard-member yes
    wait_until on a promote --force
    is ours on a get key
}

@test "with shard-member, the first node in replica-of waits for an operator or for its shard" {
    start_pair
    swap_volumes a b
    NODE_ARGUMENTS=(--shard-member yes --replica-of "$(address_of a),$(address_of b)")
    for name in a b; do start_node $name; done
    stop_node a
    start_node a
    wait_until grep -q 'kv replicaof none' "$T/a.log"
    wait_until exits 3 'kv replicaof none' on a --timeout 300ms get key
    on a replicaof none
    wait_until in_sync a b
    on a set key ours
    on a failover
    kill_node a
    rm -r "$T/a"
    start_node a
    wait_until node_has a key ours
}

@test "nodes with shard-member form a cluster, and replace a lost shard only with --force" {
    NODE_ARGUMENTS=(--shard-member yes)
    CLUSTER_OPTIONS=--empty start_cluster 3
    start_shard 4 1
    kv cluster add --quiet --empty "$(members_of 4)"
    move_key key 4
    kv set key ours
    wait_until cluster_check_passes
    fails grep shard-member "$T/check.out"
    swap_volumes n4a n4b
    start_shard 4 1
    exits 4 'cluster add --force' kv cluster add --empty "$(members_of 4)"
    rejects_lock n4a
    kv cluster add --quiet --empty --force "$(members_of 4)"
    kv set key new
}

@test "the hold keeps the commands of a Redis client that half-closes" {
    NODE_PORT[a]=$(reserve_ports 127.0.0.1)
    coproc /usr/bin/python3 -uc '
import socket
print("started")
client = socket.create_connection(("127.0.0.1", int(input())))
client.sendall(b"SET key 1\r\nINCR key\r\n")
client.shutdown(socket.SHUT_WR)
client.makefile().read()' 3>&-
    NODE_PID[client]=$!
    read -r <&"${COPROC[0]}"
    start_node a
    echo "${NODE_PORT[a]}" >&"${COPROC[1]}"
    wait "${NODE_PID[client]}"
    unset 'NODE_PID[client]'
    is 2 on a get key
}

@test "a suspended node starts no resumable session, and so can still join" {
    start_node a
    start_node b --shard-member yes
    PYTHONPATH=$KV_TOP/tests/lib /usr/bin/python3 -B - "kv://$(address_of b)" <<'PYTHON'
import sys
from raw_client import RawClient
RawClient(sys.argv[1]).expect_error("BUSY", "started without data", "hello", {"session": 0})
PYTHON
    on b replicaof "$(address_of a)"
    wait_until in_sync a b
}

@test "a suspension applies to a copy of the directory" {
    is_long
    start_node a --shard-member yes
    for _ in 1 2; do
        stop_node a
        mv "$T/a" "$T/original"
        cp -a "$T/original" "$T/a"
        rm -r "$T/original"
        start_node a
        rejects_lock a
    done
}

@test "a suspension does not apply to restored data, unless its file names no node" {
    start_node a
    on a set key ours
    swap_volumes a
    start_node a --shard-member yes
    stop_node a
    cp -a "$T/a.other/." "$T/a"
    start_node a --shard-member yes
    is ours on a get key
    stop_node a
    touch "$T/a/suspended"
    start_node a
    rejects_lock a
}

# start_seeded_pair FIRST SECOND: starts two nodes with shard-member and the same replica-of, which it stores in SEEDS.
start_seeded_pair() {
    local name
    for name; do NODE_PORT[$name]=${NODE_PORT[$name]:-$(reserve_ports 127.0.0.1)}; done
    SEEDS=127.0.0.1:${NODE_PORT[$1]},127.0.0.1:${NODE_PORT[$2]}
    for name; do start_node "$name" --shard-member yes --replica-of "$SEEDS"; done
}

@test "nodes with shard-member and a shared replica-of form, extend and repair a cluster" {
    start_seeded_pair a b
    for name in c d; do start_node $name; done
    kv cluster create --quiet --empty "$SEEDS" "$(address_of c)" "$(address_of d)"
    start_seeded_pair e f
    on a cluster add --quiet --empty "$SEEDS"
    swap_volumes e f
    start_seeded_pair e f
    exits 4 'cluster add --force' on a cluster add --empty "$SEEDS"
    on a cluster add --quiet --empty --force "$SEEDS"
    wait_until in_sync e f
}
