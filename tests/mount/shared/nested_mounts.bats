#!/usr/bin/env bats
# A mount that loses its leases keeps its nested mounts, whatever calls are in flight. A relay holds those calls.
# Most nested mounts here are hidden from kvfs.

load ../../lib/common
load ../../lib/lost_reply
load ../../lib/mounts
load ../../lib/restart

setup() {
    is_long
    setup_kvfs
    needs_root "to mount a tmpfs"
    M=$T/mnt NESTED=$T/mnt/app/data/volume CALLERS=()
}

teardown() {
    [ -z "${SERVER_PID:-}" ] || kill -CONT "$SERVER_PID"
    [ -z "${SERVER_PID:-}" ] || start_mute_relay "$T/s.sock" unused
    [ -z "${IS_VISIBLE:-}" ] || umount "$NESTED" || true
    umount_all
    stop_mute_relay
    teardown_kvfs
}

# mount_store TEXT: the relay loses all replies from the first request that contains the text.
mount_store() {
    start_server --lease 60s --cache-lease "${CACHE_LEASE:-60s}"
    kv mset top x other x app/data/first 1 app/data/second 2 app/data/third 3
    kv mkdir -p app/data/volume
    start_mute_relay "$T/s.sock" "$1"
    "${MOUNT:-mount_kvfs}" "kv+unix://$T/mute.sock" "$M"
    wait_until grep -q '^cache.timeout: leased' "$M/.kvfs/stats"
    # A mount adopts a short cache lease only after a fast round trip.
    [ "${CACHE_LEASE:-}" != 1s ] || wait_until grep -qx 'cache.lease_ms: 1000' "$M/.kvfs/stats"
    cat "$M"/{top,other} "$M"/app/data/{first,second,third}
}

mount_nested() {
    mount_store "$1"
    mount_unseen_tmpfs "$NESTED"
}

mount_tmpfs() {
    mount -t tmpfs none "$NESTED"
    IS_VISIBLE=yes
    touch "$NESTED/mark"
}

# This daemon has its own PID namespace, so all its callers are hidden.
mount_hidden() {
    mkdir "$2"
    unshare --pid --fork kvfs -f "$1" "$2" 2>"$T/kvfs.log" </dev/null 3>&- &
    wait_until grep -qs '^cache.timeout: leased' "$2/.kvfs/stats"
}

mount_nested_without_ptrace() { KV_MOUNT_PREFIX=$ONLY_SYS_ADMIN mount_nested "$1"; }

start_call() {
    "$@" 3>&- &
    CALLERS+=("$!")
}

waits_for_lock() { grep -q '^State:.D' "/proc/$1/status" && grep -q 'unlink\|mkdir\|rename' "/proc/$1/stack"; }

# start_blocked COMMAND...: returns once the command waits for a directory's lock. If the cache lease has ended, it
# waits for the mount instead.
start_blocked() {
    start_call "$@"
    wait_until eval "waits_for_lock $! || waits_for_mount $!"
}

finish_calls() {
    local caller
    for caller in "${CALLERS[@]}"; do
        wait_until process_ended "$caller"
        wait "$caller"
    done
}

expect_nested() {
    finish_calls
    if [ -n "${UNSEEN_PID:-}" ]; then has_unseen_tmpfs; else [ -e "$NESTED/mark" ]; fi
}

has_value() { [ "$(kv get "$1" 2>/dev/null)" = "$2" ]; }

# shellcheck disable=SC2016 # Perl's variables
rename() { exec perl -e 'rename($ARGV[0], $ARGV[1]) or die $!' "$@"; }

@test "a rename whose reply comes from the reply cache" {
    mount_nested rename
    start_call rename "$M/app/data/first" "$M/app/data/second"
    wait_until has_value app/data/second 1
    break_connections
    expect_nested
    [ "$(cat "$M/app/data/second")" = 1 ]
    kv set app/data/new 4
    kv mv app/data/new app/data/second
    [ "$(cat "$M/app/data/second")" = 4 ]
}

@test "an exchange whose reply comes from the reply cache" {
    mount_nested rename
    start_call /usr/bin/python3 -c 'import ctypes, os, sys
AT_FDCWD, RENAME_EXCHANGE = -100, 2
one, other = map(os.fsencode, sys.argv[1:])
sys.exit(ctypes.CDLL(None).renameat2(AT_FDCWD, one, AT_FDCWD, other, RENAME_EXCHANGE))' "$M"/app/data/{first,second}
    wait_until has_value app/data/second 1
    break_connections
    expect_nested
    [ "$(cat "$M"/app/data/{first,second})" = 21 ]
}

@test "without ptrace access, calls that wait for a directory's lock during a rename" {
    mount_nested_without_ptrace rename
    start_call rename "$M/app/data/first" "$M/app/data/fourth"
    wait_until has_value app/data/fourth 1
    start_blocked unlink "$M/app/data/second"
    start_blocked mkdir "$M/app/data/made"
    start_blocked rename "$M/app/data/third" "$M/app/moved"
    break_connections
    expect_nested
    [ "$(cd "$M/app" && echo * data/*)" = 'data moved data/fourth data/made data/volume' ]
}

@test "without ptrace access, a call that locks the root across a reconnect" {
    mount_nested_without_ptrace made
    start_call mkdir "$M/made"
    wait_until waits_for_mount $!
    start_blocked unlink "$M/top"
    break_connections
    expect_nested
    [ "$(cd "$M" && echo *)" = 'app made other' ]
}

@test "without ptrace access, a call that locks a directory across a restart of the daemon" {
    mount_nested_without_ptrace made
    # The recall makes the call wait in its lookup, which a crash does not fail, although the listing is prefetched.
    kv set app/data/made x
    kv del app/data/made
    start_call mkdir "$M/app/data/made"
    wait_until waits_for_mount $!
    kill_daemon "$M"
    break_connections
    expect_nested
}

@test "without ptrace access, the names of such a directory have leases again" {
    mount_nested_without_ptrace made
    start_call mkdir "$M/app/data/made"
    wait_until waits_for_mount $!
    break_connections
    expect_nested
    kv mv app/data/first app/data/second
    [ ! -e "$M/app/data/first" ]
    [ "$(cat "$M/app/data/second")" = 1 ]
}

@test "without ptrace access, many calls that wait for the lock of a directory in which a name has changed" {
    local number
    CACHE_LEASE=5s mount_nested_without_ptrace made
    start_call mkdir "$M/app/data/made"
    wait_until waits_for_mount $!
    for number in {1..16}; do start_blocked mkdir "$M/app/data/queued$number"; done
    kv mv app/data/first app/data/fourth
    start_blocked test ! -e "$M/app/data/first"
    break_connections
    expect_nested
}

@test "a long outage in which the root stays locked after a rename into it" {
    mount_store made
    mount_tmpfs
    kill -STOP "$SERVER_PID"
    start_call rename "$M/app/data/first" "$M/first"
    wait_until waits_for_mount $!
    start_blocked mkdir "$M/made"
    kill -CONT "$SERVER_PID"
    wait_until process_ended "${CALLERS[0]}"
    wait_until waits_for_mount "${CALLERS[1]}"
    stop_mute_relay
    run timeout 4 test -d "$M/."
    start_mute_relay "$T/s.sock" unused
    expect_nested
}

# change_name_in_locked_dir: the mount cannot expire that name.
change_name_in_locked_dir() {
    start_call mkdir "$M/app/data/made"
    wait_until waits_for_mount $!
    kv mv app/data/first app/data/fourth
    start_blocked test ! -e "$M/app/data/first"
    break_connections
    expect_nested
    [ "$(cd "$M/app/data" && echo *)" = 'fourth made second third volume' ]
}

@test "without ptrace access, a name that has changed in a locked directory is not used" {
    CACHE_LEASE=1s mount_nested_without_ptrace made
    change_name_in_locked_dir
}

@test "a nested mount stays if a hidden process has locked that directory" {
    unshare --pid --fork true 2>/dev/null || skip "cannot create a PID namespace here"
    CACHE_LEASE=1s MOUNT=mount_hidden mount_nested made
    change_name_in_locked_dir
}

@test "a nested mount stays if a tree expires, also after a crash of the daemon" {
    local round
    mount_nested unused
    for round in before after; do
        kv set "$round/dir/file" 1
        cat "$M/$round/dir/file"
        kv expire "$round" 1ms
        wait_until test ! -e "$M/$round/dir/file"
        expect_nested
        kill_daemon "$M"
        wait_until grep -qx 'cache.timeout: leased, names not' "$M/.kvfs/stats"
    done
}

@test "a nested mount follows a directory that another client renames" {
    mount_store unused
    mount_tmpfs
    kv mv app/data app/moved
    NESTED=$M/app/moved/volume
    expect_nested
}

@test "so does a container's nested mount, just after a use of its path" {
    mount_nested unused
    stat "$NESTED" "$NESTED"
    kv mv app/data app/moved
    UNSEEN_DIR=$M/app/moved/volume expect_nested
}
