#!/usr/bin/env bats
# Random calls by several mounts and key clients, whose results must be explained by some order of all changes: see
# run.py. `make coherence SECONDS=n SEED=n` runs it for longer.

load ../lib/common

python() { PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$KV_TOP/tests/coherence/$1" "${@:2}"; }

@test "the checker finds what cannot have happened, and only that" {
    python test_search.py
}

act() {
    local missing
    missing=$("$KV_TOP/scripts/fuse-check" 2>&1) || skip "$missing"
    python run.py ${KV_TEST_SEED:+--seed "$KV_TEST_SEED"} "$@" >"$T/last.out" 2>&1 || { cat "$T/last.out" && return 1; }
    sed 's/^/# /' "$T/last.out" >&3
}

@test "what three mounts and two key clients see of each other's changes can all be explained" {
    act --seconds 5
}

@test "... also when they are users with different rights" {
    act --seconds 1.5 --users
}

@test "... also when a host stands still, or its mount is killed and comes back" {
    act --seconds 4 --lease 0.5 --faults stop mount
}

@test "... also when the primary of a shard hands over, is killed, or stands still and another is promoted" {
    act --seconds 8 --lease 0.5 --replicas 2 --faults handover primary pause replica host
}

# With a lease that is long enough for locks to be looked at.
@test "... also when sentinels fail over a primary that is killed or stands still, and no lock is held twice" {
    act --seconds 6 --lease 5 --replicas 2 --sentinels --faults primary pause
}

@test "... also on a cluster, with names on several shards, while slots move and primaries are killed" {
    act --seconds 4 --lease 5 --shards 3 --replicas 1 --faults move move primary
}
