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

poll_embedded() {
    is_long
    mount_kvfs "$T/data" "$T/a"
    PYTHONPATH=$KV_TOP/tests/lib /usr/bin/python3 -B "$BATS_TEST_DIRNAME/polled_file.py" \
        "kv+unix://$T/data/kvfs.sock" "$T/a" "$@"
}

@test "a key client can shrink a file of an embedded store that a program polls" { poll_embedded 1 10000; }

@test "programs that poll several files of an embedded store do not starve a write to all of them" {
    poll_embedded 4 500
}

# Such a mount never refreshes an open file, so an old page would stay.
@test "a mapping on a mount without opens does not get the old value of a file that has grown" {
    start_server
    mount_kvfs "$KV_STORE" "$T/a" -o nolock
    kv set file old
    PYTHONPATH=$KV_TOP/tests/lib /usr/bin/python3 -B -c 'import mmap, os, sys, time, raw_client
client, file = raw_client.RawClient(sys.argv[1]), os.open(sys.argv[2], os.O_RDONLY)
memory = mmap.mmap(file, 3, prot=mmap.PROT_READ)
os.pread(file, 100, 0)
client.call("set", "file", "new value")
deadline = time.monotonic() + 10
while memory[:3] != b"new":
    assert time.monotonic() < deadline' "$KV_STORE" "$T/a/file"
}
