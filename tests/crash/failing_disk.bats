#!/usr/bin/env bats
# A failing disk: strace makes one of the store's system calls fail. The write returns an error, reads go on, a snapshot
# mends the log, and every acknowledged change is there at the next start.

load ../lib/common
load ../lib/expect

figure() { kv info persistence | sed -n "s/^$1://p"; }

log_is() { [ "$(figure log_state)" = "$1" ]; }

traced() { grep -q '^TracerPid:[[:space:]]*[1-9]' "/proc/$SERVER_PID/status"; }

# fail_next CALL [COMMAND...]: the next such call of the store fails with EIO. Ends when COMMAND has.
fail_next() {
    strace -f -q -e trace="$1" -e inject="$1":error=EIO:when=1 -o "$T/calls" -p "$SERVER_PID" 2>"$T/strace.log" 3>&- &
    local tracer=$!
    wait_until traced
    "${@:2}"
    kill -INT $tracer
    wait $tracer || true
    grep -q INJECTED "$T/calls"
}

expect_mended() {
    WAIT_S=30 wait_until log_is ok # the snapshot may fail once too: strace counts calls of each thread
    is before kv get before
    kv set after after
    [ "$(figure log_errors)" -gt 0 ]
    kill_server
    start_server --dir "$T/data" --save ""
    is before kv get before
    is after kv get after
}

@test "a sync that fails is an error of the write that waits for it, and a snapshot mends the log" {
    start_server --dir "$T/data" --durability synced --save ""
    kv set before before
    fail_next fdatasync exits 4 'EIO' kv set lost value
    expect_mended
}

@test "a write to the log that fails is an error of what it was for, and a snapshot mends the log" {
    start_server --dir "$T/data" --save ""
    kv set before before
    fail_next pwrite64 exits 4 'EIO' kv set lost value
    expect_mended
}

@test "on a mount fsync reports the disk's error, and reads go on" {
    start_server --dir "$T/data" --save ""
    kv set before before
    mount_kvfs "$KV_STORE" "$T/mnt"
    fail_next fdatasync exits 1 'Input/output error' dd if=/dev/zero of="$T/mnt/file" bs=1k count=1 conv=fsync
    is before cat "$T/mnt/before"
    expect_mended
}

# interrupted COMMAND...: is sent SIGINT while the disk syncs for the embedded store on $T/mnt.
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

@test "what was interrupted while the disk synced has happened, and is seen" {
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

@test "what the log could not take has happened all the same, and is seen" {
    mount_kvfs "$T/data" "$T/mnt"
    export KV_STORE=$T/data
    echo v >"$T/mnt/file"
    SERVER_PID=$(daemon_of "$T/mnt") fail_next pwrite64 exits 1 'Input/output error' rm "$T/mnt/file"
    wait_until test ! -e "$T/mnt/file"
    wait_until nothing_held
}
