#!/usr/bin/env bats
# Tests `make cluster` and `make stop`, using a copy of their scripts.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load demo

@test "the commands that make cluster suggests work, and make stop cleans up" {
    needs_mount
    exits 0 'kill -9' scripts/cluster 3>&-
    for i in {1..30}; do
        echo "$i" >>mnt/count
        [ "$i" != 10 ] || kill -9 "$(scripts/cluster primary)"
    done
    page=$(sed -n 's/^Status page: //p' "$T/last.out")
    exits 0 '<title>kvfs status' curl -sSf --noproxy '*' "$page"
    is "$(seq 30)" kv -s "$(cat cluster/store)" get count
    # An open file survives a crash of the daemon, and the mount can then be upgraded.
    {
        kill -9 "$(awk '/^pid:/ { print $2 }' mnt/.kvfs/stats)"
        is 30 wc -l
    } <mnt/count
    kvfs --restart mnt
    exits 0 'Three nodes' scripts/cluster 3>&-
    exits 0 'Stopped 6' scripts/stop
    [ ! -e mnt ]
    exits 0 "Status page: $page" scripts/cluster 3>&-
    is "$(seq 30)" cat mnt/count
    scripts/stop
    wait_until no_daemon_runs
}

@test "the commands that make cluster SHARDS=n suggests work, and the cluster can grow" {
    is_long
    needs_mount
    exits 0 'A cluster is running' env SHARDS=2 scripts/cluster 3>&-
    KV_STORE=$(cat cluster/shards/store)
    export KV_STORE
    for i in {1..30}; do
        echo "$i" | tee "mnt/file$i" >>mnt/count
        [ "$i" != 10 ] || kv cluster move --to 2 --key count
        [ "$i" != 20 ] || kill -9 "$(scripts/cluster primary 2)"
    done
    exits 0 'Stopped 3' scripts/stop
    exits 0 'A cluster is running' env SHARDS=3 scripts/cluster 3>&-
    is "$(seq 30)" cat mnt/count
    is "$(seq 30)" cat mnt/file{1..30}
    kv cluster status --json | is_json '[shard["nodes"] > 0 for shard in v["shards"]] == [True] * 3'
    exits 0 'Stopped 6' scripts/stop
}

@test "make cluster starts without a mount, and suggests kv instead" {
    deny_mounts
    exits 0 'Their store is not mounted' scripts/cluster 3>&-
    [ ! -e mnt ]
    suggested_commands | sed 's/seq 100/seq 5/' >commands
    exits 0 '^5' bash -e commands
    exits 0 'Stopped 5' scripts/stop
}
