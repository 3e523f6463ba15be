#!/usr/bin/env bats
# Which writes wait for a mount whose process is stopped, and what that mount shows afterwards.

load ../lib
load ../expect

setup() {
    setup_kvfs
    start_server --lease 60s
    SLOW=$T/slow FAST=$T/fast STOPPED=()
}

teardown() {
    resume_mounts
    teardown_kvfs
}

mount_leased() {
    mount_kvfs "$1" "$2"
    grep -q '^cache.timeout: leased$' "$2/.kvfs/stats" || skip "this kernel does not cache names (Linux 6.16)"
}

stop_mount() {
    STOPPED+=("$(daemon_of "$1")")
    kill -STOP "${STOPPED[-1]}"
}

resume_mounts() { [ ${#STOPPED[@]} -eq 0 ] || kill -CONT "${STOPPED[@]}"; }

replies_waiting() { [ "$(kv info leases | sed -n 's/^answers_waiting://p')" -eq "$1" ]; }

has_value() { [ "$(kv get "$1" 2>/dev/null)" = "$2" ]; }

# set_must_wait KEY COUNT MOUNT: sets the key, checks that COUNT replies are then waiting, and reads it from the mount.
set_must_wait() {
    kv set "$1" newest 3>&- &
    local writer=$!
    wait_until has_value "$1" newest
    replies_waiting "$2"
    resume_mounts
    wait "$writer"
    holds "$3/$1" newest
}

@test "a write does not return before a slow mount knows that its key was renamed" {
    kv mset dir/file old dir/temporary renamed dir/unrelated old
    mount_leased "$KV_STORE" "$SLOW"
    holds "$SLOW/dir/file" old
    stop_mount "$SLOW"
    kv mv dir/temporary dir/file 3>&- &
    local renamer=$!
    wait_until replies_waiting 1
    kv --timeout 20 set dir/unrelated new
    set_must_wait dir/file 2 "$SLOW"
    wait "$renamer"
}

@test "a write does not return before the mount that renamed its directory has finished that" {
    kv set dir/temporary/file renamed
    mount_leased "$KV_STORE" "$SLOW"
    mount_leased "$KV_STORE" "$FAST"
    [ ! -e "$SLOW/dir/current" ]
    [ ! -e "$FAST/dir/current" ]
    # SLOW delays the reply to the rename until FAST is stopped too.
    stop_mount "$SLOW"
    mv -T "$FAST/dir/temporary" "$FAST/dir/current" 3>&- &
    local renamer=$!
    wait_until replies_waiting 1
    stop_mount "$FAST"
    kill -CONT "${STOPPED[0]}"
    wait_until replies_waiting 0
    set_must_wait dir/current/file 1 "$FAST"
    wait "$renamer"
}
