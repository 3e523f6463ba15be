#!/usr/bin/env bats
# kv setup client with several mount points, and with the choices of an earlier command.

load ../lib/common
load ../lib/expect
load ../lib/network
load setup_hosts

FIRST='/run/a b' SECOND=/run/kv

# start_hosts ARGUMENT...: installs the first mount point on x.
start_hosts() {
    kv setup init a
    start_server_host a
    start_host x
    installs 0 '^mounted' x client setup client "$@" "$FIRST"
}

device_of() { on-x findmnt -no MAJ:MIN "$1"; }

is_one_mount() {
    on-x mountpoint "$FIRST"
    [ "$(device_of "$FIRST")" = "$(device_of "$SECOND")" ]
    is 1 grep -c ' kvfs ' x/fstab
}

# keep_busy DIR: runs a process there, until end_busy.
keep_busy() {
    on-x env -C "$1" sh -c 'touch /etc/busy; exec sleep infinity' 3>&- &
    BUSY_PID=$!
    HOST_PIDS=("$BUSY_PID" "${HOST_PIDS[@]}")
    wait_until rm x/busy
}

end_busy() {
    kill "$BUSY_PID"
    wait "$BUSY_PID" || true
    HOST_PIDS=("${HOST_PIDS[@]:1}")
}

@test "a second path is a bind mount, which a repetition keeps and a reset removes" {
    start_hosts --private -o soft
    on-x sh -c "echo data >'$FIRST/file'"
    installs 0 'as a bind mount' x client setup client "$SECOND"
    is_one_mount
    grep -Fx '/run/a\040b /run/kv none bind,_netdev,x-systemd.requires=/run/a\040b 0 0' x/fstab
    exits 1 'same file' on-x cp -a "$FIRST/file" "$SECOND"
    is data on-x cat "$SECOND/file"

    cp x/fstab installed
    for dir in "$FIRST" "$SECOND"; do
        installs 0 'kept the bind mount' x client setup client --private -o soft,nonempty "$dir"
        fails grep unmounted last.out
    done
    cmp installed x/fstab

    on-x kv setup reset
    fails grep /run x/fstab
    on-x rmdir "$FIRST" "$SECOND"
    [ ! -e x/kvfs/password ]
}

@test "a bind mount follows a new mount of its source" {
    start_hosts
    installs 0 'as a bind mount' x client setup client "$SECOND"
    for dir in "$FIRST" "$SECOND"; do
        on-x umount "$FIRST"
        installs 0 "^unmounted $SECOND" x client setup client "$dir"
        is_one_mount
    done
    exits 0 'as a bind mount' on-x kv setup client -o soft "$SECOND"
    is_one_mount
    on-x grep -x 'server_away: soft' "$SECOND/.kvfs/config"
    exits 4 'with its previous options' on-x kv setup client -o http=127.0.0.1:7400 "$FIRST" # the port of the node
    is_one_mount

    keep_busy "$FIRST"
    exits 4 'stop the programs' on-x kv setup client -o hard "$FIRST"
    is_one_mount
    end_busy

    keep_busy "$SECOND"
    on-x umount "$FIRST"
    installs 4 "cannot unmount $SECOND" x client setup client "$FIRST"
    fails on-x mountpoint "$FIRST"
    end_busy
}

@test "without systemd, the line of a second path never binds the local directory" {
    start_hosts
    on-x rm -r /run/systemd
    installs 0 'as a bind mount' x client setup client "$SECOND"
    on-x umount "$FIRST" "$SECOND"
    fails on-x mount "$SECOND"
    on-x mount -a 3>&-
    is_one_mount
    installs 0 'kept the bind mount' x client setup client "$SECOND"
    on-x kv setup reset
    fails grep /run x/fstab
}

@test "the second mount of release 0.5.0 becomes a bind mount when it is not in use" {
    start_hosts --private
    installs 0 'separate mounts' x client setup client -o soft "$SECOND"
    sed -i 's/,soft//' x/fstab
    keep_busy "$SECOND"
    installs 0 'warning: cannot unmount .* can destroy files' x client setup client "$FIRST"
    on-x test -e "$SECOND/.kvfs"
    end_busy
    installs 0 'as a bind mount' x client setup client "$FIRST"
    is_one_mount
}

@test "a path with other options or another login has its own mount" {
    start_hosts -o ro
    installs 0 'separate mounts' x client setup client "$SECOND"
    on-x touch "$SECOND/file"
    on-x kv setup reset

    on-a kv setup team web --dir "$T/kvfs-setup"
    installs 0 '^mounted' x client setup client --private "$FIRST"
    installs 0 '^mounted kvs://web@a' x web.client setup client --private --as web "$SECOND"
    installs 0 "^mounted $SECOND at /run/web too" x web.client setup client --as web /run/web
    is web on-x ls /run/web
    on-x kv setup reset --as web
    is 1 grep -c /run x/fstab
}

@test "a repeated command keeps the installed access, and an option changes it" {
    start_hosts --private
    installs 0 'as a bind mount' x client setup client "$SECOND"
    on-x umount "$FIRST" "$SECOND"
    rm x/kvfs/password
    installs 0 '^mounted' x client setup client "$FIRST"
    is '600 0' stat -c '%a %g' x/kvfs/password
    fails grep umask x/fstab

    installs 0 'group team' x client setup client --group team "$SECOND"
    installs 0 'kept the mount' x client setup client "$FIRST"
    is '640 2000' stat -c '%a %g' x/kvfs/password
    is '770 2000' on-x stat -c '%a %g' "$SECOND"

    installs 4 'earlier choice' x client setup client --public /run/third
    installs 2 'conflict' x client setup client --public --private "$FIRST"
    installs 0 'Every user' x client setup client --public "$FIRST"
    is '644 0' stat -c '%a %g' x/kvfs/password
    is 777 on-x stat -c %a "$SECOND"

    installs 0 '^mounted' x client setup client --root-only "$FIRST"
    is '600 0' stat -c '%a %g' x/kvfs/password
    is 1777 on-x stat -c %a "$SECOND"
    is_one_mount
}

@test "a command without --redis gives an installed proxy the new servers" {
    start_hosts --private --redis
    installs 0 'kept /etc/kvfs/kvproxy.conf' x client setup client "$FIRST"
    fails grep try-restart x/systemctl.log
    sed -i 's/kvs:..a/&,b/' x/kvfs/client.conf
    installs 0 'wrote /etc/kvfs/kvproxy.conf' x client setup client "$FIRST"
    grep -x 'store = "kvs://a,b"' x/kvfs/kvproxy.conf
    grep -x 'try-restart kvproxy' x/systemctl.log
}

@test "a failed change of access never widens the password's mode" {
    start_hosts --private
    keep_busy "$FIRST"
    for choice in --public --group=team; do
        installs 4 'stop the programs' x client setup client "$choice" "$FIRST"
        is '600 0' stat -c '%a %g' x/kvfs/password
        fails grep 'full access' last.out
    done
    chmod 644 x/kvfs/password
    installs 0 'kept the mount' x client setup client --root-only "$FIRST"
    is 600 stat -c %a x/kvfs/password
    end_busy

    installs 0 'Every user' x client setup client --public "$FIRST"
    keep_busy "$FIRST"
    installs 4 'stop the programs' x client setup client --private "$FIRST"
    is 600 stat -c %a x/kvfs/password
    installs 0 'Every user' x client setup client --public "$FIRST"
    is 644 stat -c %a x/kvfs/password
    end_busy
}

@test "a bind mount has the boot options of its source" {
    start_hosts -o nofail,soft,x-systemd.before=app.service
    installs 0 'as a bind mount' x client setup client "$SECOND"
    grep ' none bind,_netdev,x-systemd.requires=[^,]*,nofail,x-systemd.before=app.service 0 0$' x/fstab
    exits 0 'as a bind mount' on-x kv setup client -o noauto --unset x-systemd.before "$SECOND"
    grep ' none bind,_netdev,x-systemd.requires=[^,]*,nofail,noauto 0 0$' x/fstab
    installs 0 'kept the bind mount' x client setup client "$SECOND"
    on-x kv setup reset
    fails grep /run x/fstab
}

@test "new options apply to both mounts of release 0.5.0" {
    start_hosts -o nofail
    installs 0 'separate mounts' x client setup client -o nofail,soft "$SECOND"
    sed -i 's/,soft//' x/fstab
    cp x/fstab released
    exits 0 'as a bind mount' on-x kv setup client -o soft "$FIRST"
    is_one_mount
    grep ' none bind,.*,nofail 0 0$' x/fstab

    cp released x/fstab
    installs 0 'as a bind mount' x client setup client -o noexec "$FIRST"
    is_one_mount
}

@test "a bind line of the user is neither mounted nor unmounted" {
    start_hosts
    on-x mkdir "$SECOND"
    printf '%s\n' '/run/a\040b /run/kv none bind,ro,_netdev 0 0' >>x/fstab
    installs 0 'kept the mount' x client setup client "$FIRST"
    fails on-x mountpoint "$SECOND"
    on-x mount "$SECOND"
    exits 4 "unmount its bind mount $SECOND" on-x kv setup client -o soft "$FIRST"
    is_one_mount
}

@test "a path inside a mount of the store is rejected" {
    start_hosts
    installs 0 'as a bind mount' x client setup client "$SECOND"
    on-x mkdir "$FIRST/old"
    on-x ln -s "$FIRST" /run/link
    for dir in "$FIRST/old" "$FIRST/new" "$SECOND/new/sub" /run/link/new/; do
        installs 4 'is inside' x client setup client "$dir"
    done
    is old on-x ls "$FIRST"
    on-x kv setup reset
}
