#!/usr/bin/env bats
# Random calls of three users on the mount and on a tmpfs, and random reads, writes and mappings of one file: see
# random_calls.py and random_file.py. `make differ SECONDS=n SEED=n` runs each for longer. (shared_mount.bash: over which mounts.)

load ../../lib/common
load ../../lib/shared_mount

setup_file() { start_shared_mount_and_tmpfs; }

@test "random calls of several users give the same as on a local file system" {
    local much=(--rounds 2)
    [ -z "${KV_DIFFER_SECONDS:-}" ] || much=(--seconds "$KV_DIFFER_SECONDS")
    PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$KV_TOP/tests/mount/workloads/random_calls.py" "$M" "$LOCAL" "${much[@]}" \
        >"$T/last.out" 2>&1 || {
        cat "$T/last.out"
        false
    }
    sed 's/^/# /' "$T/last.out" >&3
}

@test "a file that is written, cut, copied and mapped at random, with and without O_DIRECT, holds what a local one does" {
    PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$KV_TOP/tests/mount/workloads/random_file.py" "$M/file" "$LOCAL/file" 1000 \
        ${KV_DIFFER_SECONDS:+"$KV_DIFFER_SECONDS"} >"$T/last.out" 2>&1 || {
        tail -n 30 "$T/last.out"
        false
    }
    cmp "$LOCAL/file" "$M/file"
    kv --timeout 60s get file | cmp - "$LOCAL/file"
    tail -n 1 "$T/last.out" | sed 's/^/# /' >&3
}
