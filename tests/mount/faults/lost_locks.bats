#!/usr/bin/env bats
# A mount loses its locks, and another takes them. The checks are in lost_locks.py.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/shard
load ../../lib/proxy
load ../../lib/cluster

setup() {
    setup_nodes
    A=$T/one B=$T/two DIR=d
}

teardown() {
    [ -z "${MOUNT:-}" ] || kill -CONT "$MOUNT"
    cd / && umount_all
    tail -n 20 "$T/one.log" || true
    teardown_nodes
}

# mount_both STORE [ARGUMENT...]: B mounts KV_STORE. A mounts STORE with the arguments, and logs to a file.
mount_both() {
    kv mkdir "$DIR"
    mount_kvfs "$KV_STORE" "$B"
    touch "$B/$DIR/probe"
    mkdir "$A"
    kvfs -f "${@:2}" "$1" "$A" 2>"$T/one.log" </dev/null 3>&- &
    wait_until is_mounted "$A"
    MOUNT=$(daemon_of "$A")
    STOP="kill -STOP $MOUNT" CONT="kill -CONT $MOUNT"
}

single_node() {
    start_node a --lease 1s "$@"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
}

two_nodes() {
    start_node a --lease "$1"
    start_node b --lease "$1" --replica-of "$(address_of a)"
    wait_until in_sync a b
    KV_STORE=kv://$(address_of a),$(address_of b)
    export KV_STORE
}

# mount_as_user: mounts A as a user who may write DIR. $T/reads and $T/writes are alternative users files for that user.
mount_as_user() {
    echo secret >"$T/password"
    echo "alice $(openssl passwd -6 secret) write=$DIR" | tee "$T/writes" >"$T/users"
    sed s/write=/read=/ "$T/writes" >"$T/reads"
    export KV_PASSWORD=secret
    single_node --password-file "$T/password" --users-file "$T/users"
    mount_both "$KV_STORE" -o "user=alice,password-file=$T/password"
}

check() { timeout 120 /usr/bin/python3 "$BATS_TEST_DIRNAME/lost_locks.py" "$1" "$A/$DIR" "$B/$DIR" "${@:2}" 3>&-; }

# Commands for the checks.
KILL='kv clients --kill $(kv --json locks | jq ".[0].session")'
FAILOVER='until kv failover; do sleep 0.1; done'

# restart_command: prints a command that kills and restarts node `a`. adopt_node passes the new pid to teardown.
restart_command() {
    echo "kill -KILL ${NODE_PID[a]}; flock $T/a/LOCK true
        kvcored --dir $T/a --listen $(address_of a) --lease 1s >/dev/null 2>>$T/a.log & echo \$! >$T/a.pid"
}

adopt_node() { NODE_PID[a]=$(cat "$T/a.pid"); }

@test "owners that lock and unlock concurrently lose no lock" {
    single_node --lease 10s
    mount_both "$KV_STORE"
    local seconds=0.2
    [ "${LONG:-}" != yes ] || seconds=2
    timeout 120 /usr/bin/python3 "$BATS_TEST_DIRNAME/lock_races.py" "$seconds" "$A/$DIR" "$A/$DIR" "$B/$DIR" 3>&-
    fails grep 'is lost' "$T/one.log"
}

@test "a holder whose lease has expired gets EIO until it unlocks, and its mount logs that" {
    single_node
    mount_both "$KV_STORE"
    check lose "$STOP" "$CONT"
    is 3 grep -c 'lock of process .* is lost' "$T/one.log"
    grep -q 'the flock lock of process .* (d/flock) is lost' "$T/one.log"
}

@test "a lock is lost with a file that is removed while the mount is stopped" {
    is_long
    single_node
    mount_both "$KV_STORE"
    check removed "$STOP" "$CONT"
    grep -qF '(d/two?lines) is lost' "$T/one.log"
}

@test "a lock is lost if another client has held it in between, and is kept otherwise" {
    single_node
    mount_both "$KV_STORE"
    check released "$STOP" "$CONT"
}

@test "a grant that has expired before the mount reads it is requested again" {
    single_node
    mount_both "$KV_STORE"
    check late_grant "$STOP" "$CONT"
}

@test "the locks of a killed session are lost, and are not reclaimed at a failover" {
    two_nodes 10s
    mount_both "$KV_STORE"
    check lose "$KILL" : "$FAILOVER"
}

@test "locks revoked with a permission stay lost when the permission is restored" {
    mount_as_user
    check lose "mv $T/reads $T/users" : \
        "mv $T/writes $T/users; until touch $A/$DIR/probe; do sleep 0.05; done"
}

@test "locks on files renamed to a hidden prefix stay lost when the files are renamed back" {
    is_long
    mount_as_user
    check lose "kv mv $DIR hidden" : "kv mv hidden $DIR"
}

@test "pages that were changed under a lost lock are not written back" {
    is_long
    single_node
    mount_both "$KV_STORE"
    check mapped "$STOP" "$CONT"
}

@test "a lost lock is not reclaimed after a restart" {
    is_long
    single_node
    mount_both "$KV_STORE"
    check lose "$STOP" "$CONT" "$(restart_command)"
    adopt_node
}

@test "a mount that reconnects to a new primary does not reclaim its lost locks" {
    is_long
    two_nodes 2s
    mount_both "$KV_STORE"
    check lose "$STOP" "$FAILOVER; $CONT" "$FAILOVER"
}

@test "a mount through kvproxy detects a lost lock" {
    is_long
    single_node
    start_proxy p "$KV_STORE"
    mount_both "kv://$(address_of p)"
    check lose "kill -STOP ${NODE_PID[p]}" "kill -CONT ${NODE_PID[p]}"
}

@test "a write under a lost lock is rejected after its file has migrated to another shard" {
    is_long
    start_cluster 2 0 --lease 2s
    DIR=$(key_of 1)
    mount_both "$KV_STORE"
    check lose "$STOP" "kv cluster move --quiet --to 2 --key $DIR; $CONT" "kv cluster move --quiet --to 1 --key $DIR"
}

@test "failovers and slot migrations lose no lock" {
    is_long
    start_cluster 2 1
    DIR=$(key_of 1)
    mount_both "$KV_STORE"
    local round faults=()
    for round in 2 1 2 1; do
        faults+=("kv cluster move --quiet --to $round --key $DIR")
        faults+=("until kv -s kv://$(members_of "$round") failover; do sleep 0.1; done")
    done
    check keep "${faults[@]}"
    fails grep 'is lost' "$T/one.log"
}
