#!/usr/bin/env bats
# No daemon syncs on its event loop. Each test takes some paths that save files, and the teardown checks the report.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/cluster
load ../lib/slow_disk

setup() {
    setup_sentinels
    make_slow_disk
}

teardown() {
    release_disks
    teardown_sentinels && no_loop_has_synced
}

start() { with_disk "$1" start_node "$@"; }

# start_pair [ARGUMENT...]: the arguments are for the primary.
start_pair() {
    tolerate_stalls 20s
    start a "$@"
    on a set key 1
    start b --replica-of "$(address_of a)"
    wait_until in_sync a b
}

# duty NODE [ARGUMENT]: prints the state of the node's sentinel after this request.
duty() { sentinel_request "$1" duty "${2:-}" | jq -r .state; }

@test "a node replies while it opens its log on a hung disk" {
    start a
    on a set key 1
    on a snapshot
    stop_node a
    set_disk a hang
    with_disk a launch_node a
    wait_until sync_hangs a
    exits 0 'loading:1' on a info persistence
    set_disk a 0
    wait_until node_is_ready a
    is 1 on a get key
}

@test "members join, switch over, are promoted and leave" {
    start_pair
    on a failover
    wait_until in_sync b a
    kill_node b
    on a promote --force
    start b
    wait_until in_sync a b
    on b replicaof none
    is 2 on b incr key
}

@test "a former primary truncates its log" {
    start_pair --primary-lease 20s
    kill -STOP "${NODE_PID[b]}"
    printf 'SET key uncommitted\r\n' >"/dev/tcp/127.0.0.1/${NODE_PORT[a]}"
    wait_until grep -qr uncommitted "$T/a"
    kill_node a
    kill_node b
    start b
    on b promote --force
    start a
    wait_until in_sync b a
    wait_until node_has a key 1
    fails grep 'starting a full sync' "$T/b.log"
}

@test "a copied data directory replaces its member" {
    start_pair
    stop_node b
    mv "$T/b" "$T/original"
    cp -r "$T/original" "$T/b"
    start b
    wait_until in_sync a b
    grep -q 'replaces that member' "$T/b.log"
}

@test "a replica repeats a full sync whose snapshot it could not save" {
    start a
    on a set key 1
    start b
    set_disk b 'fail copy-'
    on b replicaof "$(address_of a)" 3>&- &
    NODE_PID[admin]=$!
    wait_until grep -q 'cannot save the snapshot of the full sync' "$T/b.log"
    set_disk b 0
    wait_until in_sync a b
    wait_until node_has b key 1
}

@test "sentinels replace a primary" {
    with_disk all start_monitored_shard
    kill_node a
    kv -s "$SENTINEL_STORE" set key 1
}

@test "a node replies while it creates or removes its sentinel on a hung disk" {
    start a
    for step in "running $(address_of a)" "none none"; do
        set_disk a hang
        duty a "${step#* }" >"$T/state" 3>&- &
        wait_until sync_hangs a
        on a set key 1
        set_disk a 0
        wait $!
        is "${step% *}" cat "$T/state"
    done
    [ ! -e "$T/a/sentinel" ]
}

@test "a node shuts down while it creates its sentinel" {
    start a
    set_disk a hang
    duty a "$(address_of a)" 3>&- &
    wait_until sync_hangs a
    kill -TERM "${NODE_PID[a]}"
    wait $! || true
    set_disk a 0
    wait "${NODE_PID[a]}"
    start a
    [ "$(duty a)" = running ]
}

@test "a cluster is created, migrates slots and is dissolved" {
    CLUSTER_OPTIONS=--empty with_disk all start_cluster 2
    kv set key 1
    set_disk all '500 node.conf' # the migration skips ids, so its target must reserve more
    move_key key 2
    is 2 kv incr key
    set_disk all 0
    kv cluster remove --quiet 2
    on n1a cluster dissolve
    is 3 on n1a incr key
}

@test "an embedded mount syncs a file and is unmounted" {
    with_disk mount mount_kvfs "$T/data" "$T/m"
    echo 1 >"$T/m/key"
    sync "$T/m/key"
    kv -s "$T/data" snapshot
    umount_kvfs "$T/m"
}
