#!/usr/bin/env bats
# Restarts of a mount as the Debian package causes them, and as a Podman container sees them.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    is_long
    needs_mount
    needs_root "to create namespaces"
    start_server
}

# in_namespaces: runs the script on standard input with private mounts, processes and network, which end with it.
in_namespaces() {
    unshare --mount --net --pid --kill-child --mount-proc \
        bash -ec ". '$KV_TOP/tests/lib/common.bash'; . '$KV_TOP/tests/lib/restart.bash'; T=\$0
            trap 'echo \"failed: \$BASH_COMMAND\"' ERR; unset KV_MOUNT_PREFIX; $(cat)" "$T" 3>&-
}

# The keepers of this machine's other mounts are unreachable from the private network namespace.
@test "an upgrade of the package restarts each mount once, and names those that cannot restart" {
    in_namespaces <<'SCRIPT'
mount_kvfs "$T/volatile.data" "$T/volatile" -o persistence=none
mount_kvfs "$KV_STORE" "$T/two words"
mkdir "$T/bound"
mount --bind "$T/two words" "$T/bound"
"$KV_TOP/debian/kvfs.postinst" configure ''
grep -x 'restarts: 0' "$T/bound/.kvfs/stats"
"$KV_TOP/debian/kvfs.postinst" configure 0.3.0 2>"$T/warnings"
grep -x 'restarts: 1' "$T/bound/.kvfs/stats"
[ "$(grep -o "$T/.* still runs" "$T/warnings")" = "$T/volatile still runs" ]
umount_all
SCRIPT
}

@test "a stopped keeper does not block an upgrade of the package" {
    mkdir "$T/bin"
    printf '#!/bin/sh\nshift\nexec %s 1 "$@"\n' "$(type -P timeout)" >"$T/bin/timeout"
    chmod +x "$T/bin/timeout"
    in_namespaces <<'SCRIPT'
mount_kvfs "$KV_STORE" "$T/mnt"
keeper=$(keeper_of "$T/mnt")
kill -STOP "$keeper"
timeout 30 env PATH="$T/bin:$PATH" "$KV_TOP/debian/kvfs.postinst" configure 0.3.0 2>"$T/warnings"
kill -CONT "$keeper"
grep "$T/mnt still runs" "$T/warnings"
umount_all
SCRIPT
}

# The container's root has only this machine's /usr, so no image is needed. It runs the commands from a FIFO.
@test "a running Podman container keeps its volume and its inotify watch through a crash and an upgrade" {
    type podman runc inotifywait || skip "podman, runc or inotify-tools is not installed"
    kv set app/setting old
    mkdir -p "$T/root/usr"
    ln -s usr/{bin,lib,lib64} "$T/root"
    mkfifo "$T/root/commands"
    in_namespaces <<'SCRIPT'
for dir in /run /var/lib /dev/shm; do mount -t tmpfs -o mode=755 tmpfs $dir; done
# The relative cgroup parent leaves no directory behind.
run_container() {
    podman --storage-driver vfs --runtime runc --cgroup-manager cgroupfs --events-backend none \
        --network-config-dir /run/networks run --rm --network none --cap-drop all --log-driver k8s-file \
        --cgroups no-conmon --cgroup-parent . --ulimit "nofile=$(ulimit -n)" --ulimit nproc=4096 -v /usr:/usr:ro "$@"
}
# Podman removes a container's cgroups after the container has exited.
is_idle() { ! pgrep --exact 'conmon|podman' >/dev/null; }
trap 'echo exit 1<>"$T/root/commands"; wait_until is_idle' EXIT
run_container --rootfs "$T/root" true 2>"$T/probe.log" || exit 0
touch "$T/supported"

mount_kvfs "$KV_STORE" "$T/mnt" -o notify=app
run_container -v "$T/mnt/app:/srv" --workdir /srv --rootfs "$T/root" sh -e /commands &
exec 5<>"$T/root/commands"
log_is() { [ "$(kv get app/log 2>&1)" = "$1" ]; }
echo 'inotifywait -m -e create --format %f /srv >/events 2>&1 & exec >>log; flock 1; cat setting' >&5
wait_until grep -q established "$T/root/events"
expected=old
wait_until log_is $expected
for restart in crash_daemon upgrade_daemon; do
    $restart "$T/mnt"
    kv set app/setting $restart
    echo 'cat /srv/setting' >&5
    expected+=$restart
    wait_until log_is $expected
    kv locks | grep flock
    has_event() { kv set "app/$restart$((++keys))" 1 && grep -q "^$restart" "$T/root/events"; }
    wait_until has_event
done
echo exit >&5
wait $!
wait_until is_idle
umount_all
SCRIPT
    [ -e "$T/supported" ] || skip "podman cannot run a container here: $(tail -n 1 "$T/probe.log")"
}
