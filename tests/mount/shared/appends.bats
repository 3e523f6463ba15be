#!/usr/bin/env bats
# Writes with O_APPEND to a file that two mounts share. The checks are in appends.py.

load ../../lib/common

check_with() {
    start_server
    mount_kvfs "$KV_STORE" "$T/a" "$@"
    mount_kvfs "$KV_STORE" "$T/b" "$@"
    timeout 120 /usr/bin/python3 "$BATS_TEST_DIRNAME/appends.py" "$T/a" "$T/b"
}

@test "an append is one request, and all readers see it where it landed" { check_with; }

@test "a buffered append is one request, and all readers see it where it landed" {
    is_long
    check_with -o writeback
}
