#!/usr/bin/env bats
# Two redis-py writers during failovers: one finds the primary through the sentinels, and one uses kvproxy.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy

setup() {
    setup_sentinels
    use_product_timeouts
    declare -gA WRITER_PID=()
}

teardown() {
    kill -KILL "${WRITER_PID[@]}" 2>/dev/null || true
    cat "$T"/*.errors 2>/dev/null || true
    teardown_sentinels
}

# start_writer sentinel|proxy ADDRESSES
start_writer() {
    /usr/bin/python3 "$BATS_TEST_DIRNAME/clients/writer.py" "$1" "$1" "$2" >"$T/$1.acknowledged" 2>"$T/$1.errors" 3>&- &
    WRITER_PID[$1]=$!
}

acknowledged() { wc -l <"$T/$1.acknowledged"; }

wrote_or_ended() { [ "$(acknowledged "$1")" -ge "$2" ] || process_ended "${WRITER_PID[$1]}"; }

# Waits until both writers have had further writes acknowledged.
writers_progress() {
    local name
    for name in sentinel proxy; do
        wait_until wrote_or_ended $name $(($(acknowledged $name) + 10))
        [ ! -s "$T/$name.errors" ] || return 1
    done
}

# Sets PRIMARY to the name of the node that serves.
find_primary() {
    for PRIMARY in a b c; do ! is_primary $PRIMARY || return 0; done
    return 1
}

@test "redis-py loses no acknowledged write in 20 failovers, and sees no error through kvproxy" {
    is_long
    local round name
    start_monitored_shard
    export KV_STORE=$SENTINEL_STORE
    start_proxy p "$KV_STORE"
    start_writer sentinel "$SENTINELS"
    start_writer proxy "$(address_of p)"
    wait_until test -s "$T/sentinel.acknowledged" -a -s "$T/proxy.acknowledged"
    for round in {1..20}; do
        wait_until find_primary
        echo "round $round: the primary is $PRIMARY"
        if ((round % 4)); then
            kill_node "$PRIMARY"
            writers_progress
            start_node "$PRIMARY"
        else
            # A primary that hangs keeps its connections, and executes what waits in them when it resumes.
            kill -STOP "${NODE_PID[$PRIMARY]}"
            writers_progress
            kill -CONT "${NODE_PID[$PRIMARY]}"
        fi
        wait_until shard_is_healthy 3 s1 s2 s3
    done
    writers_progress

    for name in sentinel proxy; do
        kill "${WRITER_PID[$name]}"
        wait "${WRITER_PID[$name]}"
        unset "WRITER_PID[$name]"
        kv ls $name/keys | sort >"$T/stored"
        sort -o "$T/$name.acknowledged" "$T/$name.acknowledged"
        is '' comm -23 "$T/$name.acknowledged" "$T/stored"
    done
    is "$(acknowledged proxy)" kv get proxy/count
}
