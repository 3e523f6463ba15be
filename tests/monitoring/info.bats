#!/usr/bin/env bats
# The metrics in `kv info`: what they count, and their totals on a sharded store (docs/reference/info.md).

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy

setup() { setup_sentinels; }

teardown() { teardown_sentinels; }

# info_of NAME FILTER: prints the info of one process through a jq filter.
info_of() { on "$1" --json info --node | jq -c "$2"; }

# info_is NAME FILTER EXPECTED
info_is() { is "$3" jq -c "$2" < <(on "$1" --json info --node); }

info_holds() { info_is "$1" "$2" true; }

@test "reads count one hit or miss for each key, and writes count none" {
    start_node a --io-uring no
    on a set key value
    info_is a '.keyspace | [.hits, .misses]' '[0,0]'
    on a get key
    fails on a get absent
    info_is a '.keyspace | [.hits, .misses]' '[1,1]'
    exits 1 nil on a mget key absent key
    info_is a '.keyspace | [.hits, .misses]' '[3,2]'
    info_is a .net.io_uring 0
}

@test "the lookup of a directory on the way to a missing key is not a hit" {
    start_node a
    on a set cache/present value
    on a stat cache
    fails on a stat cache/absent
    info_is a '.keyspace | [.hits, .misses]' '[0,1]'
    on a stat cache/present
    info_is a '.keyspace | [.hits, .misses]' '[1,1]'
}

@test "log writes, syncs and snapshots are timed, and io_uring is reported if the node has a ring" {
    start_node a
    on a set key value
    on a sync
    on a snapshot
    wait_until info_holds a '.persistence | .snapshot_duration.count == .snapshots_taken and .snapshots_taken > 0 and
        .log_write_duration.sum_ns > 0 and .log_sync_duration.sum_ns > 0'
    on a info persistence | grep -E '^log_sync_duration:count=[1-9][0-9]*,mean_us=[0-9.]+,p50_us=[0-9.]+,p99_us='

    # A recent libuv has a ring of its own.
    count_rings() { find "/proc/${NODE_PID[$1]}/fd" -lname '*io_uring*' | wc -l; }
    start_node b --io-uring no
    info_is b .net.io_uring 0
    info_is a .net.io_uring $(($(count_rings a) - $(count_rings b)))
}

@test "totals merge histograms, include operations that only one shard has seen, and do not add up users" {
    echo secret >"$T/password"
    echo "eye $(openssl passwd -6 secret) monitor" >"$T/users"
    export KV_PASSWORD=secret
    for name in a b; do
        start_node $name --password-file "$T/password" --users-file "$T/users"
        on $name set key text
        on $name get key
    done
    fails on b incr key
    export KV_STORE
    KV_STORE=$(hash_of a b)
    sum=$(($(info_of a .latency.get.sum_ns) + $(info_of b .latency.get.sum_ns)))
    kv --json info >"$T/info"
    is "[2,2,$sum,1,1,1]" jq -c \
        '[.keyspace.hits, .latency.get.count, .latency.get.sum_ns, .latency.incr.count, .errors.incr, .clients.users]' \
        "$T/info"
    is '[["errors"],1]' jq -c '[keys, .errors.incr]' < <(kv --json info errors)
}

@test "a replica that is not admitted is not ready" {
    start_node a
    info_is a .server.ready 1
    kill_node a
    start_node b --replica-of "$(address_of a)"
    info_is b .server.ready 0
}

@test "a primary reports its replicas, and nodes and sentinels count switchovers and failovers" {
    is_long
    use_product_timeouts
    start_monitored_shard
    wait_until info_is s1 '.sentinel | [.ready, .peers, .peers_up, .shards, .shards_down]' '[1,3,3,1,0]'
    on a failover "$(address_of b)"
    wait_until info_holds b '.replication | [.serving, .switchovers, .failovers] == [1, 1, 0]'
    wait_until info_holds s1 '.sentinel_shard["cache.switchovers"] == 1'
    wait_until in_sync b a c

    kill -STOP "${NODE_PID[c]}"
    on b set key value
    wait_until info_holds b ".replicas | .[\"$(address_of c).in_sync\"] == 0 and .[\"$(address_of a).in_sync\"] == 1"
    wait_until info_holds s1 '.sentinel_shard | .["cache.responsive"] == 2 and .["cache.in_sync"] == 2'
    kill -CONT "${NODE_PID[c]}"
    wait_until in_sync b a c

    kill_node b
    wait_until info_holds s1 '.sentinel_shard | .["cache.failovers"] > 0 and .["cache.up"] == 1'
    [ $(($(info_of a .replication.failovers) + $(info_of c .replication.failovers))) -gt 0 ]
    kill_node s2
    kill_node s3
    wait_until info_holds s1 '.sentinel | .peers_up == 1 and .ready == 0 and .dangers > 0'
}

@test "a sentinel shows its info only with the permission monitor, and clients still tell it from a node" {
    is_long
    echo secret >"$T/password"
    printf '%s\n' "eye $(openssl passwd -6 secret) monitor" "alice $(openssl passwd -6 secret) read=/" >"$T/users"
    printf '%s\n' "listen = {$(address_of s1)}" "dir = \"$T/s1\"" "sentinels = {$(address_of s1)}" \
        "password-file = \"$T/password\"" "users-file = \"$T/users\"" >"$T/s1.conf"
    start_sentinel s1
    export KV_PASSWORD=secret
    on s1 --user eye info server | grep -x mode:sentinel
    exits 4 'needs monitor' on s1 --user alice info
    exits 4 'this is a sentinel' on s1 --user alice info replication
}

@test "tls_expires is the first expiry in the chain" {
    is_long
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 2 -subj /CN=authority \
        -keyout "$T/ca.key" -out "$T/ca.crt"
    "$KV_TOP/tests/failover/certify" "$T" localhost
    start_server --tls-cert-file "$T/localhost.pem" --tls-ca-cert-file "$T/ca.crt"
    local end
    end=$(openssl x509 -in "$T/ca.crt" -noout -enddate)
    kv --json info clients | is_json "v['clients']['tls_expires'] == $(date -d "${end#*=}" +%s)"
}

@test "kv info escapes control characters in a text" {
    local users=$T/$'users\e[2J'
    echo secret >"$T/password"
    echo word | kv passwd eye monitor >"$users"
    chmod 600 "$T/password" "$users"
    start_node a --password-file "$T/password" --users "$users"
    echo damaged >>"$users"
    export KV_PASSWORD=secret
    wait_until eval 'on a info clients | grep "^users_trouble:." >"$T/line"'
    grep -F 'users\033[2J' "$T/line"
}
