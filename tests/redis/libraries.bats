#!/usr/bin/env bats
# Libraries that rely on Lua scripts, all at once during one failover: redis-py's Lock, django-redis, phpredis's session
# locks, redlock and rate-limiter-flexible. The applications are tests/redis/clients/counting.*.
#
# Each library has a counter for each route, which three workers increment until the file $T/stop exists. A worker
# prints each new value. No value may appear twice: that would be a lock with two holders, or a lost write. No value may
# be missing either, with one exception that Redis has too. A client of the sentinels loses its connection, and cannot
# know whether its increment was executed. The worker then prints "uncertain", which allows for one missing value.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy
load ../lib/redis

setup() {
    setup_sentinels
    WORKER_PIDS=()
}

teardown() {
    kill -KILL "${WORKER_PIDS[@]}" 2>/dev/null || true
    grep . "$T"/*.errors /dev/null || true
    teardown_sentinels
}

# start_workers INTERPRETER FILE LIBRARY proxy|sentinel
start_workers() {
    local addresses=$SENTINELS
    [ "$4" = sentinel ] || addresses=$(address_of p)
    touch "$T/$3-$4".{values,errors}
    "$1" "$BATS_TEST_DIRNAME/clients/$2" "$3" "$4" "$addresses" "$T/stop" \
        >>"$T/$3-$4.values" 2>>"$T/$3-$4.errors" </dev/null 3>&- &
    WORKER_PIDS+=($!)
}

count_values() { grep -c '^[0-9]' "$1" || true; }

counted_or_failed() { [ "$(count_values "$1")" -ge "$2" ] || [ -s "${1%.values}.errors" ]; }

# Waits until each counter has advanced.
counters_advance() {
    local file
    local -A target
    for file in "$T"/*.values; do target[$file]=$(($(count_values "$file") + 10)); done
    for file in "$T"/*.values; do WAIT_S=60 wait_until counted_or_failed "$file" "${target[$file]}"; done
    is '' cat "$T"/*.errors
}

# lacks_records NODE COUNT: succeeds if that replica of node a is at least COUNT records behind.
lacks_records() {
    on a --json replicas | jq -en --arg node "$(address_of "$1")" \
        "[inputs | .. | objects | select(.address == \$node)][0].behind_records >= $2" >/dev/null
}

# check_counter FILE
check_counter() {
    local last missing uncertain
    last=$(sort -n "$1" | tail -n 1)
    missing=$((last - $(count_values "$1")))
    uncertain=$(grep -c uncertain "$1" || true)
    echo "${1##*/}: counted to $last, $missing missing, $uncertain uncertain"
    is '' uniq -d < <(grep '^[0-9]' "$1" | sort -n)
    [ "$missing" -le "$uncertain" ]
}

@test "locks, counters and a rate limiter of five libraries stay exact through a failover" {
    is_long
    php -m | grep -qx redis || skip "there is no PHP with Redis support: run scripts/install long"
    local route pid file
    fetch_clients python
    fetch_clients node
    tolerate_stalls
    start_monitored_shard 'down-after = 2s'
    start_proxy p "$SENTINEL_STORE"
    for route in proxy sentinel; do
        start_workers /usr/bin/python3 counting.py lock $route
        start_workers /usr/bin/python3 counting.py django $route
        start_workers node counting.js redlock $route
        start_workers node counting.js limiter $route
    done
    # phpredis's session handler cannot use sentinels.
    for _ in 1 2 3; do start_workers php counting.php session proxy; done
    counters_advance

    # While c is stopped, writes reach b but get no reply. The 12 workers without a lock each have one in flight,
    # unless the machine is so busy that the primary's lease ends first. The checks hold in either case.
    kill -STOP "${NODE_PID[c]}"
    WAIT_S=2 wait_until lacks_records c 12 || true
    kill_node a
    kill -CONT "${NODE_PID[c]}"
    counters_advance

    touch "$T/stop"
    for pid in "${WORKER_PIDS[@]}"; do
        wait_until process_ended "$pid"
        wait "$pid"
    done
    WORKER_PIDS=()
    for file in "$T"/*.values; do check_counter "$file"; done
}
