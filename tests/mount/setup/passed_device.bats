#!/usr/bin/env bats
# Mounts as in a pod: a device that another program has mounted (/dev/fd/N), and SELinux's options.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts

# mount_device [TYPE]: mounts descriptor 7 at $M without default_permissions, and starts no daemon.
mount_device() {
    needs_mount
    needs_root "to call mount(2)"
    M=$T/mnt
    mkdir "$M"
    exec 7<>/dev/fuse
    mount -i -c -n -t "${1:-fuse}" volume "$M" -o fd=7,rootmode=40000,user_id=0,group_id=0,allow_other
}

without_capabilities=(setpriv --inh-caps -all --bounding-set -all --no-new-privs)

# serve STORE [ARGUMENT...]: starts kvfs on descriptor 7, without capabilities.
serve() {
    timeout 60 "${without_capabilities[@]}" kvfs "$1" /dev/fd/7 "${@:2}" >"$T/kvfs.log" 2>&1 </dev/null 3>&-
}

# Calls on a mount without a daemon block until the device is closed.
teardown() {
    exec 7>&-
    teardown_kvfs
}

@test "a passed device shows a server's writes, checks permissions and shares locks" {
    mount_device
    start_server
    serve "$KV_STORE" -o "mountpoint=$T/./mnt/"
    grep -qxF "mountpoint: $M" "$M/.kvfs/config"
    echo one >"$M/file"
    is one kv get file
    is one cat "$M/file"
    kv set file three
    is three cat "$M/file"
    chmod 0 "$M/file"
    exits 1 'Permission denied' "${without_capabilities[@]}" cat "$M/file"
    touch "$M/lock"
    exits 0 flock "${without_capabilities[@]}" flock "$M/lock" kv locks
}

@test "a remount of a passed device may repeat the kernel's options" {
    mount_device fuse.kvfs
    serve "$T/data" -o "mountpoint=$M"
    kvfs "$M" -o remount,ro,user_id=0,group_id=0,allow_other
    exits 1 'Read-only' touch "$M/file"
}

@test "the mount point of a passed device is detected" {
    mount_device
    grep -q fuse_connection /proc/self/fdinfo/7 || skip "needs Linux 6.16"
    serve "$T/data"
    grep -qxF "mountpoint: $M" "$M/.kvfs/config"
    fails grep -v 'created a new, empty embedded store' "$T/kvfs.log"
}

@test "a sidecar that cannot see the mount serves it, with a warning" {
    mount_device
    start_server
    unshare --mount --pid --fork --mount-proc sh -c 'umount -c -i -l "$0" && exec "$@"' "$M" \
        "${without_capabilities[@]}" kvfs -f "$KV_STORE" /dev/fd/7 >"$T/kvfs.log" 2>&1 3>&- &
    exec 7>&-
    echo one >"$M/file"
    is one cat "$M/file"
    kv set file three
    is three cat "$M/file"
    grep -q 'cannot find the mount point' "$T/kvfs.log"
    exits 0 flock flock "$M/file" kv locks
}

@test "ro is enforced on a device that was mounted writable" {
    mount_device
    start_server
    kv set file kept
    serve "$KV_STORE" -o ro
    for command in 'echo >file' 'echo >>file' 'touch new' 'rm file' 'mv file new' 'chmod 0 file' 'mkdir new'; do
        exits 1 'Read-only file system' env -C "$M" LC_ALL=C bash -c "$command || /bin/false"
    done
    is kept cat "$M/file"
    is file ls "$M"
}

@test "a signal ends kvfs and leaves the mount, which a second kvfs rejects" {
    mount_device
    kvfs -f "$T/data" /dev/fd/7 >"$T/kvfs.log" 2>&1 3>&- &
    is '' mkdir "$M/dir"
    kill $!
    wait_until process_ended $!
    wait $!
    is_mounted "$M"
    exits 1 'another daemon has already served' kvfs "$T/data" /dev/fd/7
}

@test "a signal during the start ends kvfs, although another program keeps the device open" {
    [ -z "${SAN:-}" ] || skip "the sanitizers' library has to be loaded first"
    mount_device
    "${KV_TEST_CC:-cc}" -shared -fPIC -o "$T/late.so" "$KV_TOP/tests/mount/setup/late_access.c"
    LATE_ACCESS_SOCKET=$T/data/kvfs.sock LD_PRELOAD=$T/late.so \
        kvfs -f "$T/data" /dev/fd/7 -o "mountpoint=$M" >"$T/kvfs.log" 2>&1 3>&- &
    wait_until process_ended $!
    wait $!
    grep -q 'statfs: .* not connected' "$T/kvfs.log"
}

@test "mount.fuse3 starts kvfs without privileges" {
    needs_mount
    needs_root "to call mount(2)"
    mkdir "$T/mnt"
    mount -t fuse3 "$KV_BIN/kvfs#$T/data" "$T/mnt" -o "drop_privileges,allow_other,mountpoint=$T/mnt" 3>&-
    echo hello >"$T/mnt/greeting"
    is hello kv -s "$T/data" get greeting
}

@test "an unusable descriptor or mount point is rejected with the reason" {
    exits 1 'not open' kvfs "$T/data" /dev/fd/77
    exits 1 'not /dev/fuse' kvfs "$T/data" /dev/fd/8 8</dev/null
    needs_mount
    exits 1 'not mounted' kvfs "$T/data" /dev/fd/8 8<>/dev/fuse
    mount_device
    exits 1 'is not mounted on' kvfs "$T/data" /dev/fd/7 -o "mountpoint=$T"
    exits 1 'data directory' kvfs "$T/./mnt/data" /dev/fd/7 -o "mountpoint=$M"
}

@test "an SELinux context is ignored on a host without SELinux" {
    fails id -Z || skip "this host has SELinux"
    mount_kvfs "$T/data" "$T/mnt" -o 'context="system_u:object_r:tmp_t:s0:c1,c3",noexec'
    exits 0 noexec findmnt "$T/mnt"
}

@test "an SELinux context labels the files" {
    local context=system_u:object_r:tmp_t:s0:c1,c3
    id -Z || skip "needs SELinux"
    needs_root "to set an SELinux context"
    mount_kvfs "$T/data" "$T/mnt" -o "context=\"$context\""
    touch "$T/mnt/file"
    is "$context" stat -c %C "$T/mnt/file"
}
