#!/usr/bin/env bats
# Mounts of a kv+sentinel:// address.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/sentinel

setup() { setup_sentinels; }

teardown() {
    umount_all
    teardown_sentinels
}

@test "a subdirectory mount through sentinels survives a failover" {
    start_monitored_shard
    kv -s "$SENTINEL_STORE" mkdir jobs
    mount_kvfs "$SENTINEL_STORE/jobs" "$T/mnt"
    grep -qxF "store: $SENTINEL_STORE/jobs" "$T/mnt/.kvfs/config"
    echo one >"$T/mnt/log"
    kill -STOP "${NODE_PID[a]}"
    echo two >>"$T/mnt/log"
    is $'one\ntwo' kv -s "$SENTINEL_STORE" get jobs/log
}

@test "a wrong shard name or directory is rejected immediately" {
    start_monitored_shard
    mount_kvfs "$SENTINEL_STORE" "$T/mnt"
    mkdir "$T/other"
    exits 1 "no shard is monitored under the name 'other'" kvfs "kv+sentinel://$SENTINELS/other" "$T/other"
    exits 1 "/cache mkdir -p 'none'" kvfs "$SENTINEL_STORE/none" "$T/other"
}
