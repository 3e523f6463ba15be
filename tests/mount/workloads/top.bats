#!/usr/bin/env bats
# kv top MOUNTPOINT. Each hint has a program for which the option saves requests or messages, and one that gets no hint.

load ../../lib/common
load ../../lib/expect

setup() {
    setup_kvfs
    M=$T/mnt
    unset KV_MOUNT_OPTIONS
}

counter() { sed -n "s/^$1: //p" "$M/.kvfs/stats"; }

readers_are() { [ "$(counter trace.readers)" = "$1" ]; }

has_leases() { [[ $(counter cache.timeout) == leased* ]]; }

# remount [OPTIONS]: replaces the mount at $M.
remount() {
    if is_mounted "$M"; then wait_until fusermount3 -u "$M"; fi
    mount_kvfs "$KV_STORE" "$M" ${1:+-o "$1"}
    wait_until has_leases
}

# frames FILTER: applies the filter to the array of all complete frames.
frames() { jq -Rnre "[inputs | fromjson?] | $1" "$T/frames"; }

any_frame() { frames "map($1) | any" >/dev/null; }

start_top() {
    kv top "$M" --json -i 100ms >"$T/frames" 2>"$T/top.err" 3>&- &
    TOP=$!
    wait_until readers_are 1
}

# profile COUNTER COMMAND...: runs the command under kv top. Sets HINTS to the options that any frame has named, and COST
# to the growth of the counter.
profile() {
    start_top
    COST=$(counter "$1")
    "${@:2}"
    COST=$(($(counter "$1") - COST))
    stat -f "$M" >/dev/null
    wait_until any_frame '.operations[].operation == "statfs"'
    kill "$TOP"
    wait_until readers_are 0
    HINTS=$(frames '[.[].hints[].option] | unique | join(",")')
}

# gets_hint OPTION COUNTER COMMAND...: a stall lowers the calls' share of the time, so use this with wait_until.
gets_hint() { profile "${@:2}" && [ "$HINTS" = "$1" ]; }

@test "writeback is named for small writes, but not for synchronous ones or a log that is reopened" {
    start_server
    remount
    write() { dd if=/dev/zero of="$M/a file" bs=100 count=300 status=none "$@"; }
    append() { for i in {1..100}; do echo "$i" >>"$M/log"; done; }
    profile requests.total write oflag=dsync
    [ "$HINTS" = '' ]
    profile requests.total append
    [ "$HINTS" = '' ]
    wait_until gets_hint writeback requests.total write
    any_frame '.paths[] | [.program, .operation, .path, .calls, .waited] == ["dd", "write", "/a file", 300, 300]'
    local before=$COST
    remount writeback
    profile requests.total write
    [ "$HINTS" = '' ]
    [ $((COST * 5)) -lt "$before" ]
}

@test "nolock is named for many cached reads, but not once a program has locked a file" {
    start_server
    kv set file value
    remount
    local files=()
    for _ in {1..300}; do files+=("$M/file"); done
    read_files() { "$@" cat "${files[@]}" >/dev/null; }
    # Each process has its own share of time, and one without a stall is enough.
    read_often() { for _ in 1 2 3; do read_files command; done; }
    wait_until gets_hint nolock calls.total read_often
    local before=$((COST / 3))
    profile calls.total read_files flock "$M/file"
    [ "$HINTS" = '' ]
    remount nolock
    profile calls.total read_files
    [ "$HINTS" = '' ]
    [ $((COST * 5)) -lt "$before" ]
}

@test "lazydirtimes is named for reads in a directory that another host fills, but not for listings" {
    start_server
    local dir=cache
    kv mset cache/hit value unused/hit value
    mount_kvfs "$KV_STORE" "$T/other"
    remount
    # use_cache PREFIX [list]
    use_cache() {
        /usr/bin/python3 -c 'import os, sys
here, other, prefix, *lists = sys.argv[1:]
for i in range(200):
    os.mknod(f"{other}/{prefix}{i}")
    os.listdir(here) if lists else open(f"{here}/hit").close()' "$M/$dir" "$T/other/$dir" "$@"
    }
    profile requests.total use_cache a list
    [ "$HINTS" = '' ]
    remount
    use_new_names() { use_cache "b$((++round))-"; }
    local round=0
    wait_until gets_hint lazydirtimes requests.total use_new_names
    local before=$COST
    dir=unused # after many recalls, the server grants no mount a lease on a directory for a second
    remount lazydirtimes
    profile requests.total use_cache c
    [ "$HINTS" = '' ]
    [ $((COST * 4 / 3)) -lt "$before" ]
}

@test "a call that waits for another host's lock is shown, and an unmount ends the command" {
    start_server
    mount_kvfs "$KV_STORE" "$T/other"
    remount
    exec 4>"$T/other/lock"
    flock 4
    flock "$M/lock" true 3>&- 4>&- &
    local waiter=$!
    wait_until exits 0 '^note +Still waiting: 1 setlkw' kv top "$M" -n 1 -i 100ms
    exec 4>&-
    wait "$waiter"
    start_top
    wait_until any_frame true # an unmount before the first frame is another error
    wait_until fusermount3 -u "$M"
    wait_until process_ended "$TOP"
    local status=0
    wait "$TOP" || status=$?
    [ "$status" = 3 ]
    grep -q 'was unmounted' "$T/top.err"
    exits 2 'not inside a kvfs mount' kv top "$M"
}

@test "a wait for the cache lease is shown, and a stopped kvfs does not block the command" {
    start_server
    kv set file value
    remount
    start_top
    exec 4<"$M/file" # reopening it needs no lookup, which would go to the server
    kill -STOP "$SERVER_PID"
    while [ ! -e "$T/done" ]; do head -c 0 /dev/fd/4; done 3>&- &
    local reader=$! daemon
    WAIT_S=20 wait_until any_frame '.notes[] | test("^Still waiting: 1 (open|getattr)")' || frames '.[-1]' >"$T/missed"
    touch "$T/done"
    kill -CONT "$SERVER_PID"
    wait "$reader"
    exec 4<&-
    fails cat "$T/missed"
    wait_until any_frame '.operations[] | .program == "head" and .waited > 0 and .time_us >= 1000000'
    daemon=$(counter pid)
    kill -STOP "$daemon"
    last_frame_is_stalled() { frames '.[-1].notes | any(test("^The mount does not reply"))' >/dev/null; }
    wait_until last_frame_is_stalled || { kill -CONT "$daemon" && false; }
    kill -CONT "$daemon"
    kill "$TOP"
}

@test "an ordinary user sees the calls on the own embedded store, but no other user's paths" {
    needs_mount
    needs_root "to switch users"
    chmod a+x "${KV_TEST_FOLDER:-$BATS_RUN_TMPDIR}" "$BATS_RUN_TMPDIR" "$T/.." "$T"
    mkdir "$M" "$T/data" "$T/dev"
    chown 65534 "$M" "$T/data"
    cp "$KV_BIN/kvfs" "$KV_BIN/kv" "$T" # the other user may be unable to access the build directory
    echo user_allow_other >"$T/fuse.conf"
    # In a private mount namespace, other users may open /dev/fuse.
    cat >"$T/in-namespace" <<'SCRIPT'
set -eu
mount -t tmpfs none "$T/dev"
mknod -m 666 "$T/dev/fuse" c 10 229
mount --bind "$T/dev/fuse" /dev/fuse
mount --bind "$T/fuse.conf" /etc/fuse.conf
as_user() { setpriv --reuid "$1" --regid "$1" --clear-groups timeout 60 "${@:2}"; }
as_user 65534 "$T/kvfs" "$T/data" "$M" -o allow_other
trap 'umount -l "$M"' EXIT
as_user 65533 "$T/kv" top "$M" -n 1 2>"$T/rejected" || true
# The mount's owner needs no login, so an invalid address must not matter.
KV_STORE=invalid:// as_user 65534 "$T/kv" top "$M" --json -i 100ms | {
    read -r
    mkdir "$M/secret"
    as_user 65534 dd if=/dev/zero of="$M/own" bs=1 count=300 status=none
    grep -m1 '"calls": *300' >"$T/frames"
}
SCRIPT
    export T M
    unshare -m --propagation private bash "$T/in-namespace" </dev/null 3>&-
    grep -q 'only root and the user who mounted' "$T/rejected"
    any_frame '.hints == [] and ([.paths[].path] | contains(["/own", "(hidden)"]))'
    fails grep secret "$T/frames"
}
