#!/usr/bin/env bats
# With the option soft, calls fail at once when an outage has lasted timeo, and work again when it ends.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/shard
load ../../lib/cluster
load ../../lib/proxy

setup() {
    setup_nodes
    is_long
    M=$T/mnt
}

teardown() {
    kill -CONT ${SERVER_PID:+"$SERVER_PID"} "${NODE_PID[@]}" 2>/dev/null || true
    umount_all
    teardown_nodes
}

mount_soft() { mount_kvfs "$1" "$M" -o "soft,timeo=2${2:+,$2}"; }

# calls_fail DIRECTORY: would outlast its limit several times if each call waited for timeo.
calls_fail() {
    timeout 30 /usr/bin/python3 -c '
import errno, os, sys
for i in range(100):
    for call in os.stat, os.mkdir, lambda path: open(path, "w"):
        try:
            call(f"{sys.argv[1]}/new{i}")
        except OSError as error:
            assert error.errno == errno.ETIMEDOUT, error
        else:
            sys.exit("a call has succeeded")
' "$1"
}

# has_outage DIRECTORY: returns once the mount has stopped using its caches, and the outage has lasted timeo. An outage
# counts from the first ping without a reply, which may follow the first call. The second call waits for the rest.
has_outage() {
    wait_until exits 1 'timed out' stat "$1/absent"
    exits 1 'timed out' stat "$1/absent"
}

@test "calls fail at once while connections are refused" {
    start_server --dir "$T/data"
    kv set dir/file v
    mount_soft "$KV_STORE"
    stop_server
    calls_fail "$M/dir"
    stat "$M"
    start_server --dir "$T/data"
    wait_until is v cat "$M/dir/file"
}

@test "calls fail at once while the server is stopped, even before the leases end" {
    start_server --lease 5m
    kv set dir/file v
    mount_soft "$KV_STORE"
    is v cat "$M/dir/file"
    kill -STOP "$SERVER_PID"
    has_outage "$M/dir"
    calls_fail "$M/dir"
    stat "$M"
    kill -CONT "$SERVER_PID"
    wait_until is v cat "$M/dir/file"
    is file ls "$M/dir"
}

@test "calls fail at once while the shard has no primary" {
    start_cluster 1 2
    kv set dir/file v
    mount_soft "$KV_STORE"
    kill_node n1a
    kill_node n1b
    calls_fail "$M/dir"
}

@test "calls fail at once while the primary has lost its replicas" {
    start_cluster 1 2
    kv set dir/file v
    mount_soft "$KV_STORE"
    kill -STOP "${NODE_PID[n1b]}" "${NODE_PID[n1c]}"
    has_outage "$M/dir"
    calls_fail "$M/dir"
    kill -CONT "${NODE_PID[n1b]}" "${NODE_PID[n1c]}"
    wait_until is v cat "$M/dir/file"
}

@test "only the calls for a stopped shard fail, also through a proxy" {
    local node down up
    start_cluster 3 0
    start_proxy p "$KV_STORE"
    down=$(key_of 1) up=$(key_of 2)
    kv mset --split "$down/file" v "$up/file" v
    for node in n2a p; do
        mount_soft "kv://$(address_of $node)"
        is v cat "$M/$down/file"
        kill -STOP "${NODE_PID[n1a]}"
        has_outage "$M/$down"
        calls_fail "$M/$down"
        echo "$node" >"$M/$up/file"
        is "$node" cat "$M/$up/file"
        kill -CONT "${NODE_PID[n1a]}"
        wait_until is v cat "$M/$down/file"
        umount_all
    done
}

has_waiting_lock() { kv locks | grep -q waits; }

@test "an outage ends the wait for a lock, which is not granted later" {
    local holder waiter
    start_server --lease 5m
    mount_soft "$KV_STORE"
    mount_kvfs "$KV_STORE" "$T/other"
    exec {holder}>"$T/other/lock"
    flock "$holder"
    flock "$M/lock" true 2>"$T/error" {holder}>&- 3>&- &
    waiter=$!
    wait_until has_waiting_lock
    kill -STOP "$SERVER_PID"
    wait_until process_ended "$waiter"
    grep 'timed out' "$T/error"
    kill -CONT "$SERVER_PID"
    exec {holder}>&-
    wait_until flock --nonblock "$T/other/lock" true
    fails has_waiting_lock
}

@test "writeback buffers no further write once the outage has lasted timeo" {
    local file
    start_server --lease 5m
    mount_soft "$KV_STORE" writeback
    mkdir "$M/dir"
    exec {file}>"$M/dir/file"
    echo old >&"$file"
    sync "$M/dir/file"
    kill -STOP "$SERVER_PID"
    has_outage "$M/dir"
    perl -e 'exit(syswrite(STDOUT, "new") || !$!{ETIMEDOUT})' >&"$file"
    exec {file}>&-
    kill -CONT "$SERVER_PID"
    wait_until is old cat "$M/dir/file"
    grep -x 'writeback.lost_changes: 0' "$M/.kvfs/stats"
}
