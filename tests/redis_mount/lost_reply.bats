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
