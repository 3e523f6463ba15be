#!/usr/bin/env bats
# Random calls of three users on a tmpfs and on two mounts of a server, each call by one of the two: every change by one
# mount must show on the other at once. See random_calls.py. (shared_mount.bash: the first mount is of a server.)

load ../../lib/common
load ../../lib/shared_mount

setup_file() { start_shared_mount_and_tmpfs; }

@test "random calls by two mounts in turn give the same as on a local file system" {
    mount_kvfs "$KV_STORE" "$T/other" -o allow_other,suid,dev
    make_traversable "$T/other"
    PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$KV_TOP/tests/mount/workloads/random_calls.py" "$M" "$LOCAL" --by "$T/other" \
        --seconds "${KV_DIFFER_SECONDS:-5}" --steps 1000 >"$T/last.out" 2>&1 || {
        cat "$T/last.out"
        false
    }
    sed 's/^/# /' "$T/last.out" >&3
}
