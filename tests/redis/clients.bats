#!/usr/bin/env bats
# Real Redis clients, unchanged and with their default settings, on a node, with sentinels, on a cluster and through
# kvproxy. Each test also looks at the data with kv or through a mount. The applications are in tests/redis/clients.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/cluster
load ../lib/proxy
load ../lib/redis

setup() {
    setup_nodes
    CLIENTS=$BATS_TEST_DIRNAME/clients
}

teardown() {
    umount_all
    teardown_nodes
}

start_one_node() {
    start_node a "$@"
    ADDRESS=$(address_of a)
    export KV_STORE=kv://$ADDRESS
    use_redis_at "$ADDRESS"
}

start_with_sentinels() {
    setup_sentinel_addresses
    tolerate_stalls 20s
    # On a busy machine, the default could report a healthy replica as down.
    start_monitored_shard 'down-after = 10s'
    export KV_STORE=$SENTINEL_STORE
}

# run_application FILE ARGUMENT...: runs one of the applications that read from-kv and write below app.
run_application() {
    local interpreter=/usr/bin/python3
    [[ $1 == *.py ]] || interpreter=node
    echo "running $*"
    kv set from-kv hello
    timeout 60 "$interpreter" "$CLIENTS/$1" "${@:2}"
    is 'hello world' kv get app/greeting
    is 42 kv get app/visits
    # The directories of the deleted keys are gone too.
    is $'app\nfrom-kv' kv ls
    kv rm -r app
}

# run_libraries MODE ADDRESSES: runs the applications of the current libraries, which use RESP3 or can.
run_libraries() {
    fetch_clients python
    run_application redis_py.py "$@" 3
    fetch_clients node
    run_application ioredis.js "$@"
    run_application node_redis.js "$@"
}

@test "redis-cli sets and gets keys, and --pipe, --scan and --bigkeys work" {
    start_one_node
    is OK rcli set a/b hello
    is hello kv get a/b
    kv set a/c 41
    is 42 rcli -3 incr a/c
    seq 1000 | sed 's/.*/SET item:& &\r/' | rcli --pipe | grep -qx 'errors: 0, replies: 1000'
    is 1000 kv get item:1000
    [ "$(rcli --scan | sort)" = "$(printf '%s\n' a/b a/c item:{1..1000} | sort)" ]
    [ "$(rcli --scan --pattern 'a/*' | sort)" = $'a/b\na/c' ]
    head -c 100000 /dev/zero | rcli -x set a/large
    exits 0 'Biggest string found .*a/large.* has 100000 bytes' rcli --bigkeys
    grep -q '^1003 strings' "$T/last.out"
    exits 0 'Biggest string found .*a/large' rcli --memkeys
}

@test "redis-py uses a node" {
    start_one_node
    run_application redis_py.py plain "$ADDRESS"
}

@test "redis-py finds the primary and the replicas through the sentinels" {
    start_with_sentinels
    run_application redis_py.py sentinel "$SENTINELS"
}

@test "redis-py uses a cluster" {
    start_cluster 2
    run_application redis_py.py cluster "$(address_of n1a)"
}

@test "ioredis, node-redis and redis-py with RESP3 use a node" {
    is_long
    start_one_node
    run_libraries plain "$ADDRESS"
}

@test "ioredis, node-redis and redis-py with RESP3 use the sentinels" {
    is_long
    start_with_sentinels
    run_libraries sentinel "$SENTINELS"
}

@test "ioredis, node-redis and redis-py with RESP3 use a cluster, directly and through kvproxy" {
    is_long
    start_cluster 3
    run_libraries cluster "$(address_of n1a)"
    start_proxy p "$KV_STORE"
    run_libraries plain "$(address_of p)"
    run_libraries cluster "$(address_of p)"
}

@test "Django caches values, pages and sessions, and clears only a database of its own" {
    is_long
    fetch_clients python
    start_one_node
    mount_kvfs "$KV_STORE" "$T/mnt"
    mkdir "$T/mnt/@db1"
    echo 41 >"$T/mnt/@db1/:1:visits"
    /usr/bin/python3 "$CLIENTS/django_site.py" fill "redis://$ADDRESS/1"
    file_is "$T/mnt/@db1/:1:visits" 42
    grep -q 'for perfectionists' "$T/mnt/@db1/:1:motto"
    grep -q 'the cached page' "$T/mnt/@db1/"*cache_page*Europe/Berlin
    grep -q count "$T/mnt/@db1/"*sessions*

    echo kept >"$T/mnt/file"
    /usr/bin/python3 "$CLIENTS/django_site.py" clear "redis://$ADDRESS/1"
    is "$T/mnt/file" find "$T/mnt" -type f
    exits 1 redis-allow-flush /usr/bin/python3 "$CLIENTS/django_site.py" clear "redis://$ADDRESS"
    file_is "$T/mnt/file" kept
}

@test "ccache gets a hit from its Redis storage, and a miss after rm on a mount" {
    is_long
    ccache --version | grep -q redis-storage || skip "this ccache has no Redis storage"
    start_one_node
    mount_kvfs "$KV_STORE" "$T/mnt"
    cd "$T"
    echo 'int main(void) { return 42; }' >main.c
    # compile HOST: each host has its own local cache. ccache's default timeouts are too short for a busy machine.
    compile() {
        CCACHE_DIR=$T/$1 CCACHE_REMOTE_STORAGE="redis://$ADDRESS|connect-timeout=20000" ccache cc -c main.c -o "$1.o"
        CCACHE_DIR=$T/$1 ccache --print-stats >stats
        grep -qP '^remote_storage_error\t0' stats
    }
    compile first
    grep -qP '^cache_miss\t1' stats
    compile second
    grep -qP '^direct_cache_hit\t1' stats
    cmp first.o second.o
    rm mnt/ccache:*
    compile third
    grep -qP '^cache_miss\t1' stats
}

@test "PHP keeps its sessions in a store with a password" {
    is_long
    php -m | grep -qx redis || skip "there is no PHP with Redis support: run scripts/install long"
    (umask 077 && echo secret >"$T/password")
    export KV_PASSWORD=secret
    start_one_node --password-file "$T/password"
    mount_kvfs "$KV_STORE" "$T/mnt" -o "password-file=$T/password"
    local request=(php "$CLIENTS/session.php" "tcp://$ADDRESS?auth=secret&prefix=sessions/" abc123)
    is 1 "${request[@]}" visit
    is 2 "${request[@]}" visit
    file_is "$T/mnt/sessions/abc123" 'visits|i:2;'
    [ "$(REDISCLI_AUTH=secret rcli ttl sessions/abc123)" -gt 0 ]
    printf 'visits|i:41;' >"$T/mnt/sessions/abc123"
    is 42 "${request[@]}" logout
    [ ! -e "$T/mnt/sessions/abc123" ]
    wait_until test ! -e "$T/mnt/sessions"
}

@test "a mount beside a Redis writer never reads stale data" {
    is_long
    start_one_node
    mount_kvfs "$KV_STORE" "$T/mnt"
    timeout 120 /usr/bin/python3 "$CLIENTS/beside_mount.py" "$ADDRESS" "$T/mnt" 20
}

@test "kv watch reports the writes of a Redis client" {
    is_long
    start_one_node
    kv mkdir w
    local since
    since=$(kv watch --index w)
    kv watch --since "$since" w >"$T/events" 3>&- &
    local watcher=$!
    # reported EVENT: succeeds if that is the watcher's last line.
    reported() { [[ $(tail -n 1 "$T/events") == *" $1" ]]; }
    rcli set w/a 1
    wait_until reported 'create w/a'
    rcli incr w/a
    wait_until reported 'change w/a'
    rcli rename w/a w/b
    wait_until reported 'rename w/a -> w/b'
    printf '%s\n' multi 'set w/c 1' 'del w/b' exec | rcli
    wait_until reported 'remove w/b'
    grep -q ' create w/c$' "$T/events"
    rcli pexpire w/c 1
    wait_until reported 'expire w/c'
    kill $watcher
    wait $watcher || true
}

@test "the README's example works on an embedded store" {
    is_long
    cd "$T"
    mount_kvfs "$T/data" "$T/mnt"
    kv -s data set a/b 42
    is $'OK\nann43' bash -ec "$(grep -A 2 -m 1 '^    redis-cli' "$KV_TOP/README.md")"
}
