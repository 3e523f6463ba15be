#!/usr/bin/env bats
# Large writes, whose data is passed to the sockets and the log without being copied into their buffers.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() {
    setup_nodes
    tolerate_stalls 20s
    random_file "$T/source" 2500000
}

teardown() { teardown_nodes; }

# Sizes on both sides of the limits from which a write is not copied.
BLOCK_SIZES=(65000 65536 262143 262144 1048576)

write_files() {
    local size
    for size in "${BLOCK_SIZES[@]}"; do dd if="$T/source" of="$T/mnt/$size" bs="$size" status=none; done
    dd if="$T/source" of="$T/mnt/appended" bs=1M oflag=append conv=notrunc status=none
}

# has_files KV_COMMAND...: checks the results of write_files.
has_files() {
    local key
    for key in "${BLOCK_SIZES[@]}" appended; do "$@" get "$key" | cmp - "$T/source"; done
}

@test "large writes survive kill -9 of an embedded store" {
    mount_kvfs "$T/data" "$T/mnt"
    write_files
    kill_mount "$T/mnt"
    start_server --dir "$T/data"
    has_files kv
}

@test "large writes survive kill -9 of the primary and its replica, in both logs" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    mount_kvfs "kv://$(address_of a)" "$T/mnt"
    write_files
    umount_kvfs "$T/mnt"
    kill_node a
    kill_node b
    start_node a
    start_node b
    wait_until in_sync a b
    has_files on a
    has_files on b --replica
}

persistence_field() { kv info --json | jq ".persistence.$1"; }

has_snapshot() { [ "$(persistence_field snapshots_taken)" -gt 0 ]; }

@test "filling a store takes no snapshot, but overwriting its data does" {
    is_long
    start_server --dir "$T/data"
    for i in {1..60}; do kv set "$i" <"$T/source"; done
    filled_index=$(persistence_field written_index)
    if has_snapshot; then false; fi
    for i in {1..10}; do kv set "$i" <"$T/source"; done
    wait_until has_snapshot
    [ "$(persistence_field snapshot_index)" -gt "$filled_index" ]
}
