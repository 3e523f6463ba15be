#!/usr/bin/env bats
# kv's commands on a store with several shards: a cluster, and kv+hash://.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/proxy

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# Both functions set ONE and TWO to keys that are stored on different nodes.
start_two() {
    start_cluster 2
    ONE=$(key_of 1) TWO=$(key_of 2)
}

start_ring() {
    start_node n1a
    start_node n2a
    KV_STORE=$(hash_of n1a n2a)
    export KV_STORE
    printf '%s x\n' k{10..49} | kv import --lines >/dev/null
    ONE=$(on n1a ls | head -n 1) TWO=$(on n2a ls | head -n 1)
    is 40 kv del k{10..49}
}

several_keys() {
    exits 4 '--split.*CROSSSLOT' kv mset "$ONE" 1 "$TWO" 2
    exits 1 '' kv exists "$ONE" "$TWO"
    kv mset --split "$ONE" 1 "$TWO" 2
    kv mset '{tag}a' 3 '{tag}b' 4
    is $'2\n3\n1' kv mget "$TWO" '{tag}a' "$ONE"
    is 4 kv del "$ONE" "$TWO" '{tag}a' '{tag}b'

    kv set "$ONE/sub/file" x
    kv expire "$ONE" 1h # a directory that can expire stays on its shard
    exits 4 'kv export FROM DIR' kv mv "$ONE" "$TWO"
    exits 4 'kv ln -s' kv ln "$ONE/sub/file" "$TWO"
    kv ln -s "$ONE/sub" "$TWO"
    is "$(printf '%s\n' "$ONE" "$TWO" | LC_ALL=C sort)" kv ls
    kv tree | grep -q file
    kv rm -r "$ONE" "$TWO"
    is '' kv ls
}

whole_trees() {
    local n
    mkdir -p "$T/tree/$ONE" "$T/tree/$TWO"
    for n in {1..6}; do # sparse files, so that each is written under a temporary name
        echo "$n" >"$T/tree/sparse$n"
        truncate -s 1M "$T/tree/sparse$n"
    done
    random_file "$T/tree/$ONE/file" 200000
    chmod 640 "$T/tree/$ONE/file"
    ln "$T/tree/$ONE/file" "$T/tree/$ONE/link"
    ln "$T/tree/$ONE/file" "$T/tree/$TWO/file"
    ln "$T/tree/$ONE/file" "$T/tree/$TWO/link"
    exits 0 'copied instead of hard-linked' kv import "$T/tree"
    for n in {"$ONE","$TWO"}/{file,link}; do
        kv --json stat "$n" | is_json 'v["nlink"] == 2 and v["size"] == 200000'
    done
    kv dump "$T/dump"
    kv ls -0 | xargs -0 kv rm -r
    kv load "$T/dump"
    kv export "$T/out"
    diff -r "$T/tree" "$T/out"
    is 640 stat -c %a "$T/out/$ONE/link"
    is 640 stat -c %a "$T/out/$TWO/link"
    kv ls -0 | xargs -0 kv rm -r
    printf '%s\tx\n' k{10..29} >"$T/table"
    kv import --lines "$T/table"
    kv export --lines | cmp - "$T/table"
}

info_and_admin() {
    kv --json info | is_json 'v["keyspace"]["nodes"] == 22 and len(v["shards"]) == 2 and "pid" in v["server"]'
    kv info keyspace | grep -qx nodes:22
    [ "$(on n1a --json info --node keyspace | jq .keyspace.nodes)" -lt 21 ]
    kv --json clients --all | is_json 'len({row["server"] for row in v}) == 2'
    [ "$(kv snapshot --all -w | cut -d ' ' -f 1 | sort)" = "$(sort "$T"/n[12]a.address)" ]
    kv locks
    kv sync
    kill_node n2a
    exits 3 "$(address_of n2a)" kv --timeout 300ms info shards
}

@test "kv's commands work on a cluster" {
    start_two
    several_keys
    whole_trees
    info_and_admin
}

@test "load copies a file to an overlong key on another shard, instead of linking it" {
    local first second name deep
    start_two
    start_node single
    { read -r first && read -r second; } < <(printf '%s\n' "$ONE" "$TWO" | LC_ALL=C sort)
    name=$(printf 'n%.0s' {1..250})
    deep=$(for _ in {1..17}; do printf '%s/' "$name"; done)
    on single set "$first/file" value
    on single mkdir -p "part/$deep" "$second/$deep"
    on single ln "$first/file" "part/${deep}link"
    on single mv part "$second/${deep}part"
    on single dump -q "$T/dump"

    exits 0 'copied instead of hard-linked' kv load -q "$T/dump"
    kv mv "$second/${deep}part" "$second/part"
    is value kv get "$second/part/${deep}link"
}

@test "kv's commands work on independent nodes" {
    start_ring
    several_keys
    whole_trees
    info_and_admin
}

# events FILE KEY: prints the kinds of the key's events in FILE, on one line.
events() { awk -v key="$2" '$3 == key { printf "%s ", $2 }' "$1"; }

has_events() { [ "$(events "$1" "$2")" = "$3" ]; }

# waiting_at NODE COUNT
waiting_at() { on "$1" info --node watch | grep -qx "waiting:$2"; }

# start_watch NAME ARGUMENT...: runs kv watch until the test ends, with its output in $T/NAME.
start_watch() {
    kv watch "${@:2}" >"$T/$1" 2>"$T/$1.log" 3>&- &
    NODE_PID[$1]=$!
}

@test "watch covers all nodes of a hash ring, also while one is down, and resumes from a cursor" {
    local since
    start_ring
    since=$(kv watch --index)
    start_watch seen --since "$since"
    kv set "$ONE" 1
    kv set "$TWO" 1
    wait_until has_events "$T/seen" "$ONE" 'create '
    kill_node n1a
    kv set "$TWO" 2
    wait_until has_events "$T/seen" "$TWO" 'create change '
    start_node n1a
    kv del "$ONE"
    wait_until has_events "$T/seen" "$ONE" 'create remove '
    kv watch --since "$since" --places --count 4 >"$T/again"
    diff <(sort "$T/seen") <(grep -v ' place$' "$T/again" | sort)
    kv del "$TWO"
    kv watch --since "$(tail -n 1 "$T/again" | cut -d ' ' -f 1)" --count 1 | grep -q " remove $TWO\$"
    exits 5 'indexes are per shard' kv watch --since 1
    exits 5 'this is one node' on n1a watch --since "$since"
}

@test "watch continues while a node grows into a cluster, slots migrate, and the cluster shrinks again" {
    local to expected='create '
    start_shard 1
    start_shard 2
    start_shard 3
    KV_STORE=kv://$(address_of n1a)
    export KV_STORE
    start_watch live
    start_watch late key
    wait_until waiting_at n1a 2
    kill -STOP "${NODE_PID[late]}"
    kv set key 0
    kv cluster create --quiet --empty "$(address_of n1a)" "$(address_of n2a)" "$(address_of n3a)"
    for to in 2 3 1 3 2; do
        move_key key $to
        kv del key
        kv set key $to
        expected+='remove create '
    done
    kill -CONT "${NODE_PID[late]}"
    wait_until has_events "$T/live" key "$expected"
    wait_until has_events "$T/late" key "$expected"
    kv cluster remove --quiet 3
    kv cluster remove --quiet 2
    kv cluster dissolve --quiet
    kv del key
    wait_until has_events "$T/live" key "${expected}remove "
    wait_until has_events "$T/late" key "${expected}remove "
}

@test "a cursor stays valid when a shard that has received its first keys restarts" {
    is_long
    local since shard key name
    start_cluster 4 1
    # An empty shard adopts the initial state of a source that started later, which changes the id of its history.
    key=$(key_of 4)
    kv set "$key" 0
    since=$(kv watch --index)
    for shard in 3 2 1; do move_key "$key" $shard; done
    for shard in 1 2 3; do
        kill_shard $shard
        for name in "n${shard}a" "n${shard}b"; do start_node "$name"; done
    done
    wait_until kv set "$key" 1
    kv watch --since "$since" --count 1 --timeout 20s | grep -q " change $key\$"
}

@test "a thin client can watch through any proxy, and leaves no requests at idle shards" {
    start_two
    start_proxy p "$KV_STORE"
    start_proxy q "$KV_STORE"
    PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 "$KV_TOP/tests/cli/thin_watcher.py" "kv://$(address_of p)" "kv://$(address_of q)" \
        "kv://$(address_of n2a)" "$ONE"
    wait_until waiting_at n2a 0
}

@test "a change to the root is reported once, and a mount's watch file covers all shards" {
    local since
    start_two
    mount_kvfs "$KV_STORE" "$T/mnt"
    since=$(kv watch --index)
    exec {file}<"$T/mnt/.kvfs/watch/%2F"
    chmod 750 "$T/mnt"
    kv set "$ONE" x
    kv mv "$ONE" "$TWO"
    wait_until has_events "$T/mnt/.kvfs/watch/%2F" "$TWO" 'create '
    wait_until has_events "$T/mnt/.kvfs/watch/%2F" "$ONE" 'create remove '
    has_events "$T/mnt/.kvfs/watch/%2F" / 'attr '
    exec {file}<&-
    umount_kvfs "$T/mnt"
    exits 1 '' kv watch --since "$since" --count 5 --timeout 200ms
}
