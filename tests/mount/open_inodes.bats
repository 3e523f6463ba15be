#!/usr/bin/env bats
# Mounts report the inodes that their programs use while the store is short of memory (kvcore/store/open_inodes.h).

load ../lib
load ../expect
load ../shard
load ../cluster
load ../proxy

setup() {
    setup_nodes
    M=$T/mnt PROGRAMS=()
    head -c 100000 /dev/zero >"$T/big"
}

teardown() {
    end_programs
    teardown_nodes
}

# start_program SCRIPT [COMMAND...]: a shell, run by COMMAND, executes the script and then sleeps.
start_program() {
    rm -f "$T/started"
    "${@:2}" bash -c "$1 && echo && exec sleep 600" >"$T/started" 3>&- &
    PROGRAMS+=($!)
    wait_until test -s "$T/started"
}

end_programs() {
    [ ${#PROGRAMS[@]} -gt 0 ] || return 0
    kill "${PROGRAMS[@]}" 2>/dev/null || true
    wait "${PROGRAMS[@]}" 2>/dev/null || true
    PROGRAMS=()
}

# fill STORE [KEY]: writes below KEY until a store of 2 MB without an eviction policy is full.
fill() {
    local i
    for i in {1..30}; do kv -s "$1" set "${2:-fill}/$i" <"$T/big" &>/dev/null || return 0; done
    return 1
}

is_in_use() { [ "$(kv -s "$1" --json info keyspace | jq .keyspace.in_use)" = "$2" ]; }

# reports STORE COUNT [KEY]: after a write below KEY that the full store rejects, so many inodes are in use.
reports() {
    kv -s "$1" set "${3:-fill}/rejected" <"$T/big" &>/dev/null || true
    is_in_use "$1" "$2"
}

# uses_three STORE: a working directory, an open directory and a file open for writing count; a reader does not.
uses_three() {
    mkdir -p "$M/d/cwd" "$M/d/open"
    touch "$M/d/read" "$M/d/written"
    start_program "cd $M/d/cwd && exec 4<../open 5<../read 6>>../written 7>>../written"
    fill "$1"
    wait_until reports "$1" 3
    end_programs
    wait_until reports "$1" 0
}

@test "a mount reports working directories, open directories and files open for writing" {
    start_server --maxmemory 2M
    mount_kvfs "$KV_STORE" "$M"
    uses_three "$KV_STORE"
}

@test "so does a mount with an embedded store" {
    mount_kvfs "$T/data" "$M" -o maxmemory=2mb
    uses_three "$T/data"
}

@test "so does a mount through a proxy" {
    is_long
    start_node a --maxmemory 2M
    start_proxy p "kv://$(address_of a)"
    mount_kvfs "kv://$(address_of p)" "$M"
    uses_three "kv://$(address_of a)"
}

@test "a mount of a subdirectory reports that directory until it is unmounted" {
    start_server --listen 127.0.0.1:0
    kv mkdir -p top/sub
    mount_kvfs "$(tcp_address)/top/sub" "$M"
    wait_until is_in_use "$KV_STORE" 1
    umount_kvfs "$M"
    wait_until is_in_use "$KV_STORE" 0
}

@test "bind mounts and mount points in another namespace are in use" {
    [ "$(id -u)" -eq 0 ] || skip "needs root, to mount"
    start_server --listen 127.0.0.1:0 --maxmemory 2M
    kv mkdir -p 'top/a volume' top/covered
    mount_kvfs "$(tcp_address)/top" "$M" -o submounts
    mkdir "$T/bound"
    start_program "mount --bind '$M/a volume' $T/bound && mount -t tmpfs none $M/covered" unshare --mount
    fill "$KV_STORE"
    wait_until reports "$KV_STORE" 3
    end_programs
    wait_until reports "$KV_STORE" 1
}

@test "the reports of an idle full store stay current" {
    is_long
    start_server --maxmemory 2M
    mount_kvfs "$KV_STORE" "$M"
    mount_kvfs "$T/data" "$T/embedded" -o maxmemory=2mb
    mkdir "$M/d" "$T/embedded/d"
    fill "$KV_STORE"
    fill "$T/data"
    for _ in 1 2; do
        start_program "exec 4<$M/d 5<$T/embedded/d"
        wait_until is_in_use "$KV_STORE" 1
        wait_until is_in_use "$T/data" 1
        end_programs
        wait_until is_in_use "$KV_STORE" 0
        wait_until is_in_use "$T/data" 0
    done
}

@test "the report of a killed mount ends with its session" {
    is_long
    start_server --maxmemory 2M --lease 1s
    mount_kvfs "$KV_STORE" "$M"
    mkdir "$M/d"
    start_program "cd $M/d"
    fill "$KV_STORE"
    wait_until reports "$KV_STORE" 1
    kill -KILL "$(daemon_of "$M")"
    wait_until is_in_use "$KV_STORE" 0
}

@test "a mount reports to the new primary after a failover" {
    is_long
    start_node a --maxmemory 2M
    start_node b --maxmemory 2M --replica-of "$(address_of a)"
    wait_until in_sync a b
    KV_STORE=kv://$(address_of a),$(address_of b)
    export KV_STORE
    mount_kvfs "$KV_STORE" "$M"
    mkdir "$M/d" "$M/e"
    start_program "cd $M/d"
    fill "$KV_STORE"
    wait_until reports "$KV_STORE" 1
    on a failover
    wait_until leads b
    start_program "cd $M/e"
    wait_until reports "$KV_STORE" 2
}

# second_node_queries KEY: the node n2a, which has KEY, is full and the other is not.
second_node_queries() {
    mount_kvfs "$KV_STORE" "$M"
    mkdir -p "$M/$1/d"
    start_program "cd $M/$1/d"
    fill "$KV_STORE" "$1"
    wait_until reports "$KV_STORE" 1 "$1"
    end_programs
    wait_until reports "$KV_STORE" 0 "$1"
}

@test "a full shard of a cluster queries for itself" {
    is_long
    start_cluster 2 0 --maxmemory 2M
    second_node_queries "$(key_of 2)"
}

@test "so does a full node of a kv+hash store" {
    is_long
    start_node n1a --maxmemory 2M
    start_node n2a --maxmemory 2M
    KV_STORE=$(hash_of n1a n2a)
    export KV_STORE
    kv mkdir k{1..20}
    second_node_queries "$(on n2a ls | head -n 1 | tr -d /)"
}
