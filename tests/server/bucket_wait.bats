#!/usr/bin/env bats
# What clients see while a fetch from the bucket hangs. The rules of the order are tested in
# tests/unit/server/test_bucket_wait.c.

load ../lib/common
load ../lib/expect
load ../lib/bucket
load ../lib/shard
load ../lib/proxy
load ../lib/redis

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# Creates the keys hot and cold. A fetch of cold hangs until end_fetch, because a FIFO replaces its object.
add_hanging_file() {
    head -c 10000 /dev/zero | tr '\0' c >"$T/cold"
    kv set cold <"$T/cold"
    make_cold
    kv set hot value
    OBJECT=$(find "$T/bucket" -type f -size 10000c)
    rm "$OBJECT"
    mkfifo "$OBJECT"
}

end_fetch() { timeout 20 cp "$T/cold" "$OBJECT"; }

# Expects that a cold read through the proxy p delays its client's next command, but no other client.
check_proxy() {
    local fd line
    use_redis_at "$(address_of p)"
    exec {fd}<>"/dev/tcp/$REDIS_HOST/$REDIS_PORT"
    printf 'GETRANGE cold 0 3\r\nGET later\r\n' >&"$fd"
    wait_until bucket_field_is waiting_requests 2

    is value on p get hot
    is OK rcli set later new
    bucket_field_is waiting_requests 2

    end_fetch
    for line in \$4 cccc \$3 new; do
        read -r -t 20 -u "$fd"
        [ "$REPLY" = "$line"$'\r' ]
    done
    exec {fd}>&-
}

@test "behind a proxy, a cold read delays only its own client" {
    start_bucket_server
    add_hanging_file
    start_proxy p "$KV_STORE"
    check_proxy
}

@test "a proxy learns of a bucket that its node gains while they are connected" {
    start_cache_server --listen 127.0.0.1:0
    start_proxy p "$(tcp_address | sed 's/^kv/kv+hash/')"
    on p set hot value
    kv config set bucket "$T/bucket" max-size 256mb
    add_hanging_file
    is value on p get hot
    check_proxy
}

@test "a client that gives up during a fetch leaves no request, and the node still stops" {
    start_bucket_server
    add_hanging_file
    kv get cold >/dev/null 2>&1 3>&- &
    local reader=$!
    wait_until bucket_field_is waiting_requests 1
    kill -KILL $reader
    wait_until bucket_field_is waiting_requests 0

    kv get cold >/dev/null 2>&1 3>&- &
    reader=$!
    wait_until bucket_field_is waiting_requests 1
    stop_server
    kill -KILL $reader || true
}

@test "a mount without leases continues during a fetch" {
    start_bucket_server
    add_hanging_file
    mount_kvfs "$KV_STORE" "$T/mnt" -o replica
    cmp "$T/cold" "$T/mnt/cold" 3>&- &
    local reader=$!
    wait_until bucket_field_reaches waiting_requests 1

    is value timeout 20 cat "$T/mnt/hot"
    end_fetch
    wait $reader
}
