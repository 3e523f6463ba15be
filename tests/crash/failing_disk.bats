#!/usr/bin/env bats
# A failing disk: strace makes one of the store's system calls fail. The write returns an error, reads continue, a
# snapshot repairs the log, and every acknowledged write survives a restart.

load ../lib/common
load ../lib/expect

persistence_field() { kv info persistence | sed -n "s/^$1://p"; }

log_is() { [ "$(persistence_field log_state)" = "$1" ]; }

traced() { grep -q '^TracerPid:[[:space:]]*[1-9]' "/proc/$SERVER_PID/status"; }

# fail_next CALL COMMAND...: runs COMMAND while the store's next CALL fails with EIO.
fail_next() {
    strace -f -q -e trace="$1" -e inject="$1":error=EIO:when=1 -o "$T/calls" -p "$SERVER_PID" 2>"$T/strace.log" 3>&- &
    local tracer=$!
    wait_until traced
    "${@:2}"
    kill -INT $tracer
    wait $tracer || true
    grep -q INJECTED "$T/calls"
}

expect_repaired() {
    WAIT_S=30 wait_until log_is ok # the snapshot may also fail once, because strace counts calls per thread
    is before kv get before
    kv set after after
    [ "$(persistence_field log_errors)" -gt 0 ]
    kill_server
    start_server --dir "$T/data" --save ""
    is before kv get before
    is after kv get after
}

@test "a failed sync fails the write that waits for it, and a snapshot repairs the log" {
    start_server --dir "$T/data" --durability synced --save ""
    kv set before before
    fail_next fdatasync exits 4 'EIO' kv set lost value
    expect_repaired
}

@test "a failed log write fails its request, and a snapshot repairs the log" {
    start_server --dir "$T/data" --save ""
    kv set before before
    fail_next pwrite64 exits 4 'EIO' kv set lost value
    expect_repaired
}

@test "fsync on a mount reports the disk error, and reads continue" {
    start_server --dir "$T/data" --save ""
    kv set before before
    mount_kvfs "$KV_STORE" "$T/mnt"
    fail_next fdatasync exits 1 'Input/output error' dd if=/dev/zero of="$T/mnt/file" bs=1k count=1 conv=fsync
    is before cat "$T/mnt/before"
    expect_repaired
}

# interrupted COMMAND...: sends SIGINT to COMMAND while the embedded store at $T/mnt waits for a sync.
interrupted() {
    local SERVER_PID tracer
    SERVER_PID=$(daemon_of "$T/mnt")
    strace -f -q -e trace=fdatasync -e inject=fdatasync:delay_enter=4000000:when=1 -o "$T/calls" -p "$SERVER_PID" \
        2>"$T/strace.log" 3>&- &
    tracer=$!
    wait_until traced
    exits 124 '' timeout --signal=INT 0.5 "$@"
    kill -INT $tracer
    wait $tracer || true
    grep -q fdatasync "$T/calls"
}

nothing_held() { [ "$(kv info keyspace | sed -n 's/^held://p')" = 0 ]; }

@test "an operation that is interrupted during its sync takes effect and becomes visible" {
    mount_kvfs "$T/data" "$T/mnt" -o durability=synced
    export KV_STORE=$T/data
    cd "$T/mnt"
    head -c 100000 /dev/zero >file
    touch old
    [ ! -e new ]
    [ ! -e dir ]
    interrupted mv old new
    wait_until test -e new
    [ ! -e old ]
    interrupted mkdir dir
    wait_until test -d dir
    interrupted rm file
    wait_until test ! -e file
    cd /
    wait_until nothing_held
}

@test "an operation whose log write fails still takes effect and becomes visible" {
    mount_kvfs "$T/data" "$T/mnt"
    export KV_STORE=$T/data
    echo v >"$T/mnt/file"
    SERVER_PID=$(daemon_of "$T/mnt") fail_next pwrite64 exits 1 'Input/output error' rm "$T/mnt/file"
    wait_until test ! -e "$T/mnt/file"
    wait_until nothing_held
}
