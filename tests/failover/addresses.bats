#!/usr/bin/env bats
# Members and sentinels that restart at different IP addresses. Host hN has the address 10.77.0.N. A node keeps its data
# directory and its name on any host, and listens on all addresses of that host.

load ../lib/common
load ../lib/expect
load ../crash/hosts

setup() {
    is_long
    setup_kvfs
    declare -gA PIDS=() HOST_OF=()
    export KV_PASSWORD=sesame
    echo "$KV_PASSWORD" >"$T/password"
    start_network h1 h2 h3 h4 h5 h6
    cp "$T/hosts" "$T/hosts.base"
    # `on NAMES COMMAND...` runs kv on the clients' host. It is a script, so that `is` and `exits` can execute it.
    mkdir "$T/bin"
    printf '#!/bin/sh\nat=$1 && shift && exec nsenter --net=/proc/%s/ns/net kv --timeout 20 -s "kv://$at" "$@"\n' \
        "${HOSTS[clients]}" >"$T/bin/on"
    chmod +x "$T/bin/on"
    PATH=$T/bin:$PATH
}

teardown() {
    [ -n "${T:-}" ] || return 0
    kill_all
    [ -z "${PROXY_PID:-}" ] || { kill "$PROXY_PID" && wait "$PROXY_PID"; }
    tail -n 25 "$T"/*.log || true
    stop_network
    teardown_kvfs
}

kill_one() {
    { kill -KILL "${PIDS[$1]}" && wait "${PIDS[$1]}"; } 2>/dev/null || true
    unset "PIDS[$1]"
}

kill_all() {
    local name
    for name in "${!PIDS[@]}"; do kill -STOP "${PIDS[$name]}" 2>/dev/null || true; done
    for name in "${!PIDS[@]}"; do kill_one "$name"; done
}

# assign_hosts NAME=HOST_NUMBER...: sets the host on which each node starts next, and to which its name resolves.
assign_hosts() {
    local one
    for one; do HOST_OF[${one%=*}]=${one#*=}; done
    {
        cat "$T/hosts.base"
        for one in "${!HOST_OF[@]}"; do echo "10.77.0.${HOST_OF[$one]} $one"; done
    } >"$T/hosts"
}

ip_of() { echo "10.77.0.${HOST_OF[$1]}"; }

# launch NAME PROCESS COMMAND...: starts the command on the host of NAME, and waits until it is ready.
launch() {
    : >"$T/$2.out"
    start_at "h${HOST_OF[$1]}" "${@:3}" >"$T/$2.out" 2>>"$T/$2.log"
    PIDS[$2]=$STARTED_PID
    wait_until grep -q ' ready: ' "$T/$2.out"
}

start_node() { launch "$1" "$1" kvcored --listen 0.0.0.0:7400 --dir "$T/$1" --password-file "$T/password" "${@:2}"; }

# start_nodes NAME...: only b and c have `replica-of`, and it names a.
start_nodes() {
    local name
    for name; do
        if [[ $name == [bc] ]]; then start_node "$name" --replica-of a; else start_node "$name"; fi
    done
}

# start_sentinels SENTINELS NODES: starts a sentinel on the hosts of a, b and c, with these two settings.
start_sentinels() {
    local name
    for name in a b c; do
        printf '%s\n' 'listen = {"0.0.0.0:27400"}' "dir = \"$T/s$name\"" "password = $KV_PASSWORD" "sentinels = {$1}" \
            "monitor cache { nodes = {$2} }" >"$T/s$name.conf"
        launch $name s$name kvsentinel -c "$T/s$name.conf"
    done
}

kv_quick() { at clients kv --timeout 1 -s "kv://$1" "${@:2}" 2>/dev/null; }

# members_in_sync ANY_MEMBER NAME...: the primary lists exactly these members as in sync, at their current addresses.
members_in_sync() {
    local name asked
    asked=$(kv_quick "$1" replicas | awk '$3 == "primary" { print $2 }')
    [ -n "$asked" ] || return 1
    [ "$(kv_quick "$asked" replicas | awk '$4 ~ /serving|following/ && $5 == "yes" { print $2 }' | sort)" = \
        "$(for name in "${@:2}"; do echo "$(ip_of "$name"):7400"; done | sort)" ]
}

# sentinels_are_at NAME...: the sentinels are listed at the current addresses of these hosts, and all reply.
sentinels_are_at() {
    local name
    [ "$(kv_quick "$1" sentinel status --json | jq -r '.sentinels[] | select(.state == "up" or .state == "this") | .address' |
        sort)" = "$(for name; do echo "$(ip_of "$name"):27400"; done | sort)" ]
}

start_shard() {
    assign_hosts a=1 b=2 c=3
    start_nodes a b c
    wait_until members_in_sync a a b c
    on a set key value
}

is_monitored() { kv_quick a sentinel status | grep -qE '^cache +ok'; }

survives_failure_of_primary() {
    local name primary
    primary=$(on a replicas | awk '$3 == "primary" { print $2 }')
    for name in a b c; do
        [ "$(ip_of $name):7400" != "$primary" ] || { kill_one $name && kill_one s$name; }
    done
    is value on a,b,c get key
}

# --- a shard ---

@test "members without sentinels recover after rotating their addresses, and after all get new ones" {
    start_shard
    on a failover b
    kill_all
    assign_hosts a=2 b=3 c=1
    for name in a b c; do start_node $name; done
    is value on c get key
    wait_until members_in_sync a a b c
    kill_all
    assign_hosts a=4 b=5 c=6
    start_nodes a b c
    is value on c get key
    wait_until members_in_sync a a b c
    is "$(ip_of c):7400" on a failover c
    is value on a get key
    [ "$(cat "$T"/[abc].log | grep -c 'shard without')" = 0 ]
}

@test "members and sentinels listed by IP address recover after a rotation, and after a move with new settings" {
    start_shard
    start_sentinels '10.77.0.1, 10.77.0.2, 10.77.0.3' 10.77.0.1
    wait_until is_monitored
    kill_all
    assign_hosts a=2 b=3 c=1
    for name in a b c; do start_node $name; done
    start_sentinels '10.77.0.1, 10.77.0.2, 10.77.0.3' 10.77.0.1
    is value on a get key
    wait_until members_in_sync a a b c
    kill_all
    assign_hosts a=4 b=5 c=6
    for name in a b c; do start_node $name; done
    start_sentinels '10.77.0.4, 10.77.0.5, 10.77.0.6' 'a, b, c'
    is value on a get key
    wait_until members_in_sync a a b c
    wait_until sentinels_are_at a b c
    survives_failure_of_primary
}

@test "all members and sentinels get new addresses, and find each other by their names" {
    start_shard
    start_sentinels 'a, b, c' a
    wait_until is_monitored
    kill_all
    assign_hosts a=4 b=5 c=6
    for name in a b c; do start_node $name; done
    start_sentinels 'a, b, c' a
    [ "$(at clients kv --timeout 20 -s kv+sentinel://a,b,c/cache get key)" = value ]
    wait_until members_in_sync a a b c
    survives_failure_of_primary
}

@test "a sentinel listed by IP address is found through its connections after it moves" {
    start_shard
    start_sentinels '10.77.0.1, 10.77.0.2, 10.77.0.3' a
    wait_until is_monitored
    kill_one c
    kill_one sc
    assign_hosts c=6
    start_node c
    launch c sc kvsentinel -c "$T/sc.conf"
    wait_until sentinels_are_at a b c
    exits 0 'no longer a member' on a sentinel remove c
}

@test "a replica behind a firewall is not chosen for a switchover" {
    start_shard
    at h2 nft 'add table inet wall; add chain inet wall input { type filter hook input priority 0; };
        add rule inet wall input ip saddr 10.77.0.1 tcp dport 7400 drop'
    exits 4 'unreachable at that address' on a failover "$(ip_of b)"
    is value on a get key
    is "$(ip_of c):7400" on a failover
}

@test "the sentinels do not elect a replica that announces the address of another member" {
    assign_hosts a=1 b=2 c=3
    start_nodes a c
    start_node b --replica-of a --priority 1 --announce 10.77.0.3
    start_sentinels 'a, b, c' 'a, b, c'
    wait_until is_monitored
    wait_until on c ready
    on a set key value
    kill_one a
    is value on c get key
    [ "$(on c replicas | awk '$3 == "primary" { print $4 }')" = serving ]
    on c info replication | grep -Eq 'role\W+primary'
}

# --- a cluster ---

fill() { for number in {1..12}; do on "$1" set "key$number" "value$number" >/dev/null; done; }

# A client gets an error while the slot map still lists a shard at the address of another.
is_filled() {
    local number
    for number in {1..12}; do [ "$(kv_quick "$1" get "key$number")" = "value$number" ] || return 1; done
}

# start_proxy STORE: a client that keeps running while the nodes move. It is reached as $PROXY.
start_proxy() {
    start_at clients kvproxy --listen 127.0.0.1:7500 --password-file "$T/password" "$1" >"$T/proxy.log" 2>&1
    PROXY_PID=$STARTED_PID PROXY=127.0.0.1:7500
    wait_until is_filled $PROXY
}

check_passes() { kv_quick "$1" cluster check >"$T/check.log"; }

@test "a cluster recovers when its nodes rotate addresses across shards and the sentinels change hosts" {
    assign_hosts a=1 b=2 c=3 d=4 e=5 f=6
    for name in a b c d e f; do start_node $name; done
    on a cluster create --quiet 10.77.0.1,10.77.0.4 10.77.0.2,10.77.0.5 10.77.0.3,10.77.0.6
    fill a
    start_proxy kv://10.77.0.1
    kill_all
    assign_hosts a=5 b=6 c=4 d=2 e=3 f=1
    for name in a b c d e f; do start_node $name; done
    wait_until is_filled f
    wait_until check_passes a
    wait_until is_filled $PROXY
    wait_until members_in_sync a a d
    wait_until sentinels_are_at a b c
    on a cluster rebalance
    sentinels_are_at a b c
    kill_one b
    wait_until is_filled a
}

@test "shards without replicas recover after rotating their addresses, and after one gets a new address" {
    assign_hosts a=1 b=2 c=3
    for name in a b c; do start_node $name; done
    on a cluster create --quiet 10.77.0.1 10.77.0.2 10.77.0.3
    fill a
    start_proxy kv://10.77.0.1
    kill_all
    assign_hosts a=2 b=3 c=1
    for name in a b c; do start_node $name; done
    wait_until is_filled a
    wait_until check_passes a
    wait_until is_filled $PROXY
    kill_one c
    assign_hosts c=6
    start_node c
    wait_until sentinels_are_at a b c
    on a cluster add --quiet c
    wait_until is_filled b
}

@test "a cluster created with host names recovers when all nodes get new addresses" {
    assign_hosts a=1 b=2 c=3
    for name in a b c; do start_node $name; done
    on a cluster create --quiet a,b c
    fill a
    start_proxy kv+sentinel://a,b,c/cluster
    kill_all
    assign_hosts a=4 b=5 c=6
    for name in a b c; do start_node $name; done
    wait_until is_filled c
    wait_until check_passes a
    wait_until is_filled $PROXY
}

@test "a shard without replicas recovers after swapping addresses with another shard's member and starting late" {
    assign_hosts a=1 b=2 c=3 d=4
    for name in a b c d; do start_node $name; done
    on a cluster create --quiet 10.77.0.1,10.77.0.2 10.77.0.3 10.77.0.4
    fill a
    start_proxy kv://10.77.0.3
    kill_one a
    kill_one d
    assign_hosts a=4 d=1
    start_node a
    wait_until members_in_sync b a b
    start_node d
    wait_until is_filled c
    wait_until is_filled $PROXY
}
