#!/usr/bin/env bats
# Five libraries at once during one failover; see counters.bash. tests/cli/setup_hosts.bats runs them against the address
# of `kv setup client --redis`.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy
load ../lib/redis
load counters

setup() { setup_sentinels; }

teardown() {
    kill_libraries
    teardown_sentinels
}

# lacks_records NODE COUNT: succeeds if that replica of node a is at least COUNT records behind.
lacks_records() {
    on a --json replicas | jq -en --arg node "$(address_of "$1")" \
        "[inputs | .. | objects | select(.address == \$node)][0].behind_records >= $2" >/dev/null
}

@test "locks, counters and a rate limiter of five libraries stay exact through a failover" {
    is_long
    needs_libraries
    tolerate_stalls 20s
    start_monitored_shard
    start_proxy p "$SENTINEL_STORE"
    start_libraries proxy "$(address_of p)"
    start_libraries sentinel "$SENTINELS"
    counters_advance

    # While c is stopped, writes reach b but get no reply. The 12 workers without a lock each have one in flight,
    # unless the machine is so busy that the primary's lease ends first. The checks hold in either case.
    kill -STOP "${NODE_PID[c]}"
    WAIT_S=2 wait_until lacks_records c 12 || true
    kill_node a
    kill -CONT "${NODE_PID[c]}"
    counters_advance
    stop_libraries_and_check
}
