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

# check SERVER NAME
check() { timeout 300 /usr/bin/python3 -B "$BATS_TEST_DIRNAME/removal.py" "$2" "$(address_of "$1")"; }

@test "a large removal replies with each command's count, or is rejected without an effect" {
    start_node a
    check a counts
    check a rejected
}

@test "a large removal that fails halfway says so" {
    echo admin >"$T/password"
    echo secret | kv passwd app write=own >"$T/users"
    chmod 600 "$T/password" "$T/users"
    start_node a --password-file "$T/password" --users-file "$T/users"
    check a partial
}

@test "a large removal works through the proxy of a cluster" {
    is_long
    start_cluster 2
    start_proxy p "kv://$(address_of n1a)" --split-transactions
    check p counts
}

@test "removing a million keys causes no failover" {
    is_long
    start_monitored_shard
    check a million
    is_primary a
}
