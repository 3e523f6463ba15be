#!/usr/bin/env bats
# A server restarts with less data than it had. Descriptors of lost files become stale, and never refer to a new file.

load ../../lib/common
load ../../lib/expect

# expect_stale_after SIGNAL ARGUMENT...: starts a server with these arguments, stops it with the signal and restarts it.
expect_stale_after() {
    local signal=$1 mount=$T/mnt
    shift
    start_server "$@"
    mount_kvfs "$KV_STORE" "$mount"
    mkdir "$mount/dir"
    [ "$signal" = TERM ] || kv snapshot -w
    exec 8>>"$mount/dir/log" 9<"$mount/dir/log"
    echo "line 1" >&8
    end_server "$signal"
    start_server "$@" 8>&- 9<&-
    kv set dir/a "a new one" >/dev/null
    kv set dir/b "and another" >/dev/null
    exits 1 'Input/output error' bash -c 'echo "line 2" >&8'
    exits 1 'Stale file handle' bash -c 'cat <&9'
    exec 8>&- || true
    exec 9<&-
    is "a new one" kv get dir/a
    is "and another" cat "$mount/dir/b"
}

@test "an in-memory store does not reuse inode ids after a restart" { expect_stale_after TERM; }

@test "a snapshot-only store does not reuse inode ids assigned since the last snapshot" {
    expect_stale_after KILL --dir "$T/data" --persistence=snapshots
}

@test "a restored backup does not reuse inode ids assigned since the backup" {
    start_server --dir "$T/data"
    mount_kvfs "$KV_STORE" "$T/mnt"
    mkdir "$T/mnt/dir"
    stop_server
    cp -a "$T/data" "$T/backup"
    start_server --dir "$T/data"
    exec 8>>"$T/mnt/dir/log" 9<"$T/mnt/dir/log"
    echo "line 1" >&8
    stop_server
    rm -r "$T/data"
    cp -a "$T/backup" "$T/data"
    start_server --dir "$T/data" 8>&- 9<&-
    kv set dir/a "a new one" >/dev/null
    exits 1 'Input/output error' bash -c 'echo "line 2" >&8'
    exits 1 'Stale file handle' bash -c 'cat <&9'
    exec 8>&- || true
    exec 9<&-
    is "a new one" kv get dir/a
}
