#!/usr/bin/env bats
# Any address that resolves to a member identifies that member, and the same `replica-of` works for all members.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

name_of() { echo "localhost:${NODE_PORT[$1]}"; }

# choose_ports NAME...: chooses the ports that start_node will use for these nodes.
choose_ports() {
    local name
    for name; do NODE_PORT[$name]=$(reserve_ports 127.0.0.1); done
}

@test "failover, replicaof and forget accept a host name for a member that is listed by IP address" {
    start_node a
    exits 4 'is this node itself' on a replicaof "$(name_of a)"
    start_node b --replica-of "$(name_of a)"
    wait_until in_sync a b
    exits 0 'belongs to that shard already' on b replicaof "$(name_of a)"
    exits 1 'is the primary already' on a failover "$(name_of a)"
    exits 1 'is not a member' on a failover localhost:1
    is "$(address_of b)" on a failover "$(name_of b)"
    wait_until in_sync b a
    kill_node a
    wait_until on b forget "$(name_of a)"
}

@test "a replica warns about replica-of only if none of its addresses is a member" {
    is_long
    start_node a
    start_node b --replica-of "$(name_of a)"
    start_node other
    wait_until in_sync a b
    stop_node b
    start_node b --replica-of "$(name_of other),$(name_of a)"
    wait_until in_sync a b
    exits 0 'belongs to that shard already' on b replicaof "$(name_of a)"
    stop_node b
    start_node b --replica-of "$(name_of other)"
    wait_until grep -q "shard without $(name_of other):" "$T/b.log"
    is 1 grep -c 'shard without' "$T/b.log"
}

@test "a replica is listed by its listening address, not by its source address" {
    start_node a
    kvcored --dir "$T/b" --listen 127.0.0.2:0 --replica-of "$(address_of a)" >"$T/b.out" 2>"$T/b.log" </dev/null 3>&- &
    NODE_PID[b]=$!
    wait_until node_is_ready b
    grep -oE '127\.0\.0\.2:[0-9]+' "$T/b.out" >"$T/b.address"
    wait_until in_sync a b
    is "$(address_of b)" on a failover
    on a set key value
}

@test "a switchover skips a replica that announces another node's address or an unreachable one" {
    is_long
    start_node a
    start_node other
    start_node b --replica-of "$(address_of a)" --announce "$(address_of other)"
    start_node c --replica-of "$(address_of a)" --announce 127.0.0.1:1
    has_notes() { [ "$(on a replicas | grep -cE ' yes |another node replies at|unreachable at that address')" = 5 ]; }
    wait_until has_notes
    exits 1 'cannot take over' on a failover
    is_primary a
}

@test "with the same replica-of on all nodes, the first node bootstraps the shard, and rejoins after losing its disk" {
    is_long
    choose_ports a b c
    all=$(name_of a),$(name_of b),$(name_of c)
    start_node c --replica-of "$all"
    start_node b --replica-of "$all"
    start_node a --replica-of "$all"
    wait_until in_sync a b c
    on a set key value
    on a failover "$(name_of c)"
    kill_node a
    rm -r "$T/a"
    start_node a --replica-of "$all"
    is value on a get key
    wait_until in_sync c a b
    is 1 grep -c 'it is the first primary' "$T/a.log"
}

@test "a node whose replica-of names only itself serves, also after a restart" {
    is_long
    choose_ports a
    start_node a --replica-of "$(name_of a)"
    on a set key value
    stop_node a
    start_node a --replica-of "$(name_of a)"
    is value on a get key
    start_node b --replica-of "$(name_of a)"
    wait_until in_sync a b
}

@test "kv cluster add --force finds a lost shard by a host name for its address" {
    is_long
    start_node a
    start_node b
    start_node c
    kv cluster create --quiet "$(address_of a)" "$(address_of b)" "$(address_of c)"
    kill_node b
    rm -r "$T/b"
    start_node b
    on a cluster add --quiet --force "$(name_of b)"
    [ "$(on a cluster status --json | jq -c '[.shards[].shard]')" = '[1,3,4]' ]
}
