#!/usr/bin/env bats
# Mounting and unmounting: the command line and its error messages, mount options, mount(8) and fstab.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts

setup() {
    setup_kvfs
    needs_mount
    M=$T/mnt
    mkdir "$M"
    export KV_STORE=$T/data
}

# A command prefix that switches to a user other than the one who mounted.
as_nobody=(setpriv --reuid 65534 --regid 65534 --clear-groups)

# Lets other users traverse the test's directory.
allow_other_users() { chmod a+x "${KV_TEST_FOLDER:-$BATS_RUN_TMPDIR}" "$BATS_RUN_TMPDIR" "$T/.." "$T"; }

@test "the mount is usable when the command returns, and the daemon has detached" {
    "$KV_BIN/kvfs" "$T/data" "$M" </dev/null >"$T/out" 2>&1 3>&-
    echo v >"$M/file"
    is v cat "$M/file"
    is fuse.kvfs findmnt -no FSTYPE --mountpoint "$M"
    is "$T/data" findmnt -no SOURCE --mountpoint "$M"
    file_is "$T/out" "kvfs: created a new, empty embedded store in $T/data; a server is written kv://HOST"
}

@test "in the background, kvfs holds neither the terminal nor a directory, and prints nothing" {
    local pid
    mount_kvfs "$T/data" "$M"
    for pid in "$(keeper_of "$M")" "$(daemon_of "$M")"; do
        is / readlink "/proc/$pid/cwd"
        for fd in 0 1 2; do
            is /dev/null readlink "/proc/$pid/fd/$fd"
        done
        # Each process runs in its own session.
        [ "$(ps -o sid= -p "$pid" | tr -d ' ')" != "$(ps -o sid= -p $$ | tr -d ' ')" ]
    done
    # Loading existing data prints nothing either.
    echo v >"$M/file"
    umount_kvfs "$M"
    mount_kvfs "$T/data" "$M"
    is '' cat "$T/kvfs.log"
}

# Until the mount is up, an automounter lets only the process group that it started access the mount point.
@test "kvfs stays in its caller's process group until the mount is up" {
    local tracer pid pids
    needs_root "to mount under strace, which disables the set-user-ID bit of fusermount3"
    # Stop kvfs at its last step, which opens a file on the mount. LeakSanitizer does not work under strace.
    ASAN_OPTIONS=${ASAN_OPTIONS:-}:detect_leaks=0 strace -f -q -o "$T/calls" -P "$M/.kvfs/config" -e inject=openat:signal=SIGSTOP \
        "$KV_BIN/kvfs" "$T/data" "$M" >"$T/kvfs.log" 2>&1 </dev/null 3>&- &
    tracer=$!
    wait_until grep -q 'stopped by SIGSTOP' "$T/calls"
    mapfile -t pids < <(kvfs_processes_of "$M" | cut -d' ' -f1)
    for pid in "${pids[@]}"; do is "$(ps -o pgid= -p $$)" ps -o pgid= -p "$pid"; done
    # The first SIGCONT may already let another of these processes exit.
    for pid in "${pids[@]}"; do kill -CONT "$pid" || process_ended "$pid"; done
    wait_until fusermount3 -u "$M"
    wait "$tracer"
}

@test "kvfs and kvcored start with closed standard descriptors" {
    "$KV_BIN/kvfs" "$T/data" "$M" <&- >&- 2>&- 3>&-
    echo v >"$M/file"
    is v cat "$M/file"
    umount_kvfs "$M"
    "$KV_BIN/kvcored" --dir "$T/data" --unix "$T/s.sock" <&- >&- 2>&- 3>&- &
    SERVER_PID=$!
    KV_STORE=kv+unix://$T/s.sock
    wait_until kv ping
    is v kv get file
    kill "$SERVER_PID"
    wait "$SERVER_PID"
}

@test "-f stays in the foreground and exits with status 0 on unmount" {
    local pid
    "$KV_BIN/kvfs" -f "$T/data" "$M" >"$T/kvfs.log" 2>&1 </dev/null 3>&- &
    pid=$!
    wait_until is_mounted "$M"
    echo v >"$M/file"
    wait_until fusermount3 -u "$M" # the mount is busy until kvfs has closed the file that it opens at startup
    wait_until process_ended "$pid"
    wait "$pid"
}

@test "fusermount3 -u unmounts, and the daemon exits" {
    mount_kvfs "$T/data" "$M"
    fusermount3 -u "$M"
    wait_until no_kvfs_runs
    is '' ls -A "$M"
}

@test "umount(8) unmounts, and the daemon exits" {
    needs_root "to unmount without fusermount3"
    mount_kvfs "$T/data" "$M"
    umount "$M"
    wait_until no_kvfs_runs
}

@test "a store can be mounted again immediately after an unmount" {
    local i
    mounts() { "$KV_BIN/kvfs" "$T/data" "$M" </dev/null >"$T/out" 2>&1 3>&-; }
    mount_kvfs "$T/data" "$M"
    for i in {1..20}; do
        echo "$i" >>"$M/file"
        fusermount3 -u "$M"
        wait_until mounts # on a busy machine, the previous daemon may be slow to notice the unmount
    done
    is "$(seq 20)" cat "$M/file"
}

@test "SIGTERM, SIGINT and SIGHUP unmount, with status 0" {
    local pid signal
    for signal in TERM INT HUP; do
        env --default-signal="$signal" "$KV_BIN/kvfs" -f "$T/data" "$M" >"$T/kvfs.log" 2>&1 </dev/null 3>&- &
        pid=$!
        wait_until is_mounted "$M"
        echo v >"$M/file"
        kill -"$signal" "$pid"
        wait_until process_ended "$pid"
        wait "$pid"
        [ -z "$(mounts_below "$M")" ]
    done
}

@test "a signal ignored at startup, as by nohup, stays ignored in kvfs and its keeper" {
    local pid
    start_server
    mkdir -p "$M"
    env --default-signal --ignore-signal=HUP "$KV_BIN/kvfs" "$KV_STORE" "$M" >"$T/kvfs.log" 2>&1 </dev/null 3>&-
    echo v >"$M/file"
    pid=$(keeper_of "$M")
    ignores_signal "$pid" HUP
    ignores_signal "$(daemon_of "$M")" HUP
    kill -HUP "$pid"
    is v cat "$M/file"
    fails ignores_signal "$pid" TERM
}

@test "unmounting a busy mount fails" {
    mount_kvfs "$T/data" "$M"
    echo v >"$M/file"
    exec 5<"$M/file"
    exits 1 'busy' fusermount3 -u "$M"
    is v cat "$M/file"
    exec 5<&-
    fusermount3 -u "$M"
}

@test "on SIGTERM, kvfs unmounts its own mount even if it has moved, and never a mount that replaced it" {
    is_long
    local pid
    mkdir "$T/above" "$T/above/mnt"
    mount_kvfs "$T/data" "$T/above/mnt"
    mv "$T/above" "$T/renamed"
    pid=$(keeper_of "$T/above/mnt")
    kill "$pid"
    wait_until process_ended "$pid"
    [ -z "$(mounts_below "$T")" ]
    # Lazily unmount a busy mount, and mount another store in its place.
    mount_kvfs "$T/data" "$M"
    pid=$(keeper_of "$M")
    exec 5>"$M/file"
    fusermount3 -u -z "$M"
    mount_kvfs "$T/other" "$M"
    kill "$pid"
    wait_until process_ended "$pid"
    exec 5>&-
    is_mounted "$M"
    echo v >"$M/file"
}

@test "a restored snapshot is not announced as new, and a store without persistence gets no advice" {
    is_long
    mount_kvfs "$T/data" "$M" -o snapshot-at-exit=yes
    echo v >"$M/file"
    umount_kvfs "$M"
    mkdir -m 700 "$T/restored"
    cp "$T"/data/*.rdb "$T/restored"
    mount_kvfs "$T/restored" "$M"
    is v cat "$M/file"
    umount_kvfs "$M"
    fails grep 'new, empty embedded store in .*/restored' "$T/kvfs.log"
    mount_kvfs "$T/cache" "$M" -o persistence=none
    grep 'new, empty embedded store in .*/cache$' "$T/kvfs.log"
}

@test "kvfs closes its output once the mount is up" {
    timeout 20 kvfs "$T/data" "$M" 2>&1 3>&- | timeout 10 cat >"$T/out"
    is 1 grep -c '' "$T/out"
    is_mounted "$M"
}

@test "after kill -9 of the keeper the mount point can be unmounted and mounted again" {
    local pid
    mount_kvfs "$T/data" "$M"
    echo old >"$M/cached"
    is old cat "$M/cached"
    pid=$(keeper_of "$M")
    kill -KILL "$pid"
    wait_until process_ended "$pid"
    wait_until fails cat "$M/cached" # otherwise the kernel would serve the cached file forever
    fusermount3 -u "$M"
    mount_kvfs "$T/data" "$M"
    echo v >"$M/file"
}

@test "a mount point that is missing, a file or not empty is rejected with the reason" {
    exits 1 'mnt2.*does not exist' kvfs "$T/data" "$T/mnt2"
    : >"$T/file"
    exits 1 'file.*not a directory' kvfs "$T/data" "$T/file"
    : >"$M/inside"
    exits 1 'not empty.*nonempty' kvfs "$T/data" "$M"
    [ -z "$(mounts_below "$T")" ]
    mount_kvfs "$T/data" "$M" -o nonempty
    is '' ls -A "$M"
    fusermount3 -u "$M"
    [ -e "$M/inside" ]
}

@test "a second mount on the same mount point is rejected" {
    mount_kvfs "$T/data" "$M"
    exits 1 'already mounted' kvfs "$T/other" "$M"
    echo v >"$M/file"
}

@test "a second embedded mount of a data directory is rejected with the pid of the first" {
    local pid
    mount_kvfs "$T/data" "$M"
    pid=$(daemon_of "$M")
    mkdir "$T/second"
    exits 1 "in use by process $pid" kvfs "$T/data" "$T/second"
    [ -z "$(mounts_below "$T/second")" ]
    echo v >"$M/file"
    is v kv get file
}

@test "if a copy of the mount in another namespace holds the store, the error names the process and the fix" {
    local holder
    needs_root "to create a mount namespace"
    mount_kvfs "$T/data" "$M"
    mkdir "$T/second"
    exits 1 "in use by process .*; it is mounted at $M" kvfs "$T/data" "$T/second"
    unshare -m --propagation private sleep infinity 3>&- &
    holder=$!
    wait_until grep -qx sleep "/proc/$holder/comm"
    umount "$M"
    exits 1 "process $holder \(sleep\) has a copy .* run: nsenter -t $holder -m umount $M\$" kvfs "$T/data" "$M"
    bash -c "$(grep -o 'nsenter.*' "$T/last.out")"
    wait_until kvfs "$T/data" "$M"
    kill "$holder"
}

@test "a directory with unrelated files is rejected as a data directory and left unchanged" {
    mkdir "$T/docs"
    echo mine >"$T/docs/letter.txt"
    exits 1 "letter.txt.*use an empty or new directory" kvfs "$T/docs" "$M"
    is letter.txt ls -A "$T/docs"
    mkdir -p "$T/disk/lost+found"
    mount_kvfs "$T/disk" "$M"
}

@test "a copy of a data directory can be mounted without its lock file" {
    mount_kvfs "$T/data" "$M"
    echo v >"$M/key"
    umount_kvfs "$M"
    cp -r "$T/data" "$T/copy"
    rm "$T/copy/LOCK"
    mount_kvfs "$T/copy" "$M"
    is v cat "$M/key"
}

@test "a server and an embedded mount cannot share a data directory" {
    start_server --dir "$T/data"
    exits 1 "in use by process $SERVER_PID" kvfs "$T/data" "$M"
    stop_server
    mount_kvfs "$T/data" "$M"
    exits 1 'in use by process' kvcored --unix "$T/s.sock" --dir "$T/data"
}

@test "kv finds an embedded store by its directory, and reports when it is not mounted" {
    exits 3 "$T/data" kv get key
    mount_kvfs "$T/data" "$M"
    echo v >"$M/key"
    is v kv -s "$T/data" get key
    fusermount3 -u "$M"
    wait_until no_kvfs_runs
    exits 3 'kvfs .*data|mount it' kv get key
}

@test "the default store is KV_STORE, or else a directory below XDG_DATA_HOME or HOME" {
    timeout 20 "$KV_BIN/kvfs" "$M" </dev/null >"$T/out" 2>&1 3>&-
    [ -d "$KV_STORE" ]
    fusermount3 -u "$M"
    wait_until no_kvfs_runs
    unset KV_STORE
    XDG_DATA_HOME=$T/xdg timeout 20 "$KV_BIN/kvfs" "$M" </dev/null >"$T/out" 2>&1 3>&-
    is_mounted "$M"
    echo v >"$M/key"
    is v kv -s "$T/xdg/kvfs" get key
    [ "$(stat -c %a "$T/xdg/kvfs")" = 700 ]
    fusermount3 -u "$M"
    wait_until no_kvfs_runs
    env -u XDG_DATA_HOME HOME="$T/home" timeout 20 "$KV_BIN/kvfs" "$M" </dev/null >"$T/out" 2>&1 3>&-
    is_mounted "$M"
    [ -d "$T/home/.local/share/kvfs" ]
}

@test "relative paths are accepted" {
    cd "$T"
    timeout 20 "$KV_BIN/kvfs" data mnt </dev/null >"$T/out" 2>&1 3>&-
    is_mounted "$M"
    [ -d "$T/data" ]
    cd /
}

@test "a mount point may contain a space" {
    mkdir "$T/two words"
    mount_kvfs "$T/data" "$T/two words"
    echo v >"$T/two words/file"
    is v kv get file
}

@test "an invalid command line is rejected with status 2 and the reason" {
    exits 2 'missing mount point' kvfs
    exits 2 'unknown option.*bogus' kvfs "$T/data" "$M" -o ro,bogus
    exits 2 'unknown option.*--bogus' kvfs --bogus "$T/data" "$M"
    exits 2 'too many arguments' kvfs "$T/data" "$M" "$M"
    exits 2 'umask=9' kvfs "$T/data" "$M" -o umask=9
    exits 2 'uid=root' kvfs "$T/data" "$M" -o uid=root
    exits 2 'timeo=0' kvfs "$T/data" "$M" -o soft,timeo=0
    exits 2 'only a store is given' kvfs kv://localhost
    exits 2 'the store comes first' kvfs "$M" kv://localhost
    exits 2 "mount point's name is empty" kvfs "$T/data" ''
    exits 2 'unknown option: -f' kvfs "$T/data" "$M" -o -f
    exits 2 'memcached://' kvfs memcached://localhost "$M"
    exits 2 'port' kvfs kv://localhost:99999 "$M"
    [ -z "$(mounts_below "$T")" ]
}

@test "--help and --version print to stdout" {
    exits 0 'Usage: kvfs' kvfs --help
    exits 0 'Usage: kvfs' kvfs -h
    exits 0 '^kvfs [0-9]' kvfs --version
}

@test "-o ro rejects every write" {
    start_server
    kv set file v
    mount_kvfs "$KV_STORE" "$M" -o ro
    is v cat "$M/file"
    exits 1 'Read-only' touch "$M/new"
    exits 1 'Read-only' rm "$M/file"
    exits 1 'Read-only' chmod 600 "$M/file"
    findmnt -no OPTIONS --mountpoint "$M" | grep -qw ro
}

@test "the last of two contradictory options wins" {
    mount_kvfs "$T/data" "$M" -o ro,rw,exec,noexec
    findmnt -no OPTIONS --mountpoint "$M" | grep '^rw,.*noexec'
    echo v >"$M/file"
    umount_kvfs "$M"
    mount_kvfs "$T/data" "$M" -o rw,ro
    exits 1 'Read-only' touch "$M/file"
}

@test "-o uid=, gid= and umask= override the attributes of every file" {
    start_server
    kv set dir/file v
    mount_kvfs "$KV_STORE" "$M" -o uid=1234,gid=5678,umask=026
    is '1234:5678 751' stat -c '%u:%g %a' "$M/dir/file"
    is '1234:5678 751' stat -c '%u:%g %a' "$M/dir"
    is '1234:5678 751' stat -c '%u:%g %a' "$M"
    kv --json stat dir/file | is_json "v['uid'] != 1234 and v['mode'] == '0644'"
}

@test "-o uid= lets that user write the files" {
    needs_root "to switch users"
    start_server
    allow_other_users
    mount_kvfs "$KV_STORE" "$M" -o allow_other,uid=65534,gid=65534,umask=077
    "${as_nobody[@]}" bash -c "echo v >'$M/file' && cat '$M/file'"
    is v kv get file
}

@test "a user who mounts another user's files gets a hint to use uid=, which works" {
    needs_root "to switch users"
    start_server --listen 127.0.0.1:0
    allow_other_users
    chown 65534 "$M"
    cp "$KV_BIN/kvfs" "$T/kvfs" # the other user may be unable to access the build directory
    # Use a private mount namespace in which other users may open /dev/fuse.
    cat >"$T/in-namespace" <<'SCRIPT'
set -eu
mkdir "$T/dev"
mount -t tmpfs none "$T/dev" # $T may be mounted with nodev
mknod -m 666 "$T/dev/fuse" c 10 229
mount --bind "$T/dev/fuse" /dev/fuse
user() { setpriv --reuid 65534 --regid 65534 --clear-groups timeout 20 "$@"; }
user "$T/kvfs" "$ADDRESS" "$M" 2>"$T/warned"
grep "belongs to other users.*-o uid=65534" "$T/warned"
user fusermount3 -u "$M"
user "$T/kvfs" "$ADDRESS" "$M" -o uid=65534 2>"$T/warned"
[[ $(<"$T/warned") != *'belongs to other users'* ]]
user touch "$M/file"
user fusermount3 -u "$M"
SCRIPT
    export T M
    ADDRESS=$(tcp_address) unshare -m --propagation private bash "$T/in-namespace" </dev/null 3>&-
    kv stat file
}

@test "a second mount of a store on one host causes a warning" {
    start_server
    mount_kvfs "$KV_STORE" "$M"
    fails grep 'already mounted' "$T/kvfs.log"
    mount_kvfs "$KV_STORE" "$T/second"
    grep -q "already mounted at $M:.*mount --bind $M $T/second" "$T/kvfs.log"
    mount_kvfs "$KV_STORE" "$T/third" -o ro
    grep -q "mount --bind -o ro .* $T/third" "$T/kvfs.log"
}

@test "a second mount that overlaps a subdirectory mount causes a warning with an alternative" {
    local address
    start_server --listen 127.0.0.1:0
    address=$(tcp_address)
    kv mkdir part
    mount_kvfs "$address/part" "$M"
    mount_kvfs "$address" "$T/second"
    grep -q "a directory of $address is already mounted at $M:" "$T/kvfs.log"
    fusermount3 -u "$M"
    mount_kvfs "$address/part" "$T/third"
    grep -q "mount --bind $T/second/part $T/third" "$T/kvfs.log"
}

@test "a mount by root allows other users unless noallow_other is given" {
    needs_root "to switch users"
    allow_other_users
    mount_kvfs "$T/data" "$M" -o noallow_other
    echo v >"$M/file"
    exits 1 'Permission denied' "${as_nobody[@]}" cat "$M/file"
    umount_kvfs "$M"
    mount_kvfs "$T/data" "$M"
    echo v >"$M/file"
    exits 0 v "${as_nobody[@]}" cat "$M/file"
}

@test "noexec, nosuid and nodev reach the kernel, and every mount is noatime" {
    mount_kvfs "$T/data" "$M" -o noexec,nosuid,nodev
    for option in noexec nosuid nodev noatime; do
        findmnt -no OPTIONS --mountpoint "$M" | grep -qw $option
    done
    printf '#!/bin/sh\n' >"$M/script"
    chmod +x "$M/script"
    exits 126 'Permission denied' "$M/script"
}

@test "mount.kvfs accepts the arguments that mount(8) passes" {
    timeout 20 "$KV_BIN/mount.kvfs" "$T/data" "$M" -o rw,nodev,noauto,user=me,_netdev,x-systemd.automount,nofail \
        </dev/null >"$T/out" 2>&1 3>&-
    is_mounted "$M"
    echo v >"$M/file"
    fusermount3 -u "$M"
    wait_until no_kvfs_runs
    timeout 20 "$KV_BIN/mount.kvfs" "$T/data" "$M" -n -v -s -o rw,unknown_to_kvfs </dev/null >"$T/out" 2>&1 3>&-
    is_mounted "$M"
    fusermount3 -u "$M"
    wait_until no_kvfs_runs
    # mount(8)'s -f does everything except the mount itself.
    timeout 20 "$KV_BIN/mount.kvfs" "$T/data" "$M" -f -o rw </dev/null >"$T/out" 2>&1 3>&-
    [ -z "$(mounts_below "$M")" ]
}

@test "mount -t kvfs and an fstab entry both mount the store, and umount unmounts it" {
    needs_root "to create a mount namespace"
    # Use a private mount namespace in which /sbin contains the mount helper.
    cat >"$T/in-namespace" <<'SCRIPT'
set -eu
mkdir "$T/sbin"
ln -s "$KV_BIN/kvfs" "$T/sbin/mount.kvfs"
mount --bind "$T/sbin" "$(readlink -f /sbin)"
mount -t kvfs "$T/data" "$M" -o nodev,umask=022
[ "$(findmnt -no FSTYPE --mountpoint "$M")" = fuse.kvfs ]
echo v >"$M/file"
umount "$M"
flock "$T/data/LOCK" true # waits for the daemon to exit
echo "$T/data $M kvfs rw,noauto,user,_netdev,noatime,umask=027 0 0" >"$T/fstab"
mount -T "$T/fstab" "$M"
[ "$(stat -c %a "$M")" = 750 ]
findmnt -no OPTIONS --mountpoint "$M" | grep -qw noatime
echo v >"$M/file"
umount "$M"
SCRIPT
    export T M
    unshare -m --propagation private bash "$T/in-namespace" </dev/null 3>&-
    [ -z "$(mounts_below "$M")" ]
}

@test "mount -o remount changes the flags, with or without an fstab entry" {
    needs_root "to create a mount namespace"
    cat >"$T/in-namespace" <<'SCRIPT'
set -eu
mkdir "$T/sbin"
cp /sbin/mount.fuse "$T/sbin"
ln -s "$KV_BIN/kvfs" "$T/sbin/mount.kvfs"
ln -s "$KV_BIN/kvfs" "$T/sbin"
mount --bind "$T/sbin" "$(readlink -f /sbin)"
echo "$T/data $M kvfs noauto,soft,umask=027 0 0" >"$T/fstab"
mount -T "$T/fstab" "$M"
# has FLAGS: the mount has exactly these flags.
has() { findmnt -no OPTIONS --mountpoint "$M" | grep "^$1,user_id="; }
: >"$T/no-line"
for fstab in "$T/fstab" "$T/no-line"; do
    echo v >"$M/file"
    mount -T "$fstab" -o remount,ro "$M"
    touch "$M/file" 2>&1 | grep 'Read-only'
    has ro,nosuid,nodev,noatime
    mount -T "$fstab" -o remount,rw,noexec,sync "$M"
    has rw,nosuid,nodev,noexec,noatime,sync
    mount -T "$fstab" -o remount,exec,async "$M"
    has rw,nosuid,nodev,noatime
    exec 5>>"$M/file"
    mount -T "$fstab" -o remount,ro "$M" 2>&1 | grep busy
    has rw,nosuid,nodev,noatime
    exec 5>&-
done
umount "$M"
SCRIPT
    export T M
    unshare -m --propagation private bash "$T/in-namespace" </dev/null 3>&-
    [ -z "$(mounts_below "$M")" ]
    exits 1 'cannot remount: no kvfs is mounted there' kvfs "$T/data" "$M" -o remount
}

@test "a password in the address authenticates the mount, and a wrong or missing one fails immediately" {
    echo secret >"$T/password"
    start_server --listen 127.0.0.1:0 --password-file "$T/password"
    address=$(grep -oE 'kv://[^ ]+' "$T/server.out")
    mount_kvfs "kv://:secret@${address#kv://}" "$M"
    echo v >"$M/file"
    # The password must not be visible to other users.
    fails grep -rs secret /proc/mounts
    umount_kvfs "$M"
    exits 1 'the password is wrong' kvfs "kv://:wrong@${address#kv://}" "$M"
    exits 1 'a password is required.*kv://:PASSWORD@HOST' kvfs "$address" "$M"
    KV_PASSWORD=wrong exits 1 'the password is wrong' kvfs "$address" "$M"
    KV_PASSWORD=secret kvfs "$address" "$M"
    fusermount3 -u "$M"
    exits 1 'the password is wrong' kvfs -f "kv://:wrong@${address#kv://}" "$M"
    # A password file keeps the password out of ps(1) and fstab.
    exits 2 'nowhere: No such file' kvfs "$address" "$M" -o "password-file=$T/nowhere"
    exits 2 'an embedded store has no password' kvfs "$T/data" "$M" -o "password-file=$T/password"
    KV_PASSWORD=wrong kvfs "$address" "$M" -o "password-file=$T/password"
    echo v >"$M/file"
    fusermount3 -u "$M"
    [ -z "$(mounts_below "$T")" ]
}

# expect_unreachable PATTERN STORE [ARGUMENT...]: the mount succeeds with exactly one warning, which matches PATTERN.
expect_unreachable() {
    local pattern=$1
    shift
    mount_kvfs "$1" "$M" "${@:2}"
    grep -qE "^kvfs: warning: $pattern" "$T/kvfs.log"
    is 1 grep -c '' "$T/kvfs.log"
    fusermount3 -u "$M"
    wait_until no_kvfs_runs
}

@test "an unreachable server causes a warning on the terminal, and the mount succeeds" {
    local address
    start_server --listen "$(private_host):0"
    address=$(tcp_address)
    stop_server
    expect_unreachable "cannot reach $address: connection refused; requests wait for it" "$address"
    expect_unreachable 'cannot reach kv\+unix://.*nowhere.sock: no such file' "kv+unix://$T/nowhere.sock"
    # The resolver rejects an empty label without sending a query.
    expect_unreachable 'cannot reach kv://a..invalid: .*cannot be resolved|cannot reach.*within 1 s' kv://a..invalid
    expect_unreachable 'cannot reach .*; requests fail until it is reachable' "$address" -o soft
}

@test "mounting a store that belongs to another user fails" {
    needs_root "to switch users"
    start_server
    allow_other_users
    chown 65534 "$M"
    # The other user may be unable to access the build directory.
    cp "$KV_BIN/kvfs" "$T/kvfs"
    exits 1 'you may not use this store' "${as_nobody[@]}" "$T/kvfs" "$KV_STORE" "$M"
    mkdir -m 700 "$T/closed"
    exits 1 'you may not use this store' "${as_nobody[@]}" "$T/kvfs" "kv+unix://$T/closed/s.sock" "$M"
    [ -z "$(mounts_below "$T")" ]
}

@test "an unresponsive server causes a warning after a second, and a responsive one does not" {
    start_server
    kill -STOP "$SERVER_PID"
    expect_unreachable 'cannot reach .*: no reply within 1 s' "$KV_STORE"
    kill -CONT "$SERVER_PID"
    mount_kvfs "$KV_STORE" "$M"
    fails grep . "$T/kvfs.log"
}

@test "mounting over the store's own data directory is rejected" {
    mkdir "$T/both"
    exits 1 "is the data directory" kvfs "$T/both" "$T/both"
    ln -s both "$T/link"
    exits 1 "is the data directory" kvfs "$T/link" "$T/both"
}

@test "a server that speaks another protocol is rejected" {
    /usr/bin/python3 -c 'import socket, sys
s = socket.create_server(("127.0.0.1", 0))
print(s.getsockname()[1], flush=True)
c = s.accept()[0]
c.sendall(b"220 mail.example ESMTP\r\n")
c.recv(1000)
c.recv(1)' >"$T/port" 3>&- &
    wait_until test -s "$T/port"
    exits 1 'is not a kvfs store' kvfs "kv://127.0.0.1:$(cat "$T/port")" "$M"
    [ -z "$(mounts_below "$T")" ]
}

@test "the FUSE session outlives a thread that refreshes an inode during the unmount" {
    is_long
    local pid
    [ -z "${SAN:-}" ] || skip "the sanitizers' library has to be loaded first"
    "${KV_TEST_CC:-cc}" -shared -fPIC -o "$T/held.so" "$KV_TOP/tests/mount/setup/block_notify.c" -ldl
    start_server
    export KV_STORE=kv+unix://$T/s.sock
    kv set file bytes
    BLOCK_NOTIFY_DIR=$T LD_PRELOAD=$T/held.so mount_kvfs "$KV_STORE" "$M"
    is bytes cat "$M/file"
    # A time to live leaves the pages without a lease, so the thread drops them at the next stat.
    kv expire file 1h
    exits 1 'Interrupted system call' stat "$M/file" # at the deadline, because the thread is held
    wait_until test -e "$T/held"
    pid=$(keeper_of "$M")
    kill -TERM "$pid"
    wait_until eval '! is_mounted "$M"'
    wait_until no_kvfs_runs
    [ ! -e "$T/freed" ]
    [ -e "$T/alive" ]
}

@test "a server without a scheme does not silently become a new data directory" {
    local source
    needs_mount
    mkdir "$T/cwd" "$T/point"
    cd "$T/cwd"
    for source in server:/cache server: me@server:cache server:7400/cache 127.0.0.1/cache '[::1]' a,b,c localhost; do
        exits 2 'a server is written kv://' kvfs "$source" "$T/point"
    done
    is '' ls
    for source in ./server:/cache server:/cache mount kv.example.org; do
        mount_kvfs "$source" "$T/point"
        fusermount3 -u "$T/point"
    done
    grep 'new, empty embedded store in .*/kv.example.org; a server is written kv://' "$T/kvfs.log"
}
