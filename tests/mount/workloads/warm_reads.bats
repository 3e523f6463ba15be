#!/usr/bin/env bats
# Reading unchanged data costs no request, on every topology.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/sentinel
load ../../lib/proxy
load ../../lib/cluster

setup() {
    setup_sentinels
    M=$T/mnt ADDED_KEYS=0
}

teardown() {
    umount_all
    teardown_sentinels
}

# read_all: resolves paths from the mount point, reads files, and lists directories. Eight top-level names are enough to
# reach every shard.
read_all() {
    local i
    for i in {1..8}; do
        file_is "$M/d$i/sub/file" value || return 1
    done
    stat "$M" "$M/d1/sub/file" >/dev/null && ls -l "$M" "$M/d1/sub" >/dev/null
}

requests() { sed -n 's/^requests.total: //p' "$M/.kvfs/stats"; }

# reads_are_free: prints the cost of three passes, and fails unless it is 0.
reads_are_free() {
    local before cost
    before=$(requests)
    read_all && read_all && read_all || return 1
    cost=$(($(requests) - before))
    echo "requests for three passes: $cost"
    [ "$cost" -eq 0 ]
}

# The first passes fill the caches; on a cluster the mount may also have to read a new slot map.
reads_become_free() { WAIT_S=10 wait_until reads_are_free; }

# free_around COMMAND...: expects that reads cost no request before and after the command. If the kernel reclaims a page
# of a listing that it is still caching, it may not cache that listing again, so a failed attempt is repeated once on a
# new mount.
free_around() {
    reads_become_free && "$@" && reads_become_free && return
    fusermount3 -u "$M" && mount_kvfs "$MOUNTED" "$M" && reads_become_free && "$@" && reads_become_free
}

# add_top_level_key STORE PREFIX: recalls the root, which must then show the key.
add_top_level_key() {
    local name=new$((++ADDED_KEYS))
    kv -s "$1" set "$2$name" value && [[ $(ls "$M") == *"$name"* ]]
}

move_d1() { move_key d1 $(($(shard_of d1) % 3 + 1)); }

# check_store STORE [DIRECTORY]: mounts the store, or that directory of it.
check_store() {
    local store=$1 prefix=${2:+$2/} i
    for i in {1..8}; do kv -s "$store" set "${prefix}d$i/sub/file" value; done
    MOUNTED=$store${2:+/$2}
    mount_kvfs "$MOUNTED" "$M"
    free_around add_top_level_key "$store" "$prefix"
}

@test "warm reads cost no request: a single node" {
    start_node a
    check_store "kv://$(address_of a)"
}

@test "warm reads cost no request: a replica set" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    check_store "kv://$(address_of b),$(address_of a)"
}

@test "warm reads cost no request: through sentinels" {
    is_long
    start_monitored_shard
    check_store "$SENTINEL_STORE"
}

@test "warm reads cost no request: a cluster, also after a slot migration" {
    start_cluster 3
    check_store "$KV_STORE"
    free_around move_d1
}

@test "warm reads cost no request: kv+hash" {
    start_node a
    start_node b
    check_store "$(hash_of a b)"
}

@test "warm reads cost no request: a node behind kvproxy" {
    start_node a
    start_proxy p "kv://$(address_of a)"
    check_store "kv://$(address_of p)"
}

@test "warm reads cost no request: a cluster behind kvproxy" {
    is_long
    start_cluster 3
    start_proxy p "$KV_STORE"
    check_store "kv://$(address_of p)"
}

@test "warm reads cost no request: a subdirectory of a node" {
    start_node a
    check_store "kv://$(address_of a)" cache
}

@test "warm reads cost no request: a subdirectory of a cluster" {
    is_long
    start_cluster 3
    check_store "$KV_STORE" cache
}
