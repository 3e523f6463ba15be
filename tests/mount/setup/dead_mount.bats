#!/usr/bin/env bats
# A repeated mount command replaces a kvfs mount that has died, and no other mount.

load ../../lib/common
load ../../lib/expect

setup() {
    setup_kvfs
    needs_mount
    M=$T/mnt
    mkdir "$M"
}

mount_server() {
    start_server
    kv set file value
    mount_kvfs "$KV_STORE" "$M"
}

@test "the same command replaces a dead mount that a program still uses" {
    mount_server
    {
        kill_mount "$M"
        mount_kvfs "$KV_STORE" "$M" 5<&-
    } 5<"$M/file"
    grep 'unmounted a dead kvfs mount' "$T/kvfs.log"
    is value cat "$M/file"
    [ "$(mounts_below "$T")" = "$M" ]
}

@test "a dead mount is found through a relative symlink with a trailing slash" {
    is_long
    mount_server
    kill_mount "$M"
    ln -s mnt "$T/link"
    env -C "$T" kvfs "$KV_STORE" link/ 3>&-
    is value cat "$M/file"
    [ "$(mounts_below "$T")" = "$M" ]
}

@test "an ordinary user replaces a dead mount" {
    is_long
    needs_root "to switch users"
    start_server --listen 127.0.0.1:0
    kv set file value
    chmod a+x "${KV_TEST_FOLDER:-$BATS_RUN_TMPDIR}" "$BATS_RUN_TMPDIR" "$T/.." "$T"
    chown 65534 "$M"
    cp "$KV_BIN/kvfs" "$T/kvfs" # the other user may be unable to access the build directory
    in_namespace <<'SCRIPT'
mkdir "$T/dev"
mount -t tmpfs none "$T/dev" # $T may be mounted with nodev
mknod -m 666 "$T/dev/fuse" c 10 229
mount --bind "$T/dev/fuse" /dev/fuse
user() { setpriv --reuid 65534 --regid 65534 --clear-groups "$@"; }
user "$T/kvfs" "$(tcp_address)" "$M"
kill_mount "$M"
user "$T/kvfs" "$(tcp_address)" "$M"
[ "$(user cat "$M/file")" = value ]
[ "$(mounts_below "$M")" = "$M" ]
user fusermount3 -u "$M"
SCRIPT
}

# in_namespace: runs the script on standard input in a private mount namespace, with the helpers of lib/common.
in_namespace() { M=$M unshare --mount bash -exc ". '$KV_TOP/tests/lib/common.bash'; T=\$0; $(cat)" "$T" 3>&-; }

@test "mount(8) replaces the dead mount of an fstab entry, except with --fake" {
    is_long
    needs_root "to create a mount namespace"
    echo "$T/data $M kvfs noauto 0 0" >"$T/fstab"
    mkdir "$T/sbin"
    ln -s "$KV_BIN/kvfs" "$T/sbin/mount.kvfs"
    in_namespace <<'SCRIPT'
mount --bind "$T/sbin" "$(readlink -f /sbin)"
mount -T "$T/fstab" "$M"
echo value >"$M/file"
kill_mount "$M"
mount --fake -T "$T/fstab" "$M" 2>&1 | grep 'stale mount'
mount -T "$T/fstab" "$M"
[ "$(cat "$M/file")" = value ]
[ "$(mounts_below "$M")" = "$M" ]
umount "$M"
SCRIPT
}

@test "a mount whose daemon is stopped is not replaced" {
    is_long
    local daemon
    mount_server
    daemon=$(daemon_of "$M")
    kill -STOP "$daemon"
    kvfs "$KV_STORE" "$M" 2>"$T/second.log" 3>&- &
    wait_until waits_for_mount $!
    kill -CONT "$daemon"
    fails wait $!
    grep 'already mounted' "$T/second.log"
    is value cat "$M/file"
}

@test "a soft mount whose server is down is not replaced" {
    is_long
    mount_kvfs "kv+unix://$T/s.sock" "$M" -o soft,timeo=1
    exits 1 'already mounted|cannot access' kvfs "kv+unix://$T/s.sock" "$M"
    [ "$(mounts_below "$T")" = "$M" ]
}

@test "another file system's dead mount is not replaced, even if it covers a dead kvfs" {
    is_long
    needs_root "to mount without fusermount3"
    mount_other() { mount -i -c -t fuse.other -o fd=7,rootmode=40000,user_id=0,group_id=0 other "$M" 7<>/dev/fuse; }
    mount_other
    exits 1 'stale mount.*umount' kvfs "$T/data" "$M"
    umount "$M"
    mount_server
    kill_mount "$M"
    mount_other
    exits 1 'stale mount.*umount' kvfs "$KV_STORE" "$M"
    [ "$(mounts_below "$T")" = "$M"$'\n'"$M" ]
}
