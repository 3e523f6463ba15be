#!/usr/bin/env bats
# A new mount reads a tree of small files with few requests (docs/reference/filesystem.md#trees-of-small-files).

load ../../lib/common
load ../../lib/expect
load ../../released/release

FILES=340 DIRS=85

setup() {
    setup_kvfs
    M=$T/mnt
}

# store_tree KEY: the same tree is at $T/tree. Its files are too large to come with a lookup.
store_tree() {
    [ -d "$T/tree" ] || python3 "$BATS_TEST_DIRNAME/trees.py" make "$T/tree" $FILES 6000
    kv import "$T/tree" "$1"
}

# mount_stat NAME: `requests.total` counts the requests for which a program has waited.
mount_stat() { sed -n "s/^$1: //p" "$M/.kvfs/stats"; }

# at_most LIMIT COMMAND...: the command prints a number up to LIMIT.
at_most() {
    local number
    number=$("${@:2}")
    echo "${*:2}: $number"
    [ "$number" -le "$1" ]
}

@test "cp -r and tar c of a cold tree wait for few requests" {
    start_server "${LONG_LEASES[@]}"
    store_tree top/one
    store_tree top/two
    mount_kvfs "$KV_STORE" "$M"
    cp -r "$M/top/one" "$T/copy"
    diff -r "$T/tree" "$T/copy"
    at_most $DIRS mount_stat requests.total
    tar c -C "$M/top" two | tar x -C "$T"
    diff -r "$T/tree" "$T/two"
    at_most $((2 * DIRS)) mount_stat requests.total
}

@test "find fetches no contents" {
    start_server "${LONG_LEASES[@]}"
    store_tree tree
    mount_kvfs "$KV_STORE" "$M"
    [ "$(find "$M/tree" -type f -size +1 | wc -l)" -eq $FILES ]
    at_most 0 mount_stat data.fetched
    at_most $((DIRS / 2)) mount_stat requests.total
}

evicted_keys() { kv --json info keyspace | jq .keyspace.evicted; }

has_fetched() { [ "$(mount_stat data.fetched)" -ge "$1" ]; }

@test "eviction does not count a prefetched file as used" {
    local i
    start_server "${LONG_LEASES[@]}" --maxmemory 8M --maxmemory-policy allkeys-lru
    store_tree old
    store_tree new
    mount_kvfs "$KV_STORE" "$M"
    cat "$M"/old/{.,d0,d1,d2,d3}/f? "$M"/old/d0/d?/f? >/dev/null
    wait_until has_fetched $((FILES * 3 / 4))
    head -c 100000 /dev/zero >"$T/big"
    for ((i = 0; $(evicted_keys) < FILES / 2; i++)); do kv set "filler/$i" <"$T/big"; done
    [ "$(find "$M/new" -type f | wc -l)" -ge $((FILES * 7 / 8)) ]
}

@test "a user with some prefixes prefetches only those" {
    echo secret >"$T/password"
    echo "alice $(openssl passwd -6 secret) read=teams/blue" >"$T/users"
    start_server "${LONG_LEASES[@]}" --listen 127.0.0.1:0 --password-file "$T/password" --users-file "$T/users"
    export KV_PASSWORD=secret
    store_tree teams/blue
    store_tree teams/red
    mount_kvfs "$KV_STORE" "$M" -o "user=alice,password-file=$T/password"
    cp -r "$M/teams" "$T/copy"
    is blue ls "$T/copy"
    diff -r "$T/tree" "$T/copy/blue"
    at_most $DIRS mount_stat requests.total
    at_most $FILES mount_stat data.fetched
    exits 1 'Permission denied' cat "$M/teams/red/f0"
}

@test "a mount reads a tree from a node of the previous release" {
    find_release $PREVIOUS_RELEASE --mount
    KV_BIN=$OLD_BIN start_server
    store_tree tree
    mount_kvfs "$KV_STORE" "$M"
    diff -r "$T/tree" "$M/tree"
}

@test "a mount of the previous release reads a tree" {
    find_release $PREVIOUS_RELEASE --mount
    start_server
    store_tree tree
    KV_BIN=$OLD_BIN mount_kvfs "$KV_STORE" "$M"
    diff -r "$T/tree" "$M/tree"
}
