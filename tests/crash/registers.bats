#!/usr/bin/env bats
# One suite for both implementations of the sentinels' registers: three sentinels that keep them, or three sentinels on an
# etcd of three members. Each process has a host of its own, and a small tmpfs if it keeps anything. registers.py has the
# tests. A longer form:
#
#     KV_REGISTERS_SECONDS=120 make check TESTS=tests/crash/registers.bats

load ../lib
load hosts

setup() {
    DISKS=()
    setup_kvfs
    export PYTHONDONTWRITEBYTECODE=1
}

teardown() {
    tail -n 25 "$T"/*.log || true
    [ ${#DISKS[@]} -eq 0 ] || umount --lazy "${DISKS[@]}"
    stop_network
    teardown_kvfs
}

# suite builtin|etcd
suite() {
    local name hosts=() names=(s1 s2 s3 s4) keepers=(s1 s2 s3 s4) size=16m
    if [ "$1" = etcd ]; then
        command -v etcd >/dev/null || skip "needs etcd: scripts/install test"
        keepers=(e1 e2 e3)
        names+=("${keepers[@]}")
        size=256m # etcd reserves 128 MB for its log
    fi
    start_network "${names[@]}"
    for name in "${keepers[@]}"; do
        mkdir "$T/$name"
        mount -t tmpfs -o size=$size tmpfs "$T/$name" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
        DISKS+=("$T/$name")
    done
    for name in "${!HOSTS[@]}"; do
        hosts+=("$name=${HOSTS[$name]}")
    done
    at clients /usr/bin/python3 "$KV_TOP/tests/crash/registers.py" "$1" "$T" "${hosts[@]}" >"$T/said" 3>&- ||
        { cat "$T/said" && return 1; }
    sed "s/^/# $1: /" "$T/said" >&3
}

@test "the checker refuses the histories that are not linearizable, and only those" {
    /usr/bin/python3 "$KV_TOP/tests/crash/test_linearizable.py"
}

@test "the built-in registers keep their promises while members fail, come and go" {
    suite builtin
}

@test "the registers in etcd keep their promises while members fail, come and go" {
    suite etcd
}
