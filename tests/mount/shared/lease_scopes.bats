#!/usr/bin/env bats
# Whom a mount holds up when the primary fails: only those who change or lock what it may have cached or locked, and
# only until it is at the new primary. Three nodes; a term is 10 s unless a test says otherwise.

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

# start_shard [ARGUMENT...]: and the mounts $T/near and $T/far. `near` has cached and locked `ours/file`.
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
    local missing
    missing=$("$KV_TOP/scripts/fuse-check" 2>&1) || skip "$missing"
    mkdir "$T/$1"
    "$KV_BIN/kvfs" -f "kv://$(address_of a)" "$T/$1" 2>>"$T/kvfs.log" </dev/null 3>&- &
    MOUNT_PID[$1]=$!
    wait_until is_mounted "$T/$1"
}

promote() { on b promote && wait_until is_primary b; }

# takes_ms COMMAND...: sets TOOK_MS.
takes_ms() {
    local start=${EPOCHREALTIME/[.,]/}
    "$@"
    TOOK_MS=$(((${EPOCHREALTIME/[.,]/} - start) / 1000))
    echo "# $TOOK_MS ms: ${*//$T/}" >&3
}

work_elsewhere() {
    echo new >"$T/far/theirs/work/next"
    flock "$T/far/theirs/work/file" mv "$T/far/theirs/work/next" "$T/far/theirs/work/file"
}

@test "a mount that dies with the primary holds up no change and no lock below another top-level name" {
    start_shard
    kill_node b # it knows the covers from its log then
    start_node b --min-in-sync 2
    wait_until in_sync a b c
    kill -STOP "${NODE_PID[a]}"
    kill -KILL "${MOUNT_PID[near]}"
    kill_node a
    promote
    takes_ms work_elsewhere
    ((TOOK_MS < 900))
    is new on b get theirs/work/file
    on b info sessions | grep -E 'expected\W+1$' # the dead mount is still waited for
}

@test "a stopped mount holds up the writer of a file that it has cached, and shows nothing old afterwards" {
    start_shard --lease 4s
    exec 7<"$T/near/ours/file"
    kill -STOP "${MOUNT_PID[near]}"
    kill_node a 7<&-
    promote
    takes_ms work_elsewhere
    ((TOOK_MS < 900))
    takes_ms on b --timeout 20s set ours/file new
    ((TOOK_MS > 2000))
    # The kernel has to ask by now, which waits for the daemon.
    cat <&7 >"$T/shown" 3>&- &
    exec 7<&-
    kill -CONT "${MOUNT_PID[near]}"
    wait $!
    is new cat "$T/shown"
}

@test "an idle mount leaves a stopped primary for the new one at once" {
    start_shard --lease 60s # renewals of the lease are too rare to show that the primary is silent
    kill -STOP "${NODE_PID[a]}"
    promote
    takes_ms on b --timeout 20s set ours/file new
    ((TOOK_MS < 900))
    is new cat "$T/near/ours/file"
}
