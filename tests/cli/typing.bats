#!/usr/bin/env bats
# kv accepts paths inside a mount, and helps with patterns and mistyped words.

load ../lib/common
load ../lib/expect

@test "a path inside a mount of a subdirectory names a key or the store, even if the mount is unresponsive" {
    local pids
    start_server --listen 127.0.0.1:0
    kv mset app/a 1 other 2
    mount_kvfs "$(tcp_address)/app" "$T/a mount"
    ln -s 'a mount' "$T/link"
    pids=$(pids_of_mount "$T/a mount")
    # shellcheck disable=SC2086
    kill -STOP $pids
    kv mset "$T/link/b" /value "$T/a mount/x/../c" 3 && kv -s "$T/a mount" set d 4 || echo failed >"$T/failed"
    # shellcheck disable=SC2086
    kill -CONT $pids
    [ ! -e "$T/failed" ]
    is $'/value\n3\n4' kv mget app/b app/c app/d
    is $'a\nb\nc\nd' kv -s "$T/link" ls
    is "$T/link/a" kv keys "$T/link/a*"
    kv export -q "$T/link" "$T/copy"
    file_is "$T/copy/a" 1
    exits 4 'is not inside a kvfs mount' kv get "$T/elsewhere"
    exits 2 'works on one store' kv -s "$T/copy" get "$T/link/a"
    exits 2 'is a mount point' kv rm -r "$T/link"
    exits 2 'only a directory of the store' kv -s "$T/link" load --replace -
}

@test "a path does not give access to the mount's password" {
    echo secret >"$T/password"
    start_server --password-file "$T/password"
    mount_kvfs "$KV_STORE" "$T/mnt" -o "password-file=$T/password"
    exits 4 'your own password' kv set "$T/mnt/a" 1
    kv --password-file "$T/password" set "$T/mnt/a" 1
    file_is "$T/mnt/a" 1
}

@test "keys lists by pattern, and other commands print a hint for a missing key that looks like one" {
    start_server
    kv mset session 0 session:1 1 session:2/x 2 sessions 3 'literal*' 4 user:1 5
    is $'session:1\nsession:2/x' kv keys 'session:*'
    is session:2/x kv keys '*[2-3]/?'
    exits 1 '' kv keys 'none*'
    is '' kv rm -rf 'session:*'
    grep -qF "kv keys -0 'session:*' | xargs" "$T/stderr"
    exits 1 "kv keys 'session:\*'" kv watch --timeout 1ms session:
    exits 1 "kv keys 'user\*'" kv watch --timeout 1ms user
    is '' kv rm -f 'literal*' missing
    [ ! -s "$T/stderr" ]
}

@test "an unknown command, subcommand or option gets a suggestion" {
    exits 2 "did you mean 'get'" kv cat a
    exits 2 "did you mean 'top'" kv status
    exits 2 "did you mean 'watch'" kv help wacth
    exits 2 "did you mean 'rebalance'" kv cluster rebalanse
    exits 2 "did you mean 'remove'" kv user delete alice
    exits 2 "did you mean '--recursive'" kv rm --recusive a
    exits 2 "did you mean '--store'" kv --host a ls
}
