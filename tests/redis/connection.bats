#!/usr/bin/env bats
# A Redis client's connection to a node: its state, the order of its replies, authentication, and its limits.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/cluster
load ../lib/sentinel
load ../lib/redis

setup() {
    if [[ $BATS_TEST_DESCRIPTION == *"primary's lease" ]]; then setup_sentinels; else setup_nodes; fi
}

teardown() {
    stop_real_redis
    teardown_nodes
}

# check NAME NODE [ARGUMENT...]
check() { timeout 120 /usr/bin/python3 -B "$BATS_TEST_DIRNAME/connection.py" "$1" "$(address_of "$2")" "${@:3}"; }

@test "replies precede the close after EOF, QUIT or a protocol error, and HTTP executes nothing" {
    start_node a
    check closing a
    wait_until grep -q 'closed: Protocol error' "$T/a.log"
    check pieces a
}

@test "replies keep their order while one waits for a recall" {
    start_node a --lease 1m
    check recall a
}

@test "SELECT, MULTI, WATCH and RESET reply as in Redis" {
    is_long
    start_node a
    start_real_redis
    check like_redis a "$REAL_REDIS"
}

@test "a failed log write replaces the replies to writes, in their places" {
    is_long
    trap '' XFSZ
    for durability in written synced; do
        for is_recalling in no yes; do
            start_node "$durability$is_recalling" --durability $durability --lease 1m
            check failed_log "$durability$is_recalling" "${NODE_PID[$durability$is_recalling]}" $is_recalling
        done
    done
}

@test "writes to a replicated store are pipelined, and a replica serves only reads" {
    is_long
    use_product_timeouts
    start_node a --replica-timeout 1m
    start_node b --replica-of "$(address_of a)" --replica-timeout 1m
    wait_until in_sync a b
    check replicated a "$(address_of b)" "${NODE_PID[b]}"
}

@test "commands execute in order after the first has been parked" {
    is_long
    start_cluster 2
    check parked n1a "$(key_of 1)" "$(key_of 2)" "${NODE_PID[n2a]}"
}

has_no_lease() { on a ready 2>&1 | grep -q 'has no lease'; }

@test "commands execute in order, unless their client has left, after they have waited for the primary's lease" {
    is_long
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    for name in s1 s2 s3; do configure_sentinel $name; done
    start_sentinel s1 s2 s3
    wait_until shard_is_healthy 2 s1 s2 s3
    for name in s1 s2 s3; do kill_node $name; done
    kill -STOP "${NODE_PID[b]}"
    wait_until has_no_lease
    check abandoned a key
    check appends_wait a key "${NODE_PID[b]}"
}

@test "AUTH and HELLO check the password and the users, and unauthenticated clients are limited" {
    is_long
    echo secret >"$T/password"
    echo "alice $(openssl passwd -6 hers) write=jobs" >"$T/users"
    start_node a --password-file "$T/password" --users-file "$T/users"
    check passwords a
    check changed_password a "$T/users"
}

@test "a client beyond max-connections, and a write beyond maxmemory, get Redis's errors" {
    is_long
    start_node a --max-connections 1
    check full a
    start_node b --maxmemory 1mb
    check full_store b
}

@test "Redis clients use TLS on the same port, and are told if they must" {
    is_long
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -days 1 \
        -addext subjectAltName=IP:127.0.0.1 -keyout "$T/key" -out "$T/cert" 2>/dev/null
    start_node a --tls-cert-file "$T/cert" --tls-key-file "$T/key" --tls-plaintext nowhere --durability synced
    use_redis_at "$(address_of a)"
    is PONG rcli --tls --cacert "$T/cert" ping
    rcli set k v | grep 'accepts only connections with TLS'
    check write_before_read a "$T/cert"
    check tls_half_close a "$T/cert"
}

@test "transactions, watched keys and values are bounded" {
    is_long
    start_node a --persistence none
    check transaction_limits a
    check largest_value a
    wait_until grep -q "closed: a message exceeds the size limit" "$T/a.log"
}

@test "a client may write a long pipeline before it reads, but not an endless one" {
    is_long
    start_node a --persistence none
    check write_before_read a
    check never_reads a
    grep 'without reading its replies' "$T/a.log"
}

@test "a pipeline of commands that need no store does not stall other clients" {
    is_long
    start_node a --persistence none
    check fairness a "${NODE_PID[a]}"
}

@test "results of KEYS, and commands that wait in a proxy, count toward the limits on memory" {
    is_long
    start_node a --persistence none
    start_proxy p "kv://$(address_of a)"
    check keys_memory a
    check waiting_input p "${NODE_PID[a]}"
}

@test "results of KEYS that a proxy collects from several shards share a limit" {
    is_long
    start_node a --persistence none
    start_node b --persistence none
    start_proxy p "$(hash_of a b)"
    check concurrent_keys p "${NODE_PID[p]}"
}

@test "MSET and a transaction create a bounded number of directories" {
    is_long
    start_node a --persistence none
    check deep_keys a
}

@test "a proxy relays RESP3, and the error for a full store" {
    is_long
    start_node a --maxmemory 1mb
    start_proxy p "kv://$(address_of a)"
    check like_node p "$(address_of a)"
    check full_store p
}

@test "an embedded store serves Redis clients on its socket" {
    is_long
    mkdir "$T/data"
    mount_kvfs "$T/data" "$T/mnt"
    use_redis_at "$T/data/kvfs.sock"
    is OK rcli set a/b hello
    file_is "$T/mnt/a/b" hello
    is OK rcli set a/b again
    file_is "$T/mnt/a/b" again
    printf 'MULTI\nSET a/b last\nPING\nEXEC\n' | rcli | tail -n 1 | grep -x PONG
    file_is "$T/mnt/a/b" last
    rcli info | grep '^db0:keys=1,'
    rcli role | grep -x master
    rcli config get maxmemory | grep -x maxmemory
    rcli client list | grep ' resp=2 '
    is 0 rcli wait 1 0
    is OK rcli slowlog reset
    is 1 rcli client kill type normal skipme no
    file_is "$T/mnt/a/b" last
}
