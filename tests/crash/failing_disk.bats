#!/usr/bin/env bats
# A failing disk: strace makes one of the store's system calls fail. The write returns an error, reads continue, a
# snapshot repairs the log, and every acknowledged write survives a restart.

load ../lib/common
load ../lib/expect
load ../lib/tracer

persistence_field() { kv info persistence | sed -n "s/^$1://p"; }

log_is() { [ "$(persistence_field log_state)" = "$1" ]; }

# fail_next CALL COMMAND...: runs COMMAND while the store's next CALL fails with EIO.
fail_next() {
    kv sync # otherwise the periodic sync could get the error
    start_tracer "$SERVER_PID" -e trace="$1" -e inject="$1":error=EIO:when=1
    "${@:2}"
    stop_tracer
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
    local pid status=0
    kv sync
    start_tracer "$(daemon_of "$T/mnt")" -e trace=fdatasync -e inject=fdatasync:delay_enter=100s
    env --default-signal=INT "$@" 3>&- &
    pid=$!
    wait_until grep -q fdatasync "$T/calls"
    kill -INT $pid
    wait_until process_ended $pid
    stop_tracer
    wait $pid || status=$?
    [ $status -eq 130 ]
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
