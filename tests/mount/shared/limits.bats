#!/usr/bin/env bats
# Directories with a limit, under every way of writing (docs/operating/cache.md).

load ../../lib/common
load ../../lib/expect
load ../../lib/limits
load ../../lib/redis

# start_store [ARGUMENT...]: starts a server with the limited directory `app`, and mounts it at $A.
start_store() {
    A=$T/a B=$T/b
    start_server --maxmemory 16M "$@"
    limit_directory app
    kv set sessions/ann 1
    mount_kvfs "$KV_STORE" "$A"
    printf %s "$VALUE" >"$T/value"
}

# Each of these adds one VALUE to `app` under the given name. The Redis commands print their errors and exit with 0.
MOUNT_WRITERS=(by_write by_writeback by_append by_cp by_mv by_mv_of_directory by_ln)
KV_WRITERS=(by_kv_set by_kv_mset by_kv_mv by_kv_ln by_kv_import)
REDIS_WRITERS=(by_set by_mset by_script by_transaction by_copy by_rename)

stage() { kv set "staged/$1" "$VALUE" >/dev/null; }

by_write() { dd if="$T/value" of="$A/app/$1" bs=16k status=none; }
by_writeback() { dd if="$T/value" of="$B/app/$1" bs=16k status=none; }
by_append() { dd if="$T/value" of="$A/app/$1" bs=16k oflag=append conv=notrunc status=none; }
by_cp() { cp "$A/source" "$A/app/$1"; }
by_mv() { stage "$1" && mv "$A/staged/$1" "$A/app/$1"; }
by_mv_of_directory() { stage "$1/file" && mv "$A/staged/$1" "$A/app/$1"; }
by_ln() { stage "$1" && ln "$A/staged/$1" "$A/app/$1" && rm "$A/staged/$1"; }
by_kv_set() { kv set "app/$1" "$VALUE"; }
by_kv_mset() { kv mset "app/$1" "$VALUE" sessions/bob 1; }
by_kv_mv() { stage "$1" && kv mv "staged/$1" "app/$1"; }
by_kv_ln() { stage "$1" && kv ln "staged/$1" "app/$1" && kv rm "staged/$1"; }
by_kv_import() { kv import -q "$T/tree" "app/$1"; }
by_set() { rcli set "app/$1" "$VALUE"; }
by_mset() { rcli mset "app/$1" "$VALUE" sessions/bob 1; }
by_script() { rcli eval 'return redis.call("set", KEYS[1], ARGV[1])' 1 "app/$1" "$VALUE"; }
by_transaction() { printf '%s\n' multi "set app/$1 $VALUE" exec | rcli; }
by_copy() { rcli copy source "app/$1"; }
by_rename() { stage "$1" && rcli rename "staged/$1" "app/$1"; }

prepare_writers() {
    mount_kvfs "$KV_STORE" "$B" -o writeback
    use_redis_at "$T/s.sock"
    kv set source "$VALUE"
    mkdir "$T/tree"
    cp "$T/value" "$T/tree"
}

@test "every way of writing evicts within the limit, and nowhere else" {
    start_store --maxmemory-policy allkeys-lru
    prepare_writers
    set_values app/ 10
    for writer in "${MOUNT_WRITERS[@]}" "${KV_WRITERS[@]}" "${REDIS_WRITERS[@]}"; do
        echo "$writer"
        for number in 1 2 3 4; do "$writer" "$writer-$number"; done
        has_keys "app/$writer-4" 1 1
        has_keys app 7 10
    done
    is 2 kv exists sessions/ann source
    exits 0 '^ *1M$' df -BM --output=size "$A/app"
}

@test "without eviction, every way of writing fails at the limit, and deletes work" {
    start_store
    prepare_writers
    set_values app/ 10
    for writer in "${MOUNT_WRITERS[@]}" "${KV_WRITERS[@]}" "${REDIS_WRITERS[@]}"; do
        echo "$writer"
        if [[ " ${REDIS_WRITERS[*]} " == *" $writer "* ]]; then
            "$writer" "$writer" | grep 'OOM '
        else
            fails "$writer" "$writer" 2>"$T/error"
            grep -E 'Disk quota exceeded|limit' "$T/error"
        fi
        [ "$(find "$A/app" -type f -printf '%s\n' | jq -s add)" -le $((1 << 20)) ]
        rm -rf "$A/app/$writer"
        has_keys app 10 10
    done
    wait_until grep -E 'app.*limit|limit.*app' "$T/server.log"
    kv set elsewhere "$VALUE"
    mv "$A/app/1" "$A/app/renamed"
    mv "$A/app/2" "$A/moved-out"
    rm "$A/app/3"
    by_write first
    by_writeback second
}

@test "nested limits both hold, and a lower limit shrinks the directory without a write" {
    start_store --maxmemory-policy allkeys-lru
    limit_directory app/inner
    setfattr -n user.kv.limit -v 2mb "$A/app"
    set_values app/outer 5
    evicts_at_limit app/inner
    is 5 kv exists app/outer{1..5}
    set_values app/more 25
    has_keys app 16 20
    kv policy --limit 1mb app
    wait_until has_keys app 7 10
    setfattr -x user.kv.limit "$A/app"
    set_values app/unlimited 12
    has_keys app 19 22
}

@test "a file that outgrows the limit fails, and evicts less than half of the directory" {
    start_store --maxmemory-policy allkeys-lru
    set_values app/ 10
    exits 1 'Disk quota exceeded' dd if=/dev/zero of="$A/app/huge" bs=16k count=100
    rm "$A/app/huge"
    has_keys app 5 10
}

@test "a user with write permission cannot change, remove or move a limit" {
    export KV_PASSWORD=secret
    echo secret >"$T/password"
    echo "alice $(openssl passwd -6 secret) write=/" >"$T/users"
    start_store --maxmemory-policy allkeys-lru --password-file "$T/password" --users-file "$T/users"
    mount_kvfs "$KV_STORE" "$B" -o user=alice
    for limit in 2mb inherit; do exits 4 admin kv --user alice policy --limit $limit app; done
    exits 4 admin kv --user alice policy --limit 1mb sessions
    exits 4 admin kv --user alice mv app old
    mkdir "$B/empty"
    exits 1 'Permission denied' setfattr -n user.kv.limit -v 2mb "$B/app"
    exits 1 'Permission denied' setfattr -x user.kv.limit "$B/app"
    exits 1 'Permission denied' rmdir "$B/app"
    exits 1 'Permission denied' mv -T "$B/empty" "$B/app"
    KV_USER=alice evicts_at_limit app
    rm "$B"/app/*
    rmdir "$A/app"
}

@test "a limit survives a crash, a snapshot and a dump" {
    local arguments=(--maxmemory-policy allkeys-lfu --dir "$T/data")
    start_server "${arguments[@]}"
    limit_directory app
    set_values app/ 10
    kill_server
    start_server "${arguments[@]}"
    evicts_at_limit app
    kv snapshot --wait
    stop_server
    start_server "${arguments[@]}"
    evicts_at_limit app
    kv dump -q "$T/dump"
    stop_server
    start_server --maxmemory-policy allkeys-lfu
    kv load -q "$T/dump"
    has_keys app 7 10
    evicts_at_limit app
}

@test "kv load fails if the dump does not fit into a limit" {
    start_server
    set_values app/ 14
    kv dump -q "$T/dump"
    kv rm -r app
    limit_directory app
    exits 4 limit kv load -q --merge "$T/dump"
    has_keys app 1 10
    kv config set maxmemory-policy allkeys-lru
    exits 4 evicted kv load -q --merge "$T/dump"
    has_keys app 7 10
}

@test "an embedded store enforces a limit, also after a remount" {
    mount_kvfs "$T/data" "$T/mnt" -o maxmemory-policy=allkeys-lru
    export KV_STORE=$T/data
    limit_directory app
    for number in {1..20}; do printf %s "$VALUE" >"$T/mnt/app/$number"; done
    has_keys app 7 10
    is "$(kv ls app)" env LC_ALL=C ls "$T/mnt/app"
    umount_kvfs "$T/mnt"
    mount_kvfs "$T/data" "$T/mnt"
    exits 1 'Disk quota exceeded' dd if=/dev/zero of="$T/mnt/app/new" bs=100000 count=4
}
