#!/usr/bin/env bats
# Mounts and key-value clients of a primary with one replica, during switchovers and failovers. Programs only see a
# pause, and each write is applied exactly once.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts

# Starts two nodes: the primary at $FIRST (pid FIRST_PID) and a replica at $SECOND.
setup() {
    setup_kvfs
    start_server --listen 127.0.0.1:0 --dir "$T/first"
    FIRST=$(tcp_address) FIRST_PID=$SERVER_PID
    rm "$T/s.sock"
    start_server --listen 127.0.0.1:0 --dir "$T/second" --replica-of "${FIRST#kv://}"
    SECOND=$(tcp_address)
    STORE=$FIRST,${SECOND#kv://}
    M=$T/mnt
    wait_until in_sync
}

teardown() {
    end_server TERM
    SERVER_PID=$FIRST_PID
    kill -CONT "$FIRST_PID" 2>/dev/null || true
    teardown_kvfs
}

in_sync() { [ "$(kv -s "$STORE" --timeout 5s replicas --json | jq '[.[] | select(.in_sync == 1)] | length')" = 2 ]; }

# switch_over TIMES FILE: a background writer appends to FILE before and after each switchover.
switch_over() {
    local i
    await_more_lines "$2" 10
    for ((i = 0; i < $1; i++)); do
        wait_until in_sync
        kv -s "$STORE" failover
        await_more_lines "$2" 10
    done
}

@test "a mount follows switchovers, and a writing program sees no error" {
    local writer
    mount_kvfs "$FIRST" "$M" # the mount discovers the other node
    python3 - "$M" "$T/end" 2>"$T/writer.log" 3>&- <<'PYTHON' &
import os, sys

mount, end = sys.argv[1:]
log = os.open(mount + "/log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
number = 0
while not os.path.exists(end):
    assert os.write(log, b"%d\n" % number) == len(b"%d\n" % number)
    os.mkdir(f"{mount}/d{number % 2}")  # each of these calls fails if it is applied twice
    os.rmdir(f"{mount}/d{number % 2}")
    number += 1
PYTHON
    writer=$!
    switch_over 5 "$M/log"
    touch "$T/end"
    wait "$writer" || { cat "$T/writer.log" && return 1; }
    cmp <(seq 0 $(($(wc -l <"$M/log") - 1))) "$M/log"
}

@test "kv follows switchovers without errors, and each write is applied once" {
    local adder
    add() {
        local count=0
        while [ ! -e "$T/end" ]; do
            kv -s "$STORE" incr n >>"$T/n" || return 1
            count=$((count + 1))
        done
        seq $count | cmp - "$T/n"
    }
    add 2>"$T/add.log" 3>&- &
    adder=$!
    switch_over 5 "$T/n"
    touch "$T/end"
    wait "$adder" || { cat "$T/add.log" && return 1; }
}

@test "a mount switches from a stopped primary to the promoted replica, and shows its data" {
    mount_kvfs "$STORE" "$M"
    echo before >"$M/file"
    kill -STOP "$FIRST_PID"
    kv -s "$SECOND" promote --force
    kv -s "$SECOND" set file behind
    is behind cat "$M/file"
    echo new >"$M/file"
    is new kv -s "$SECOND" get file
}

@test "a mount of the replica shows a rewrite that keeps size and mtime" {
    mount_kvfs "$STORE" "$M" -o replica
    mount_kvfs "$STORE" "$T/primary"
    shows() { [ "$(cat "$M/file" 2>/dev/null)" = "$1" ] && [ "$(stat -c %Y "$M/file")" = 7 ]; }
    echo old >"$T/primary/file"
    touch -d @7 "$T/primary/file"
    wait_until shows old
    echo new 1<>"$T/primary/file"
    touch -d @7 "$T/primary/file"
    wait_until shows new
}

@test "a mount of the replica keeps serving reads while the primary is down, and rejects writes" {
    mount_kvfs "$STORE" "$M" -o replica
    kv -s "$STORE" set dir/key v
    shows() { [ "$(cat "$M/dir/key" 2>/dev/null)" = "$1" ]; }
    wait_until shows v
    grep -qE '^replica\.behind_ms: [0-9]+$' "$M/.kvfs/stats"
    kill -STOP "$FIRST_PID"
    sleep 1.1 # the kernel's cache times out
    is v cat "$M/dir/key"
    exits 1 'Read-only file system' touch "$M/new"
    exits 4 READONLY kv -s "$STORE" --replica del dir/key
    is v kv -s "$STORE" --replica get dir/key
}
