#!/usr/bin/env bats
# Several mounts and key-value clients make random calls, and some order of all mutations must explain every result. See
# run.py. `make coherence SECONDS=n SEED=n` runs it for longer.

load ../lib/common
load ../lib/mounts

python() { PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$KV_TOP/tests/coherence/$1" "${@:2}"; }

@test "the checker rejects impossible histories and accepts possible ones" {
    python test_search.py
}

run_checker() {
    needs_mount
    python run.py "$@" >"$T/last.out" 2>&1 || { cat "$T/last.out" && return 1; }
    sed 's/^/# /' "$T/last.out" >&3
}

@test "the history of three mounts and two key-value clients is consistent" {
    run_checker --seconds 4 --lease 5 --variants fresh
}

@test "reads through the page cache and beside a dead host return only written bytes" {
    is_long
    run_checker --seconds 1 --variants quiet dead-host
}

@test "the history is consistent while files move to a bucket that is slow and fails" {
    is_long
    run_checker --seconds 4 --lease 5 --bucket --records flock overwrite --variants quiet
}

@test "a reader of cached pages does not block a write that extends the file" {
    is_long
    run_checker --seconds 12 --records journal disjoint --variants quiet
}

@test "the history is consistent when the clients are users with different permissions" {
    run_checker --seconds 1.5 --lease 5 --users --records flock journal fcntl --variants fresh
}

@test "a buffered change of attributes lets no reader see null bytes while another host rewrites the file" {
    is_long
    run_checker --seconds 6 --lease 5 --mount-options writeback --records rewrite --variants quiet
}

@test "the history of an embedded mount and its key-value clients is consistent" {
    is_long
    run_checker --seconds 2 --embedded
}

@test "the history of an embedded mount without direct_io is consistent" {
    is_long
    run_checker --seconds 2 --embedded --mount-options rw --variants fresh
}

@test "the history is consistent when pauses end the cache lease" {
    is_long
    run_checker --seconds 6 --lease 10 --faults stop daemon
}

@test "the history is consistent when a host is paused, or its mount is killed and restarted" {
    is_long
    run_checker --seconds 4 --lease 0.5 --faults stop mount
}

@test "the history is consistent across switchovers and manual failovers of a killed or paused primary" {
    is_long
    run_checker --seconds 8 --lease 0.5 --replicas 2 --faults handover primary pause replica host
}

@test "the history is consistent with lazydirtimes" {
    is_long
    run_checker --seconds 3 --lease 5 --mount-options lazydirtimes
}

# The lease is long enough for run.py to check locks too.
@test "the history is consistent and locks stay exclusive across failovers by sentinels" {
    is_long
    run_checker --seconds 6 --lease 5 --replicas 2 --sentinels --faults primary pause
}

@test "the history is consistent and locks stay exclusive while daemons are killed and upgraded during failovers" {
    is_long
    run_checker --seconds 4 --lease 10 --replicas 2 --sentinels --subdir --faults crash upgrade primary
}

@test "the history is consistent on a cluster while slots migrate and primaries are killed" {
    is_long
    run_checker --seconds 4 --lease 5 --shards 3 --replicas 1 --faults move move primary
}

@test "the history is consistent in directories that are spread under load, with users, migrations and failovers" {
    is_long
    # The default seed is replaced by one that has found a lost chmod.
    local seed=$KV_TEST_SEED
    [ "$seed" != 1 ] || seed=139687617
    run_checker --seed "$seed" --seconds 8 --lease 5 --shards 3 --replicas 1 --users \
        --faults spread spread move primary
}
