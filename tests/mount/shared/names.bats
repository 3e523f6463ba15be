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
