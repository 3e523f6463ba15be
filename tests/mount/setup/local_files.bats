#!/usr/bin/env bats
# A mount from fstab over a directory that has local files.

load ../../lib/common
load ../../lib/expect

setup() {
    needs_mount
    needs_root 'to create a mount namespace'
    skip_in sidecar 'mount(8) must start the daemon'
    setup_kvfs
    M=$T/mnt
    mkdir -p "$M/early" "$T"/{sbin,etc,dev}
    ln -s "$KV_BIN/kvfs" "$T/sbin/mount.kvfs"
    export T M
}

teardown() {
    [ -z "${SYSLOG_PID:-}" ] || kill "$SYSLOG_PID"
    teardown_kvfs
}

# in_namespace SCRIPT: runs it with private mounts, and with $T/etc as /etc and $T/sbin as /sbin.
in_namespace() {
    cp /etc/ld.so.cache "$T/etc"
    # shellcheck disable=SC2016
    timeout 60 unshare --mount bash -ec "$(declare -f exits is)"'
        mount --bind "$T/etc" /etc
        mount --bind "$T/sbin" /sbin
        trap "umount -q --recursive \"$M\" || true" EXIT
        '"$1" </dev/null 3>&-
}

@test "a line of fstab mounts over local files, and names them on standard error and in syslog" {
    echo "$T/data $M kvfs defaults 0 0" >"$T/etc/fstab"
    /usr/bin/python3 -uc 'import socket, sys
log = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
log.bind(sys.argv[1])
while True:
    print(log.recv(4096).decode())' "$T/dev/log" >"$T/syslog" 3>&- &
    SYSLOG_PID=$!
    wait_until test -S "$T/dev/log"
    in_namespace 'for name in null fuse; do touch "$T/dev/$name" && mount --bind /dev/$name "$T/dev/$name"; done
        mount --rbind "$T/dev" /dev
        exits 1 "not empty.*nonempty" kvfs "$T/data" "$M"
        exits 0 "mnt: the mount hides local files.*: early;" mount "$M"
        is "" ls -A "$M"'
    wait_until grep 'kvfs\[.*hides local files.*: early;' "$T/syslog"
    is early ls "$M"
}

@test "a line of the type fuse.kvfs mounts over local files too, and names only the first five" {
    cp /sbin/mount.fuse3 "$T/sbin/mount.fuse" || skip 'needs mount.fuse3'
    ln -s "$KV_BIN/kvfs" "$T/sbin"
    echo "$T/data $M/ fuse.kvfs defaults 0 0" >"$T/etc/fstab"
    touch "$M"/{1..9}
    in_namespace 'exits 1 "not empty" kvfs "$T/data" "$T/etc"
        exits 0 "hides local files.*: ([a-z0-9]+, ){5}\.\.\.;" mount "$M"'
}

@test "mount(8) covers the files of another file system, but not a kvfs" {
    in_namespace 'mount -t tmpfs none "$M"
        touch "$M/used"
        exits 0 "hides local files.*: used;" mount -t kvfs "$T/data" "$M"
        touch "$M/shared"
        exits 1 "already mounted" mount -t kvfs "$T/other" "$M"
        is shared ls "$M"'
}
