#!/usr/bin/env bats
# Lookups, links and moved directories on a mount.

load ../../lib/common
load ../../lib/expect

@test "lookups in one directory do not wait for each other" {
    local M=$T/mnt slow
    start_server --lease 60s
    mount_kvfs "$KV_STORE" "$M"
    mkdir "$M/dir"
    [ ! -e "$M/dir/repeated" ] # the mount serves only the first lookup of an absent name itself
    kill -STOP "$SERVER_PID"
    stat "$M/dir/repeated" 2>/dev/null 3>&- &
    slow=$!
    wait_until waits_for_mount "$slow"
    { [ -e "$M/dir/other" ] || : >"$T/done"; } 3>&- &
    run wait_until test -e "$T/done"
    kill -CONT "$SERVER_PID"
    fails wait "$slow"
    [ "$status" -eq 0 ]
}

@test "a reader gets a chain of only entries with one request, under leases" {
    local M=$T/mnt before
    start_server
    kv mset top/first 1 top/a/x/y/file old top/b/x/y/file old top/c/x/y/file old
    mount_kvfs "$KV_STORE" "$M"
    requests() { kv info calls | awk -F: '/^(stat|read|getxattr):/ { sum += $2 } END { print sum }'; }
    read -r -N1 <"$M/top/first"
    before=$(requests)
    read -r -N3 <"$M/top/a/x/y/file"
    [ "$REPLY" = old ]
    [ "$(requests)" -eq $((before + 1)) ]
    [ -d "$M/top/b" ]
    [ -d "$M/top/c" ]
    kv set top/b/x/y/file new
    kv mv top/c/x/y top/c/x/z
    is new cat "$M/top/b/x/y/file"
    [ ! -e "$M/top/c/x/y" ]
}
