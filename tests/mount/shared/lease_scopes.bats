#!/usr/bin/env bats
# Lease scopes after a failover. A mount delays only the clients that write or lock something it may have cached or
# locked, and only until it has reconnected to the new primary. The shard has three nodes.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard

setup() {
    setup_nodes
    declare -gA MOUNT_PID=()
}

teardown() {
    kill -CONT "${MOUNT_PID[@]}" 2>/dev/null || true
    cd / && umount_all
    teardown_nodes
}

# start_shard [ARGUMENT...]: also mounts $T/near and $T/far. `near` has cached and locked `ours/file`.
start_shard() {
    start_node a --min-in-sync 2 "$@"
    start_node b --min-in-sync 2 --replica-of "$(address_of a)" "$@"
    start_node c --min-in-sync 2 --replica-of "$(address_of a)" "$@"
    wait_until in_sync a b c
    on a set ours/file old
    on a set theirs/work/file old
    start_mount near
    start_mount far
    ls -l "$T/near" >/dev/null
    is old cat "$T/near/ours/file"
    is old flock "$T/near/ours/file" cat "$T/near/ours/file"
}

start_mount() {
    needs_mount
    mkdir "$T/$1"
    "$KV_BIN/kvfs" -f "kv://$(address_of a)" "$T/$1" 2>>"$T/kvfs.log" </dev/null 3>&- &
    wait_until is_mounted "$T/$1"
    MOUNT_PID[$1]=$(daemon_of "$T/$1")
}

promote() { on b promote && wait_until is_primary b; }

write_outside_scope() {
    echo new >"$T/far/theirs/work/next"
    flock "$T/far/theirs/work/file" mv "$T/far/theirs/work/next" "$T/far/theirs/work/file"
}

@test "a mount that dies with the primary delays no write or lock under another top-level name" {
    start_shard --lease 60s --cache-lease 60s
    kill_node b # after the restart, b has only its log as the source of lease scopes
    start_node b --min-in-sync 2 --lease 60s --cache-lease 60s
    wait_until in_sync a b c
    kill -STOP "${NODE_PID[a]}"
    kill_mount "$T/near"
    kill_node a
    promote
    write_outside_scope
    is new on b get theirs/work/file
    on b info sessions | grep -E 'expected\W+1$' # the dead mount is still awaiting reclaim
}

@test "a stopped mount delays no write or lock under another top-level name" {
    start_shard --lease 60s --cache-lease 60s
    kill -STOP "${MOUNT_PID[near]}"
    kill_node a
    promote
    write_outside_scope
    is new on b get theirs/work/file
    on b info sessions | grep -E 'expected\W+1$' # the stopped mount is still awaiting reclaim
}

@test "a stopped mount delays a write to a file that it has cached, and shows no stale data afterwards" {
    start_shard --lease 4s
    mkfifo "$T/start"
    # Only the reader has the file open, because a close would wait for the stopped mount.
    python3 -c 'import os, sys; open(sys.argv[1]).read(); os.write(1, os.read(0, 99))' "$T/start" \
        <"$T/near/ours/file" >"$T/shown" 3>&- &
    exec 7>"$T/start"
    kill -STOP "${MOUNT_PID[near]}"
    kill_node a
    promote
    on b --timeout 20s set ours/file new
    # The kernel's cache has been invalidated, so this read waits for the daemon.
    exec 7>&-
    wait_until waits_for_mount $!
    kill -CONT "${MOUNT_PID[near]}"
    wait $!
    is new cat "$T/shown"
}

@test "an idle mount switches from a stopped primary to the new primary immediately" {
    use_product_timeouts
    start_shard --lease 600s --cache-lease 600s # lease renewals are too rare to detect the unresponsive primary
    kill -STOP "${NODE_PID[a]}"
    promote
    on b --timeout 20s set ours/file new
    is new cat "$T/near/ours/file"
}
