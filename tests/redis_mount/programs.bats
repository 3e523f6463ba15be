#!/usr/bin/env bats
# Real programs on a mount of Redis, beside an application that keeps writing and reading.

load ../lib/common
load ../lib/expect
load ../lib/redis_servers
load application

setup() {
    is_long
    setup_kvfs
    M=$T/mnt
}

teardown() {
    stop_applications
    teardown_redis
}

# $VIA is the server at which the tests read and write keys.
has_ttl() { (($(redis_at "$VIA" -c ttl "$1") > 0)); }

make_tree() {
    mkdir -p "$T/tree/src/lib" "$T/tree/two words"
    for i in 1 2 3 4 5 6; do echo "line $i" >"$T/tree/src/$i.c"; done
    echo needle >"$T/tree/src/lib/deep.h"
    : >"$T/tree/two words/empty"
    random_file "$T/tree/blob" 700000
}

# walks COMMAND...: runs a program on the keys that the application changes. Those may vanish or change their type
# between two system calls, but there must be no other error.
walks() {
    LC_ALL=C timeout 60 "$@" >/dev/null 2>"$T/walk.err" || [ $? -lt 124 ]
    fails grep -vE 'No such file|Not a directory|Is a directory|Stale file handle' "$T/walk.err"
}

copy_and_remove_trees() {
    cp -r "$T/tree" "$M/cp"
    diff -r "$T/tree" "$M/cp"
    is needle redis_at "$VIA" -c get cp/src/lib/deep.h
    is "$M/cp/src/lib/deep.h" grep -rl needle "$M/cp"
    is "$(cd "$T/tree" && find . | sort)" sh -c "cd '$M/cp' && find . | sort"
    mv "$M/cp/src/1.c" "$M/cp/renamed.c"
    is 'line 1' redis_at "$VIA" -c get cp/renamed.c
    mv "$M/cp/renamed.c" "$M/cp/src/1.c"
    mv "$M/cp" "$M/mv"
    mkdir "$M/tar"
    tar -C "$M/mv" -cf "$T/tree.tar" .
    tar -C "$M/tar" -xf "$T/tree.tar"
    rsync -a "$M/tar/" "$M/rsync/"
    diff -r "$T/tree" "$M/rsync"
    rm -r "$M/mv" "$M/tar" "$M/rsync"
    is '' redis_at "$VIA" -c get rsync/blob
}

# The reading application fails if it ever sees an incomplete value of `hot`.
edit_one_key() {
    is OK redis_at "$VIA" -c set hot $'begin 0 end\n' ex 1000
    is 'begin 0 end' cat "$M/hot"
    for i in {1..20}; do echo "begin $i end" >"$M/hot"; done
    { echo begin && cat "$T/tree/blob" && echo end; } >"$T/large"
    cp "$T/large" "$M/hot"
    { echo begin && cat "$T/tree/blob" && echo end; } >"$M/hot"
    cmp "$T/large" "$M/hot"
    echo 'begin rsync end' >"$T/new"
    rsync "$T/new" "$M/hot"
    sed -i s/rsync/sed/ "$M/hot"
    is 'begin sed end' redis_at "$VIA" -c get hot
    if command -v vim >/dev/null; then
        vim -u NONE -N -i NONE -es -c 'set writebackup | s/sed/vim/ | wq' "$M/hot"
        is 'begin vim end' redis_at "$VIA" -c get hot
    fi
    has_ttl hot
    is $'hot\nw' ls -A "$M"
}

use_programs() {
    copy_and_remove_trees
    edit_one_key
    walks ls -lR "$M"
    walks grep -r needle "$M"
    walks find "$M" -size +1
}

# mount_equals SERVER...: stops the applications, and compares all values.
mount_equals() {
    stop_applications
    cp -r "$M" "$T/export"
    "$BATS_TEST_DIRNAME/application.py" compare "$T" "$@"
    sends_only_safe_commands "$@"
}

start_all() {
    VIA=$1
    make_tree
    for name; do redis_at "$name" config resetstat; done
    start_application write "$@"
    start_application read "$@"
    mount_kvfs "$REDIS_URL" "$M"
}

@test "programs work on a single server" {
    start_redis a
    start_all a
    use_programs
    mount_equals a
}

@test "programs work under Sentinel, before and after a failover" {
    start_redis_sentinels
    start_all a b
    use_programs
    is OK redis_at a set hot $'begin replicated end\n'
    wait_until redis_replies b replicated get hot
    fail_over_by_sentinels
    is 'begin replicated end' cat "$M/hot" # waits for the failover
    VIA=b
    use_programs
    mount_equals b
}

@test "programs work on a cluster, during a resharding and after a failover" {
    local slot
    start_redis_cluster
    start_all b a c a2
    move_keys a c w/{a..f}/{a..c}
    is OK redis_at b -c set hot $'begin 0 end\n'
    slot=$(redis_at b cluster keyslot hot)
    is 1 redis_at b exists hot
    begin_slot_migration "$slot" b c
    migrate_slot_keys "$slot" b c
    use_programs
    end_slot_migration "$slot" b c
    # The failover must not bring back removed keys. The key b is on server a.
    [ "$(redis_at a <<<$'set b 1\ndel b\nwait 1 30000')" = $'OK\n1\n1' ]
    fail_over_in_cluster
    is $'hot\nw' ls "$M" # waits for the failover
    for name in b c; do wait_until redis_replies $name "$(redis_node_id a2) [^ ]+ master" cluster nodes; done
    use_programs
    mount_equals a2 b c
}

idle_time() { redis_at a object idletime "$1"; }

is_idle() { (($(idle_time "$1") >= 2)); }

@test "listing, and with NO-TOUCH also reading, leaves the idle times of keys alone" {
    start_redis a
    redis_at a <<<$'set d/string 1\nhset d/hash f 1\nrpush d/list 1'
    wait_until is_idle d/list
    mount_kvfs "$REDIS_URL" "$M"
    is $'hash\nlist\nstring' ls "$M/d"
    for key in string hash list; do is_idle d/$key; done
    redis_replies a OK client no-touch on || return 0 # before Redis 7.2, reading a value always touches it
    ls -lR "$M"
    grep -r 1 "$M"
    is_idle d/string
    is_idle d/hash
    is_idle d/list
}
