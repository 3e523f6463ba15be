#!/usr/bin/env bats
# Redis executes a write, its reply is lost, and another client writes the key. The mount must not resend the write.

load ../lib/common
load ../lib/expect
load ../lib/redis_servers
load ../lib/lost_reply

setup() {
    is_long
    needs_mount
    setup_kvfs
    M=$T/mnt
    start_redis a
    redis_at a set key old
    printf FIRST >"$T/value"
}

teardown() {
    stop_mute_relay
    teardown_redis
}

# start_writer TEXT COMMAND...: the command gets no reply to the request that contains the text. Sets WRITER.
start_writer() {
    start_mute_relay "$T/a.sock" "$1"
    TMPDIR=$T mount_kvfs "redis+unix://$T/mute.sock" "$M"
    "${@:2}" 3>&- &
    WRITER=$!
}

later_write_survives() {
    redis_at a set key later
    break_connections
    fails wait "$WRITER"
    umount_kvfs "$M"
    is later redis_at a get key
    is -1 redis_at a ttl key
}

@test "a value is not stored again" {
    start_writer FIRST cp "$T/value" "$M/key"
    wait_until redis_replies a FIRST get key
    later_write_survives
}

@test "a value is not stored again at the last close of a killed writer" {
    start_writer FIRST cp "$T/value" "$M/key"
    wait_until redis_replies a FIRST get key
    kill "$WRITER"
    wait_until process_ended "$WRITER"
    later_write_survives
}

@test "a key is not removed again" {
    start_writer UNLINK rm "$M/key"
    wait_until redis_replies a none type key
    later_write_survives
}

@test "a time to live is not set again" {
    start_writer PEXPIRE setfattr -n user.kv.ttl -v 1000 "$M/key"
    wait_until redis_replies a '^[0-9]+$' ttl key
    later_write_survives
}

@test "a key that is saved after its expiry gets its time to live" {
    redis_at a expire key 1000
    start_writer FIRST /usr/bin/python3 -c 'import subprocess, sys
with open(sys.argv[1], "w") as file:
    subprocess.run(["redis_at", "a", "del", "key"], check=True)
    file.write("FIRST")' "$M/key"
    wait_until redis_replies a FIRST get key
    break_connections
    fails wait "$WRITER"
    redis_replies a '^[0-9]+$' ttl key
}

@test "a key that replaces a removed one gets its time to live" {
    redis_at a expire key 1000
    start_writer $'\nNX\r' /usr/bin/python3 -c 'import os, sys
os.unlink(sys.argv[1])
open(sys.argv[1], "x")' "$M/key"
    wait_until redis_replies a '^0$' strlen key
    wait_until redis_replies a string type key
    break_connections
    fails wait "$WRITER"
    redis_replies a '^[0-9]+$' ttl key
}

# start_recreating_append [drop]: an append creates an expired key again, and its PEXPIRE gets no reply. Sets WRITER.
start_recreating_append() {
    redis_at a expire key 1000
    start_mute_relay "$T/a.sock" PEXPIRE "$@"
    mount_through_relay redis
    exec 8>>"$M/key"
    redis_at a del key
    /usr/bin/python3 -c 'import os, signal
signal.signal(signal.SIGTERM, lambda *_: None)
os.write(8, b"FIRST")' 3>&- &
    WRITER=$!
    exec 8>&-
}

@test "a key that is created again gets its time to live despite a broken connection" {
    start_recreating_append drop
    wait_until grep -q dropped "$T/mute.out"
    break_connections
    wait "$WRITER"
    is FIRST redis_at a get key
    redis_replies a '^[0-9]+$' ttl key
}

@test "a key that is created again keeps another client's later time to live" {
    start_recreating_append
    wait_until redis_replies a '^[0-9]+$' ttl key
    redis_at a set key later ex 90000
    break_connections
    wait "$WRITER"
    redis_replies a '^[0-9]{5}$' ttl key
}

@test "a signal between an append and its time to live does not fail the append" {
    start_recreating_append drop
    wait_until grep -q dropped "$T/mute.out"
    kill "$WRITER"
    wait "$WRITER"
    is FIRST redis_at a get key
    grep -q 'may have no time to live' "$T/mount.log"
}

@test "another client's value is saved if the rename of its field cannot store it" {
    redis_at a hset hash from one to two
    start_mute_relay "$T/a.sock" NEWER drop
    mount_through_relay redis
    redis_at a client pause 60000 write
    mv "$M/hash/from" "$M/hash/to" 3>&- &
    WRITER=$!
    wait_until redis_replies a blocked_clients:1 info clients
    redis_at a hset hash from NEWER 3>&- &
    wait_until redis_replies a blocked_clients:2 info clients
    redis_at a client unpause
    wait_until grep -q dropped "$T/mute.out"
    break_connections
    fails wait "$WRITER"
    is NEWER cat "$(sed -n 's/.*cannot store field .*the value is in //p' "$T/mount.log")"
}
