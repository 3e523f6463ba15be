#!/usr/bin/env bats
# A mount of a server lets the kernel cache names briefly.

load ../../lib/common
load ../../lib/expect
load ../../lib/restart

setup() {
    setup_kvfs
    M=$T/mnt
}

teardown() {
    [ -z "${READER:-}" ] || { kill "$READER" && wait "$READER"; } || true
    [ -z "${NESTED:-}" ] || umount "$NESTED" || true
    teardown_kvfs
}

# mount_two [OPTIONS]
mount_two() {
    start_server --dir "$T/data"
    mount_kvfs "$KV_STORE" "$M" -o "${1:-rw}"
    mount_kvfs "$KV_STORE" "$T/other"
}

check() { /usr/bin/python3 "$BATS_TEST_DIRNAME/timed_names.py" "$M" "$T/other" "$@"; }

# Keeps the names of a nested mount valid, and ends if a call fails.
mount_nested_beside_reader() {
    needs_root "to mount a tmpfs"
    mount_two
    kv mkdir -p project/volume
    mount -t tmpfs none "${NESTED:=$M/project/volume}"
    touch "$NESTED/mark"
    env -C "$M/project" /usr/bin/python3 -c 'import os, sys, time
os.mkdir(sys.argv[2])
while os.stat(sys.argv[1] + "/volume/mark") and os.getcwd() == sys.argv[1]:
    time.sleep(0.005)' "$M/project" "$T/started" 3>&- &
    READER=$!
    wait_until test -d "$T/started"
}

@test "repeated calls send almost no lookups, for files and for missing names" {
    mount_two
    check files missing
}

@test "a cached name hides no change by another mount" {
    is_long
    mount_two
    check changes
}

@test "a mount with notify caches the names of files" {
    is_long
    mount_two notify=/
    check files changes
}

@test "two mounts that change the same names see each other's changes" {
    is_long
    mount_two
    kv mkdir -p spool1 spool3
    for writers in 1 3; do
        env -C "$M" /usr/bin/python3 "$BATS_TEST_DIRNAME/contend_names.py" "$writers" "$T"/{mnt,other}/"spool$writers"
    done
}

@test "a nested mount in use survives new permissions, a removed tree, restarts and a crash" {
    is_long
    mount_nested_beside_reader
    kv mset tree/a/file 1 tree/b/file 2
    cat "$M"/tree/*/file
    chmod 700 "$T/other/project" "$T/other/project/volume"
    kv rm -r tree
    upgrade_daemon "$M"
    stop_server
    start_server --dir "$T/data"
    [ -e "$NESTED/mark" ]
    kill -0 "$READER"
    crash_daemon "$M"
    [ -e "$NESTED/mark" ]
    check files
}
