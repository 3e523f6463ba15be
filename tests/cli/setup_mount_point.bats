#!/usr/bin/env bats
# The directory under a mount of kv setup client. It is on the tmpfs of a simulated host, and disappears with that host.

load ../lib/common
load ../lib/expect
load ../lib/network
load setup_hosts

DIR='/run/a b'

start_hosts() {
    kv setup init a
    start_host x
    on-x sh -c 'mkdir /run/probe && chattr +i /run/probe' || skip 'cannot make a directory on a tmpfs immutable'
    start_server_host a
}

rejects_writes() { exits 1 'not permitted' on-x mkdir "$DIR/early"; }

@test "root cannot write to the mount point while the store is not mounted, until a reset" {
    start_hosts
    installs 0 'warning: .* only until the next boot' x client setup client "$DIR"
    on-x mkdir "$DIR/shared"
    on-x umount "$DIR"
    rejects_writes
    exits 0 '^mounted' on-x kv setup client -o soft "$DIR"
    on-x test -d "$DIR/shared"
    on-x kv setup reset --server
    on-x umount "$DIR"
    rejects_writes
    exits 0 'writable again' on-x kv setup reset
    on-x rmdir "$DIR"
}

@test "a repeated installation protects the directory under a running mount, and reports its local files" {
    start_hosts
    installs 0 '^mounted' x client setup client "$DIR"
    on-x umount "$DIR"
    on-x chattr -i "$DIR" # as release 0.4.0 has left it
    on-x mkdir "$DIR/app"
    exits 0 'hides local files.*: app;' on-x mount "$DIR"
    installs 0 'hides local files.*chattr -i' x client setup client "$DIR"
    grep 'kept the mount' "$T/last.out"
    on-x mkdir "$DIR/shared"
    on-x umount "$DIR"
    rejects_writes
}

@test "a reset releases a mount point whose line is gone, and keeps one that fstab still uses" {
    start_hosts
    installs 0 '^mounted' x client setup client "$DIR"
    installs 0 '^mounted' x client setup client /run/kv
    on-x umount "$DIR" /run/kv
    printf '%s\n' 'other:/ /run/a\040b/ nfs defaults 0 0' >x/fstab
    exits 0 "$DIR stays immutable.*chattr -i" on-x kv setup reset
    on-x rmdir /run/kv
    rejects_writes
}

@test "a host that cannot protect the mount point gets the mount and a warning" {
    start_hosts
    exits 0 'warning: cannot make /run/kv immutable: Operation not permitted' sh -c \
        'on-x setpriv --inh-caps -all --bounding-set -linux_immutable kv setup client /run/kv <kvfs-setup/client'
    on-x mountpoint /run/kv
    on-x sh -c 'umount /run/kv && mkdir /run/ramfs && mount -t ramfs none /run/ramfs'
    installs 0 'warning: cannot make /run/ramfs/kv immutable' x client setup client /run/ramfs/kv
    on-x kv setup reset >out 2>&1
    fails grep warning out
}

@test "a new mount point with files needs nonempty, and a rejected one stays writable" {
    start_hosts
    on-x mkdir -p "$DIR/mine"
    installs 4 'not empty.*-o nonempty' x client setup client "$DIR"
    on-x mkdir "$DIR/more"
    installs 0 '^mounted' x client setup client -o nonempty "$DIR"
}
