#!/usr/bin/env bats
# A mount of a server as the lower layer of an overlay, in situations where the mount must invalidate its kernel's
# entire cache.

load ../../lib/common
load ../../lib/expect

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

stop_renamer() {
    touch "$T/stop"
    wait "$RENAMER"
    RENAMER=
}

teardown() {
    [ -z "${RENAMER:-}" ] || stop_renamer || true
    [ -z "${MERGED:-}" ] || umount "$MERGED" || true
    [ -z "${BOUND:-}" ] || umount "$BOUND" || true
    teardown_kvfs
}

# mount_image [ARGUMENT...]: the arguments are passed to the server.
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

# look_up_missing_names COUNT: each twice, since the kernel may cache only the second reply.
look_up_missing_names() {
    python3 -c 'import os, sys
for number in range(int(sys.argv[2]) * 2):
    os.path.exists(f"{sys.argv[1]}/{number // 2}")' "$M/image" "$1"
}

mount_inside() {
    mkdir "$M/bound" "$T/source"
    echo bound >"$T/source/file"
    mount --bind "$T/source" "$M/bound"
    BOUND=$M/bound
}

@test "an overlay unmounts nothing and shows no stale name after more misses than the mount records" {
    is_long
    mount_image
    cache_names
    look_up_missing_names 90000
    mount_inside
    mount_overlay "$M/merged"
    is bound cat "$BOUND/file"
    restart_server
    expect_usable_overlay
    expect_fresh_names
    for name in 0 70000 89999; do
        kv set "image/$name" new
        is new cat "$M/image/$name"
    done
    is bound cat "$BOUND/file"
}

@test "an overlay unmounts nothing and shows no stale name while a program renames among many cached names" {
    is_long
    mount_image
    mkdir "$M/many"
    python3 -c 'import os, sys
for number in range(70000):
    os.mknod(f"{sys.argv[1]}/{number}")' "$M/many"
    python3 -c 'import os, sys
for number in range(70000):
    os.rename(f"{sys.argv[1]}/{number}", f"{sys.argv[1]}/renamed-{number}")
    if os.path.exists(sys.argv[2]):
        break' "$M/many" "$T/stop" 3>&- &
    RENAMER=$!
    wait_until test -e "$M/many/renamed-0"
    mount_inside
    mount_overlay "$M/merged"
    stop_renamer
    is bound cat "$BOUND/file"
    kv ls many | grep -o 'renamed-[0-9]*' >"$T/renamed"
    restart_server
    sed 's|^|many/|' "$T/renamed" | xargs "$KV_BIN/kv" rm
    is 0 python3 -c 'import os, sys
print(sum(os.path.exists(f"{sys.argv[1]}/{name}") for name in sys.stdin.read().split()))' "$M/many" <"$T/renamed"
    expect_usable_overlay
}

# A file mounted over the caller's entry in /proc makes the caller appear to be waiting for a processor.
@test "the event loop does not sleep while the caller of a statfs is still running" {
    strace -o /dev/null true || skip "needs strace, and permission to trace"
    mount_image
    grep -q '^cache.timeout: leased$' "$M/.kvfs/stats" || skip "this kernel does not cache names (Linux 6.16)"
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
    grep -x 'cache.timeout: leased, names not' "$M/.kvfs/stats"
    mount_kvfs "$KV_STORE" "$T/other"
    /usr/bin/python3 "$BATS_TEST_DIRNAME/../shared/timed_names.py" "$M" "$T/other" files missing changes
    expect_usable_overlay
}

@test "df and a bind mount do not disable the kernel's dentry cache" {
    mount_image
    local before
    before=$(grep cache.timeout "$M/.kvfs/stats")
    df "$M"
    mount --bind "$M/image" "$T/upper"
    umount "$T/upper"
    is "$before" grep cache.timeout "$M/.kvfs/stats"
}
