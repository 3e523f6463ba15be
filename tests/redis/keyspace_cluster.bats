#!/usr/bin/env bats
# The Redis keyspace across a failover, a slot migration and a spread directory.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/redis

setup() {
    setup_nodes
    export KV_STORE
}

teardown() { teardown_nodes; }

# at NODE ARGUMENT...: runs redis-cli against the node.
at() {
    local address
    address=$(address_of "$1")
    redis-cli -h "${address%:*}" -p "${address##*:}" "${@:2}"
}

# prints EXPECTED FUNCTION...: like `is`, which cannot run a shell function.
prints() { diff <(echo "$1") <("${@:2}"); }

is_gone() { exits 1 ENOENT kv stat "$1"; }

@test "a SCAN continues on the new primary, which also removes transient directories" {
    is_long
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    use_redis_at "$(address_of a)"
    seq -f 'set k%g v' 200 | rcli --pipe >/dev/null
    is OK rcli mset k1/below v d/e/k v
    rcli scan 0 count 100 match 'k*' >"$T/page"
    on a failover
    wait_until is_primary b
    local cursor
    tail -n +2 "$T/page" >"$T/seen"
    while cursor=$(head -1 "$T/page") && [ "$cursor" != 0 ]; do
        at b scan "$cursor" count 100 match 'k*' >"$T/page"
        tail -n +2 "$T/page" >>"$T/seen"
    done
    diff <(grep . "$T/seen" | sort) <({ seq -f 'k%g' 200 && echo k1/below; } | sort)
    prints 202 at b dbsize
    prints 1 at b del d/e/k
    KV_STORE=kv://$(address_of b) wait_until is_gone d
}

@test "a directory that a user has renamed to another shard is no longer transient" {
    is_long
    start_cluster 2
    local old new
    old=$(key_of 1) new=$(key_of 2)
    prints OK at n1a -c set "$old/below/k" v
    kv mv "$old" "$new"
    prints 1 at n2a -c del "$new/below/k"
    is_gone "$new/below"
    kv stat "$new"
}

@test "a directory stays if a mount moves its last file to another shard" {
    is_long
    start_cluster 2
    local inbox archive
    inbox=$(key_of 1) archive=$(key_of 2)
    mount_kvfs "$KV_STORE" "$T/mnt"
    mkdir "$T/mnt/$archive"
    prints OK at n1a -c set "$inbox/k" v
    is 1 getfattr --absolute-names --only-values -n user.kv.transient "$T/mnt/$inbox"
    mv "$T/mnt/$inbox/k" "$T/mnt/$archive"
    exits 1 'No such attribute' getfattr -n user.kv.transient "$T/mnt/$inbox"
    prints 'OK' at n1a -c set "$inbox/k" v
    prints 1 at n1a -c del "$inbox/k"
    kv stat "$inbox"
}

@test "a rename to another shard that fails leaves its directory transient" {
    is_long
    start_cluster 2
    local inbox archive
    inbox=$(key_of 1) archive=$(key_of 2)
    mount_kvfs "$KV_STORE" "$T/mnt"
    mkdir -p "$T/mnt/$archive/d/full"
    prints OK at n1a -c set "$inbox/d/k" v
    exits 1 'not empty' mv -T "$T/mnt/$inbox/d" "$T/mnt/$archive/d"
    is 1 getfattr --absolute-names --only-values -n user.kv.transient "$T/mnt/$inbox"
}

@test "each shard keeps the directories that the option notify names" {
    is_long
    start_cluster 2
    local one two dir
    one=$(key_of 1) two=$(key_of 2)
    mount_kvfs "$KV_STORE" "$T/mnt" -o "notify=$one,notify=$two"
    for dir in "$one" "$two"; do
        prints OK at n1a -c set "$dir/below/k" v
        prints 1 at n1a -c del "$dir/below/k"
    done
    for dir in "$one" "$two"; do
        wait_until is_gone "$dir/below"
        kv stat "$dir"
    done
}

# has_only_own_keys COUNT: each key is on exactly one shard, by KEYS, SCAN and DBSIZE.
has_only_own_keys() {
    is "$1" wc -l < <({ at n1a keys '*' && at n2a keys '*'; } | grep .)
    is "$1" wc -l < <({ at n1a --scan && at n2a --scan; } | grep .)
    is "$1" echo $(($(at n1a dbsize) + $(at n2a dbsize)))
}

@test "keys become files again in a spread directory, and after their slots have migrated" {
    is_long
    CLUSTER_OPTIONS=--empty start_cluster 2 0
    use_redis_at "$(address_of n1a)"
    is OK rcli mset top 1 top/lock v d/k 2 d/k/lock v
    kv cluster spread -q d
    move_key top 2
    kv del top/lock d/k/lock
    wait_until kv get top
    wait_until kv get d/k
    move_key top 1
    prints 1 at n1a get top
    has_only_own_keys 2
    wait_until cluster_check_passes
}

@test "the key of a spread directory stays reachable, and each shard lists and flushes its own keys" {
    is_long
    CLUSTER_OPTIONS=--empty start_cluster 2 0 --redis-allow-flush=yes
    use_redis_at "$(address_of n1a)"
    { echo 'set d value' && seq -f 'set d/k%g v' 100 && echo 'set moved/e/k v'; } | rcli --pipe >/dev/null
    move_key moved 2
    kv cluster spread -q d
    has_only_own_keys 102
    local shard
    for shard in 1 2; do
        move_key d/@value "$shard"
        move_key d $((3 - shard))
        prints value at "n${shard}a" get d
        at "n$((3 - shard))a" get d | grep -qF "$(address_of "n${shard}a")" # a redirect
    done
    has_only_own_keys 102
    prints 1 at n2a del moved/e/k
    wait_until is_gone moved
    prints OK at n1a flushall
    prints 0 at n1a dbsize
    prints value at n2a get d
    prints OK at n2a flushall
    is '' kv ls d
    wait_until cluster_check_passes
}
