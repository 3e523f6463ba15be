#!/usr/bin/env bats
# A write is executed, its reply is lost, and another client overwrites it. The first write must not run again.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/lost_reply
load ../../lib/slow_disk

teardown() {
    release_disks
    stop_mute_relay
    teardown_kvfs
}

is_written() { [ "$(kv get key)" = FIRST ]; }

# overwrite_after EVENT STATUS COMMAND...: the command writes FIRST through the relay, and must exit with the status.
overwrite_after() {
    KV_STORE=kv+unix://$T/mute.sock "${@:3}" 3>&- &
    local writer=$! status=0
    wait_until is_written
    $1
    kv set key later
    break_connections
    wait $writer || status=$?
    is later kv get key
    [ $status = "$2" ]
}

overwrite_kv_after() {
    start_mute_relay "$T/s.sock" FIRST
    overwrite_after "$1" "$2" kv --timeout 30s "${@:3}"
}

restart() {
    kill_server
    start_server --dir "$T/data"
}

kill_mount_session() { kv clients --kill "$(kv clients --json | jq '.[] | select(.client == "kvfs") | .session')"; }

@test "mset, setrange and import succeed and run once, also across a restart" {
    start_server --dir "$T/data"
    overwrite_kv_after true 0 mset key FIRST
    overwrite_kv_after restart 0 setrange key 0 FIRST
    echo key,FIRST >"$T/table.csv"
    overwrite_kv_after restart 0 import --csv "$T/table.csv"
}

@test "import fails if the store may have lost its earlier writes" {
    is_long
    start_server --dir "$T/data" --durability memory
    mkdir -p "$T/tree/dir"
    touch "$T/tree/dir/"{1..1100} # more than are in flight, so the first ones are acknowledged
    printf FIRST >"$T/tree/dir/key"
    start_mute_relay "$T/s.sock" FIRST
    KV_STORE=kv+unix://$T/mute.sock kv --timeout 30s import "$T/tree" 2>"$T/error" 3>&- &
    local importer=$!
    wait_until is FIRST kv get dir/key
    kill -STOP "$MUTE_PID"
    for _ in 1 2; do # after two failures, the node cannot show which writes it has kept
        wait_until kv sync
        kill_server
        start_server --dir "$T/data" --durability memory
    done
    break_connections
    kill -CONT "$MUTE_PID"
    fails wait $importer
    grep 'may have lost writes' "$T/error"
}

@test "kv fails if it has no session, or the server has lost it" {
    start_server
    overwrite_kv_after true 3 set key FIRST
    overwrite_kv_after restart 3 mset key FIRST
}

@test "kv fails if a proxy's reply is lost" {
    start_server
    kvproxy --listen 127.0.0.1:0 --unix "$T/proxy.sock" "$KV_STORE" >"$T/proxy.out" 3>&- &
    local proxy=$!
    wait_until test -s "$T/proxy.out"
    start_mute_relay "$T/proxy.sock" FIRST
    overwrite_after true 3 kv --timeout 30s mset key FIRST
    kill $proxy
    wait $proxy
}

@test "a mount's write fails if its session was killed" {
    start_server --lease 1s
    kv set key old
    start_mute_relay "$T/s.sock" FIRST
    mount_kvfs "kv+unix://$T/mute.sock" "$T/mnt"
    printf FIRST >"$T/value"
    overwrite_after kill_mount_session 1 dd if="$T/value" of="$T/mnt/key" conv=notrunc
}

@test "a handled signal does not make a program repeat an append" {
    is_long
    start_server
    kv set key ''
    start_mute_relay "$T/s.sock" FIRST
    mount_kvfs "kv+unix://$T/mute.sock" "$T/mnt"
    /usr/bin/python3 -c 'import os, signal, sys
signal.signal(signal.SIGTERM, lambda *_: None)
os.write(os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND), b"FIRST")' "$T/mnt/key" 2>"$T/error" 3>&- &
    local writer=$!
    wait_until is_written
    kill $writer
    wait_until grep -q 'Input/output error' "$T/error"
    break_connections
    fails wait $writer
    is FIRST kv get key
}

@test "an embedded mount that cannot see a signal does not make a program repeat an append" {
    is_long
    needs_mount
    needs_root "to create a PID namespace"
    make_slow_disk
    mkdir "$T/mnt"
    with_disk a unshare --pid --fork kvfs -f "$T/data" "$T/mnt" -o durability=synced </dev/null 3>&- &
    local mount=$!
    wait_until is_mounted "$T/mnt"
    touch "$T/mnt/key"
    set_disk a 'hang log-0'
    perl -e '$SIG{USR1} = sub {}; open my $file, ">>", $ARGV[0]; syswrite $file, "FIRST" or warn $!' \
        "$T/mnt/key" 2>"$T/error" 3>&- &
    local writer=$!
    wait_until sync_hangs a
    kill -USR1 $writer
    wait_until test -s "$T/error"
    release_disks
    wait $writer
    grep 'Input/output error' "$T/error"
    is FIRST cat "$T/mnt/key"
    umount "$T/mnt"
    wait $mount
}

@test "a buffered write is not logged as discarded if its session was killed" {
    is_long
    start_server --lease 1s
    kv set key old
    start_mute_relay "$T/s.sock" FIRST
    mount_through_relay kv -o writeback
    printf FIRST >"$T/value"
    overwrite_after kill_mount_session 1 dd if="$T/value" of="$T/mnt/key" conv=notrunc,fsync
    grep -q '5 bytes may or may not have been applied' "$T/mount.log"
}
