#!/usr/bin/env bats
# Shards that are unevenly full: the warning of `kv cluster check`, `kv cluster rebalance --by memory`, and df.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/proxy

setup() {
    setup_nodes
    M=$T/mnt
}

teardown() {
    local pid
    for pid in "${NODE_PID[@]}"; do kill -CONT "$pid"; done
    umount_all
    teardown_nodes
}

# fill DIR COUNT [PREFIX]: writes values of 4 kB.
fill() {
    awk -v n="$2" -v prefix="${3:-k}" 'BEGIN { for (i = 0; i < n; i++) printf "%s%d x%4000sx\n", prefix, i, "" }' |
        kv import -q --lines -- - "$1"
}

# start_sized MIB...: starts a cluster whose shards have these memory limits.
start_sized() {
    local shard
    for ((shard = 1; shard <= $#; shard++)); do start_shard "$shard" 0 --maxmemory "${!shard}mb" || return 1; done
    # shellcheck disable=SC2046
    kv cluster create --quiet $(cat "$T"/n?a.address)
    KV_STORE=kv://$(address_of n1a)
    export KV_STORE
}

warns_of() { kv cluster check >"$T/check.out" && grep -qF -- "$1" "$T/check.out"; }

is_balanced() { kv cluster check >"$T/check.out" && ! grep -q 'fuller\|unevenly' "$T/check.out"; }

holds() { [ "$(on "$1" --json info --node keyspace | jq .keyspace.nodes)" -ge "$2" ]; }

# df_mib COLUMN PATH
df_mib() { df -BM --output="$1" "$2" | tail -n 1 | tr -d ' M'; }

has_size() { [ "$(df_mib size "$2")" -eq "$1" ]; }

@test "check names the directory that fills one shard of a cache, and its command spreads it" {
    is_long
    start_cluster 3 0 --maxmemory 8mb --maxmemory-policy allkeys-lru
    fill "data/it's a cache" 20
    is_balanced
    for batch in {1..10}; do fill "data/it's a cache" 300 "$batch."; done
    wait_until warns_of "shard $(shard_of data) is far fuller"
    warns_of "\`kv cluster spread 'data/it'\\''s a cache'\`"
    run kv cluster rebalance --by memory
    [[ $status == 0 && $output == *"stays above its fair share"*"kv cluster spread 'data/it'"* ]]
    eval "$(sed -n 's/.*fuller.*`\(kv cluster spread .*\)`.*/\1/p' "$T/check.out")"
    wait_until is_balanced
    is "nothing to do" kv cluster rebalance --by memory
    head -c 5000000 /dev/zero | kv set disk/image
    wait_until warns_of "the file 'disk/image' holds"
}

@test "rebalance --by memory fills shards of different sizes equally, and keeps hard links together" {
    is_long
    start_sized 16 16 48
    mount_kvfs "$KV_STORE" "$M"
    mapfile -t names < <(kv cluster locate d{1..99} | awk '$4 == 1 && count++ < 16 { print $6 }')
    for name in "${names[@]}"; do fill "$name" 100; done
    ln "$M/${names[0]}/k0" "$M/${names[15]}/link"
    wait_until warns_of "\`kv cluster rebalance --by memory\` moves"
    on n1a config --node set maxmemory 6800kb
    wait_until exits 0 '"remedy": ?"[^"]*Other shards have room' kv top --json -n 1
    on n1a config --node set maxmemory 16mb
    map=$(cluster_status .map)
    [[ $(kv cluster rebalance --by memory --dry-run) == *"shard 3 would go"*"would move"* ]]
    [ "$(cluster_status .map)" -eq "$map" ]
    kv cluster rebalance --by memory
    holds n2a 300
    holds n3a 900
    [ "$(shard_of "${names[0]}")" -eq "$(shard_of "${names[15]}")" ]
    is "nothing to do" kv cluster rebalance --by memory
    wait_until is_balanced
    is 1601 sh -c "find '$M' -type f | wc -l"
    [[ $(kv cluster rebalance --dry-run) == "would move"* ]]
    kv cluster rebalance -q
    kv mkdir big
    kv cluster spread -q big
    fill big 3000
    kv cluster rebalance --by memory
    holds n3a 2600
    wait_until is_balanced
}

@test "rebalance rejects an unknown measure" {
    run kv -s "kv+unix://$T/none" cluster rebalance --by bytes
    [[ $status == 2 && $output == *"--by takes slots or memory"* ]]
}

@test "df shows the shards that hold a directory" {
    is_long
    start_sized 16 32 64
    start_proxy p "$KV_STORE"
    one=$(key_of 1) two=$(key_of 2)
    kv mkdir -p "$one/sub" "$two/cache"
    mount_kvfs "$KV_STORE" "$M"
    mount_kvfs "kv://$(address_of p)" "$T/proxied"
    mount_kvfs "$KV_STORE/$one/sub" "$T/sub"
    for top in "$M" "$T/proxied"; do
        has_size 112 "$top"
        has_size 112 "$top/.kvfs"
        has_size 16 "$top/$one/sub"
        has_size 32 "$top/$two"
    done
    has_size 16 "$T/sub"
    move_key "$one" 3
    is $((64 << 8)) stat -f -c %b "$T/sub"
    kv cluster spread -q "$two/cache" "$one/sub"
    is $((112 << 8)) stat -f -c %b "$T/sub"
    has_size 112 "$T/proxied/$two/cache"
    has_size 112 "$M/$two"
    [ "$(df_mib avail "$M/$two/cache")" -le 49 ] # three times the smallest shard
    [ "$(df_mib avail "$M")" -gt 100 ]
    mkdir "$M/$(key_of 1 "$two/cache/d")"
    has_size 16 "$M/$(key_of 1 "$two/cache/d")"
    exec 7<"$M/$(key_of 1 "$two/cache/d")"
    kill -STOP "${NODE_PID[n1a]}"
    is $((16 << 8)) python3 -c 'import os; print(os.fstatvfs(7).f_blocks)'
    exec 7<&-
}
