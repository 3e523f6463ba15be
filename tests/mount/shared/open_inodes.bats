#!/usr/bin/env bats
# Mounts report the inodes that their programs use while the store is short of memory (kvcore/store/exec/open_inodes.h).

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/cluster
load ../../lib/proxy

# With this policy, the store sends an open-inodes query at each write that does not fit. It evicts nothing, since no
# file has a time to live.
SMALL=(--maxmemory 2M --maxmemory-policy volatile-ttl)
SMALL_EMBEDDED=maxmemory=2mb,maxmemory-policy=volatile-ttl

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

# fill STORE [KEY]: writes below KEY until a SMALL store is full.
fill() {
    local i
    for i in {1..30}; do kv -s "$1" set "${2:-fill}/$i" <"$T/big" &>/dev/null || return 0; done
    return 1
}

is_in_use() { [ "$(kv -s "$1" --json info keyspace | jq .keyspace.in_use)" = "$2" ]; }

# reports STORE COUNT [KEY]: makes a write below KEY that the full store rejects, and checks that COUNT inodes are in
# use.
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
    start_server "${SMALL[@]}"
    mount_kvfs "$KV_STORE" "$M"
    uses_three "$KV_STORE"
}

@test "a mount with an embedded store reports its open inodes" {
    is_long
    mount_kvfs "$T/data" "$M" -o "$SMALL_EMBEDDED"
    uses_three "$T/data"
}

@test "a mount through a proxy reports its open inodes" {
    is_long
    start_node a "${SMALL[@]}"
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
    is_long
    needs_root "to mount"
    start_server --listen 127.0.0.1:0 "${SMALL[@]}"
    kv mkdir -p 'top/a volume' top/covered
    mount_kvfs "$(tcp_address)/top" "$M"
    mkdir "$T/bound"
    start_program "mount --bind '$M/a volume' $T/bound && mount -t tmpfs none $M/covered" unshare --mount
    fill "$KV_STORE"
    wait_until reports "$KV_STORE" 3
    end_programs
    wait_until reports "$KV_STORE" 1
}

@test "the reports of an idle full store stay current" {
    is_long
    start_server "${SMALL[@]}"
    mount_kvfs "$KV_STORE" "$M"
    mount_kvfs "$T/data" "$T/embedded" -o "$SMALL_EMBEDDED"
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

@test "a limit in an empty embedded store spares a log, a locked file and a working directory at its first eviction" {
    is_long
    mount_kvfs "$T/data" "$M" -o maxmemory=1gb,maxmemory-policy=allkeys-lru
    mkdir -p "$M/d/new"
    kv -s "$T/data" policy --limit 500kb d
    touch "$M/d/lock" "$M/d/log" "$M/d/new/file"
    mv "$M/d/new" "$M/d/entry"
    start_program "cd $M/d/entry && exec 4<../lock 5>>../log && flock 4"
    wait_until is_in_use "$T/data" 3
    for i in {1..15}; do cp "$T/big" "$M/d/$i"; done
    [ ! -e "$M/d/1" ]
    ls "$M/d/log" "$M/d/entry/file"
    fails flock -n "$M/d/lock" true
}

@test "the report of a killed mount ends with its session" {
    is_long
    start_server "${SMALL[@]}" --lease 1s
    mount_kvfs "$KV_STORE" "$M"
    mkdir "$M/d"
    start_program "cd $M/d"
    fill "$KV_STORE"
    wait_until reports "$KV_STORE" 1
    kill_mount "$M"
    wait_until is_in_use "$KV_STORE" 0
}

@test "a mount reports to the new primary after a failover" {
    is_long
    start_node a "${SMALL[@]}"
    start_node b "${SMALL[@]}" --replica-of "$(address_of a)"
    wait_until in_sync a b
    KV_STORE=kv://$(address_of a),$(address_of b)
    export KV_STORE
    mount_kvfs "$KV_STORE" "$M"
    mkdir "$M/d" "$M/e"
    start_program "cd $M/d"
    fill "$KV_STORE"
    wait_until reports "$KV_STORE" 1
    on a failover
    wait_until is_primary b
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

@test "a full shard of a cluster sends its own open-inodes query" {
    is_long
    start_cluster 2 0 "${SMALL[@]}"
    second_node_queries "$(key_of 2)"
}

@test "a full node of a kv+hash store sends its own open-inodes query" {
    is_long
    start_node n1a "${SMALL[@]}"
    start_node n2a "${SMALL[@]}"
    KV_STORE=$(hash_of n1a n2a)
    export KV_STORE
    kv mkdir k{1..20}
    second_node_queries "$(on n2a ls | head -n 1 | tr -d /)"
}

# --- inodes that eviction must skip ---

# write_megabytes COUNT: writes new files through the mount, 64 KB each.
write_megabytes() { head -c "$1M" /dev/zero | split -b 64K -a 3 - "$(mktemp -d "$M/cache/XXXXXX")/"; }

# write_until_evicted KEY: an emptied directory that a mount has cached is deferred for as long as each probe finds it
# cached, so the amount of writing that evicts it varies.
write_until_evicted() {
    for _ in {1..8}; do
        kv stat "$1" &>/dev/null || break
        write_megabytes 2
    done
    fails kv stat "$1"
}

# is_evicted_by_write KEY: for a key that was just looked up, which is evicted last for some seconds.
is_evicted_by_write() { write_megabytes 2 && ! kv stat "$1" &>/dev/null; }

has_reports() { ! is_in_use "$KV_STORE" 0; }

# expect_open_inodes_survive: KV_STORE is an LRU cache of 4 MB. Each inode in use has an unused counterpart, which must be
# evicted.
expect_open_inodes_survive() {
    mkdir -p "$M"/cache/{cwd,unused} "$M"/units/{cwd,unused}/sub
    kv policy --evict unit units
    for file in cache/{cwd/f,unused/f,written,closed} units/{cwd,unused}/f; do echo first >"$M/$file"; done
    # An entry would stay whole around a working directory, and is evicted last after a lookup.
    setfattr -x user.kv.entry "$M"/{cache,units}/{cwd,unused} "$M"/units/{cwd,unused}/sub
    start_program "cd $M/units/cwd/sub"
    start_program "cd $M/cache/cwd && exec 4>>../written"
    write_megabytes 3
    # An earlier report can lack the second program.
    wait_until is_in_use "$KV_STORE" 3
    write_megabytes 8
    fails kv stat cache/closed
    wait_until is_evicted_by_write cache/unused/f
    wait_until is_evicted_by_write cache/cwd/f
    wait_until is_evicted_by_write cache/unused
    write_until_evicted units/unused

    is "" kv ls cache/cwd
    is first kv get units/cwd/f
    echo second >>"/proc/${PROGRAMS[1]}/fd/4"
    is $'first\nsecond' kv get cache/written
    echo new >"/proc/${PROGRAMS[1]}/cwd/g"
    is new kv get cache/cwd/g
}

@test "a file open for writing and an emptied working directory survive while the cache is overwritten twice" {
    start_server --maxmemory 4M --maxmemory-policy allkeys-lru
    mount_kvfs "$KV_STORE" "$M"
    expect_open_inodes_survive
}

@test "inodes in use survive in an embedded store, and are evicted once their programs have exited" {
    is_long
    export KV_STORE=$T/data
    mount_kvfs "$KV_STORE" "$M" -o maxmemory=4mb,maxmemory-policy=allkeys-lru
    expect_open_inodes_survive
    end_programs
    wait_until is_in_use "$KV_STORE" 0
    write_megabytes 16
    for key in cache/cwd/g cache/written units/cwd; do fails kv stat $key; done
    wait_until is_evicted_by_write cache/cwd
}

@test "the emptied directory of a subdirectory mount survives" {
    is_long
    start_server --listen 127.0.0.1:0 --maxmemory 4M --maxmemory-policy allkeys-lru
    kv mset cache/mounted/f v cache/unused/f v
    mount_kvfs "$KV_STORE" "$M"
    mount_kvfs "$(tcp_address)/cache/mounted" "$T/sub"
    wait_until has_reports
    write_megabytes 12
    write_until_evicted cache/unused
    is "" ls "$T/sub"
    echo new >"$T/sub/g"
    is new kv get cache/mounted/g
}
