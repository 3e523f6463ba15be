#!/usr/bin/env bats
# Release 0.5.0, which has no buckets, and a cache that has one.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/bucket
load release

setup() {
    is_long
    setup_nodes
    find_release daaddcf4
    cd "$T"
    random_file big 1500000
}

teardown() { teardown_nodes; }

has_big() { kv get big | cmp - big; }

@test "the data of 0.5.0 gains a bucket, and opens there again only without objects" {
    local old_node=("$OLD_BIN/kvcored" --dir data --unix s.sock)
    KV_BIN=$OLD_BIN start_cache_server
    kv set big <big
    stop_server

    # An unused bucket changes no format.
    start_bucket_server
    kv snapshot --wait
    stop_server
    KV_BIN=$OLD_BIN start_cache_server
    has_big
    stop_server

    start_bucket_server
    make_cold
    stop_server
    exits 1 'newer' "${old_node[@]}"
    fails grep -i 'damaged\|repair' last.out
    exits 4 'newer' "$OLD_BIN/kv" check data

    start_bucket_server
    has_big
    kv config set max-size 16mb
    wait_until bucket_field_is objects 0
    wait_until bucket_has_no_garbage
    kv snapshot --wait
    stop_server
    start_cache_server
    stop_server
    KV_BIN=$OLD_BIN start_cache_server
    has_big
}

@test "the kv, the proxy and the mount of 0.5.0 read cold files" {
    local proxy name
    start_bucket_server --listen 127.0.0.1:0
    for name in by-kv by-proxy by-mount; do kv set $name <big; done
    make_cold
    "$OLD_BIN/kv" get by-kv | cmp - big

    "$OLD_BIN/kvproxy" --unix "$T/proxy.sock" "$(tcp_address)" >proxy.log 2>&1 3>&- &
    proxy=$!
    wait_until test -S proxy.sock
    kv -s "kv+unix://$T/proxy.sock" get by-proxy | cmp - big

    KV_BIN=$OLD_BIN mount_kvfs "$KV_STORE" "$T/mnt"
    cmp mnt/by-mount big

    exits 0 'proxy is too old' kv -s "kv+unix://$T/proxy.sock" dump new.dump
    exits 0 'not a point-in-time copy' "$OLD_BIN/kv" dump old.dump
    kill $proxy
    wait $proxy
    "$OLD_BIN/kv" load --check new.dump
    kv load --replace old.dump
    kv get by-kv | cmp - big
}

@test "a replica of 0.5.0 delays the first upload, and cannot follow or start after it" {
    local i cache=(--maxmemory 16mb --maxmemory-policy allkeys-lru) bucket=(--bucket "$T/bucket" --max-size 256mb)
    start_node a "${cache[@]}" "${bucket[@]}"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    KV_BIN=$OLD_BIN start_node b "${cache[@]}" --replica-of "$(address_of a)"
    wait_until in_sync a b
    kv set big <big
    for i in {1..7}; do kv set "filler$i" <big; done
    wait_until exits 0 "release of the replica $(address_of b) does not support" kv info bucket
    [ -z "$(bucket_objects)" ]
    exits 0 "$(address_of b) .*is too old for a bucket" kv top -n 2 -i 100ms

    stop_node b
    start_node b "${cache[@]}" "${bucket[@]}"
    wait_until bucket_field_is state ok
    make_cold

    KV_BIN=$OLD_BIN start_node c "${cache[@]}" --replica-of "$(address_of a)"
    wait_until grep 'keeps files in a bucket.*upgrade the replica' c.log

    wait_until exits 0 'objects:[1-9]' on b info --node bucket
    kill_node b
    exits 1 'newer' "$OLD_BIN/kvcored" --dir b --unix b.sock
    fails grep -i 'damaged\|repair' last.out
}

@test "a replica returns to 0.5.0 after each member has written a snapshot and restarted without the bucket" {
    local cache=(--maxmemory 16mb --maxmemory-policy allkeys-lru) bucket=(--bucket "$T/bucket" --max-size 256mb)
    start_node a "${cache[@]}" "${bucket[@]}"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    start_node b "${cache[@]}" "${bucket[@]}" --replica-of "$(address_of a)"
    wait_until in_sync a b
    kv set big <big
    make_cold

    kv config set max-size 16mb
    wait_until bucket_field_is objects 0
    wait_until exits 0 'objects:0' on b info --node bucket
    on b snapshot --wait
    stop_node b
    start_node b "${cache[@]}"
    wait_until in_sync a b

    # A primary that stops hands over to its replica.
    on a snapshot --wait
    stop_node a
    start_node a "${cache[@]}"
    wait_until in_sync b a

    stop_node a
    KV_BIN=$OLD_BIN start_node a "${cache[@]}"
    wait_until in_sync b a
    stop_node b
    wait_until has_big
}

@test "the kv of 0.5.0 cannot move cold files to a second shard" {
    start_node a --maxmemory 16mb --maxmemory-policy allkeys-lru --bucket "$T/bucket" --max-size 256mb
    start_node b
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    kv set big <big
    make_cold
    exits 4 'the source has a bucket' "$OLD_BIN/kv" cluster create "$(address_of a)" "$(address_of b)"
    has_big
}

@test "kv setup of 0.5.0 rejects the file of a server with a bucket" {
    kv setup init --cache 1gb --bucket /srv/kvfs --max-size 10gb a
    exits 4 'from a newer release' "$OLD_BIN/kv" setup renew
    is 3 jq .format kvfs-setup/a.server
    is 1 jq .format kvfs-setup/client
}
