#!/usr/bin/env bats
# Compares two mounts of a server with a tmpfs under random calls by three users. Each call goes through either mount,
# so every write must be visible on the other mount immediately. See random_calls.py. The suffix of this file's name
# makes shared_mount.bash mount a server.

load ../../lib/common
load ../../lib/shared_mount

setup_file() { start_shared_mount_and_tmpfs; }

@test "random calls spread over two mounts give the same results as on a local file system" {
    local duration=(--rounds 5)
    [ -z "${KV_DIFFER_SECONDS:-}" ] || duration=(--seconds "$KV_DIFFER_SECONDS")
    mount_kvfs "$KV_STORE" "$T/other" -o allow_other,suid,dev
    make_traversable "$T/other"
    PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$KV_TOP/tests/mount/workloads/random_calls.py" "$M" "$LOCAL" --by "$T/other" \
        "${duration[@]}" --steps 1000 >"$T/last.out" 2>&1 || {
        cat "$T/last.out"
        false
    }
    sed 's/^/# /' "$T/last.out" >&3
}
