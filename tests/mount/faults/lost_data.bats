#!/usr/bin/env bats
# A server that comes back with less data than it had. Files that programs on a mount still have open are gone, and
# never turn into somebody else's new file.

load ../../lib/common
load ../../lib/expect

# loses SIGNAL ARGUMENT...: a server with these arguments ends by the signal, and starts again.
loses() {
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
    exits 1 'Stale file handle' bash -c 'echo "line 2" >&8'
    exits 1 'Stale file handle' bash -c 'cat <&9'
    exec 8>&- 9<&-
    is "a new one" kv get dir/a
    is "and another" cat "$mount/dir/b"
}

@test "a store in memory gives its ids to nobody after it" { loses TERM; }

@test "a store of snapshots gives no id again that it had given since the last one" {
    loses KILL --dir "$T/data" --persistence=snapshots
}

@test "a backup that is put back gives no id again that the store had given since" {
    start_server --dir "$T/data"
    mount_kvfs "$KV_STORE" "$T/mnt"
    mkdir "$T/mnt/dir"
    stop_server
    cp -a "$T/data" "$T/backup"
    start_server --dir "$T/data"
    exec 8>>"$T/mnt/dir/log"
    echo "line 1" >&8
    stop_server
    rm -r "$T/data"
    cp -a "$T/backup" "$T/data"
    start_server --dir "$T/data" 8>&-
    kv set dir/a "a new one" >/dev/null
    exits 1 'Stale file handle' bash -c 'echo "line 2" >&8'
    exec 8>&-
    is "a new one" kv get dir/a
}
