#!/usr/bin/env bats
# Reads a changing file through the page cache. The checks are in page_readers.py.

load ../../lib/common

check() {
    is_long
    start_server
    mount_kvfs "$KV_STORE" "$T/a" -o "${OPTIONS:-rw}"
    mount_kvfs "$KV_STORE" "$T/b"
    timeout 300 /usr/bin/python3 "$BATS_TEST_DIRNAME/page_readers.py" "$T/a" "$T/b" "$@"
    grep -x 'cache.unverified: 0' "$T/a/.kvfs/stats"
}

@test "a touch gives the readers of a growing file no null bytes" { check follow touch 1000; }

@test "a chmod gives the readers of a growing file no null bytes" { check follow chmod 1000; }

@test "a link gives the readers of a growing file no null bytes" { check follow link 1000; }

@test "a mapping of a file that is overwritten in place gets no SIGBUS" { check map 100; }

@test "a read does not fail while its host and another rewrite the end of the file" { check rewrite 1500; }

@test "paged appends starve neither a reader nor each other" { OPTIONS=nolock check append 100; }

@test "a key client can shrink a file of an embedded store that a program polls" {
    is_long
    mount_kvfs "$T/data" "$T/a"
    PYTHONPATH=$KV_TOP/tests/lib /usr/bin/python3 -B "$BATS_TEST_DIRNAME/polled_file.py" \
        "kv+unix://$T/data/kvfs.sock" "$T/a/file" 20000
}
