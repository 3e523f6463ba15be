#!/usr/bin/env bats
# A server at its connection limit still serves members, sentinels and the operator, and can still open files.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy

setup() {
    setup_sentinels
    FILLERS=()
}

teardown() {
    kill "${FILLERS[@]}" 2>/dev/null || true
    [ "${#FILLERS[@]}" = 0 ] || wait "${FILLERS[@]}" 2>/dev/null || true
    teardown_sentinels
}

# fill NAME KIND COUNT: see full_server.py. Leaves the rejected client's error in $T/NAME.rejected.
fill() {
    /usr/bin/python3 -B "$BATS_TEST_DIRNAME/full_server.py" "$(address_of "$1")" "$T/$1.full" "$2" "$3" \
        >"$T/$1.rejected" 3>&- &
    FILLERS+=($!)
    wait_until test -e "$T/$1.full"
}

limit_files() { prlimit --pid "${NODE_PID[$1]}" --nofile=128; }

@test "a daemon does not start with a tiny limit on open files" {
    exits 1 'needs at least 32; raise it with ulimit -n' prlimit --nofile=7 kvcored --dir "$T/a" --unix "$T/a.sock"
    exits 1 'needs at least 32' prlimit --nofile=16 kvcored --dir "$T/a" --unix "$T/a.sock"
}

@test "a node without spare file descriptors accepts a replica and writes a snapshot" {
    start_node a
    on a set key value
    limit_files a
    fill a idle 200
    grep -q 'limit of open files (128' "$T/a.rejected"
    exits 4 'too many connections' on a get key
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a snapshot --wait
    is 1 grep -c 'connections refused.*ulimit -n' "$T/a.log"
    fails grep 'Too many open files' "$T/a.log"
}

@test "at max-connections the operator can list and kill clients, and leaked admin connections do not block members" {
    is_long
    start_node a --max-connections 10
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    kill_node b
    limit_files a
    fill a info 50
    grep -q 'max-connections (10)' "$T/a.rejected"
    exits 4 'max-connections' on a set key value
    start_node b
    wait_until in_sync a b
    # A member that has missed its peer for a moment opens a connection for probes. Like a replica of Redis, it takes a
    # free place, so the operator frees more places than the members can use.
    sessions=$(kv -s "$T/a" --json clients | jq 'map(select(.client == "" and .state == "connected"))[:5][].session')
    for session in $sessions; do on a clients --kill "$session"; done
    wait_until on a set key value
    rm "$T/a.full"
    fill a info 50
    exits 4 'max-connections' on a set key value
    on a replicas
    on a failover "$(address_of b)"
    wait_until is_primary b
}

@test "an idle connection loses its reserved place after a few seconds" {
    is_long
    start_node a --max-connections 2
    fill a idle 5
    info_field_is a clients reserved 6
    wait_until info_field_is a clients reserved 1
}

@test "a failover works while the sentinels and replicas are at their connection limits" {
    is_long
    start_monitored_shard
    for name in s1 s2 s3 b c; do
        limit_files $name
        fill $name idle 50
    done
    grep -q 'this sentinel has too many connections' "$T/s1.rejected"
    grep -q 'connections refused' "$T/s1.log"
    kill_node s3
    start_sentinel s3
    kill_node s2
    kill_node a
    wait_until eval 'in_sync b c || in_sync c b'
    wait_until eval 'is_primary b || is_primary c'
}

@test "a proxy without spare file descriptors reconnects to its node" {
    is_long
    start_node a
    start_proxy p "kv://$(address_of a)"
    limit_files p
    fill p idle 200
    grep -q 'this proxy has too many connections' "$T/p.rejected"
    kill_node a
    start_node a
    wait_until eval 'on a clients | grep -q kvproxy'
    [ "$(info_field p clients refused)" -gt 0 ]
}

@test "a node without a free descriptor logs that once, serves its clients later, and stops on SIGTERM" {
    is_long
    start_node a
    failures() { grep -c 'cannot accept a connection' "$T/a.log"; }
    has_failed() { [ "$(failures)" -ge "$1" ]; }
    prlimit --pid "${NODE_PID[a]}" --nofile=4:
    on a --timeout 60 set key value 3>&- &
    local client=$!
    wait_until has_failed 1
    prlimit --pid "${NODE_PID[a]}" --nofile=256:
    wait "$client"
    [ "$(failures)" = 1 ]
    prlimit --pid "${NODE_PID[a]}" --nofile=4:
    fails on a --timeout 0.2 ping
    wait_until has_failed 2
    kill "${NODE_PID[a]}"
    wait_until process_ended "${NODE_PID[a]}"
}
