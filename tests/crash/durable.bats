#!/usr/bin/env bats
# The system calls that each durability level makes on the log, and that a client gets the level it requests. The tests
# count with strace where the number is exact, and otherwise use the server's counters.

load ../lib/common
load ../lib/expect
load ../lib/tracer

# log_calls COMMAND...: traces the store's writes and syncs into $T/calls while COMMAND runs. Sets REGULAR_SYNCS to the
# maximum number of periodic syncs (one per second) in that time.
log_calls() {
    local began=$SECONDS
    start_tracer "$PID" -e trace=pwrite64,fdatasync,fsync
    "$@"
    stop_tracer
    REGULAR_SYNCS=$((SECONDS - began + 1))
}

writes() { grep -c 'pwrite64(' "$T/calls"; }

syncs() { grep -c 'f\(data\)\?sync(' "$T/calls"; }

persistence_field() { kv info persistence | sed -n "s/^$1://p"; }

all_is_synced() { [ "$(persistence_field synced_index)" -eq "$(persistence_field appended_index)" ]; }

start_level() {
    start_server --dir "$T/data" --durability "$1" --save ""
    PID=$SERVER_PID
}

set_ten() {
    local i
    for i in 1 2 3 4 5 6 7 8 9 10; do
        "$@" set "k$i" v >"$T/null"
    done
}

@test "synced: each of ten sequential writes is synced before its reply" {
    start_level synced
    log_calls set_ten kv
    [ "$(syncs)" -ge 10 ]
    [ "$(persistence_field synced_index)" -eq 10 ]
}

@test "written: ten requests cause ten log writes, and only the periodic sync" {
    start_level written
    log_calls set_ten kv
    [ "$(writes)" -ge 10 ]
    [ "$(syncs)" -le $REGULAR_SYNCS ]
    [ "$(persistence_field written_index)" -eq 10 ]
    wait_until all_is_synced
}

@test "a request with durability synced is synced on a node with a lower default" {
    start_level written
    log_calls set_ten kv --durability synced
    [ "$(syncs)" -ge 10 ]
    exits 4 'durability is memory, written, replicated or synced' kv --durability soon set k v
}

@test "pipelined requests share one log write" {
    start_level written
    kv bench -t set -c 1 -P 100 -n 1000 -r 100 -q
    [ "$(persistence_field appended_index)" -eq 1000 ]
    [ "$(persistence_field log_writes)" -le 100 ]
}

@test "concurrent clients share one sync" {
    start_level synced
    # The server is stopped while the requests arrive, because a sync on tmpfs can be faster than the next client.
    /usr/bin/python3 - "$KV_STORE" "$PID" <<'EOF'
import os, signal, sys
from raw_client import RawClient
clients = [RawClient(sys.argv[1]) for _ in range(50)]
for client in clients:
    client.call("ping")
os.kill(int(sys.argv[2]), signal.SIGSTOP)
for client in clients:
    client.send(client.request("set", "key", "value"))
os.kill(int(sys.argv[2]), signal.SIGCONT)
assert [client.receive()[2] for client in clients] == [None] * 50
EOF
    [ "$(persistence_field synced_index)" -eq 50 ]
    [ "$(persistence_field log_syncs)" -le 5 ]
}

@test "kv sync waits for the disk" {
    start_level memory
    kv set a b
    kv sync
    [ "$(persistence_field synced_index)" -eq 1 ]
}

@test "without a log, synced writes and kv sync return immediately" {
    start_server
    kv --durability synced set a b
    kv sync
    exits 4 'keeps its data only in memory' kv snapshot
}

# write_durably METHOD: writes a file on the mount with fsync(2), fdatasync(2), O_SYNC or O_DSYNC.
write_durably() {
    /usr/bin/python3 - "$T/mnt/f" "$1" <<'EOF'
import os, sys
file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | {"sync": os.O_SYNC, "dsync": os.O_DSYNC}.get(sys.argv[2], 0))
os.write(file, b"x" * 100)
{"fsync": os.fsync, "fdatasync": os.fdatasync}.get(sys.argv[2], lambda file: None)(file)
EOF
}

waits_for_the_disk() {
    local method
    for method in fsync fdatasync sync dsync; do
        log_calls write_durably $method
        [ "$(syncs)" -ge 1 ] || { echo "$method did not sync" && return 1; }
    done
}

@test "fsync, fdatasync, O_SYNC and O_DSYNC wait for the disk on a mount with an embedded store" {
    mount_kvfs "$T/data" "$T/mnt" -o 'durability=memory,save='
    PID=$(head -n 1 "$T/data/LOCK")
    export KV_STORE=$T/data
    waits_for_the_disk
    [ "$(persistence_field synced_index)" -eq "$(persistence_field appended_index)" ]
}

@test "fsync, fdatasync, O_SYNC and O_DSYNC wait for the disk on a mount of a server" {
    start_level memory
    mount_kvfs "$KV_STORE" "$T/mnt"
    waits_for_the_disk
    [ "$(persistence_field synced_index)" -eq "$(persistence_field appended_index)" ]
}

changes_names() { mkdir "$T/mnt/a" && ln -s x "$T/mnt/a/link" && mv "$T/mnt/a" "$T/mnt/b" && rm -r "$T/mnt/b"; }

@test "directory operations wait for the disk only on a mount with sync or dirsync" {
    local options
    start_level memory
    for options in sync dirsync sync,async; do
        mount_kvfs "$KV_STORE" "$T/mnt" -o $options
        log_calls changes_names
        umount_kvfs "$T/mnt"
        [ $options = sync,async ] || [ "$(syncs)" -ge 5 ]
    done
    [ "$(syncs)" -le $REGULAR_SYNCS ]
}

# Calls fsync(2) under a stream of signals. Uses ctypes, because Python would retry on EINTR.
fsync_under_signals() {
    /usr/bin/python3 - "$T/mnt/file" <<'EOF'
import ctypes, os, signal, sys
for number in signal.SIGALRM, signal.SIGTERM:
    signal.signal(number, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1)
libc = ctypes.CDLL(None, use_errno=True)
file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
os.write(file, b"x")
if os.fork() == 0:
    os.execlp("sh", "sh", "-c", "sleep 0.3; kill -TERM $PPID")
failed = libc.fsync(file)
signal.setitimer(signal.ITIMER_REAL, 0)
os.wait()
sys.exit(os.strerror(ctypes.get_errno()) if failed else 0)
EOF
}

@test "on a slow disk, fsync is not interrupted by signals that the program handles" {
    mount_kvfs "$T/data" "$T/mnt"
    PID=$(head -n 1 "$T/data/LOCK")
    start_tracer "$PID" -e trace=fdatasync -e inject=fdatasync:delay_enter=2500000
    fsync_under_signals
    stop_tracer
    grep -q DELAYED "$T/calls"
}
