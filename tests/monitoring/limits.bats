#!/usr/bin/env bats
# What kv policy, kv du, kv top, df and /metrics show of the limits of directories.
# shellcheck disable=SC2155

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/proxy

setup() { setup_nodes; }

teardown() {
    umount_all
    teardown_nodes
}

put() { head -c "$2" /dev/zero | kv set "$1"; }

# has_space PATH SIZE AVAILABLE: both are patterns for a number of KiB.
has_space() { exits 0 "^ *$2 +$3\$" df -k --output=size,avail "$1"; }

@test "kv policy sets, shows and removes a limit, and kv du lists it" {
    start_node a
    export KV_STORE=kv://$(address_of a)
    kv mkdir -p app/v1.2 apple $'odd\e[2J\xff'
    exits 2 'takes a size above 0, such as 2gb, or inherit' kv policy --limit 0 app
    exits 2 'add a unit' kv policy --limit 10 app
    for dir in app apple $'odd\e[2J\xff'; do kv policy --limit 1mb "$dir"; done
    put app/v1.2/file 600K
    exits 0 '^limit: 1mb \(from app\), 600.[0-9] KiB used$' kv policy app/v1.2
    kv policy --json app | is_json 'v["limit"]["value"] == "1mb" and 614400 < v["limit"]["used_bytes"] < 615400'
    fails put app/more 600K 2>"$T/error"
    grep "directory 'app' has reached its limit" "$T/error"
    kv policy --limit 700kb app/v1.2
    exits 0 '^ +600.[0-9] KiB +1.0 MiB +0 +1  app/$' kv du
    exits 0 '  odd\\033\[2J\\377 #[0-9]+/$' kv du
    kv du --json app | is_json 'sorted((l["directory"], l["max_bytes"]) for l in v["limits"]) ==
        [("app", 1048576), ("app/v1.2", 716800)]'
    kv policy --limit inherit app
    exits 0 '^limit: not set$' kv policy app
    put app/more 600K
    kv policy --evict entries app
    exits 0 '^evict: entries$' kv policy app
}

@test "kv load fails if a directory exceeds the limit that the dump gives it" {
    start_node a
    export KV_STORE=kv://$(address_of a)
    put app/dumped 600K
    kv policy --limit 1mb app
    kv dump -q "$T/dump"
    kv load -q --merge "$T/dump"
    kv rm -r app
    put app/other 600K
    exits 4 "the directory 'app' now exceeds its limit" kv load -q --merge "$T/dump"
}

@test "kv top and the metrics show a limit's evictions, and advise no more memory for them" {
    start_node a --maxmemory 64mb --maxmemory-policy allkeys-lru --http 127.0.0.1:0
    export KV_STORE=kv://$(address_of a)
    kv mkdir app
    kv policy --limit 100kb app
    kv bench -q -t set,get -c 1 -d 1000 -r 200 -n 2000 -k app/
    exits 0 '^app .* KiB +100.0 KiB +(9[0-9]|100)%' kv top -n 1 -i 100ms
    kv --json top -n 1 -i 100ms | is_json '[(l["directory"], l["evicted"] > 100) for l in v["limits"]] == [("app", True)]'
    is '[0,0]' jq -c '.keyspace | [.evicted_by_maxmemory, .evicted_missed_percent]' < <(kv --json info keyspace)
    url=$(sed -nE 's!.*serving HTTP at (http://[0-9.:]+).*!\1!p' "$T/a.log")
    exits 0 '^kvfs_limits_evicted_total\{directory="app"\} [0-9]{3}' curl -sSf --noproxy '*' "$url/metrics"
}

@test "the metrics name limited directories only after a login, if the store has a password" {
    (umask 077 && echo secret >"$T/password")
    export KV_PASSWORD=secret
    start_node a --password-file "$T/password" --http 127.0.0.1:0
    export KV_STORE=kv://$(address_of a)
    kv mkdir tenant
    kv policy --limit 1mb tenant
    url=$(sed -nE 's!.*serving HTTP at (http://[0-9.:]+).*!\1!p' "$T/a.log")
    exits 0 '^kvfs_limits_max_bytes\{directory="tenant"' curl -sSf --noproxy '*' -u default:secret "$url/metrics"
    for login in '' -udefault:wrong; do
        curl -sSf --noproxy '*' ${login:+"$login"} "$url/metrics" >"$T/metrics"
        grep -x 'kvfs_limits_directories 1' "$T/metrics"
        fails grep tenant "$T/metrics"
    done
}

@test "kv du finds a limit among many, and a list that is cut says so" {
    is_long
    start_node a
    export KV_STORE=kv://$(address_of a)
    mount_kvfs "$KV_STORE" "$T/mnt"
    mkdir -p "$T"/mnt/t/{1..260}
    setfattr -n user.kv.limit -v 1mb "$T"/mnt/t/*
    exits 0 '1.0 MiB +0 +0  t/260/$' kv du t/260
    kv du --json t/26 | is_json '[l["directory"] for l in v["limits"]] == ["t/26"] and v["limits_omitted"] == 0'
    exits 0 '^and 10 more' kv du
    exits 0 'limits not listed 10' kv top -n 1 -i 100ms
}

@test "df shows the tightest limit in a cluster, through a proxy, and on a mount of a subdirectory" {
    is_long
    start_cluster 2 0 --maxmemory 16mb
    start_proxy p "$KV_STORE"
    one=$(key_of 1) two=$(key_of 2)
    kv mkdir -p "$one"/{inner,other} "$two"
    kv policy --limit 4mb "$one"
    kv policy --limit 2mb "$one/inner"
    kv policy --limit 8mb "$two"
    mount_kvfs "$KV_STORE" "$T/all"
    mount_kvfs "kv://$(address_of p)/$one/inner" "$T/inner"
    has_space "$T/inner" 2048 2048
    has_space "$T/all/$two" 8192 8192
    put "$one/other/file" 3M
    has_space "$T/inner" 4096 1020
    has_space "$T/all/$one/other/file" 4096 1020
    has_space "$T/all" '32[0-9]{3}' '29[0-9]{3}'
    move_key "$one" 2
    has_space "$T/all/$one" 4096 1020
    for store in "$KV_STORE" "kv://$(address_of p)"; do
        kv -s "$store" du --json | is_json 'sorted(l["max_bytes"] >> 20 for l in v["limits"]) == [2, 4, 8]'
    done
    kv --json top -n 1 -i 100ms | is_json '[l["max_bytes"] >> 20 for l in v["limits"]][:1] == [4] and len(v["limits"]) == 3'
}

@test "df shows the limit of an embedded cache as available" {
    is_long
    mount_kvfs "$T/data" "$T/mnt" -o maxmemory=16mb,maxmemory-policy=allkeys-lru
    mkdir "$T/mnt/app"
    setfattr -n user.kv.limit -v 1mb "$T/mnt/app"
    for i in {1..20}; do head -c 100K /dev/zero >"$T/mnt/app/$i"; done
    has_space "$T/mnt/app" 1024 1024
    exits 0 '^ *(9[0-9]{2}|10[0-2][0-9])$' df -k --output=used "$T/mnt/app"
}
