#!/usr/bin/env bats
# Files that stay open, mapped or locked on one mount while another mount changes them.

load ../../lib/common

# check CASE [ARGUMENT...]: the arguments are for the mount that is checked.
check() {
    start_server
    mount_kvfs "$KV_STORE" "$T/here" "${@:2}"
    mount_kvfs "$KV_STORE" "$T/there"
    python3 "$BATS_TEST_DIRNAME/open_files.py" "$T/here" "$T/there" "$1"
}

@test "a mapping shows every write by another host, also after a chmod or a rename" { check mapping; }

@test "a mapping shows every write with the option nolock" { check mapping -o nolock; }

@test "the size of an open file follows another host" { check size; }

@test "the holder of a lock sees the size and the mapped writes of the previous holder" { check locks; }

@test "a large open file keeps its pages when this mount writes to it" { check own_writes; }

@test "a large open file keeps its pages at an unlock" {
    printf '5.16\n%s\n' "$(uname -r)" | sort -CV || skip "an unlock drops the pages before Linux 5.16"
    check own_locked_writes
}

@test "the holder of a lock on a large file sees the mapped writes of the previous holder" { check large_locks; }
