#!/usr/bin/env bats
# Dumps of a cache with a bucket, and the other programs that open its data directory.

load ../lib/common
load ../lib/expect
load ../lib/bucket

setup() {
    setup_kvfs
    cd "$T"
    random_file big 1500000
}

start_cold_cache() {
    start_bucket_server
    kv set small value
    kv set big <big
    make_cold
}

@test "a dump has the cold files with their holes, links and attributes, and needs no temporary file" {
    is_long
    mkdir -p tree/dir
    cp big tree/dir/large
    ln tree/dir/large tree/link
    head -c 20000 big >tree/medium
    dd if=big of=tree/sparse bs=64k seek=160 count=2 status=none
    ln -s dir/large tree/symlink
    /usr/bin/python3 -c 'import os; os.setxattr("tree/link", "user.color", b"blue")' || skip 'no extended attributes here'
    start_bucket_server
    kv import -q tree
    kv expire medium 1000
    kv policy dir --limit 8mb
    make_cold
    bucket_field_reaches objects 4

    TMPDIR=$T/missing exits 0 'read one by one' kv dump dump
    stop_server
    start_server
    kv load dump
    kv export out
    diff -r --no-dereference tree out
    [ out/link -ef out/dir/large ]
    [ "$(stat -c %b out/sparse)" -lt 1000 ]
    [ "$(kv ttl medium)" -gt 0 ]
    exits 0 '"8mb"' kv --json policy dir
    is blue /usr/bin/python3 -c 'import os; print(os.getxattr("out/link", "user.color").decode())'
}

@test "a dump fails while a cold file is unreadable, and the nightly dump otherwise succeeds" {
    is_long
    start_cold_cache
    mv bucket away
    exits 4 'dump big: .*the bucket.*EIO' kv dump dump
    [ ! -e dump ]
    DIRECTORY=$T/dumps exits 4 EIO "$KV_TOP/scripts/nightly-dump"

    mv away bucket
    wait_until kv get big >/dev/null
    DIRECTORY=$T/dumps exits 0 'wrote .*Z.dump' "$KV_TOP/scripts/nightly-dump"
}

@test "a dump fails if an entry is removed while it is being read" {
    is_long
    local object dump status=0
    start_bucket_server
    mount_kvfs "$KV_STORE" "$T/mnt"
    mkdir -p mnt/cache/package
    head -c 20000 big >mnt/cache/package/first
    /usr/bin/python3 -c 'import os; os.setxattr("mnt/cache/package", "user.kv.entry", b"1")'
    make_cold
    object=$(bucket_objects)
    mv "$object" object
    mkfifo "$object"

    # Opening the FIFO returns when the node fetches the object.
    kv dump dump 2>err 3>&- &
    dump=$!
    timeout 60 sh -ec 'exec >"$0"; kv rm -r cache/package >&2; cat object' "$object"
    wait $dump || status=$?
    [ $status = 4 ]
    grep 'cache/package: the entry was removed' err
}

has_fewer_files_than() { [ "$(kv ls | wc -l)" -lt "$1" ]; }

@test "a dump does not count as a use of the files" {
    is_long
    local name
    start_bucket_server
    for name in a{1..5} b{1..30}; do kv set "$name" <big; done
    for name in a{1..5}; do kv get "$name" >/dev/null; done
    kv dump -q /dev/null

    kv config set max-size 30mb
    wait_until has_fewer_files_than 22
    for name in a{1..5}; do kv exists "$name"; done
}

@test "no program shows a cold file of a stopped cache as zeros" {
    is_long
    start_cold_cache
    stop_server
    exits 0 'refer to 2 objects in a bucket' kv check data
    exits 3 'no kvfs or kvcored serves' kv -s "$T/data" dump dump
    exits 1 'has files in a bucket' kvcored --dir data --unix s.sock
    exits 0 'never start both' kv check --repair repaired data

    needs_mount
    mkdir mnt
    fails kvfs data mnt 2>err
    grep 'has files in a bucket' err
    exits 2 'only kvcored' kvfs other mnt -o bucket="$T/bucket",max-size=1gb
    mount_kvfs data "$T/mnt" -o at=-0s
    grep 'in a bucket at that time' kvfs.log
    is value cat mnt/small
    exits 1 'Input/output error' cat mnt/big
    umount_kvfs "$T/mnt"

    start_bucket_server --dir "$T/repaired"
    kv get big | cmp - big
}

@test "a running cache accepts only a bucket that it can use" {
    start_cache_server
    exits 4 'needs an absolute path' kv config set bucket bucket max-size 1gb
    exits 4 'Not a directory' kv config set bucket "$T/big/bucket" max-size 1gb
    kv config set bucket "$T/bucket" max-size 1gb
    wait_until bucket_field_is state ok
}

@test "a bucket needs its parent, and a max-size with a unit" {
    local cache=(--dir "$T/new/data" --maxmemory-policy allkeys-lru --check-config)
    exits 1 'parent does not exist' kvcored "${cache[@]}" --bucket "$T/missing/bucket" --max-size 1gb
    exits 0 'is valid' kvcored "${cache[@]}" --bucket "$T/new/data/bucket" --max-size 1gb
    exits 1 'at least 1mb' kvcored "${cache[@]}" --bucket "$T/bucket" --max-size 200
    start_cache_server
    exits 4 'parent does not exist' kv config set --save bucket "$T/missing/bucket" max-size 1gb
}

@test "a saved max-size completes the option --bucket" {
    is_long
    start_cache_server
    kv config set --save bucket "$T/bucket" max-size 256mb
    stop_server
    exits 0 'is valid' kvcored --dir data --maxmemory-policy allkeys-lru --bucket "$T/moved" --check-config
    start_cache_server --bucket "$T/moved"
    kv config reload
    bucket_field_is max_size_bytes $((256 << 20))
}

@test "a lower maxmemory gives no warning if the files move to the bucket" {
    is_long
    start_bucket_server --maxmemory 64mb
    for i in {1..8}; do kv set "f$i" <big; done
    kv config set maxmemory 4mb 2>err
    fails grep evicts err
}

@test "a saved bucket survives a reload and an import, and excludes a store that does not evict" {
    is_long
    start_server --dir "$T/data"
    kv config set --save maxmemory 16mb maxmemory-policy allkeys-lru bucket "$T/bucket" max-size 256mb
    kv set big <big
    make_cold
    kv config reload
    exits 4 'only a cache' kv config set --save maxmemory-policy noeviction
    exits 4 'only a cache' kv config reset maxmemory-policy
    kv config export >saved
    stop_server

    start_server --dir "$T/other"
    kv config import <saved
    bucket_field_is max_size_bytes $((256 << 20))
    stop_server

    start_server --dir "$T/data"
    kv get big | cmp - big
}

@test "a copy that starts with the stopped original's bucket deletes nothing there" {
    is_long
    start_bucket_server
    kv set big <big
    make_cold
    stop_server
    cp -a data data2
    cp -a bucket bucket2
    start_bucket_server --dir "$T/data2" --bucket "$T/bucket2" --restored=yes
    wait_until bucket_field_is state ok
    stop_server

    start_bucket_server --dir "$T/data2"
    kv rm big
    wait_until bucket_field_reaches checks 3
    [[ $(bucket_field error) == *'belongs to a copy of this store'* ]]
    stop_server

    start_bucket_server
    kv get big | cmp - big
}
