#!/usr/bin/env bats
# kvcored polls briefly after a reply, unless busy-poll is no. Each poll yields the CPU.

load ../lib/common
load ../lib/expect

# trace_ping [ARGUMENT...]: starts a node, pings it and stops it. Its calls of sched_yield are recorded in $T/calls.
trace_ping() {
    strace -o /dev/null true || skip "strace cannot trace here"
    ASAN_OPTIONS=${ASAN_OPTIONS:-}:detect_leaks=0 strace -D -q -o "$T/calls" -e trace=sched_yield \
        "$KV_BIN/kvcored" --unix "$T/s.sock" "$@" >"$T/server.out" 2>"$T/server.log" </dev/null 3>&- &
    SERVER_PID=$!
    wait_until grep -qs ' ready: ' "$T/server.out"
    "$KV_BIN/kv" -s "kv+unix://$T/s.sock" ping
    kill "$SERVER_PID"
    wait_until grep -q '^+++ exited' "$T/calls"
}

@test "by default, kvcored polls after a reply" {
    trace_ping
    grep -q '^sched_yield' "$T/calls"
}

@test "with busy-poll = no, kvcored does not poll" {
    trace_ping --busy-poll=no
    [[ $(<"$T/calls") != *sched_yield* ]]
}
