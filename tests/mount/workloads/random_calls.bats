#!/usr/bin/env bats
# Compares the mount with a tmpfs under random calls by three users (random_calls.py), and under random reads, writes
# and mappings of one file (random_file.py). `make differ SECONDS=n SEED=n` runs each for longer. shared_mount.bash
# selects the type of mount.

load ../../lib/common
load ../../lib/shared_mount

setup_file() { start_shared_mount_and_tmpfs; }

@test "random calls by several users give the same results as on a local file system" {
    local duration=(--rounds 2)
    [ -z "${KV_DIFFER_SECONDS:-}" ] || duration=(--seconds "$KV_DIFFER_SECONDS")
    PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$KV_TOP/tests/mount/workloads/random_calls.py" "$M" "$LOCAL" "${duration[@]}" \
        >"$T/last.out" 2>&1 || {
        cat "$T/last.out"
        false
    }
    sed 's/^/# /' "$T/last.out" >&3
}

@test "random calls give the same results with a seed that once found a difference" {
    KV_TEST_SEED=2012749765 /usr/bin/python3 "$BATS_TEST_DIRNAME/random_calls.py" "$M" "$LOCAL"
}

@test "random writes, truncates, copies and mappings, with and without O_DIRECT, give the same file as locally" {
    PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$KV_TOP/tests/mount/workloads/random_file.py" "$M/file" "$LOCAL/file" 1000 \
        ${KV_DIFFER_SECONDS:+"$KV_DIFFER_SECONDS"} >"$T/last.out" 2>&1 || {
        tail -n 30 "$T/last.out"
        false
    }
    cmp "$LOCAL/file" "$M/file"
    kv --timeout 60s get file | cmp - "$LOCAL/file"
    tail -n 1 "$T/last.out" | sed 's/^/# /' >&3
}
