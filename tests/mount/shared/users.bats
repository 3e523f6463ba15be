#!/usr/bin/env bats
# What the mount of a user with rights for some prefixes shows and allows (docs/operating/users.md).

load ../../lib/common
load ../../lib/expect

# rights RIGHT...: alice's, from now on.
rights() {
    echo "alice $HASH $*" >"$T/users.new"
    mv "$T/users.new" "$T/users"
}

setup() {
    setup_kvfs
    HASH=$(openssl passwd -6 secret)
    echo secret >"$T/password"
    rights read=config write=jobs write=teams/blue 'write=session:*'
    start_server --listen 127.0.0.1:0 --dir "$T/data" --password-file "$T/password" --users-file "$T/users"
    export KV_PASSWORD=secret
    M=$T/alice
    kv mset config/a old jobs/d/1 one hidden/key value
    mount_kvfs "$KV_STORE" "$M" -o "user=alice,password-file=$T/password"
}

denied() { exits 1 'Permission denied' "$@"; }

# begins FD TEXT: an open file has this text.
begins() { is "$2" /usr/bin/python3 -Sc 'import os, sys; print(os.pread(int(sys.argv[1]), 99, 0).decode())' "$1"; }

stats_so_far() { kv --json info calls | jq .calls.stat; }

held_are() { [ "$(kv --json clients | jq 'map(.held) | add')" = "$1" ]; }

@test "a user reads and writes what is theirs, and the rest is denied whether or not it exists" {
    is $'config\njobs' ls "$M"
    is old cat "$M/config/a"
    denied cat "$M/hidden/key"
    denied stat "$M/missing"
    denied touch "$M/config/b"
    denied rm -f "$M/config/a"
    denied mv "$M/jobs/d/1" "$M/out"
    denied dd if=/dev/zero of="$M/config/a" bs=2 count=1 conv=notrunc
    is old cat "$M/config/a"
    ln -s ../hidden/key "$M/jobs/link"
    denied cat "$M/jobs/link"
    denied chmod u+s "$M/jobs/d/1"
    mkdir -p "$M/teams/blue"
    echo new >"$M/teams/blue/a"
    cp "$M/teams/blue/a" "$M/session:1"
    is new kv get session:1
    kv set teams/red/a v
    is "$M/teams/blue/a" find "$M/teams" -type f
    ls -lR "$M" >/dev/null
}

@test "the root shows visible names as they come and go, and stays cached while hidden ones do" {
    ls "$M" >/dev/null
    before=$(stat -c '%y %z %h' "$M") stats=$(stats_so_far)
    kv set hidden2/key v
    is "$before" stat -c '%y %z %h' "$M"
    [ "$(stats_so_far)" = "$stats" ]
    kv set session:2 v
    is $'config\njobs\nsession:2' ls "$M"
    kv del session:2
    is $'config\njobs' ls "$M"
}

@test "a rename out of reach, and a new users file, count for what is open and cached" {
    exec 5<"$M/jobs/d/1" 6<"$M/config/a"
    begins 5 one
    begins 6 old
    kv mv jobs/d hidden/d
    denied bash -c 'cat <&5'
    rights read=hidden
    wait_until fails test -e "$M/config/a"
    denied bash -c 'cat <&6'
    is hidden ls "$M"
    begins 5 one
    exec 5<&- 6<&-
}

@test "an open file that has lost its name keeps its right through a restart" {
    exec 5<>"$M/jobs/d/1" 6<>"$M/config/a"
    kv del jobs/d/1 config/a
    wait_until held_are 2
    stop_server
    start_server --dir "$T/data" --password-file "$T/password" --users-file "$T/users" 5<&- 6<&-
    printf two >&5
    begins 5 two
    begins 6 old
    denied bash -c 'printf new >&6'
    exec 5<&- 6<&-
}

@test "a part can be mounted if it is visible" {
    mount_kvfs "$(tcp_address)/jobs" "$T/part" -o "user=alice,password-file=$T/password"
    is one cat "$T/part/d/1"
    mkdir "$T/none"
    run timeout 20 "$KV_BIN/kvfs" -o "user=alice,password-file=$T/password" "$(tcp_address)/hidden" "$T/none"
    [ "$status" -ne 0 ] && [[ $output == *"alice lacks the permission 'read' for 'hidden'"* ]]
}
