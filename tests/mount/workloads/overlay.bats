#!/usr/bin/env bats
# A mount of a server as the lower layer of an overlay, in situations where the mount must invalidate its kernel's
# entire cache.

load ../../lib/common
load ../../lib/expect
load ../../lib/inotify
load ../../lib/restart

setup() {
    needs_root "to mount an overlay"
    needs_mount
    setup_kvfs
    mkdir -p "$T"/probe/{lower,upper,work}
    mount -t overlay overlay -o "lowerdir=$T/probe/lower,upperdir=$T/probe/upper,workdir=$T/probe/work" "$T/probe" ||
        skip "this kernel cannot mount an overlay whose upper layer is in TMPDIR"
    umount "$T/probe"
    M=$T/mnt
}

teardown() {
    [ -z "${MERGED:-}" ] || umount "$MERGED" || true
    stop_watchers
    teardown_kvfs
}

# mount_image [ARGUMENT...]: the arguments are passed to the server.
mount_image() {
    start_server --dir "$T/data" "$@"
    mount_kvfs "$KV_STORE" "$M" -o "${MOUNT_OPTIONS:-rw}"
    mkdir -p "$M/image/etc" "$T/upper" "$T/work"
    echo lower >"$M/image/etc/file"
}

# mount_overlay DIRECTORY
mount_overlay() {
    mkdir "$1"
    mount -t overlay overlay -o "lowerdir=$M/image,upperdir=$T/upper,workdir=$T/work" "$1"
    MERGED=$1
    is lower cat "$MERGED/etc/file"
}

restart_server() {
    stop_server
    start_server --dir "$T/data"
}

expect_usable_overlay() {
    is lower cat "$MERGED/etc/file"
    is file ls "$MERGED/etc"
    echo upper >>"$MERGED/etc/file"
    is $'lower\nupper' cat "$MERGED/etc/file"
}

# Makes the kernel cache a name and a negative dentry. expect_fresh_names changes both after their leases are lost.
cache_names() {
    echo old >"$M/name"
    for _ in 1 2 3; do [ ! -e "$M/image/missing" ]; done
}

expect_fresh_names() {
    kv mv name image/missing
    is old cat "$M/image/missing"
    exits 1 'No such file' stat "$M/name"
}

@test "an overlay stays usable after a restart of the server, also if its mount point is in the mount" {
    mount_image
    cache_names
    mount_overlay "$M/merged"
    restart_server
    expect_usable_overlay
    expect_fresh_names
}

@test "an overlay stays usable after kvfs was stopped for longer than its lease" {
    is_long
    mount_image --lease 1s --cache-lease 1s
    local daemon
    mount_overlay "$T/merged"
    cache_names
    daemon=$(daemon_of "$M")
    kill -STOP "$daemon"
    kv set name new # returns when the lease has expired
    kill -CONT "$daemon"
    expect_usable_overlay
}

# A file mounted over the caller's entry in /proc makes the caller appear to be waiting for a processor.
@test "the event loop does not sleep while the caller of a statfs is still running" {
    strace -o /dev/null true || skip "needs strace, and permission to trace"
    mount_image
    echo running >"$T/running"
    strace -o "$T/trace" -e trace=openat,nanosleep,clock_nanosleep -p "$(daemon_of "$M")" 2>"$T/strace.log" 3>&- &
    local tracer=$!
    wait_until grep -q attached "$T/strace.log"
    is 255 python3 -c 'import os, subprocess, sys
entry = f"/proc/{os.getpid()}/syscall"
subprocess.run(["mount", "--bind", sys.argv[2], entry], check=True)
try:
    print(os.statvfs(sys.argv[1]).f_namemax)
finally:
    subprocess.run(["umount", entry], check=True)' "$M" "$T/running"
    kill "$tracer"
    wait "$tracer" || true
    grep -q '/syscall' "$T/trace"
    fails grep nanosleep "$T/trace"
}

@test "a layer of an overlay still caches names, and sees their changes" {
    is_long
    mount_image
    mount_overlay "$T/merged"
    mount_kvfs "$KV_STORE" "$T/other"
    /usr/bin/python3 "$BATS_TEST_DIRNAME/../shared/timed_names.py" "$M" "$T/other" files missing changes
    expect_usable_overlay
}

@test "notify drops cached names after df and a bind mount, but not below an overlay" {
    MOUNT_OPTIONS=notify=image mount_image
    mkdir "$M"/image/{a,c}
    start_watcher image
    df "$M"
    mount --bind "$M/image" "$T/upper"
    umount "$T/upper"
    kv mv image/a image/b
    await_events 'MOVED_FROM,ISDIR image/a'
    mount_overlay "$T/merged"
    upgrade_daemon "$M"
    forget_events image
    kv mv image/c image/d
    drain_events image
    has_event 'ATTRIB,ISDIR image'
    fails has_event 'MOVED_FROM,ISDIR image/c'
    umount "$MERGED"
    MERGED=
}
