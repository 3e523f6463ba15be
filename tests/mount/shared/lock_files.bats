#!/usr/bin/env bats
# A lock protects the mappings of other files. The checks are in lock_files.py.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts

setup() {
    setup_kvfs
    start_server
    A=$T/a B=$T/b
    mount_kvfs "$KV_STORE" "$A"
    mount_kvfs "$KV_STORE" "$B"
}

check() { timeout 60 /usr/bin/python3 "$BATS_TEST_DIRNAME/lock_files.py" "$1" "$A" "$B" 3>&-; }

@test "every end of an exclusive lock writes back the mappings of other files" { check endings; }

@test "two hosts count under a lock file, through mappings and pwrite" {
    is_long
    check counter
}

@test "an unlock keeps the pages of other files, except those of many small ones" { check kept_pages; }

@test "a lock file that this host has closed is free at once" { check closed_lock; }

@test "shared locks and SQLite's locks write back no other file" { check other_locks; }
