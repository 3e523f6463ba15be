#!/usr/bin/env bats
# Shards whose disks are slow, hung or full. The shard simulator checks the time limits.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/cluster
load ../lib/slow_disk

setup() {
    is_long
    setup_sentinels
    use_product_timeouts
    make_slow_disk
    printf '#!/bin/sh\nexec kv -s "%s" --timeout 60s "$@"\n' "$SENTINEL_STORE" >"$T/bin/store"
    chmod +x "$T/bin/store"
}

teardown() {
    release_disks
    umount -l "$T/b" 2>/dev/null || true
    teardown_sentinels
}

# start_members [OPTION...]: a is the primary, and b the preferred replica. Each node has a disk of its own name.
start_members() {
    with_disk a start_node a "$@"
    with_disk b start_node b --replica-of "$(address_of a)" --priority 1 "$@"
    with_disk c start_node c --replica-of "$(address_of a)" "$@"
    wait_until in_sync a b c
}

monitor_members() {
    with_disk sentinels start_sentinels
    wait_until shard_is_healthy 3 s1 s2 s3
}

log_bytes_of() { on "$1" info persistence | sed -n 's/^log_bytes://p'; }

slow_down() { for disk in a b c sentinels; do set_disk $disk 700; done; }

@test "a failover ends although every sync takes longer than down-after" {
    start_members
    monitor_members
    store set count 1
    slow_down
    kill_node a
    is 2 store incr count
}

@test "a large write that blocks in busy disks costs no member its role" {
    start_members
    monitor_members
    local epoch
    epoch=$(on a info replication | grep -w epoch)
    for disk in a b c; do set_disk_writes $disk '1200 large'; done
    head -c 12000000 /dev/zero | store set large
    release_disks
    store set small 1
    is "$epoch" sh -c 'on a info replication | grep -w epoch'
    in_sync a b c
}

@test "a bulk load waits for the primary's disk, and a small write does not" {
    start_members
    set_disk a hang
    kv -s "kv://$(address_of a)" --timeout 60s bench -q -t set -c 1 -n 100 -r 100 -d 1000000 -k bulk/ 3>&- &
    local client=$!
    wait_until sh -c 'on a info persistence | grep -c -e ^log_waiting:1 -e ^disk_health:hung | grep -q 2'
    is 1 on a incr count
    [ "$(log_bytes_of a)" -lt 40000000 ]
    set_disk a 0
    wait $client
}

@test "a client that sends without reading replies cannot outrun the primary's disk" {
    start_members
    set_disk a hang
    /usr/bin/python3 -c 'import socket, sys
command = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n" + bytes(100000) + b"\r\n"
with socket.create_connection(("127.0.0.1", int(sys.argv[1]))) as node:
    node.sendall(command * 1000)
    assert node.makefile("rb").read(5000) == b"+OK\r\n" * 1000' "${NODE_PORT[a]}" 3>&- &
    local client=$!
    wait_until exits 0 disk_health:hung on a info persistence
    [ "$(log_bytes_of a)" -lt 40000000 ]
    set_disk a 0
    wait $client
}

@test "a primary that blocks in a large write permanently is replaced" {
    start_members
    monitor_members
    set_disk_writes a 'hang large'
    head -c 12000000 /dev/zero | store set large
    exits 0 . on b stat large
}

@test "a switchover and a promotion wait for slow disks" {
    start_members --min-in-sync 2
    on a set count 1
    slow_down
    on a failover
    is 2 on b incr count
    wait_until in_sync b a c
    kill_node b
    exits 0 'has every acknowledged write' sh -c 'on a promote || on c promote'
    is 3 kv -s "kv://$(address_of a),$(address_of c)" --timeout 60s incr count
}

@test "without sentinels, a switchover succeeds only once the new primary has been notified" {
    start_members
    set_disk a hang
    exits 3 'stepped down.*keep this node running|could not be saved yet' on a failover "$(address_of b)" 3>&- &
    local client=$!
    wait_until grep -q 'switching over to' "$T/a.log"
    kill -STOP "${NODE_PID[b]}"
    set_disk a 0
    wait $client
    kill -CONT "${NODE_PID[b]}"
    wait_until in_sync b a c
}

@test "a replica with a hung disk leaves the in-sync set, and returns when the disk recovers" {
    start_members --durability synced
    set_disk b hang
    on a --timeout 60s set key 1
    exits 0 "$(address_of b): its disk is hung" on a replicas
    exits 1 'the disk is hung' on b ready
    run on a failover "$(address_of b)"
    [[ $output == *'cannot take over: its disk is hung'* ]]
    set_disk b 0
    wait_until in_sync a b
}

@test "a primary with a hung disk switches over, and a waiting write is applied once" {
    start_members --durability synced
    monitor_members
    set_disk a hang
    is 1 store incr count
    exits 0 'disk_health:hung' on a info --node persistence
    run store top -n 1
    [[ $output == *"$(address_of a)"*hung* ]]
}

@test "a primary whose disk has failed returns as a replica when the disk recovers" {
    start_members --durability synced
    monitor_members
    set_disk a fail
    wait_until store set key 1
    wait_until grep -q 'cannot write shard.conf' "$T/a.log"
    set_disk a 0
    wait_until on a ready
    wait_until node_has a key 1
}

@test "a write that finds the primary's disk failed waits for the switchover, and is applied once" {
    start_members --durability synced
    monitor_members
    set_disk a fail
    is 1 store incr count
    is 2 store incr count
    fails is_primary a

    set_disk a 0
    wait_until node_has a count 2
}

@test "a primary whose log is removed switches over without a full sync of its replicas" {
    start_members
    monitor_members
    store set count 1
    on a snapshot --wait
    : >"$T/a.log"
    rm "$T"/a/log-*.aof
    is 2 store incr count
    wait_until fails is_primary a
    fails grep 'starting a full sync' "$T/a.log"
    wait_until node_has a count 2
}

@test "a primary that cannot read its log switches over, and the write is applied once" {
    start_members
    monitor_members
    store set count 1
    fail_disk_reads a .aof
    is 2 store incr count
    fails is_primary a
}

@test "a returning replica gets a full sync if the primary cannot read an older segment" {
    start_members
    on a set count 1
    kill_node c
    is 2 on a incr count
    local segments=("$T"/a/log-*.aof)
    on a snapshot --wait
    fail_disk_reads a "${segments[-1]##*/}"
    with_disk c start_node c
    wait_until node_has c count 2
    grep -q 'starting a full sync' "$T/a.log"
    is_primary a
}

@test "a returning replica gets a new snapshot if the primary cannot read the log after the last one" {
    start_members
    on a set count 1
    kill_node c
    on a snapshot --wait
    kill_node b
    is 2 on a incr count
    local segments=("$T"/a/log-*.aof)
    fail_disk_reads a "${segments[-1]##*/}"
    with_disk c start_node c
    wait_until node_has c count 2
    is_primary a
}

@test "a single node whose log is removed saves its data again" {
    start_node a
    on a set count 1
    rm "$T"/a/log-*.aof
    wait_until grep -q 'the log is repaired' "$T/a.log"
    grep -q 'has removed the current log' "$T/a.log"
    is 2 on a incr count
    kill_node a
    start_node a
    is 2 on a get count
}

@test "a bulk load waits for the disk of a single node" {
    with_disk a start_node a
    set_disk a hang
    kv -s "kv://$(address_of a)" --timeout 60s bench -q -t set -c 1 -n 100 -r 100 -d 1000000 -k bulk/ 3>&- &
    local client=$!
    wait_until sh -c 'on a info persistence | grep -c -e ^log_waiting:1 -e ^disk_health:hung | grep -q 2'
    is 1 on a incr count
    [ "$(log_bytes_of a)" -lt 40000000 ]
    set_disk a 0
    wait $client
}

@test "a bulk load waits for an in-sync replica's disk until that counts as hung" {
    start_members --min-in-sync 3
    set_disk b hang
    kv -s "kv://$(address_of a)" --timeout 60s bench -q -t set -c 1 -n 200 -r 10 -d 1000000 -k bulk/ 3>&- &
    local client=$!
    wait $client
    grep -q 'disk of the data directory is hung' "$T/b.log"
}

@test "a sentinel reports its hung disk, and the others fail over" {
    start_members
    for name in s1 s2 s3; do
        configure_sentinel $name
        with_disk $name start_sentinel $name
    done
    wait_until shard_is_healthy 3 s1 s2 s3
    set_disk s1 hang
    kill_node a
    store set key 1
    reports_disk() { store sentinel status | grep 'disk is hung'; }
    wait_until reports_disk
}

# A snapshot that fails meanwhile frees the space of its temporary file, so one attempt may not suffice.
fill_disk_of_b() {
    cat /dev/zero >>"$T/b/ballast" 2>/dev/null || true
    grep -q "$(address_of b) is no longer in sync, because its disk is full" "$T/a.log"
}

@test "an idle replica whose disk has filled up is not elected" {
    mkdir "$T/b"
    mount -t tmpfs -o size=64m tmpfs "$T/b" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
    start_members
    monitor_members
    head -c 12000000 /dev/urandom | store set large
    wait_until fill_disk_of_b
    kill_node a
    wait_until is_primary c
    rm "$T/b/ballast"
    wait_until in_sync c b
}

@test "writes fail, and reads and deletes continue, if min-in-sync requires a replica whose disk is full" {
    mkdir "$T/b"
    mount -t tmpfs -o size=64m tmpfs "$T/b" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
    start_node a --min-in-sync 2
    start_node b --replica-of "$(address_of a)" --min-in-sync 2
    wait_until in_sync a b
    head -c 12000000 /dev/urandom | on a --timeout 60s set large
    wait_until on a set key 1
    rejects_writes() {
        cat /dev/zero >>"$T/b/ballast" 2>/dev/null || true
        on a set other 1 2>&1 | grep 'no disk space on a replica'
    }
    wait_until rejects_writes
    is 1 on a get key
    is 1 on a del key
    rm "$T/b/ballast"
    wait_until on a set key 2
}

@test "a primary with a hung disk keeps serving if min-in-sync requires it" {
    with_disk a start_node a --min-in-sync 2
    start_node b --replica-of "$(address_of a)" --min-in-sync 2
    start_sentinels
    wait_until shard_is_healthy 2 s1 s2 s3
    set_disk a hang
    store set key 1
    wait_until grep -q 'disk of the data directory is hung' "$T/a.log"
    for count in {2..20}; do is "$count" store incr key; done
}

@test "slots migrate, and a file moves between shards, on slow disks" {
    CLUSTER_OPTIONS=--empty with_disk all start_cluster 2
    set_disk all 700
    kv set key 1
    move_key key 2
    kv mv key "$(key_of 1)"
    is 1 kv get "$(key_of 1)"
}
