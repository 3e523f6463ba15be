#!/usr/bin/env bats
# Recovery from a data directory at startup, and the errors that it reports.

load ../lib/common
load ../lib/expect

log_file() { ls "$T"/data/log-*.aof | tail -n 1; }

# Writes a few records to the log, and kills the server.
crashed_store() {
    local i
    start_server --dir "$T/data" --save ""
    for i in 1 2 3 4 5; do
        kv --durability synced set "key$i" "value$i"
    done
    kv set last final-value
    kill_server
}

# start_fails PATTERN: asserts that kvcored fails to start, with a message that matches PATTERN.
start_fails() { exits 1 "$1" "$KV_BIN/kvcored" --unix "$T/other.sock" --dir "$T/data"; }

@test "a restart restores the snapshot and the log records after it" {
    start_server --dir "$T/data"
    kv set a/b c
    kv incr n
    kv snapshot --wait
    kv set behind it
    stop_server
    start_server --dir "$T/data"
    is c kv get a/b
    is 1 kv get n
    is it kv get behind
    [ "$(kv info persistence | sed -n 's/^loaded_records://p')" -eq 1 ]
}

@test "a torn tail is truncated and logged" {
    crashed_store
    # The periodic sync may have appended a marker after the last record.
    truncate -s "$(grep -abo final-value "$(log_file)" | cut -d: -f1)" "$(log_file)"
    start_server --dir "$T/data"
    grep -qi 'torn\|cut' "$T/server.log"
    is value5 kv get key5
    exits 1 'ENOENT' kv get last
    [ "$(kv info persistence | sed -n 's/^torn_bytes://p')" -gt 0 ]
}

@test "corruption in the middle of the log fails the start, with file, offset and advice" {
    crashed_store
    printf '\377' | dd of="$(log_file)" bs=1 seek=120 conv=notrunc status=none
    start_fails "$(basename "$(log_file)")"
    grep -E '(offset|byte) [0-9]+' "$T/last.out"
    grep -q 'kv check' "$T/last.out"
    # The failed start must not have modified the directory.
    start_fails 'kv check'
}

@test "a newer file format is rejected" {
    crashed_store
    printf '\377' | dd of="$T/data/node.conf" bs=1 seek=8 conv=notrunc status=none
    start_fails 'node.conf'
}

@test "a missing log file is detected" {
    crashed_store
    rm "$(log_file)"
    start_fails 'the log is missing: node.conf requires log-0*1.aof'
    exits 1 'a store cannot start from it: the log is missing' kv check "$T/data"
}

@test "a second server on the same directory fails, and names the first" {
    start_server --dir "$T/data"
    start_fails "in use by process $SERVER_PID"
}

# start_loading: starts a node that stays in its recovery until LEASE_PID is killed. That process has a lease on the log
# file (F_SETLEASE in fcntl(2)), which blocks the node's open(2).
start_loading() {
    crashed_store
    /usr/bin/python3 -c 'import fcntl, os, signal, sys
signal.signal(signal.SIGIO, signal.SIG_IGN)
fcntl.fcntl(os.open(sys.argv[1], os.O_RDWR), fcntl.F_SETLEASE, fcntl.F_WRLCK)
print("leased", flush=True)
signal.pause()' "$(log_file)" >"$T/lease" 3>&- &
    LEASE_PID=$!
    wait_until test -s "$T/lease"
    "$KV_BIN/kvcored" --unix "$T/s.sock" --dir "$T/data" >"$T/server.out" 2>>"$T/server.log" </dev/null 3>&- &
    SERVER_PID=$!
    wait_until kv ping
}

accepted() { kv --json info clients | jq .clients.accepted; }

# Succeeds if another client has connected since ACCEPTED was read. A loading node rejects `hello`, so the connections of
# a waiting client are too short to be seen among the open ones.
has_other_client() {
    local before=$ACCEPTED
    ACCEPTED=$(accepted)
    [ "$ACCEPTED" -gt $((before + 1)) ]
}

# waits_for_loading COMMAND...: starts COMMAND while the node is loading, and asserts that it succeeds afterwards.
waits_for_loading() {
    ACCEPTED=$(accepted)
    "$@" 3>&- &
    local client=$!
    wait_until has_other_client
    kill "$LEASE_PID"
    wait $client
}

@test "a loading node reports its progress, and kv waits for it" {
    start_loading
    exits 0 '^loading:1' kv info persistence
    # On a busy machine the timeout may expire before the first reply.
    wait_until exits 3 'no reply within 0.3 s.*loading its data' kv --timeout 300ms get key1
    waits_for_loading is value1 kv get key1
}

@test "a mount waits for a loading node" {
    needs_mount
    start_loading
    waits_for_loading mount_kvfs "$KV_STORE" "$T/mnt"
    is value1 cat "$T/mnt/key1"
}

@test "with snapshots only, a final snapshot at shutdown preserves all data" {
    start_server --dir "$T/data" --persistence snapshots
    kv set a b
    stop_server
    [ -z "$(ls "$T"/data/log-*.aof 2>/dev/null)" ]
    start_server --dir "$T/data" --persistence snapshots
    is b kv get a
}

@test "a failed final snapshot makes the server exit with status 1" {
    local status=0
    start_server --dir "$T/data" --persistence snapshots
    kv set a b
    mkdir "$T/data/snapshot-00000000000000000001.rdb" # blocks the name of the next snapshot
    kill "$SERVER_PID"
    wait "$SERVER_PID" || status=$?
    unset SERVER_PID
    [ "$status" -eq 1 ]
    grep -q 'the snapshot of index 1 .* failed' "$T/server.log"
}

@test "persistence none writes no log and no snapshot" {
    start_server --dir "$T/data" --persistence none
    kv set a b
    stop_server
    [ -z "$(ls "$T"/data/*.aof "$T"/data/*.rdb 2>/dev/null)" ]
}

@test "keep-snapshots limits the number of snapshots, and a restart still has all data" {
    local i
    start_server --dir "$T/data" --save "" --keep-snapshots 2
    for i in 1 2 3 4; do
        kv set "k$i" v
        kv snapshot --wait
    done
    wait_until two_snapshots
    stop_server
    start_server --dir "$T/data"
    is v kv get k1
}

two_snapshots() { [ "$(ls "$T"/data/snapshot-*.rdb | wc -l)" -eq 2 ]; }

@test "a save rule triggers a snapshot" {
    start_server --dir "$T/data" --save "1 1"
    kv set a b
    wait_until one_snapshot
}

one_snapshot() { ls "$T"/data/snapshot-*.rdb 2>/dev/null; }

@test "an unlinked file that was closed during a restart is freed afterwards" {
    start_server --dir "$T/data"
    kv set f x
    mount_kvfs "$KV_STORE" "$T/mnt"
    exec 9<"$T/mnt/f"
    rm "$T/mnt/f"
    kill_server
    exec 9<&-
    start_server --dir "$T/data"
    wait_until only_the_root_is_left # once the mount has reconnected without reclaiming the file
}

only_the_root_is_left() { [ "$(kv info keyspace | sed -n 's/^nodes://p')" -eq 1 ]; }

@test "a soft file size limit from the starting shell does not kill the server" {
    ulimit -S -f 0
    start_server --dir "$T/data" --save ""
    ulimit -S -f unlimited
    head -c 1000000 /dev/zero | kv set big
    is 1000000 bash -c 'kv get big | wc -c'
}
