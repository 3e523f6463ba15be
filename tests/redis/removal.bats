#!/usr/bin/env bats
# Libraries clear a cache with one large DEL or transaction. The checks are in removal.py.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy
load ../lib/cluster

setup() { setup_sentinels; }

teardown() { teardown_sentinels; }

# check SERVER NAME [ARGUMENT...]
check() { timeout 300 /usr/bin/python3 -B "$BATS_TEST_DIRNAME/removal.py" "$2" "$(address_of "$1")" "${@:3}"; }

@test "a large removal replies with each command's count, or is rejected without an effect" {
    start_node a
    check a counts
    check a rejected
}

@test "a removal of few but long keys runs in steps too" {
    is_long
    start_node a
    check a long_keys
}

@test "a large removal that fails halfway says so" {
    echo admin >"$T/password"
    echo secret | kv passwd app write=own >"$T/users"
    chmod 600 "$T/password" "$T/users"
    start_node a --password-file "$T/password" --users-file "$T/users"
    check a partial
    start_proxy p "kv://$(address_of a)" --password-file "$T/password" --users-file "$T/users"
    check p partial_at_proxy
}

@test "a large removal works through the proxy of a cluster" {
    is_long
    start_cluster 2
    start_proxy p "kv://$(address_of n1a)" --split-transactions
    check p counts
    start_proxy q "kv://$(address_of n1a)"
    check q two_shards "$(key_of 1)" "$(key_of 2)"
}

@test "removing a million keys causes no failover" {
    is_long
    # With the sanitizers, even the MSETs that create the keys take longer than the default down-after.
    if [ -n "${SAN:-}" ]; then tolerate_stalls 20s 10s; else use_product_timeouts; fi
    start_monitored_shard
    check a million
    is_primary a
}
