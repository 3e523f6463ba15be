#!/usr/bin/env bats
# kv du with real servers. tests/unit/store/test_du.c covers the paging.
# shellcheck disable=SC2155

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/proxy

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# fill PREFIX COUNT: writes the keys PREFIX1 to PREFIXCOUNT.
fill() { seq "$2" | sed "s|.*|$1& value|" | xargs -n 2000 kv mset >/dev/null; }

# is_close A B: succeeds if the two numbers differ by at most 3 %.
is_close() { echo "$1 against $2" && (($1 * 100 >= $2 * 97 && $1 * 100 <= $2 * 103)); }

@test "du lists the largest entries first, as text and as JSON" {
    start_node a
    export KV_STORE=kv://$(address_of a)
    kv mset small/a 1 small/b 2 $'odd\e[2J' 3
    head -c 1048576 /dev/zero | kv set large/dir/file
    [ "$(kv du | awk '{ print $(NF - 1), $NF }')" = "KEYS KEY
1 large/
2 small/
1 \$'odd\\033[2J'
4 (total)" ]
    kv du --json -d 2 -n 1 large/ | is_json '[e["key"] for e in v["entries"]] == ["large/dir"] and v["dirs"] == 2'
    kv du --json large/dir/file | is_json 'v["entries"] == [] and 1 << 20 < v["bytes"] < 1060000'
    is_close "$(kv du --json | jq .bytes)" "$(info_field a memory used_bytes)"
    exits 1 ENOENT kv du missing
    exits 2 depth kv du -d 65
}

@test "du covers all shards of a cluster, also through a proxy and on replicas" {
    is_long
    start_cluster 2 1
    start_proxy p "$KV_STORE"
    for n in 1 2; do fill "$(key_of $n)/" $((5000 * n)); done
    expected="[15000,[[\"$(key_of 2)\",10000],[\"$(key_of 1)\",5000]]]"
    counts_are() { [ "$(kv "$@" du --json | jq -c '[.keys, [.entries[] | [.key, .keys]]]')" = "$expected" ]; }
    counts_are
    counts_are -s "kv://$(address_of p)"
    wait_until counts_are --replica
    is_close "$(kv du --json | jq .bytes)" "$(kv --json info memory | jq .memory.used_bytes)"
    key=$(key_of 2)
    move_key "$key" 1
    counts_are
    kv -s "kv://$(address_of p)" du --json "$key" | is_json 'v["keys"] == 10000 and len(v["entries"]) == 20'
}

@test "du covers independent nodes, also through a proxy that ejects them" {
    is_long
    start_node a
    start_node b
    export KV_STORE=$(hash_of a b)
    start_proxy p --eject "$KV_STORE"
    for n in {1..20}; do kv set "dir$n/key" value; done
    kv du --json | is_json 'v["keys"] == 20 and len(v["entries"]) == 20'
    kv -s "kv://$(address_of p)" du --json | is_json 'v["keys"] == 20'
}
