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

@test "a directory is mounted through sentinels, and outlasts the primary" {
    start_watched
    kv -s "$WATCHED" mkdir jobs
    mount_kvfs "$WATCHED/jobs" "$T/mnt"
    grep -qxF "store: $WATCHED/jobs" "$T/mnt/.kvfs/config"
    echo one >"$T/mnt/log"
    kill -STOP "${NODE_PID[a]}"
    echo two >>"$T/mnt/log"
    is $'one\ntwo' kv -s "$WATCHED" get jobs/log
}

@test "a wrong name or directory is refused at once" {
    start_watched
    mount_kvfs "$WATCHED" "$T/mnt"
    mkdir "$T/other"
    says 1 "no shard is monitored under the name 'other'" kvfs "kv+sentinel://$SENTINELS/other" "$T/other"
    says 1 "/cache mkdir -p 'none'" kvfs "$WATCHED/none" "$T/other"
}
