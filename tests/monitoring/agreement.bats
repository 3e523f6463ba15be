#!/usr/bin/env bats
# `kv top`, `kv cluster check` and `kv sentinel check` report the same problems.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# top_reports LEVEL PATTERN
top_reports() { kv top --json -n 1 -i 100ms | jq -r '.findings[] | "\(.level) \(.text)"' | grep -E "^$1 .*$2"; }

# all_report_fault PATTERN
all_report_fault() {
    wait_until top_reports danger "$1"
    wait_until exits 1 "^fault .*$1" kv cluster check
    wait_until exits 1 "^danger .*$1" kv sentinel check
}

@test "a full shard and an emptied one are faults everywhere" {
    is_long
    start_cluster 3 0 --maxmemory 2mb
    key=$(key_of 3)
    for i in {1..25}; do head -c 100000 /dev/zero | kv set "$key/$i" || break; done
    all_report_fault "$(address_of n3a) of shard-3 is full and rejects writes"
    kv --json cluster check | jq -en 'input | all(keys == ["level", "text"])'
    kv --json sentinel check | jq -en 'input | any(.name == "shard-3" and .level == "danger" and .fault == 1)'
    kv config set maxmemory 8mb
    wait_until kv cluster check
    kill_node n3a
    rm -r "$T/n3a"
    start_node n3a
    all_report_fault 'is not shard 3'
}

@test "sentinels without a majority are a fault everywhere" {
    is_long
    start_cluster 3
    kill_node n2a
    kill_node n3a
    all_report_fault 'do not reply'
    wait_until top_reports danger 'read the slot map'
    wait_until exits 1 'read the slot map' kv --json cluster check
    wait_until exits 1 'read the slot map' kv --json sentinel check
}

@test "settings that differ in a shard or between shards are a warning everywhere" {
    is_long
    start_cluster 2 1
    wait_until cluster_check_passes
    [[ $(<"$T/check.out") == 'ok       each of the 16384 slots'* ]]
    fails grep settings "$T/check.out"
    on n1b config --node set keep-snapshots 5
    on n2a config --node set maxmemory-policy allkeys-lru
    for pattern in "$(address_of n1b) .*keep-snapshots is 5 instead of 2" 'by shard: maxmemory-policy is allkeys-lru'; do
        wait_until top_reports warning "$pattern"
        wait_until exits 0 "^warning .*$pattern" kv cluster check
        wait_until exits 1 "^warning .*$pattern" kv sentinel check
    done
}

@test "top compares the members of a shard without sentinels" {
    is_long
    start_node a --maxmemory 16mb --lease 5s
    start_node b --maxmemory 8mb --lease 5000ms --durability synced --replica-of "$(address_of a)"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    wait_until top_reports warning 'them: durability is synced instead of [a-z]+\.$'
    wait_until top_reports warning 'memory limit of 8.0 MiB'
}
