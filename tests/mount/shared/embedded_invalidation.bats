#!/usr/bin/env bats
# `kv` writes to an embedded store while it is mounted. The kernel caches without a timeout, so the mount must
# invalidate the affected entries in time.

load ../../lib/common
load ../../lib/expect

setup() {
    setup_kvfs
    M=$T/mnt
    mount_kvfs "$T/data" "$M"
    export KV_STORE=$T/data
}

@test "an open file survives kv del" {
    echo value >"$M/file"
    exec 5<"$M/file"
    kv del file
    is value cat <&5
    exec 5<&-
    [ ! -e "$M/file" ]
    wait_until only_root_remains
}

@test "an open file survives being replaced by kv mv" {
    echo old >"$M/file"
    exec 5<"$M/file"
    kv set other new
    kv mv other file
    is new cat "$M/file"
    is old cat <&5
    exec 5<&-
}

@test "an open file survives its expiry and can still be written" {
    echo value >"$M/file"
    exec 5<>"$M/file"
    kv expire file 1ms
    wait_until fails_to_stat "$M/file"
    is value cat <&5
    echo more >&5
    exec 5<&-
}

@test "the link count is updated when kv mv replaces one of two hard links" {
    echo one >"$M/a"
    ln "$M/a" "$M/b"
    [ "$(stat -c %h "$M/b")" = 2 ]
    kv set c two
    kv mv c a
    [ "$(stat -c %h "$M/b")" = 1 ]
    is two cat "$M/a"
}

@test "SIGTERM stops the mount while programs use it and kv keeps writing" {
    mkdir "$M/d"
    # Start programs that work in the directory, and clients that modify it.
    local users=() i
    for i in 1 2 3; do
        (cd "$M/d" && while : >"f$i" && ls && rm "f$i"; do : >"$T/used"; done) >/dev/null 2>&1 3>&- &
        users+=($!)
        (while kv set d/k$i x && kv del d/k$i; do : >"$T/written"; done) >/dev/null 2>&1 3>&- &
        users+=($!)
    done
    wait_until test -e "$T/used"
    wait_until test -e "$T/written"
    local daemon
    daemon=$(tr -d '\n' <"$T/data/LOCK")
    kill -TERM "$daemon"
    wait_until process_ended "$daemon"
    kill "${users[@]}" 2>/dev/null || true
    wait "${users[@]}" || true
}

fails_to_stat() { ! stat "$1" >/dev/null 2>&1; }

# Succeeds once all unlinked inodes have been freed.
only_root_remains() { kv info keyspace | grep -q '^nodes:1$'; }
