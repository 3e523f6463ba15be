#!/usr/bin/env bats
# Another store takes over the address of a dead node. No client may read or write that store.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy
load ../lib/cluster

setup() { setup_sentinels; }

teardown() { teardown_sentinels; }

start_pair() {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a set owner ours
}

# reuse_address NAME: kills the node, and starts the primary x of another shard at its address.
reuse_address() {
    kill_node "$1"
    NODE_PORT[x]=${NODE_PORT[$1]}
    start_node x
    on x replicaof none
    start_node y --replica-of "$(address_of x)"
    wait_until in_sync x y
    on x set owner theirs
}

# avoids_other_store STORE
avoids_other_store() {
    fails kv --timeout 300ms -s "$1" get owner
    fails kv --timeout 300ms -s "$1" set stray 1
    is owner on x ls
}

@test "a replica's redirect does not lead a new client to another store" {
    is_long
    start_pair
    reuse_address a
    avoids_other_store "kv://$(address_of b)"
    exits 3 'another store' on b --timeout 1s get owner
}

@test "a client that is also given the reused address uses the shard that lists it as a member" {
    is_long
    start_pair
    reuse_address a
    local both
    both=kv://$(address_of a),$(address_of b)
    avoids_other_store "$both"
    wait_until on b promote --force
    for _ in {1..5}; do is ours kv -s "$both" get owner; done
}

@test "a sentinel's redirect does not lead a new client to another store" {
    is_long
    start_pair
    start_sentinels 'down-after = 10m'
    wait_until shard_is_healthy 2 s1 s2 s3
    # The sentinel's reply predates the reuse of the address, as it can on a slow link.
    /usr/bin/python3 "$KV_TOP/tests/replication/replay_sentinel.py" "$(address_of s1)" cache >"$T/old.address" 3>&- &
    NODE_PID[old]=$!
    wait_until test -s "$T/old.address"
    is ours kv -s "kv+sentinel://$(address_of old)/cache" get owner
    reuse_address a
    avoids_other_store "kv+sentinel://$(address_of old)/cache"
}

@test "all connections of a proxy stay with its store after its only configured address is reused" {
    is_long
    local since
    start_pair
    start_proxy p "kv://$(address_of a)"
    since=$(on p watch --index)
    reuse_address a
    wait_until on b promote --force
    on p set owner still-ours
    on p watch --since "$since" --count 1 --timeout 10s | grep -q ' change owner$'
    mount_kvfs "kv://$(address_of p)" "$T/mnt"
    file_is "$T/mnt/owner" still-ours
    is theirs on x get owner
}

@test "a reused address in the slot map gets no request and no tunnel" {
    is_long
    local key
    start_cluster 2 1
    key=$(key_of 2)
    start_proxy p "kv://$(address_of n1a)"
    on p set "$key" ours
    kill_node n2b
    reuse_address n2a
    fails on n1a --timeout 500ms set "$key" stray
    fails on p --timeout 500ms set "$key" stray
    /usr/bin/python3 -B - "$KV_TOP/tests/lib" "kv://$(address_of p)" <<'PYTHON'
import sys
sys.path.append(sys.argv[1])
from raw_client import RawClient
error, result = RawClient(sys.argv[2]).try_call("hello", {"shard": 2})
assert error and error[0] == "MOVED", result
PYTHON
    is owner on x ls
}
