#!/usr/bin/env bats
# Three mounts write to mapped files, and no acknowledged write may be lost. See mappings.py.
# `make mappings SECONDS=n SEED=n FAULTS=all` runs it for longer.

load ../lib/common
load ../lib/mounts

python() { /usr/bin/python3 -B "$KV_TOP/tests/coherence/$1" "${@:2}"; }

run_checker() {
    needs_mount
    python mappings.py "$@" >"$T/last.out" 2>&1 || { cat "$T/last.out" && return 1; }
    sed 's/^/# /' "$T/last.out" >&3
}

@test "the checker finds lost writes, and accepts those that have failed" {
    python test_mapping_model.py
}

@test "mappings, pwrite and locks on three mounts lose no write and get no error" {
    is_long
    run_checker --seconds 20
}

@test "mappings, pwrite and locks on three mounts lose no write silently in crashes, cuts and failovers" {
    is_long
    run_checker --seconds 30 --round-seconds 0.5 --faults all
}
