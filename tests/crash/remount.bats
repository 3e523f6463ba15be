#!/usr/bin/env bats
# A node that was killed knows whether its file system has kept the unsynced writes. If not, it skips log indexes.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    mkdir "$T/disk" "$T/volume"
    truncate -s 256M "$T/image"
    mkfs.ext4 -q "$T/image" || skip "this machine has no mkfs.ext4"
    mount -o loop "$T/image" "$T/disk" 2>/dev/null || skip "this machine does not let us mount a loop device"
}

teardown() {
    end_server TERM || true
    umount -l "$T/volume" "$T/disk" 2>/dev/null || true
    teardown_kvfs
}

# Starts the node on a new bind mount, as a container or a systemd service does, and writes at INDEX.
start_on_new_mount() {
    mount --bind "$T/disk" "$T/volume"
    start_server --dir "$T/volume/data"
    kv incr starts
    INDEX=$(kv info | sed -n 's/^index://p')
    kill_server
    umount "$T/volume"
}

@test "a new bind mount continues the log, and a new mount of the disk counts as a power failure" {
    start_on_new_mount
    start_on_new_mount
    [ "$INDEX" -eq 2 ]
    umount "$T/disk"
    mount -o loop "$T/image" "$T/disk"
    start_on_new_mount
    [ "$INDEX" -gt 1000 ]
}
