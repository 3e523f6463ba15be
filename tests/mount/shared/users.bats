#!/usr/bin/env bats
# Mounts by a user whose permissions are limited to some prefixes (docs/reference/permissions.md).

load ../../lib/common
load ../../lib/expect

# set_permissions PERMISSION...: replaces alice's permissions.
set_permissions() {
    echo "alice $HASH $*" >"$T/users.new"
    mv "$T/users.new" "$T/users"
}

setup() {
    setup_kvfs
    HASH=$(openssl passwd -6 secret)
    echo secret >"$T/password"
    set_permissions read=config write=jobs write=teams/blue 'write=session:*'
    start_server --listen 127.0.0.1:0 --dir "$T/data" --password-file "$T/password" --users-file "$T/users"
    export KV_PASSWORD=secret
    M=$T/alice
    kv mset config/a old jobs/d/1 one hidden/key value
    mount_kvfs "$KV_STORE" "$M" -o "user=alice,password-file=$T/password"
}

denied() { exits 1 'Permission denied' "$@"; }

missing() { exits 1 'No such file' "$@"; }

# expect_contents FD TEXT: the open file contains this text.
expect_contents() { is "$2" /usr/bin/python3 -Sc 'import os, sys; print(os.pread(int(sys.argv[1]), 99, 0).decode())' "$1"; }

stats_so_far() { kv --json info calls | jq .calls.stat; }

held_are() { [ "$(kv --json clients | jq 'map(.held) | add')" = "$1" ]; }

@test "a user can access the permitted prefixes, and other names are missing whether or not they exist" {
    local name
    is $'config\njobs' ls "$M"
    is old cat "$M/config/a"
    for name in "$M"/{hidden,absent}; do
        missing stat "$name"
        missing cat "$name/key"
        missing rmdir "$name"
        denied tee "$name"
        denied mkdir "$name"
        denied ln -s jobs "$name"
        denied ln -T "$M/jobs/d/1" "$name"
        denied mv -T "$M/jobs/d" "$name"
    done
    denied touch "$M/config/b"
    denied rm -f "$M/config/a"
    denied mv "$M/jobs/d/1" "$M/out"
    denied dd if=/dev/zero of="$M/config/a" bs=2 count=1 conv=notrunc
    is old cat "$M/config/a"
    ln -s ../hidden/key "$M/jobs/link"
    missing cat "$M/jobs/link"
    denied chmod u+s "$M/jobs/d/1"
    mkdir -p "$M/teams/blue"
    echo new >"$M/teams/blue/a"
    cp "$M/teams/blue/a" "$M/session:1"
    is new kv get session:1
    kv set teams/red/a v
    is "$M/teams/blue/a" find "$M/teams" -type f
    ls -lR "$M" >/dev/null
}

@test "the root tracks visible names, and stays cached when hidden names change" {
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

@test "a rename to a hidden prefix and a new users file apply to open and cached files" {
    exec 5<"$M/jobs/d/1" 6<"$M/config/a"
    expect_contents 5 one
    expect_contents 6 old
    kv mv jobs/d hidden/d
    denied bash -c 'cat <&5'
    missing stat "$M/hidden"
    set_permissions read=hidden
    wait_until fails test -e "$M/config/a"
    is value cat "$M/hidden/key"
    denied bash -c 'cat <&6'
    is hidden ls "$M"
    expect_contents 5 one
    exec 5<&- 6<&-
}

@test "an unlinked open file keeps its permission across a restart" {
    exec 5<>"$M/jobs/d/1" 6<>"$M/config/a"
    kv del jobs/d/1 config/a
    wait_until held_are 2
    stop_server
    start_server --dir "$T/data" --password-file "$T/password" --users-file "$T/users" 5<&- 6<&-
    printf two >&5
    expect_contents 5 two
    expect_contents 6 old
    denied bash -c 'printf new >&6'
    exec 5<&- 6<&-
}

@test "a subdirectory can be mounted only if it is visible, and is denied after a revocation" {
    mount_kvfs "$(tcp_address)/jobs" "$T/part" -o "user=alice,password-file=$T/password"
    is one cat "$T/part/d/1"
    mkdir "$T/none"
    exits 1 "alice lacks the permission 'read' for 'hidden'" \
        kvfs -o "user=alice,password-file=$T/password" "$(tcp_address)/hidden" "$T/none"
    kv mv jobs hidden/jobs
    denied cat "$T/part/d/1"
}
