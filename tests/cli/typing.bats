#!/usr/bin/env bats
# kv accepts paths inside a mount, and helps with patterns and mistyped words.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

@test "a path inside a mount of a subdirectory names a key, even if the mount is unresponsive" {
    local pids
    start_server --listen 127.0.0.1:0
    kv mset app/a 1 other 2
    mount_kvfs "$(tcp_address)/app" "$T/a mount"
    ln -s 'a mount' "$T/link"
    pids=$(pids_of_mount "$T/a mount")
    # shellcheck disable=SC2086
    kill -STOP $pids
    kv mset "$T/link/b" /value "$T/a mount/./c" 3 || echo failed >"$T/failed"
    # shellcheck disable=SC2086
    kill -CONT $pids
    [ ! -e "$T/failed" ]
    is $'/value\n3' kv mget app/b app/c
    is "$T/link/a" kv keys "$T/link/a*"
    kv export -q "$T/link" "$T/copy"
    file_is "$T/copy/a" 1
    exits 4 'is not inside a kvfs mount' kv get "$T/elsewhere"
    exits 1 'is not inside a kvfs mount' kv watch /app
    exits 2 'works on one store' kv -s "$T/copy" get "$T/link/a"
    exits 2 'is a mount point' kv rm -r "$T/link"
    exits 2 'only a directory of the store' kv -s "$T/link" load --replace -
}

@test "a path removes only the name that it ends with" {
    start_server
    kv mset shared/a 1 keep/a 2 releases/1/a 3
    kv ln -s releases/1 current
    mount_kvfs "$KV_STORE" "$T/mnt"
    ln -s mnt/keep "$T/link"
    exits 4 "cannot resolve '..'" kv rm -r "$T/mnt/current/../shared"
    exits 4 "cannot resolve '..'" kv rm -r "$T/mnt/keep/missing/.."
    exits 2 'ends with a dot' kv rm -r "$T/mnt/keep/./"
    is $'1\n2' kv mget "$T/mnt/shared/a" "$T/link/a"
}

@test "rm, del and mv do not follow a local symbolic link into a mount" {
    start_server
    kv set a 1
    mount_kvfs "$KV_STORE" "$T/mnt"
    ln -s mnt/a "$T/link"
    exits 2 'local symbolic link' kv rm "$T/link"
    exits 2 'local symbolic link' kv del "$T/link"
    exits 2 'local symbolic link' kv mv "$T/link" b
    is 1 kv get "$T/link"
}

@test "only a mount point names the mount's store" {
    start_server
    kv mset dir/a 1 a outer
    mount_kvfs "$KV_STORE" "$T/mnt"
    exits 3 'no such directory' env -C "$T/mnt" "$KV_BIN/kv" -s mistyped set a 1
    is outer env -C "$T/mnt/dir" "$KV_BIN/kv" -s .. get a
    exits 3 "by its path: $T/mnt/dir/KEY" kv -s "$T/mnt/dir" ping
    is outer env -C "$T" "$KV_BIN/kv" -s mnt get a
    exits 2 'is empty' env -C "$T/mnt" "$KV_BIN/kv" -s '' ping
    ln -s "$T/s.sock" "$T/mnt/dir/kvfs.sock" # as in a data directory
    is outer kv -s "$T/mnt/dir" get a
}

@test "a path uses the mount's address, and only the login of KV_STORE" {
    local first key pairs
    echo secret >"$T/password"
    start_node a --password-file "$T/password"
    start_node b --password-file "$T/password"
    first=$(address_of a)
    mount_kvfs "kv+hash://$first,$(address_of b)" "$T/mnt" -o "password-file=$T/password"
    read -ra pairs <<<"$(echo k{1..40}' 1')"
    KV_PASSWORD=secret kv -s "kv+hash://$first,$(address_of b)" mset --split "${pairs[@]}"
    key=$(KV_PASSWORD=secret kv -s "kv://$(address_of b)" ls --limit 1)
    KV_STORE=kv://:secret@$first is 1 kv get "$T/mnt/$key"
    KV_STORE=kv://:secret@$first/app is 1 kv get "$T/mnt/$key"
    KV_STORE=kv://:secret@$first exits 2 'works on one store' kv mget "$T/mnt/$key" plain
}

@test "kv does not trust another user's mount" {
    needs_root 'to mount for another user'
    needs_mount
    mkdir "$T/other" "$T/data"
    mount -ic -t fuse.kvfs -o fd=7,rootmode=40000,user_id=65534,group_id=65534 "$T/data" "$T/other" 7<>/dev/fuse
    mount_kvfs "$T/data" "$T/mnt"
    exits 2 'another user has mounted' kv set "$T/other/a" 1
    exits 2 'another user has mounted' kv -s "$T/other" ping
    exits 7 '' kv -s "$T/data" lock job -- flock -n -E 7 "$T/mnt/job" true
    umount -c "$T/other"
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
    exits 2 "did you mean 'sentinel check', or 'top'" kv status
    exits 2 "did you mean 'watch'" kv help wacth
    exits 2 "did you mean 'rebalance'" kv cluster rebalanse
    exits 2 "did you mean 'remove'" kv user delete alice
    exits 2 "did you mean '--recursive'" kv rm --recusive a
    exits 2 "did you mean '--store'" kv --host a ls
}

# in_directory DIRECTORY STATUS PATTERN ARGUMENT...: runs kv there, and checks it as `exits` does.
in_directory() { exits "$2" "$3" env -C "$1" "$KV_BIN/kv" "${@:4}"; }

# has_no_warning DIRECTORY ARGUMENT...: kv succeeds there, and prints nothing to standard error.
has_no_warning() { timeout 20 env -C "$1" "$KV_BIN/kv" "${@:2}" 2>"$T/stderr" >/dev/null && [ ! -s "$T/stderr" ]; }

# on_terminal REPLY ARGUMENTS: runs kv on a terminal in mnt/project, and leaves its output in $T/screen.
on_terminal() { echo "$1" | timeout 20 env -C "$T/mnt/project" script -qec "'$KV_BIN/kv' $2" /dev/null >"$T/screen"; }

@test "kv warns of a key that is also the relative path of another key" {
    local pids arguments
    start_server
    kv mset cache/a 1 project/cache/b 2 other 3
    mount_kvfs "$KV_STORE" "$T/mnt"
    ln -s mnt "$T/link"
    for arguments in 'ls cache/' 'set cache/new/c 1' 'exists other cache' 'keys cache/*' 'lock cache/a -- true' \
        'rm -r cache'; do
        read -ra arguments <<<"$arguments"
        in_directory "$T/mnt/project" 0 "warning: .* use $T/mnt/project/cache" "${arguments[@]}"
    done
    in_directory "$T/mnt/project" 1 "warning: 'cache/b' is the key in the store's root" get cache/b
    is 2 kv get project/cache/b
    exits 1 '' kv exists cache/a
    in_directory "$T" 0 "warning: 'link/x' .* use $T/link/x" set link/x 1
    has_no_warning "$T/mnt/project" get other
    has_no_warning "$T/mnt/project" set new cache
    has_no_warning "$T/mnt/project" get "$T/mnt/project/cache/b"
    has_no_warning "$T/mnt" get project/cache/b
    has_no_warning "$T" get other
    pids=$(pids_of_mount "$T/mnt")
    # shellcheck disable=SC2086
    kill -STOP $pids
    in_directory "$T" 1 "use $T/mnt/other" get mnt/other || touch "$T/failed"
    # shellcheck disable=SC2086
    kill -CONT $pids
    [ ! -e "$T/failed" ]
}

@test "a permission takes a key, and not a path inside a mount" {
    start_server
    mount_kvfs "$KV_STORE" "$T/a mount"
    ln -s 'a mount' "$T/link"
    exits 2 'write write=orders' kv user add shop "write=$T/a%20mount/orders"
    exits 2 'write read=session:\*' kv user permit shop write=orders "read=$T/link/session:*"
    exits 2 'write admin=/' kv passwd shop "admin=$T/link/"
    echo secret | kv passwd -f "$T/users" shop
    in_directory "$T" 0 'warning: .* write write=orders' passwd -kf users shop write=link/orders
    in_directory "$T" 0 "warning: .* the key 'no-such-dir/a'" passwd -kf users shop write=/no-such-dir/a
    has_no_warning "$T/link" passwd -kf "$T/users" shop write=orders/ 'write=session:*' read=/
}

@test "a path with dots gets its absolute path as a hint" {
    start_server
    kv set project/cache/b 2
    mount_kvfs "$KV_STORE" "$T/mnt"
    in_directory "$T/mnt/project" 4 "hint: .* use $T/mnt/project/cache$" rm -r ./cache
    fails grep Redis "$T/last.out"
    in_directory "$T/mnt/project" 4 "hint: .* use $T/mnt/cache$" rm -r ../cache
    in_directory "$T" 4 'its path is' get ./cache
    in_directory "$T" 4 "hint: a key starts at the store's root" ls .
    fails grep Redis "$T/last.out"
}

@test "the check for an ambiguous key uses the command's connection" {
    local command
    command -v strace >/dev/null || skip 'needs strace'
    start_server
    kv mset cache 1 project/cache 2
    mount_kvfs "$KV_STORE" "$T/mnt"
    for command in 'get cache' 'lock cache -- true' 'rm cache'; do
        # shellcheck disable=SC2086
        ASAN_OPTIONS=detect_leaks=0 exits 0 warning env -C "$T/mnt/project" strace -o "$T/trace" -e trace=connect \
            "$KV_BIN/kv" $command
        is 1 grep -c s.sock "$T/trace"
    done
}

@test "on a terminal, a failed check lets no removal pass" {
    local status=0
    echo secret >"$T/password"
    chmod 600 "$T/password"
    export KV_PASSWORD=secret
    start_server --password-file "$T/password" --dir "$T/data"
    echo secret | kv user add app write=cache
    kv mset cache/a 1 project/cache/b 2
    mount_kvfs "$KV_STORE" "$T/mnt" -o "password-file=$T/password"
    fails on_terminal n '--user app rm -r cache'
    grep -F '[y/N]' "$T/screen"
    cd "$T/mnt/project"
    kill -STOP "$SERVER_PID"
    echo y | timeout 20 script -qec "'$KV_BIN/kv' --timeout 100ms rm -r cache" /dev/null >"$T/screen" || status=$?
    kill -CONT "$SERVER_PID"
    cd "$T"
    [ "$status" -eq 3 ]
    grep 'warning: ' "$T/screen"
    is 1 kv get cache/a
}

@test "on a terminal, kv asks before it removes an ambiguous key" {
    start_server
    kv mset cache/a 1 project/cache/b 2 other 3
    mount_kvfs "$KV_STORE" "$T/mnt"
    fails on_terminal '' 'rm -rf other cache'
    grep -F '[y/N]' "$T/screen"
    fails on_terminal n 'expire cache 0'
    is 2 kv exists cache/a other
    on_terminal n 'rm other'
    on_terminal y 'rm -r cache'
    is project/cache/b kv keys
}

@test "other commands accept what keys prints for the keys of a Redis client" {
    local long pattern key
    command -v redis-cli >/dev/null || skip 'needs redis-cli'
    start_server
    long=$(printf 'x%.0s' {1..300})
    redis-cli -s "$T/s.sock" >/dev/null <<END
mset https://example.org/a 1 /api/a 1 ./a 1 a/../b 1 end/ 1 "nul\x00\xff\n" 1 $long 1 $long/a 1 user 1 user/1 1
mset .kvfs 1 @value 1 % 1 "" 1 -n 1
select 1
mset session:1 1 https://a 1
END
    for pattern in 'https://*' '\/api/*' './*' 'a/../*' end/ 'nul*' "$long" "$long/*" user .kvfs '@val*' '@db1/https://*'; do
        kv keys -0 "$pattern" >"$T/keys"
        is 1 xargs -0 kv mget -- <"$T/keys"
    done
    is 'https:/%/example.org/a' kv keys 'https://*'
    exits 1 "database 1 .* '@db1/session:\*'" kv keys 'session:*'
    exits 4 "its path is '?https:/%/example.org/a" kv get https://example.org/a
    exits 4 "its path is '?%/api/a" kv get /api/a
    kv keys -0 >"$T/keys"
    while IFS= LC_ALL=C read -rd '' key; do
        is 1 kv get -- "$key"
        kv stat -- "$key" >/dev/null
        kv lock -n -c true -- "$key"
    done <"$T/keys"
    is 17 xargs -0 kv del -- <"$T/keys"
    exits 1 '' kv keys
}

@test "hints name the other databases with matching keys, and the value of a directory" {
    local command
    start_server
    kv mset s:0 0 @db1/s:1 1 @db3/s:3 3 user/@value 4 user/1 5
    is s:0 kv keys 's:*'
    [ ! -s "$T/stderr" ]
    script -qec "'$KV_BIN/kv' keys 's:*'" /dev/null </dev/null >"$T/screen"
    is 2 grep -c 'database [13] has such keys' "$T/screen"
    exits 1 'database 3 has such keys' kv keys s:3
    has_no_warning "$T" keys '*:*'
    for command in get del rm incr; do
        exits 4 'use user/@value$' kv $command user
        fails grep 'rm -r' "$T/last.out"
    done
    exits 0 'use user/@value$' kv expire user 1h
    has_no_warning "$T" expire user/1 1h
}

@test "keys matches two slashes only in a Redis key, and rejects an invalid directory" {
    start_server
    kv mset a/x 1 a/%/y 2 user/@value 3 user/1 4
    is a/%/y kv keys 'a//*'
    exits 4 EINVAL kv keys './a/*'
    exits 4 EINVAL kv keys 'a/../a/*'
    exits 1 'two slashes' kv keys 'user//*'
    exits 4 "use the pattern '.?/api/\*'$" kv keys '/api/*'
    fails grep 'its path' "$T/last.out"
    mount_kvfs "$KV_STORE" "$T/mnt"
    is "$T/mnt/user/@value" kv keys "$T/mnt/user"
}
