#!/usr/bin/env bats
# Locks across hosts, simulated by several mounts of one server. The checks are in locks.py.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts

setup() {
    setup_kvfs
    start_server --dir "$T/data"
    A=$T/a B=$T/b
    mount_kvfs "$KV_STORE" "$A"
    mount_kvfs "$KV_STORE" "$B"
    touch "$A/probe"
}

check() { timeout 60 /usr/bin/python3 "$BATS_TEST_DIRNAME/locks.py" "$@"; }

@test "flock, fcntl and OFD locks exclude other hosts, and are released when they should be" {
    check "$A" "$B" closes
    check "$A" "$B" reused_owner
    check "$A" "$B" copies
    check "$A" "$B" records
    check "$A" "$B" getlk
    check "$A" "$B" threads
    check "$A" "$B" mappings
    check "$A" "$B" waits
    check "$A" "$B" deadlock
    wait_until is '' kv locks
}

@test "closing any descriptor of a file releases the process's POSIX locks" {
    check "$A" "$B" other_descriptor
}

@test "locks need no access to the processes that take them" {
    is_long
    needs_root "to create a PID namespace"
    local name
    mkdir "$T/sidecar"
    unshare --pid --fork setpriv --bounding-set -all,+sys_admin \
        kvfs -f "$KV_STORE" "$T/sidecar" 2>"$T/sidecar.log" 3>&- &
    wait_until is_mounted "$T/sidecar"
    for name in closes reused_owner copies other_descriptor mappings waits deadlock; do
        check "$T/sidecar" "$B" $name
    done
    wait_until is '' kv locks
}

@test "with nolock, a lock excludes only the programs of its own mount" {
    mount_kvfs "$KV_STORE" "$T/local" -o nolock
    grep -qx 'nolock: yes' "$T/local/.kvfs/config"
    exits 1 '' flock "$T/local/probe" flock -n "$T/local/probe" true
    flock "$T/local/probe" flock -n "$B/probe" true
}

@test "a close returns while the server is stopped, and its locks end afterwards" {
    is_long
    SERVER_PID=$SERVER_PID check "$A" "$B" stopped_server
}

# has_acquired PID: succeeds once `flock -F FILE sleep` has its lock. The server lists the lock before the mount has
# received the grant.
has_acquired() { [ "$(<"/proc/$1/comm")" = sleep ]; }

@test "locks protect a counter on four mounts and a database with two sqlite3 writers" {
    mount_kvfs "$KV_STORE" "$T/c"
    mount_kvfs "$KV_STORE" "$T/d"
    echo 0 >"$A/number"
    sqlite3 "$A/base" 'CREATE TABLE t(who, i)'
    local mount jobs=()
    for mount in "$A" "$B" "$T/c" "$T/d"; do
        check "$mount" "$mount" count 3>&- &
        jobs+=($!)
    done
    for mount in "$A" "$B"; do
        check "$mount" "$mount" rows 3>&- &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job"; done
    [ "$(cat "$A/number")" = 200 ]
    [ "$(sqlite3 "$B/base" 'PRAGMA integrity_check; SELECT count(DISTINCT who || i) FROM t;')" = $'ok\n30' ]
}

@test "a lock survives a server restart, and no other client acquires it in between" {
    local holder
    flock -F "$A/probe" sleep infinity 3>&- &
    holder=$!
    wait_until has_acquired "$holder"
    kill_server
    start_server --dir "$T/data"
    run timeout 20 flock -n "$B/probe" true
    [ "$status" -eq 1 ]
    kv locks | grep -q "probe  *held  *flock  *exclusive .* $HOSTNAME:/"
    kill "$holder"
    wait "$holder" || true
    timeout 20 flock "$B/probe" true
}

@test "a shared lock that was released for an upgrade is not reclaimed after a restart" {
    skip_in sidecar "a sidecar does not know the pid of a lock's holder"
    local holder other
    exec 9<"$A/probe"
    flock -s 9
    flock -F "$A/probe" sleep infinity 3>&- 9<&- &
    holder=$!
    wait_until eval 'kv locks | grep -q "waits .*exclusive"'
    flock -x 9 3>&- &
    other=$!
    exec 9<&-
    wait_until has_acquired $holder
    kill_server
    start_server --dir "$T/data"
    wait_until holds_lock $holder
    kill $holder
    wait $other
}

# holds_lock PID: succeeds if this process holds the only granted lock.
holds_lock() { [ "$(kv locks | awk '$2 == "held" { print $9 }')" = "$1" ]; }

@test "a lock granted after its request was interrupted is released" {
    (
        flock -s 9
        kill -STOP "$SERVER_PID"
        flock -x 9 3>&- &
        wait_until waits_for_mount $!
        kill $!
        wait_until process_ended $!
        kill -CONT "$SERVER_PID"
    ) 9<"$A/probe"
    timeout 20 flock "$B/probe" true
}

@test "a lock request waits while the server is down, and its process can be killed" {
    local locker
    touch "$A/first" "$A/second"
    kill -STOP "$SERVER_PID"
    flock "$A/first" true 3>&- &
    locker=$!
    wait_until waits_for_mount "$locker"
    kill -CONT "$SERVER_PID"
    wait "$locker"

    exec 9<"$A/second"
    kill_server
    flock 9 3>&- &
    locker=$!
    exec 9<&-
    wait_until waits_for_mount "$locker"
    kill "$locker"
    wait_until eval "! kill -0 $locker"
    fusermount3 -u "$A"
}

@test "the locks of a killed or terminated mount are released" {
    is_long
    local holder signal
    for signal in KILL TERM; do
        flock -F "$A/probe" sleep infinity 3>&- &
        holder=$!
        wait_until has_acquired "$holder"
        run flock -n "$B/probe" true
        [ "$status" -eq 1 ]
        if [ $signal = KILL ]; then kill_mount "$A"; else kill "$(keeper_of "$A")"; fi
        timeout 20 flock "$B/probe" true
        kill "$holder"
        wait "$holder" || true
        [ $signal = TERM ] || { fusermount3 -u -z "$A" && mount_kvfs "$KV_STORE" "$A"; }
    done
}
