#!/usr/bin/env bats
# What another client's changes cost a mount that has a file cached or open, and what that mount costs the client.

load ../../lib/common
load ../../lib/expect

requests() { kv info calls | sed -n "s/^$1://p" | grep . || echo 0; }

waits() { kv info leases | grep answers_waited; }

has_more_stats() { (($(requests stat) > $1)); }

# check_metadata_changes OPTIONS [open]: only a change of the data makes a mount with these options read again.
check_metadata_changes() {
    local change before
    start_server "${LONG_LEASES[@]}"
    mount_kvfs "$KV_STORE" "$T/a"
    mount_kvfs "$KV_STORE" "$T/b" -o "$1"
    cd "$T"
    seq 50000 >expected
    kv set file <expected
    [ -z "${2:-}" ] || exec 4<b/file
    cmp expected b/file
    before=$(requests read)
    for change in 'ln a/file a/link' 'chmod 600 a/file' 'mv a/link a/moved' 'rm a/moved' 'kv expire file 1h'; do
        $change
        cmp expected b/file
        [ "$(requests read)" = "$before" ]
    done
    touch -r a/file stamp
    chmod 644 a/file
    echo x 1<>expected
    echo x 1<>a/file
    touch -r stamp a/file
    cmp expected b/file
    exec 4<&-
}

@test "pages survive a link, chmod, rename and TTL, but not a write with a restored mtime" {
    check_metadata_changes rw
}

@test "the pages of an open file survive changes of its attributes" { check_metadata_changes rw open; }

@test "the blocks of direct reads survive changes of the attributes" { check_metadata_changes direct_io; }

@test "no writer waits for an idle descriptor, until it is read again" {
    local i stats before
    start_server
    mount_kvfs "$KV_STORE" "$T/mnt"
    kv set file 0
    exec 4<"$T/mnt/file"
    for i in 1 2 3; do
        stats=$(requests stat)
        kv set file $i
        before=${before:-$(waits)}
        wait_until has_more_stats "$stats"
    done
    [ "$(waits)" = "$before" ]
    is 3 cat <&4
    kv append file 4
    [ "$(waits)" != "$before" ]
    is 4 cat <&4
    exec 4<&-
}

@test "only a session that supports data versions gets them" {
    start_server
    seq 50000 | kv set file
    kv expire file 1h
    PYTHONPATH=$KV_TOP/tests/lib /usr/bin/python3 - "$KV_STORE" <<'END'
import sys
from raw_client import RawClient

client = RawClient(sys.argv[1])
client.call("hello", {"lease": True})
attr = client.call("stat", [1, "file"])
assert attr[14:] == [True], attr
assert client.call("stat", attr[0], {"traverse": True}) == attr
client.call("supports", "file_cache")
assert client.call("stat", attr[0])[14:] == [True, attr[1] - 1]
END
}
