#!/usr/bin/env bats
# Signals that arrive during a shutdown do not abort the final snapshot or log sync.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/slow_disk

setup() {
    setup_kvfs
    make_slow_disk
    export KV_STORE=$T/data
}

teardown() {
    release_disks
    teardown_kvfs
}

# start_program NAME ARGUMENT...: sets PID. A background command would otherwise ignore SIGINT from its start.
start_program() {
    env --default-signal "$KV_BIN/$1" "${@:2}" >>"$T/$1.log" 2>&1 </dev/null 3>&- &
    PID=$!
}

# The shutdown removes the handler of SIGTERM. A sync that hangs before that may be a periodic one.
has_closed_handlers() { ! ((0x$(awk '/^SigCgt:/ { print $2 }' "/proc/$1/status") >> ($(kill -l TERM) - 1) & 1)); }

# signal_during_shutdown COMMAND...: the command starts the shutdown, which then waits for the disk.
signal_during_shutdown() {
    kv set key kept
    set_disk a hang
    "$@"
    wait_until has_closed_handlers "${DAEMON:-$PID}"
    wait_until sync_hangs a
    for signal in TERM INT HUP TERM; do kill -$signal "$PID" ${DAEMON:+"$DAEMON"}; done
    set_disk a 0
    wait "$PID"
    start_server --dir "$T/data" --persistence "$PERSISTENCE"
    is kept kv get key
    stop_server
    rm -r "$T/data"
    KV_STORE=$T/data
}

@test "kvcored saves its data despite further signals" {
    for PERSISTENCE in snapshots log; do
        with_disk a start_program kvcored --unix "$T/s.sock" --dir "$T/data" --persistence $PERSISTENCE
        # shellcheck disable=SC2034 # for the teardown
        SERVER_PID=$PID KV_STORE=kv+unix://$T/s.sock
        wait_until kv ls
        signal_during_shutdown kill "$PID"
    done
}

@test "an embedded store saves its data despite signals after the unmount" {
    needs_mount
    mkdir "$T/mnt"
    for PERSISTENCE in snapshots log; do
        with_disk a start_program kvfs -f "$T/data" "$T/mnt" -o persistence=$PERSISTENCE
        wait_until test -e "$T/mnt/.kvfs"
        DAEMON=$(daemon_of "$T/mnt")
        signal_during_shutdown fusermount3 -uz "$T/mnt"
    done
}
