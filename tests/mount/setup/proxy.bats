#!/usr/bin/env bats
# Mounts through kvproxy keep their guarantees, even when a proxy dies or the primary is replaced.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/shard
load ../../lib/proxy
load ../../lib/cluster

setup() {
    setup_nodes
    M=$T/mnt
}

teardown() {
    touch "$T/end"
    teardown_nodes
}

# keep_busy DIR: starts a program that holds a lock and an unlinked file in DIR, and appends numbers to a log until
# $T/end exists. Sets BUSY.
keep_busy() {
    python3 - "$1" "$T/end" 3>&- <<'PYTHON' &
import fcntl, os, sys

mount, end = sys.argv[1:]
locked = open(mount + "/locked", "w")
fcntl.flock(locked, fcntl.LOCK_EX)
unlinked = os.open(mount + "/nameless", os.O_RDWR | os.O_CREAT)
os.unlink(mount + "/nameless")
log = os.open(mount + "/log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
number = 0
while not os.path.exists(end):
    os.write(log, b"%d\n" % number)
    os.pwrite(unlinked, b"x", number)
    os.mkdir(mount + "/d")  # each of these calls fails if it is applied twice
    os.rmdir(mount + "/d")
    number += 1
assert os.pread(unlinked, number + 1, 0) == b"x" * number
PYTHON
    BUSY=$!
}

# expect_progress DIR: seen from this mount, the busy program makes progress and still holds its lock.
expect_progress() {
    await_more_lines "$1/log" 20
    exits 1 '' flock -n "$1/locked" true
}

# expect_clean_finish DIR: stops the busy program, and checks its log and the release of its lock.
expect_clean_finish() {
    touch "$T/end"
    wait "$BUSY"
    cmp <(seq 0 $(($(wc -l <"$1/log") - 1))) "$1/log"
    flock -w 10 "$1/locked" true
}

# are_coherent DIR DIR: each mount immediately sees the other's writes to a cached file.
are_coherent() {
    local i
    for i in 1 2 3; do
        echo "one $i" >"$1/shared" && file_is "$2/shared" "one $i" || return
        echo "two $i" >"$2/shared" && file_is "$1/shared" "two $i" || return
    done
}

@test "when one of two proxies behind haproxy is killed, mounts keep locks, open files, coherence and all writes" {
    start_node a
    start_node b
    start_proxy p1 "$(hash_of a b)"
    start_proxy p2 "$(hash_of a b)"
    start_balancer front p1 p2
    mount_kvfs "kv://$(address_of front)" "$M"
    mount_kvfs "$(hash_of a b)" "$T/direct"
    keep_busy "$M"
    expect_progress "$T/direct"
    are_coherent "$M" "$T/direct"
    info_field_is p1 proxy tunnels 2
    info_field_is p2 proxy tunnels 0
    kill_node p1
    echo meanwhile >"$T/direct/shared"
    file_is "$M/shared" meanwhile
    expect_progress "$T/direct"
    wait_until info_field_is p2 proxy tunnels 2
    are_coherent "$M" "$T/direct"
    is 'two 3' on front get shared
    expect_clean_finish "$T/direct"
}

@test "a mount through a proxy follows a switchover and the failover of a stopped primary" {
    use_product_timeouts
    start_node a --lease 2s
    start_node b --lease 2s --replica-of "$(address_of a)"
    wait_until in_sync a b
    start_proxy p "kv://$(address_of a)"
    mount_kvfs "kv://$(address_of p)" "$M"
    mount_kvfs "kv://$(address_of p)" "$T/second"
    keep_busy "$M"
    expect_progress "$T/second"
    on a failover
    expect_progress "$T/second"
    # The reply to a resent write has no version, so a forced promotion would report it as lost unless it is synced.
    sync "$M/log"
    expect_progress "$T/second"
    wait_until in_sync b a
    kill -STOP "${NODE_PID[b]}"
    on a promote --force
    expect_progress "$T/second"
    grep -q 'closed . tunnels to shard 1: unresponsive' "$T/p.log"
    are_coherent "$M" "$T/second"
    expect_clean_finish "$T/second"
    umount_kvfs "$T/second"
    umount_kvfs "$M"
    kill_node b
}

@test "a mount through a proxy keeps working while its node becomes a cluster and its files migrate" {
    start_shard 1
    start_shard 2
    start_proxy p "kv://$(address_of n1a)"
    mount_kvfs "kv://$(address_of p)" "$M"
    mount_kvfs "kv://$(address_of p)" "$T/second"
    mkdir "$M/work"
    keep_busy "$M/work"
    expect_progress "$T/second/work"
    kv cluster create --quiet --empty "$(members_of 1)" "$(members_of 2)"
    KV_STORE=kv://$(address_of n1a) move_key work 2
    expect_progress "$T/second/work"
    wait_until info_field_is p proxy tunnels 4
    kill_node p
    start_proxy p "kv://$(address_of n2a)"
    expect_progress "$T/second/work"
    are_coherent "$M/work" "$T/second/work"
    expect_clean_finish "$T/second/work"
}

@test "a proxy with --eject rejects a mount with the reason" {
    start_node a
    start_proxy p --eject "$(hash_of a)"
    needs_mount
    mkdir "$M"
    exits 1 'come back with old values' kvfs "kv://$(address_of p)" "$M"
}
