#!/usr/bin/env bats
# Spread directories through mounts, kv and kvproxy.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/shard
load ../../lib/cluster
load ../../lib/proxy

setup() {
    is_long
    setup_nodes
    M=$T/mnt OTHER=$T/other
}

teardown() {
    umount_all
    teardown_nodes
}

run_case() { /usr/bin/python3 "$BATS_TEST_DIRNAME/spread_mounts.py" "$@"; }

# child_of DIRECTORY NUMBER: prints a key in the directory that the shard owns.
child_of() { key_of "$2" "$1/c"; }

@test "every mount sees a spread directory's current attributes and listing" {
    start_cluster 3
    start_proxy p "$KV_STORE"
    kv mkdir -p app/users
    mount_kvfs "$KV_STORE" "$M"
    mount_kvfs "kv://$(address_of p)/app" "$OTHER" -o writeback
    mount_kvfs "$KV_STORE/app/users" "$T/own"
    mount_kvfs "kv://$(address_of p)/app/users" "$T/cached"
    run_case coherence "kv://$(address_of p)" app/users "$M/app/users" "$OTHER/users" "$T/own" "$T/cached"
}

@test "lazydirtimes saves recalls in a spread directory, whose names and permissions stay exact" {
    start_cluster 3
    start_proxy p "$KV_STORE"
    kv mkdir -p dir
    kv cluster spread dir
    mount_kvfs "$KV_STORE" "$M" -o lazydirtimes
    for name in lazy_reads lazy_limits; do
        /usr/bin/python3 -B "$BATS_TEST_DIRNAME/../workloads/busy_directory.py" $name "kv://$(address_of p)" "$M"
    done
}

@test "settings, symlinks, several keys and file handles work in nested spread directories" {
    local shard key keys=() group=7
    [ "$EUID" -eq 0 ] || group=$(id -g)
    start_cluster 3
    start_proxy p "$KV_STORE"
    on p set a/b/old/f old
    mount_kvfs "$KV_STORE" "$M"
    mount_kvfs "$KV_STORE/a/b/old" "$T/below"
    kv cluster spread -q a a/b
    for shard in 1 2 3; do keys+=("$(child_of a/b $shard)"); done

    on p policy --default-ttl 1h a
    chgrp "$group" "$M/a/b"
    chmod 2775 "$M/a/b"
    setfacl -d -m u:9:rw "$M/a/b"
    for key in "${keys[@]}"; do
        echo "$key" >"$M/$key"
        [ "$(kv ttl "$key")" -gt 0 ]
        is "$group" stat -c %g "$M/$key"
        exits 0 '^user:9:rw' getfacl -n "$M/$key"
    done
    kv policy --default-ttl inherit a
    start_proxy q "$KV_STORE"
    run_case races a/b "kv://$(address_of p)" "kv://$(address_of q)"
    exits 4 'different shards' kv mset "${keys[0]}" 1 "${keys[1]}" 2
    on p mset --split "${keys[0]}" 1 "${keys[1]}" 2 "${keys[2]}" 3
    is $'3\nold\n1\n2' kv mget "${keys[2]}" a/b/old/f "${keys[0]}" "${keys[1]}"
    is 3 kv del "${keys[@]}"
    touch -r "$M/a/b" "$T/times"
    touch -r "$T/times" "$M/a/b"
    is "$(stat -c %y "$T/times")" stat -c %y "$M/a/b"

    kv set "${keys[1]}/f" far
    kv mkdir "${keys[0]}"
    kv ln -s "../${keys[1]##*/}/f" "${keys[0]}/across"
    kv ln -s .. "${keys[0]}/up"
    is far kv get "${keys[0]}/across"
    is "$(kv ls a/b)" kv ls "${keys[0]}/up"
    is $'3\n3\n5' stat -c %h "$M" "$M/a" "$M/a/b"

    move_key a/b/old $(($(shard_of a/b/old) % 3 + 1))
    file_is "$T/below/f" old
    kv set a/b/old/f new
    file_is "$T/below/f" new
    mount_kvfs "$KV_STORE" "$T/replica" -o replica
    is "$(ls "$M/a/b")" ls "$T/replica/a/b"
    file_is "$T/replica/${keys[0]}/across" far
    can_open_handles || return 0
    python3 "$KV_TOP/tests/mount/posix/handles.py" "$M" a a/b a/b/old a/b/old/f "${keys[0]}" "${keys[1]}"
}

@test "a spread directory costs the same requests as an ordinary one" {
    start_cluster 3 0 "${LONG_LEASES[@]}"
    kv mkdir plain spread plain-keys spread-keys
    kv cluster spread -q spread
    kv cluster spread -q spread-keys
    start_proxy p "$KV_STORE" # with an older slot map, it would be redirected
    mount_kvfs "$KV_STORE" "$M"
    run_case costs "$M" "kv://$(address_of p)" "kv://$(address_of n1a)" "kv://$(address_of n2a)" "kv://$(address_of n3a)"
}

@test "requests, directory streams and watches continue while a directory is spread and brought back" {
    start_cluster 3
    start_proxy p "$KV_STORE"
    kv mkdir -p app/users
    mount_kvfs "$KV_STORE" "$M"
    run_case continuity "kv://$(address_of p)" app/users "$M/app/users"
}

@test "a user sees only its own names in a spread directory" {
    export KV_PASSWORD=secret
    echo secret >"$T/password"
    echo "alice $(openssl passwd -6 secret) write=users/a*" >"$T/users"
    start_cluster 3 0 --password-file "$T/password" --users-file "$T/users"
    printf '%s v\n' {users,hidden}/{a,b}{1..9}/f | kv import -q --lines
    kv cluster spread -q users hidden
    is "$(printf 'a%s\n' {1..9})" kv --user alice ls users
    is users kv --user alice ls
    exits 4 'lacks the permission' kv --user alice ls hidden
    exits 4 'lacks the permission' kv --user alice stat hidden
    mount_kvfs "kv://alice@${KV_STORE#kv://}" "$M"
    is "$(printf 'a%s\n' {1..9})" ls "$M/users"
    mkdir "$M/users/a"{10..19}
    local name
    for name in "$M"/{hidden,absent,users/b1,users/b10}; do
        exits 1 'No such file' stat "$name"
        exits 1 'Permission denied' mkdir "$name"
        exits 1 'Permission denied' mv -T "$M/users/a1/f" "$name"
        exits 1 'Permission denied' ln -T "$M/users/a1/f" "$name"
    done
    fails chmod 700 "$M/users"
}

@test "while the shard of a spread directory's name is down, the names on other shards work" {
    local home near far
    start_cluster 3 0 --lease 1s
    kv mkdir users
    kv cluster spread -q users
    home=$(shard_of users)
    near=$(child_of users $((home % 3 + 1))) far=$(child_of users "$home")
    mount_kvfs "$KV_STORE" "$M" -o timeo=1
    echo one >"$M/$near"
    kill_node "n${home}a"
    exits 2 'Connection timed out' ls "$M/users"
    exits 1 'Connection timed out' cat "$M/$far"
    kv set "$near" two
    file_is "$M/$near" two
    start_node "n${home}a"
    wait_until is "${near#*/}" ls "$M/users"
}

@test "a listing that a change has overtaken is not cached, although another listing starts meanwhile" {
    local home near slow first second
    start_cluster 2 0 --cache-lease 10s
    kv mkdir -p users/{1..50} # the new name will probably not be the last in the listing
    kv cluster spread -q users
    home=$(shard_of users)
    near=$(child_of users "$home") slow=${NODE_PID[n$((3 - home))a]}
    mount_kvfs "$KV_STORE" "$M"
    stat "$M/users"
    kill -STOP "$slow"
    is_listing() { waits_for_mount "$1" && read -r call _ <"/proc/$1/syscall" && [ "$call" = "$GETDENTS" ]; }
    GETDENTS=$(printf '#include <sys/syscall.h>\nSYS_getdents64\n' | cpp -P | tail -n 1)
    ls "$M/users" >/dev/null 3>&- &
    first=$!
    wait_until is_listing "$first"
    kv set "$near" value
    ls "$M/users" >/dev/null 3>&- &
    second=$!
    wait_until is_listing "$second"
    kill -CONT "$slow"
    wait "$first"
    wait "$second"
    exits 0 "^${near#*/}$" ls "$M/users"
}

@test "a call that has waited for a shard follows its redirect" {
    local home daemon caller status=0
    start_cluster 3 0 --lease 1s
    kv mkdir users other
    kv cluster spread -q users
    home=$(shard_of users)
    mount_kvfs "$KV_STORE" "$M"
    daemon=$(daemon_of "$M")
    exec 8<"$M/users"
    kill_node "n${home}a"
    /usr/bin/python3 -c 'import os; os.fchmod(8, 0o750)' 3>&- &
    caller=$!
    exec 8<&-
    wait_until waits_for_mount $caller
    # The map changes before the mount can reconnect, so its first request on the new connection is outdated.
    kill -STOP "$daemon"
    start_node "n${home}a" --lease 1s && kv cluster spread -q other || status=$?
    kill -CONT "$daemon"
    [ $status -eq 0 ]
    wait $caller
    is 750 stat -c %a "$M/users"
}

@test "a spread directory's link count is exact when the source of a migration has purged" {
    local key poller
    start_cluster 2
    kv mkdir users
    kv cluster spread -q users
    key=$(child_of users 1)
    seq 100000 | sed 's/$/ v/' | kv import -q --lines - "$key" >/dev/null
    mount_kvfs "$KV_STORE" "$M"
    /usr/bin/python3 -c 'import os, sys
while not os.path.exists(sys.argv[2]):
    os.stat(sys.argv[1])' "$M/users" "$T/stop" 3>&- &
    poller=$!
    move_key "$key" 2
    touch "$T/stop"
    wait $poller
    wait_until is 3 stat -c %h "$M/users"
}
