#!/usr/bin/env bats
# The primary is paused, or partitioned from the other hosts but not from its clients. Every kind of client must switch
# to the new primary during the fault, although it was given only the old primary's address.

load ../lib/common
load ../lib/expect
load ../crash/hosts

setup() {
    is_long
    setup_kvfs
    declare -gA PIDS=()
    export KV_PASSWORD=sesame
    echo "$KV_PASSWORD" >"$T/password"
    start_network a b c d
}

teardown() {
    [ -n "${T:-}" ] || return 0
    kill_and_wait "${PIDS[@]}"
    umount --lazy --no-canonicalize "$T/direct" "$T/proxied" 2>/dev/null || true
    tail -n 15 "$T"/*.log || true
    stop_network
    teardown_kvfs
}

# launch NAME HOST COMMAND...: starts the command, with its output in $T/NAME.log.
launch() {
    start_at "$2" "${@:3}" >>"$T/$1.log" 2>&1
    PIDS[$1]=$STARTED_PID
}

start_node() {
    launch "$1" "$1" kvcored --listen 0.0.0.0:7400 --announce "$1:7400" --dir "$T/$1" --password-file "$T/password" "${@:2}"
    wait_until grep -q ready "$T/$1.log"
}

kv_at() { at clients kv -s "kv://$1" "${@:2}"; }

has_in_sync() { [ "$(kv_at a --timeout 2s replicas --json | jq '[.[] | select(.in_sync == 1)] | length')" = "$1" ]; }

start_shard() {
    start_node a "$@"
    for name in b c; do start_node $name --replica-of a "$@"; done
    wait_until has_in_sync 3
}

start_sentinels() {
    for name in a b c; do
        printf '%s\n' 'listen = {"0.0.0.0:27400"}' "dir = \"$T/$name.sentinel\"" "password = $KV_PASSWORD" \
            'sentinels = {a, b, c}' 'monitor cache {' 'nodes = {a}' '}' >"$T/$name.conf"
        launch $name.sentinel $name kvsentinel -c "$T/$name.conf"
    done
    for name in a b c; do wait_until grep -q "watch this shard" "$T/$name.log"; done
}

start_proxy() {
    launch proxy clients kvproxy --listen clients:7500 --password-file "$T/password" --timeout 1m kv://a
    wait_until grep -q ready "$T/proxy.log"
    kv_at clients:7500 set key/lock ''
}

isolate() {
    at "$1" nft -f - <<END
add table inet faults
add chain inet faults input { type filter hook input priority 0; }
add chain inet faults output { type filter hook output priority 0; }
add rule inet faults input meta iifname cable ip saddr != 10.77.0.100 drop
add rule inet faults output meta oifname cable ip daddr != 10.77.0.100 drop
END
}

has_info() { kv_at a info --node "$1" | grep -q "$2"; }

start_clients() {
    needs_mount
    start_proxy
    SINCE=$(kv_at a watch --index key)
    launch watch clients kv -s kv://a watch --since "$SINCE" --count 1 key
    launch proxied_watch clients kv -s kv://clients:7500 watch --since "$SINCE" --count 1 key
    mkdir "$T/direct" "$T/proxied"
    launch direct clients kvfs -f kv://a "$T/direct"
    launch proxied clients kvfs -f kv://clients:7500 "$T/proxied"
    wait_until is_mounted "$T/direct"
    wait_until is_mounted "$T/proxied"
    wait_until has_info watch '^waiting:2$'
    exec 8<"$T/direct/key/lock"
    flock 8
    launch lock_wait clients flock "$T/proxied/key/lock" true 8<&-
    wait_until has_info locks '^waiting:1$'
}

# succeeds NAME: the process that `launch` started exits with status 0.
succeeds() { wait_until process_ended "${PIDS[$1]}" && wait "${PIDS[$1]}"; }

clients_follow() {
    launch in_flight clients kv -s kv://a,b --timeout 30s incr key/counter 8<&-
    succeeds in_flight
    succeeds watch
    succeeds proxied_watch
    [ "$(kv_at clients:7500 --timeout 30s incr key/counter)" = 2 ]
    kv_at clients:7500 --timeout 30s watch --since "$SINCE" --count 2 --timeout 30s key
    is 2 cat "$T/direct/key/counter"
    is 2 cat "$T/proxied/key/counter"
    exec 8<&-
    succeeds lock_wait
}

@test "all clients leave a primary that only they can reach" {
    start_shard
    start_sentinels
    start_clients
    isolate a
    clients_follow
}

@test "all clients leave a paused primary" {
    start_shard
    start_sentinels
    start_clients
    kill -STOP "${PIDS[a]}"
    clients_follow
}

@test "all clients of a cluster leave a shard's primary that only they can reach" {
    for name in a b c d; do start_node $name; done
    kv_at a cluster create --quiet a:7400,b:7400 c:7400,d:7400
    kv_at a cluster move --quiet --to 1 --key key
    wait_until has_in_sync 2
    for name in a b; do wait_until grep -q 'watch this shard' "$T/$name.log"; done
    start_clients
    isolate a
    clients_follow
}

@test "a benchmark continues on the new primary" {
    start_shard
    start_sentinels
    launch bench clients kv -s kv://a --timeout 30s bench -q -t incr -c 2 -n 1000000000
    wait_until has_info calls '^incr:'
    isolate a
    has_continued() { { kv_at b info --node calls && kv_at c info --node calls; } | grep -E '^incr:[0-9]{4}'; }
    wait_until has_continued
    kill -0 "${PIDS[bench]}"
    grep -q 'primary of epoch' "$T/b.log" "$T/c.log"
}

@test "without sentinels clients wait at a primary that lacks min-in-sync, and follow a forced failover" {
    start_shard --min-in-sync 2
    start_proxy
    launch watch clients kv -s kv://a watch --since "$(kv_at a watch --index)" --count 1
    wait_until has_info watch '^waiting:1$'
    isolate a
    rejects_writes() { kv_at clients:7500 --timeout 300ms mkdir key 2>&1 | grep -q min-in-sync; }
    wait_until rejects_writes
    kv_at a ping
    [ ! -s "$T/watch.log" ]
    wait_until kv_at b promote --force
    wait_until kv_at clients:7500 set key/after 1
    succeeds watch
}
