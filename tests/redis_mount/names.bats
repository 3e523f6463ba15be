#!/usr/bin/env bats
# The names that a mount of a Redis shows, while other clients change the keys.

load ../lib/common
load ../lib/expect
load ../lib/redis_servers

setup() {
    setup_kvfs
    M=$T/mnt
    export LC_ALL=C
}

teardown() {
    [ -z "${DAEMON:-}" ] || kill -CONT "$DAEMON" || true
    teardown_redis
}

# names_are EXPECTED: compares all paths of the mount, on one line and with a / after each directory.
names_are() {
    # shellcheck disable=SC2016
    is "$1" bash -o pipefail -c 'find "$0" -mindepth 1 -type d -printf "%P/\n" -o -printf "%P\n" | sort | xargs' "$M"
}

# calls SERVER COMMAND: prints how often the server has executed the command.
calls() {
    redis_at "$1" info commandstats |
        awk -F '[=,]' -v name="cmdstat_$2:calls" '$1 == name { count = $2 } END { print count + 0 }'
}

has_more_calls() { [ "$(calls "$1" "$2")" -gt "$3" ]; }

# lua SERVER SCRIPT: changes many keys in one command.
lua() { is '' redis_at "$1" eval "$2" 0; }

# mount_logged URL [ARGUMENT...]: mounts in the foreground, with the log in $T/mount.log.
mount_logged() {
    needs_mount
    mkdir -p "$M"
    "$KV_BIN/kvfs" -f "${@:2}" "$1" "$M" >"$T/mount.log" 2>&1 </dev/null 3>&- &
    wait_until is_mounted "$M"
}

@test "names follow the keys of this database without another scan" {
    start_redis a
    is OK redis_at a mset a 1 a/b 2 d/e/f 3 h/key 4
    is 1 redis_at a hset h field 5
    mount_kvfs "$REDIS_URL" "$M"
    names_are 'a/ a/@value a/b d/ d/e/ d/e/f h/ h/@value/ h/@value/field h/key'
    is 2 redis_at a del a/b h/key
    is OK redis_at a rename d/e/f g/f
    is OK redis_at a -n 1 mset other/database 1 g/x 2
    is 0 redis_at a -n 1 del a
    names_are 'a g/ g/f h/ h/field'
    [ "$(calls a scan)" = 1 ]
    is OK redis_at a -n 1 flushdb
    names_are 'a g/ g/f h/ h/field'
    is OK redis_at a flushall
    names_are ''
}

@test "a prefix is literal, and a separator may be longer than one byte" {
    is_long
    start_redis a
    is OK redis_at a mset '[a]*\xd::y' 1 'axz' 2 '[a]b\xz' 3
    mount_kvfs "$REDIS_URL" "$M" -o 'sep=::,prefix=[a]*\x'
    is OK redis_at a mset '[a]*\xd::a:b' 1 'axw' 2
    names_are 'd/ d/a:b d/y'
}

@test "a listing checks only the changed names that it shows, and leaves idle times alone" {
    is_long
    start_redis a --maxmemory-policy allkeys-lru
    lua a 'for i = 1, 20000 do redis.call("set", "big/" .. i, "") end redis.call("set", "small/1", "")'
    mount_kvfs "$REDIS_URL" "$M"
    # shellcheck disable=SC2012
    [ "$(ls -U "$M/big" | wc -l)" = 20000 ]
    lua a 'for i = 1, 20000 do redis.call("set", "big/" .. i, "x") end'
    lua a 'redis.call("restore", "small/2", 0, redis.call("dump", "small/1"), "idletime", 1000)'
    local scans
    scans=$(calls a scan)
    is $'big\nsmall' ls "$M"
    is $'1\n2' ls "$M/small"
    [ "$(calls a type)" -lt 50 ]
    [ "$(calls a scan)" = "$scans" ]
    [ "$(redis_at a object idletime small/2)" -ge 1000 ]
}

@test "names that are created and deleted again are collected by a scan" {
    is_long
    start_redis a
    mount_kvfs "$REDIS_URL" "$M"
    names_are ''
    local types
    types=$(calls a type)
    lua a 'for i = 1, 50000 do redis.call("set", "job/" .. i, "") redis.call("del", "job/" .. i) end'
    wait_until has_more_calls a scan 1
    [ "$(calls a type)" = "$types" ]
    names_are ''
}

@test "SWAPDB is detected" {
    is_long
    start_redis a
    is OK redis_at a set zero 0
    is OK redis_at a -n 1 set one 1
    mount_kvfs "$REDIS_URL" "$M"
    names_are zero
    is OK redis_at a swapdb 0 1
    wait_until names_are one
}

@test "the server disconnects a stopped mount, which then scans again" {
    is_long
    start_redis a --client-output-buffer-limit 'pubsub 1mb 0 0'
    is OK redis_at a set old 1
    mount_kvfs "$REDIS_URL" "$M"
    names_are old
    DAEMON=$(daemon_of "$M")
    kill -STOP "$DAEMON"
    lua a 'local pad = string.rep("x", 1000)
        for i = 1, 20000 do redis.call("set", pad .. i, "") redis.call("del", pad .. i) end'
    wait_until grep -q 'output buffer limits' "$T/a.log"
    is OK redis_at a rename old new
    kill -CONT "$DAEMON"
    names_are new
}

@test "without tracking the mount says so once, looks keys up exactly, and scans periodically" {
    is_long
    needs_redis_7
    start_redis a
    local rule
    for rule in resetchannels -client; do
        is OK redis_at a flushall
        is OK redis_at a mset old 1 mine 2
        is OK redis_at a acl setuser u reset on '>p' '~*' '&*' +@all "$rule"
        mount_logged "redis://u:p@$(redis_address a)"
        names_are 'mine old'
        is OK redis_at a rename old new
        is 1 cat "$M/new"
        [ ! -e "$M/old" ]
        mv "$M/mine" "$M/moved"
        names_are 'moved new'
        is OK redis_at a set dir/key 3
        wait_until names_are 'dir/ dir/key moved new'
        is 1 grep -c 'cannot track changes' "$T/mount.log"
        umount_kvfs "$M"
    done
}

@test "a forbidden SCAN is an error, and a forbidden key is listed until it is deleted" {
    is_long
    needs_redis_7
    needs_mount
    start_redis a
    is OK redis_at a mset app/key 1 secret/key 2
    is OK redis_at a acl setuser u on '>p' '~app/*' '&*' +@all -scan
    mkdir "$M"
    exits 1 'cannot list the keys with SCAN' "$KV_BIN/kvfs" "redis://u:p@$(redis_address a)" "$M"
    is OK redis_at a acl setuser u +scan
    mount_kvfs "redis://u:p@$(redis_address a)" "$M"
    names_are 'app/ app/key secret/ secret/key'
    is 1 redis_at a del secret/key
    wait_until names_are 'app/ app/key'
    is OK redis_at a acl setuser u -scan
    is OK redis_at a flushall
    fails ls "$M"
}

@test "keys stay listed while their slot migrates, and a failover loses none" {
    is_long
    start_redis_cluster
    local key
    for key in {a,b,c} '{b}/1' '{b}/2'; do is OK redis_at a -c set "$key" 1; done
    mount_kvfs "$REDIS_URL" "$M"
    names_are 'a b c {b}/ {b}/1 {b}/2'
    begin_slot_migration 3300 a b
    migrate_slot_keys 3300 a b
    is OK redis_at a -c set '{b}/3' 1
    is 1 redis_at a -c del '{b}/1'
    names_are 'a b c {b}/ {b}/2 {b}/3'
    end_slot_migration 3300 a b
    is 1 redis_at b del '{b}/2'
    names_are 'a b c {b}/ {b}/3'

    # A failover with an election would be abandoned if it took five seconds.
    [ "$(redis_at b <<<$'set c 1\nwait 1 30000')" = $'OK\n1' ]
    wait_until redis_replies b2 "$(redis_node_id b) [^"$'\n'"]* 3300 " cluster nodes
    is OK redis_at b2 cluster failover takeover
    wait_until redis_is_primary b2
    wait_until redis_replies b role:slave info replication
    is OK redis_at b2 set '{b}/4' 1
    wait_until names_are 'a b c {b}/ {b}/3 {b}/4'
}
