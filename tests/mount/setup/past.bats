#!/usr/bin/env bats
# Mounts of an earlier state, with the option at. tests/sim/node/test_past.c tests the choice of the state.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/cluster

setup() {
    setup_nodes
    P=$T/past
    mkdir "$P"
}

teardown() { teardown_nodes; }

persistence_field() { on "$1" info persistence | sed -n "s/^$2://p"; }

# list_at NODE TIME: prints the files of that state.
list_at() {
    mount_kvfs "$T/$1" "$P" -o "at=$2" >&2
    find "$P" -type f -printf '%P\n'
    umount_kvfs "$P"
}

@test "the past of a mounted embedded store is read-only" {
    mount_kvfs "$T/data" "$T/mnt"
    echo old >"$T/mnt/file"
    before=$(date '+%F %T.%N')
    echo new >"$T/mnt/file"
    mount_kvfs "$T/data" "$P" -o "at=$before"
    is '' cat "$T/kvfs.log"
    is old cat "$P/file"
    exits 1 'Read-only' rm -f "$P/file"
    exits 1 'always read-only' kvfs "$P" -o remount,rw
    is new kv -s "$T/data" get file
}

@test "times to live stand still, and a directory with a torn log is not changed" {
    start_node a
    on a set --ttl 1ms lease value
    wait_until fails on a get lease
    kill_node a
    printf torn >>"$(echo "$T"/a/log-*.aof)"
    before=$(find "$T/a" -printf '%p %s %C@\n')
    mount_kvfs "$T/a" "$P" -o at=1
    is value cat "$P/lease"
    umount_kvfs "$P"
    list_at a now >"$T/files"
    [ ! -s "$T/files" ]
    is "$before" find "$T/a" -printf '%p %s %C@\n'
}

history_starts_later() { [ "$(persistence_field a history_index)" -gt 0 ]; }

@test "an impossible time or option is an error that gives the reason" {
    needs_mount
    start_node a --keep-history 0
    on a set key value
    on a snapshot --wait
    wait_until history_starts_later
    since=$(persistence_field a history_since)
    exits 1 "goes back only to ${since/+/.}" kvfs "$T/a" "$P" -o at=-1d
    exits 1 'goes back only to' kvfs "$T/a" "$P" -o at=0
    exits 1 'log ends at index' kvfs "$T/a" "$P" -o at=1000
    exits 1 'in the future' kvfs "$T/a" "$P" -o "at=$(date -R -d tomorrow),ro"
    exits 1 'not a data directory' kvfs "$T/bin" "$P" -o at=now
    exits 1 'No such file' kvfs "$T/none" "$P" -o at=now
    exits 2 'not a time' kvfs "$T/a" "$P" -o at=10m
    exits 2 'at and rw conflict' kvfs "$T/a" "$P" -o at=now,rw
    exits 2 'does not apply' kvfs "$T/a" "$P" -o at=now,save=1:1
    exits 2 'needs a data directory' kvfs "kv://$(address_of a)" "$P" -o at=now
    mount_kvfs "$T/a" "$P" -o "at=$since"
    is value cat "$P/key"
}

@test "a store without a log shows its last earlier snapshot, with a warning" {
    is_long
    start_node a --persistence snapshots
    on a set key old
    on a snapshot --wait
    before=$(date -Ins)
    on a set key new
    stop_node a
    mount_kvfs "$T/a" "$P" -o "at=$before"
    grep 'no readable log between' "$T/kvfs.log"
    is old cat "$P/key"
}

@test "a disabled log causes a warning, and the index of a lost write is an error" {
    is_long
    start_node a
    on a set key logged
    index=$(persistence_field a written_index)
    stop_node a
    start_node a --persistence snapshots
    on a set key unsaved
    list_at a now
    grep 'keeps no log' "$T/kvfs.log"
    kill_node a
    start_node a --persistence log
    on a set key later
    exits 1 "the log skips index $((index + 1))" kvfs "$T/a" "$P" -o "at=$((index + 1))"
}

@test "damage in the log fails only the times after it" {
    needs_mount
    start_node a
    on a set key first
    index=$(persistence_field a written_index)
    on a set key second
    stop_node a
    LC_ALL=C sed -i s/second/broken/ "$T"/a/log-*.aof
    exits 1 'is damaged' kvfs "$T/a" "$P" -o at=now
    mount_kvfs "$T/a" "$P" -o "at=$index"
    is first cat "$P/key"
}

@test "primaries and replicas show their part of a spread directory, and no partial migration" {
    is_long
    needs_mount
    CLUSTER_OPTIONS=--empty start_cluster 2 1
    random_file "$T/value" 20000 # the migration needs more than one batch
    for name in {10..29}; do kv set "dir/$name" <"$T/value"; done
    whole=$(date -Ins)
    first=$(persistence_field n2a written_index)
    move_key dir 2
    for index in $(seq "$first" "$(persistence_field n2a written_index)"); do list_at n2a "$index" | wc -l; done >"$T/counts"
    is $'0\n20' uniq "$T/counts"
    move_slots 0-8191 2
    kv cluster spread -q dir
    spread=$(date -Ins)
    kv del dir/{10..29}
    for member in a b; do
        for at in "$whole" "$spread"; do
            { list_at n1$member "$at" && list_at n2$member "$at"; } | sort | diff - <(printf '%s\n' dir/{10..29})
        done
    done
}

@test "a deletion can be undone after a snapshot has replaced a long log" {
    start_node a --maxmemory 4mb --keep-snapshots 1
    random_file "$T/value" 1000000
    for _ in {1..10}; do on a set key <"$T/value"; done
    before=$(date '+%F %T.%N')
    on a del key
    on a snapshot --wait
    stop_node a # completes the removal of old files
    [ "$(list_at a "$before")" = key ]
}

history_is_short() { [ "$(persistence_field n1a history_missing_ms)" -gt 0 ]; }

@test "a history that was cut short is reported, unlike one that is still growing" {
    is_long
    start_cluster 1 0 --maxmemory 4mb --keep-snapshots 1 --keep-history 0
    kv snapshot --wait
    starts_later() { [ "$(persistence_field n1a history_index)" -gt 0 ]; }
    wait_until starts_later
    kv config set keep-history auto
    fails history_is_short
    random_file "$T/value" 1000000
    for _ in {1..140}; do kv set key <"$T/value"; done
    kv snapshot --wait
    wait_until history_is_short
    wait_until grep -q 'the history goes back only .* four times maxmemory' "$T/n1a.log"
    exits 0 'warning .*history of .* goes back only' kv cluster check
    kv config set keep-history 0
    fails history_is_short
}
