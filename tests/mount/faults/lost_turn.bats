#!/usr/bin/env bats
# A host loses its turn at shared memory while it writes other files. The checks are in lost_turn.py.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/shard
load ../../lib/cluster

setup() {
    setup_nodes
    A=$T/one B=$T/two DIR=d
}

teardown() {
    [ -z "${MOUNT:-}" ] || kill -CONT "$MOUNT" || true
    cd / && umount_all
    tail -n 20 "$A.log" || true
    teardown_nodes
}

# mount_both [ARGUMENT...]: A gets the arguments, and logs to a file.
mount_both() {
    kv mkdir "$DIR"
    mount_kvfs "$KV_STORE" "$B"
    mkdir "$A"
    kvfs -f "$@" "$KV_STORE" "$A" 2>"$A.log" </dev/null 3>&- &
    wait_until is_mounted "$A"
    MOUNT=$(daemon_of "$A")
    STOP="kill -STOP $MOUNT" CONT="kill -CONT $MOUNT"
}

single_node() {
    start_node a --lease 1s
    KV_STORE=kv://$(address_of a)
    export KV_STORE
}

check() { timeout 120 /usr/bin/python3 "$BATS_TEST_DIRNAME/lost_turn.py" "$1" "$A/$DIR" "$B/$DIR" "${@:2}" 3>&-; }

@test "a paused host's LMDB commit does not overwrite that of the next host" {
    single_node
    mount_both
    check environment "$STOP" "$CONT"
    grep -F 'another host may have used d/lmdb/lock.mdb as shared memory' "$A.log"
}

@test "a paused host's SQLite commit does not overwrite that of the next host" {
    is_long
    single_node
    mount_both
    check sqlite "$STOP" "$CONT"
}

@test "a paused host's mapping of a data file is not written back" {
    is_long
    single_node
    mount_both
    check mapped_environment "$STOP" "$CONT"
}

@test "a restarted daemon checks an inherited turn before it writes" {
    is_long
    single_node
    mount_both
    check environment "$STOP" "kill -KILL $MOUNT"
}

@test "a restarted daemon fences the holder of shared memory that was removed" {
    is_long
    single_node
    mount_both
    local restart="kvfs --restart $A && sed -n 's/^pid: //p' $A/.kvfs/stats >$T/pid"
    check removed_memory "$restart && kill -STOP \$(cat $T/pid)" "kill -CONT \$(cat $T/pid)"
}

@test "a lost turn fences only its holder, until it unlocks" {
    is_long
    single_node
    mount_both
    check processes "$STOP" "$CONT"
}

@test "a lost turn discards only its holder's buffered changes" {
    single_node
    mount_both -o writeback
    check processes "$STOP" "$CONT"
    grep -E 'cannot write back inode .* \(d/data\): .*lost its lock' "$A.log"
}

@test "a lost turn fences a file on another shard" {
    is_long
    start_cluster 2 0 --lease 1s
    DIR=$(key_of 1)
    kv mkdir "$(key_of 2)"
    mount_both
    check other_shard "$STOP" "$CONT" "../$(key_of 2)/data"
}

@test "a lost turn fences a holder whose mount has not marked the file" {
    is_long
    single_node
    mount_both
    check marked_elsewhere "$STOP" "$CONT"
}

@test "a lost lock on bytes of an ordinary file fences no other file" {
    is_long
    single_node
    mount_both
    check unmarked "$STOP" "$CONT"
}

@test "a lost lock fences no other file if user.kv.mapped is 0" {
    is_long
    single_node
    mount_both
    check opted_out "$STOP" "$CONT"
}

@test "a lost lock on an ordinary file that was removed fences no other file" {
    is_long
    single_node
    mount_both
    check removed "$STOP" "$CONT"
}

@test "commits continue across failovers that lose no turn" {
    is_long
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    KV_STORE=kv://$(address_of a),$(address_of b)
    export KV_STORE
    mount_both
    local failover='until kv failover; do sleep 0.1; done'
    check no_loss "$failover" "$failover"
    fails grep 'is lost' "$A.log"
}

@test "commits continue across failovers and migrations of a shard" {
    is_long
    start_cluster 2 1
    DIR=$(key_of 1)
    mount_both -o writeback
    local move="kv cluster move --quiet --key $DIR --to"
    check no_loss "until kv failover $(address_of n1b); do sleep 0.1; done" "$move 2" "$move 1"
    fails grep 'is lost' "$A.log"
}
