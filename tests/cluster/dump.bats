#!/usr/bin/env bats
# kv dump while files are renamed, slots migrate and nodes fail, and copies by users with limited permissions.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/proxy
load ../lib/dump

setup() {
    setup_nodes
    is_long
}

teardown() {
    touch "$T/stop" "$T/continue"
    teardown_nodes
}

# dump_silently OPTION...: writes $T/dump, and fails on any warning.
dump_silently() { is '' sh -c 'kv "$@" 2>&1 >/dev/null' - "$@" dump -q "$T/dump"; }

# dump_around STEP COMMAND...: dumps through the proxy p, and runs the command just before that step.
dump_around() {
    "${DUMP_CLIENT[@]}" relay "kv://$(address_of p)" "$T" "$1" 3>&- &
    NODE_PID[relay]=$!
    wait_until test -e "$T/listening"
    kv -s "kv+unix://$T/relay.sock" --timeout 0 dump -q "$T/dump" 2>"$T/dump.err" 3>&- &
    NODE_PID[dump]=$!
    wait_until test -e "$T/held"
    "${@:2}"
    touch "$T/continue"
    stop_load dump
    stop_load relay
    is '' cat "$T/dump.err"
    rm "$T"/{relay.sock,listening,held,continue}
}

dumped_value() { lz4 -d <"$T/dump" | tar -xOf - "$1"; }

@test "each file is dumped once during renames and migrations without pause" {
    start_cluster 3
    start_proxy p "$KV_STORE"
    kv mkdir spread
    kv cluster spread -q spread
    moving=$(key_of 1)
    start_renames p "$moving" spread "$(key_of 2)" "$(key_of 3)"
    until [ -e "$T/stop" ]; do
        for shard in 2 3 1; do move_key "$moving" $shard && move_key spread $shard || exit 1; done
    done 3>&- &
    NODE_PID[migrations]=$!
    for _ in {1..10}; do
        for store in "$KV_STORE" "kv://$(address_of p)"; do
            dump_silently -s "$store"
            list_dump "$T/dump" | has_each_file_once
        done
    done
    stop_load renames
    stop_load migrations
    is '' sh -c 'kv export --lines 2>&1 >/dev/null'
}

@test "a dump shows the instant of its start, and starts again after a failover" {
    start_cluster 2 1
    start_proxy p "$KV_STORE"
    one=$(key_of 1) two=$(key_of 2)
    kv set "$one/d/file" old
    kv set "$two/other" old
    modify() {
        kv set "$one/d/file" new
        kv snapshot -w
        kv mv "$one/d" "$two/d"
        move_key "$two" 1
    }
    dump_around read modify
    [ "$(dumped_value "$one/d/file")" = old ]
    [ "$(dumped_value "$two/other")" = old ]
    fails dumped_value "$two/d/file"
    fail_over() {
        kill_node "$(primary_of 1)"
        wait_until kv set "$two/other" new
    }
    dump_around read fail_over
    [ "$(dumped_value "$two/d/file")" = new ]
    [ "$(dumped_value "$two/other")" = new ]
}

@test "a pause delays a cross-shard rename until the dump resumes the shard" {
    start_cluster 2
    one=$(key_of 1) two=$(key_of 2)
    kv set "$one" value
    hold n1a '["dump", "open", 7]' '["dump", "pause", 7]'
    kill_node holder
    kv mv "$one" "$two" 3>&- &
    NODE_PID[rename]=$!
    is_parked() { on n1a info --json cluster | jq -en 'input.cluster | .parked == 1 and .transfers == 0'; }
    wait_until is_parked
    hold n1a '["dump", "resume", 7]'
    kill_node holder
    stop_load rename
    is value kv get "$two"
}

@test "a reader that stalls loses its snapshot, and no write fails" {
    start_node a --maxmemory 64mb --persistence none
    "${DUMP_CLIENT[@]}" stall "kv://$(address_of a)"
    dump_silently -s "kv://$(address_of a)"
}

@test "independent nodes and a replica are dumped from snapshots" {
    start_node a
    start_node b
    start_node c --replica-of "$(address_of a)"
    for i in {0..7}; do kv -s "$(hash_of a b)" set "d$i/f$i" v; done
    dump_silently -s "$(hash_of a b)"
    list_dump "$T/dump" | has_each_file_once
    on a set last v
    wait_until node_has c last v
    dump_silently -s "kv://$(address_of c)" --replica
    [ "$(dumped_value last)" = v ]
}

@test "a dump fails if the proxy has ejected a node" {
    start_node a
    start_node b
    start_proxy p --eject "$(hash_of a b)"
    dump_silently -s "kv://$(address_of p)"
    kill_node b
    wait_until info_field_is p proxy ejected 1
    exits 4 'has ejected node' on p dump "$T/dump"
    TMPDIR=$T/none exits 4 'has ejected node' on p dump "$T/dump"
}

@test "a dump of a cluster's live tree fails if it misses a file that moves between shards" {
    start_cluster 2
    start_proxy p "$KV_STORE"
    read -r first last < <(printf '%s\n' "$(key_of 1)" "$(key_of 2)" | LC_ALL=C sort | xargs)
    head -c 16000000 /dev/urandom | kv set "$first/z/long"
    kv mkdir "$first/a"
    kv set "$last/file" value
    dump_during_rename() {
        kv "$@" dump -q - | { head -c 1 && kv mv "$last/file" "$first/a/file" && cat; } >/dev/null
        return "${PIPESTATUS[0]}"
    }
    run dump_during_rename --replica
    [[ $status == 4 && $output == *'omit --replica'*'1 file was renamed'* ]]
    kv mv "$first/a/file" "$last/file"
    TMPDIR=$T/none run dump_during_rename -s "kv://$(address_of p)"
    [[ $status == 4 && $output == *'1 file was renamed'* ]]
}

@test "a user needs read=/ for a snapshot, and otherwise gets a warning" {
    export KV_PASSWORD=secret
    echo secret >"$T/password"
    hash=$(openssl passwd -6 secret)
    printf '%s\n' "all $hash read=/" "part $hash read=open" >"$T/users"
    start_node a --password-file "$T/password" --users-file "$T/users"
    on a mset open/key 1 hidden/key 2
    dump_silently -s "kv://$(address_of a)" --user all
    [ "$(dumped_value hidden/key)" = 2 ]
    exits 0 'not a point-in-time copy: .*read=/' on a --user part dump "$T/dump"
    [ "$(dumped_value open/key)" = 1 ]
    fails dumped_value hidden/key
}

@test "a table import into a cluster fails if its keys are evicted, also for a user who cannot see evictions" {
    export KV_PASSWORD=secret
    echo secret >"$T/password"
    echo "part $(openssl passwd -6 secret) write=k*" >"$T/users"
    start_cluster 2 0 --password-file "$T/password" --users-file "$T/users" --maxmemory 3mb \
        --maxmemory-policy allkeys-lru
    printf 'k%d %020000d\n' {1..1000} >"$T/table"
    exits 4 'evicted [0-9]+ files of this copy' kv --user part import --lines "$T/table"
}

@test "a cluster restores a Redis key that a rename has made too long" {
    local key top parent
    key=$(printf 'k%.0s' {1..8080})
    start_cluster 2
    start_proxy p "$KV_STORE"
    redis-cli -u "redis://$(address_of p)" set "$key" value
    top=$(kv ls)
    parent=archive/$(printf 'd%.0s' {1..250})
    kv mkdir -p "$parent"
    kv mv "$top" "$parent/sessions"
    dump_silently
    kv load -q --replace "$T/dump"
    kv mv "$parent/sessions" "${top%/}"
    is value redis-cli -u "redis://$(address_of p)" get "$key"
}
