#!/usr/bin/env bats
# kvfs --restart replaces a daemon of 0.3.0 or 0.4.0. On Linux 6.16 and later, the kernel then has names without a timeout.

load ../lib/common
load ../lib/expect
load ../lib/lost_reply
load ../lib/mounts
load ../lib/restart
load release

RELEASE_0_3=5eb34997 RELEASE_0_4=93b7c9a9

setup() {
    is_long
    setup_kvfs
    needs_root "to mount a tmpfs"
    skip_in sidecar "the tests replace kvfs themselves"
    M=$T/mnt DATA=$T/mnt/app/data CALLERS=()
}

teardown() {
    cd /
    touch "$T/stop"
    [ -z "${MUTE_PID:-}" ] || break_connections
    [ ${#CALLERS[@]} -eq 0 ] || wait "${CALLERS[@]}" || true
    umount_all
    stop_mute_relay
    teardown_kvfs
}

install_kvfs() { ln -sf "$1/kvfs" "$T/bin/kvfs"; }

# mount_release COMMIT: the next daemon will be of this tree. The relay loses all replies from the name "made" on.
mount_release() {
    find_release "$1" --mount
    start_server --lease 60s
    kv mset app/data/first 1 app/data/second 2
    kv mkdir app/data/volume
    start_mute_relay "$T/s.sock" made
    mkdir "$T/bin"
    install_kvfs "$OLD_BIN"
    KV_BIN=$T/bin mount_kvfs "kv+unix://$T/mute.sock" "$M"
    install_kvfs "$KV_BIN"
    mount_unseen_tmpfs "$DATA/volume"
    cache_names
    if printf '6.16\n%s\n' "$(uname -r)" | sort -CV; then grep -x 'cache.timeout: leased' "$M/.kvfs/stats"; fi
}

cache_names() {
    for _ in 1 2 3; do
        [ -e "$DATA/first" ]
        [ ! -e "$DATA/missing" ]
    done
}

runs_release_in() { [ "/proc/$(daemon_of "$M")/exe" -ef "$1/kvfs" ]; }

expect_fresh_names() {
    kv mv app/data/first app/data/missing
    [ ! -e "$DATA/first" ]
    is 1 cat "$DATA/missing"
    kv mv app/data/missing app/data/first
}

expect_nested_mount() {
    stat "$DATA/volume"
    has_unseen_tmpfs
    grep -x 'cache.epochs: 0' "$M/.kvfs/stats"
}

start_call() {
    "$@" 3>&- &
    CALLERS+=("$!")
}

finish_calls() {
    local caller
    touch "$T/stop"
    for caller in "${CALLERS[@]}"; do wait "$caller"; done
    CALLERS=()
}

# upgrade_and_downgrade COMMIT
upgrade_and_downgrade() {
    local programs
    mount_release "$1"
    cd "$DATA"
    for programs in "$KV_BIN" "$OLD_BIN" "$KV_BIN"; do
        cache_names
        install_kvfs "$programs"
        upgrade_daemon "$M"
        runs_release_in "$programs"
        expect_fresh_names
        expect_nested_mount
        is "$DATA" readlink /proc/self/cwd
    done
}

@test "from 0.4.0 and back: no name is stale, and a nested mount stays" { upgrade_and_downgrade $RELEASE_0_4; }

@test "from 0.3.0 and back: no name is stale, and a nested mount stays" { upgrade_and_downgrade $RELEASE_0_3; }

# change_names NAME: renames a file in $DATA until finish_calls.
change_names() {
    exec /usr/bin/python3 -c 'import os, sys
path, stop = sys.argv[1:]
os.mknod(path)
os.mknod(path + ".started")
while not os.path.exists(stop):
    os.rename(path, path + ".new")
    os.rename(path + ".new", path)' "$DATA/$1" "$T/stop"
}

# upgrade_beside_writers COMMIT
upgrade_beside_writers() {
    local name
    mount_release "$1"
    for name in a b c; do
        start_call change_names $name
        wait_until kv exists app/data/$name.started
    done
    upgrade_daemon "$M"
    expect_fresh_names
    finish_calls
    expect_nested_mount
    for name in a b c; do
        kv mv app/data/$name $name
        [ ! -e "$DATA/$name" ]
    done
}

@test "from 0.4.0, beside programs that change names" { upgrade_beside_writers $RELEASE_0_4; }

@test "from 0.3.0, beside programs that change names" { upgrade_beside_writers $RELEASE_0_3; }

@test "no name is stale after more misses than the mount records, and a crash of the new daemon" {
    local name
    mount_release $RELEASE_0_4
    /usr/bin/python3 -c 'import os, sys
for number in range(2 * 70000):
    os.path.exists(f"{sys.argv[1]}/{number // 2}")' "$DATA"
    upgrade_daemon "$M"
    kill_daemon "$M"
    for name in 69999 30000 100; do
        kv set "app/data/$name" new
        is new cat "$DATA/$name"
    done
    expect_nested_mount
}

# The mkdir holds the directory's lock when the old daemon ends, and then needs the directory's attributes.
replace_daemon_beside_locked_dir() {
    mount_release $RELEASE_0_4
    wait_until grep -qx 'cache.lease_ms: 1000' "$M/.kvfs/stats"
    start_call mkdir "$DATA/made"
    wait_until waits_for_mount $!
    kv mv app/data/first app/data/missing
    start_call test ! -e "$DATA/first"
    kill_daemon "$M"
    break_connections
    finish_calls
    is 1 cat "$DATA/missing"
}

@test "a call that holds a directory's lock completes, and the nested mount stays" {
    grep -q . /proc/self/syscall || skip "kvfs cannot read system calls"
    replace_daemon_beside_locked_dir
    expect_nested_mount
}

@test "such a call completes and no name is stale, even if kvfs cannot inspect the caller" {
    KV_MOUNT_PREFIX=$ONLY_SYS_ADMIN replace_daemon_beside_locked_dir
}
