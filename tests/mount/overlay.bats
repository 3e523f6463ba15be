#!/usr/bin/env bats
# A mount of a server as the lower layer of an overlay, while the mount has to invalidate all that its kernel has cached.

load ../lib
load ../expect

setup() {
    [ "$(id -u)" -eq 0 ] || skip "needs root, to mount"
    grep -qw overlay /proc/filesystems || skip "this kernel has no overlay file system"
    setup_kvfs
    M=$T/mnt
}

teardown() {
    [ -z "${MERGED:-}" ] || umount "$MERGED" || true
    teardown_kvfs
}

# mount_image [ARGUMENT...]: the arguments are the server's.
mount_image() {
    start_server --dir "$T/data" "$@"
    mount_kvfs "$KV_STORE" "$M"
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

# The kernel caches a name and a negative dentry, which expect_fresh_names changes when their leases are lost.
cache_names() {
    echo old >"$M/name"
    for _ in 1 2 3; do [ ! -e "$M/image/missing" ]; done
}

expect_fresh_names() {
    kv mv name image/missing
    is old cat "$M/image/missing"
    fails stat "$M/name"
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
    mount_image --lease 1s
    local daemon
    mount_overlay "$T/merged"
    cache_names
    daemon=$(daemon_of "$M")
    kill -STOP "$daemon"
    kv set name new # returns when the lease has ended
    kill -CONT "$daemon"
    expect_usable_overlay
}

@test "names are not stale under an overlay although the kernel had more negative dentries than the mount records" {
    is_long
    mount_image
    cache_names
    python3 -c 'import os, sys
for number in range(17000):
    os.path.exists(f"{sys.argv[1]}/{number}")' "$M"
    mount_overlay "$T/merged"
    restart_server
    expect_usable_overlay
    expect_fresh_names
}

@test "df and a bind mount leave the kernel's cache of names alone" {
    mount_image
    local before
    before=$(grep cache.timeout "$M/.kvfs/stats")
    df "$M"
    mount --bind "$M/image" "$T/upper"
    umount "$T/upper"
    is "$before" grep cache.timeout "$M/.kvfs/stats"
}
