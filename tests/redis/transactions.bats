#!/usr/bin/env bats
# Transactions that are rejected: when a command is queued if possible, and otherwise at EXEC.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/cluster
load ../lib/redis

# `replies` is a script, so that `is` can run it.
setup() {
    setup_nodes
    mkdir -p "$T/bin"
    printf '#!/bin/sh\nexec /usr/bin/python3 -B "%s" "$@"\n' "$BATS_TEST_DIRNAME/summarize.py" >"$T/bin/replies"
    chmod +x "$T/bin/replies"
}

teardown() { teardown_nodes; }

@test "a full node rejects a write when it is queued, but not a read or a delete" {
    start_node a --maxmemory 1M
    use_redis_at "$(address_of a)"
    is 'OK OK QUEUED -OOM QUEUED -OOM -EXECABORT None' \
        replies 'set old LARGE' multi 'set small 1' 'set new LARGE' 'get old' 'append old LARGE' exec 'get small'
    is 'OK QUEUED [1]' replies multi 'eval return(1) 1 new LARGE' exec
    is 'OK QUEUED QUEUED [600000 1]' replies multi 'strlen old' 'del old' exec
}

@test "a node that evicts queues a write that needs an eviction" {
    start_node a --maxmemory 4M --maxmemory-policy allkeys-lru
    use_redis_at "$(address_of a)"
    replies 'set '{1..8}' LARGE'
    is 'OK QUEUED [OK]' replies multi 'set new LARGE' exec
}

@test "an error that only EXEC finds is the reason in EXECABORT, on a node and through a proxy" {
    start_node a --maxmemory 1M
    start_proxy p "kv://$(address_of a)"
    local host writes=(multi 'set a LARGE' 'set b LARGE')
    for host in a p; do
        use_redis_at "$(address_of $host)"
        is 'OK QUEUED QUEUED -EXECABORT:OOM -OOM OK QUEUED QUEUED QUEUED -EXECABORT:OOM 0' \
            replies "${writes[@]}" exec 'mset a LARGE b LARGE' "${writes[@]}" ping exec dbsize
    done
}

@test "a failed log write is no EXECABORT, and later writes are rejected when they are queued" {
    trap '' XFSZ
    start_node a
    use_redis_at "$(address_of a)"
    prlimit --pid "${NODE_PID[a]}" --fsize=1:unlimited
    is 'OK QUEUED -MISCONF' replies multi 'incr a' exec
    is 'OK QUEUED -MISCONF -EXECABORT' replies multi 'get b' 'incr a' exec
    prlimit --pid "${NODE_PID[a]}" --fsize=unlimited
}

@test "a missing permission rejects a command when it is queued, and a symlink to a writable key does not" {
    echo secret >"$T/password"
    echo apple | kv passwd alice read=config write=jobs >"$T/users"
    export KV_PASSWORD=secret
    start_node a --password-file "$T/password" --users-file "$T/users"
    use_redis_at "$(address_of a)"
    on a mkdir config jobs
    on a ln -s ../jobs config/link
    is 'OK OK QUEUED -NOPERM -NOPERM -EXECABORT None' \
        replies 'auth alice apple' multi 'set jobs/a 1' 'set config/a 1' 'get other' exec 'get jobs/a'
    is 'OK OK -NOPERM -EXECABORT' replies 'auth alice apple' multi 'eval return(1) 1 config/a' exec
    is 'OK OK QUEUED QUEUED [0 OK]' \
        replies 'auth alice apple' multi 'copy config/a jobs/a' 'set config/link/b 1' exec
}

@test "a node redirects a queued command, and a proxy rejects one that spans shards" {
    is_long
    start_cluster 2
    local one two
    one=$(key_of 1) two=$(key_of 2)
    use_redis_at "$(address_of n1a)"
    is 'OK QUEUED -MOVED -CROSSSLOT -EXECABORT None' \
        replies multi "set $one 1" "get $two" "mget $one $two" exec "get $one"
    start_proxy p "$KV_STORE"
    use_redis_at "$(address_of p)"
    wait_until info_field_is p proxy shards 2
    is 0 rcli exists "$one" "$two"
    is 'OK QUEUED -CROSSSLOT -EXECABORT' replies multi "set $one 1" "get $two" exec
    is 'OK OK -CROSSSLOT -EXECABORT' replies "watch $one" multi "get $two" exec
    is 'OK -CROSSSLOT -EXECABORT' replies multi dbsize exec
    move_key "$two" 1
    is 'OK QUEUED QUEUED [OK None]' replies multi "set $one 1" "get $two" exec
}

@test "phpredis throws the error of a rejected transaction" {
    is_long
    php -m | grep -qx redis || skip "there is no PHP with Redis support: run scripts/install long"
    start_node a --maxmemory 1M
    use_redis_at "$(address_of a)"
    exits 0 '^OOM ' php "$BATS_TEST_DIRNAME/transaction.php" 2000000
}
