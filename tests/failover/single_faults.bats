#!/usr/bin/env bats
# Specific faults on three hosts, which the random rounds rarely hit or which show up only as a long wait.

load ../lib/common
load ../crash/hosts

setup() {
    setup_kvfs
    declare -gA NODES=() SENTINELS=()
    export KV_PASSWORD=sesame
    echo "$KV_PASSWORD" >"$T/password"
    SENTINEL_STORE=kv+sentinel://a,b,c/cache
    start_network a b c
}

teardown() {
    kill_and_wait "${NODES[@]}" "${SENTINELS[@]}" ${WATCHER:-}
    tail -n 25 "$T"/*.log || true
    stop_network
    teardown_kvfs
}

# start_node NAME [ARGUMENT...]: runs the node with group id 7400, so that nft can match its packets.
start_node() {
    start_at "$1" setpriv --regid 7400 --clear-groups kvcored --listen 0.0.0.0:7400 --announce "$1:7400" --dir "$T/$1" \
        --password-file "$T/password" "${@:2}" >>"$T/$1.log" 2>&1
    NODES[$1]=$STARTED_PID
}

# start_all DOWN_AFTER
start_all() {
    local name
    start_node a
    for name in b c; do start_node $name --replica-of a; done
    for name in a b c; do
        printf '%s\n' 'listen = {"0.0.0.0:27400"}' "dir = \"$T/$name.sentinel\"" "password = $KV_PASSWORD" \
            'sentinels = {a, b, c}' 'monitor cache {' 'nodes = {a}' "down-after = $1" '}' >"$T/$name.conf"
        start_at $name kvsentinel -c "$T/$name.conf" >>"$T/$name.sentinel.log" 2>&1
        SENTINELS[$name]=$STARTED_PID
    done
    wait_until are_in_sync
    for name in a b c; do wait_until grep -q "watch this shard" "$T/$name.log"; done
}

store() { at clients kv -s "$SENTINEL_STORE" "$@"; }

are_in_sync() { [ "$(store --timeout 2s replicas --json | jq '[.[] | select(.in_sync == 1)] | length')" = 3 ]; }

# begin_watching STORE: starts kv watch for one event. Its connection errors go to $T/watch.log.
begin_watching() {
    start_at clients kv -s "$1" watch --since "$(store watch --index)" --count 1 >"$T/line" 2>"$T/watch.log"
    WATCHER=$STARTED_PID
    is_watched() { store info watch | grep -qx waiting:1; }
    wait_until is_watched
}

@test "a primary that reaches only its local sentinel cannot remove the other members, and is replaced" {
    start_all 1s
    store set key v
    at a nft -f - <<END
add table inet faults
add chain inet faults output { type filter hook output priority 0; }
add rule inet faults output meta oifname cable meta skgid 7400 drop
END
    [ "$(store get key)" = v ]
}

@test "a client follows a primary that restarts at another address before any failover" {
    start_all 10m
    begin_watching "$SENTINEL_STORE"
    at a ip addr del 10.77.0.1/24 dev cable
    kill -KILL "${NODES[a]}"
    wait "${NODES[a]}" || true
    at a ip addr add 10.77.0.11/24 dev cable
    sed 's/^10.77.0.1 a$/10.77.0.11 a/' "$T/hosts" >"$T/hosts.new"
    cat "$T/hosts.new" 1<>"$T/hosts"
    start_node a
    store set key v
    wait "$WATCHER"
    grep -q 'its name has another address now' "$T/watch.log"
}

@test "a client abandons a dead connection long before TCP times out" {
    start_all 10m
    begin_watching "$SENTINEL_STORE"
    at a nft -f - <<END
add table inet faults
add chain inet faults input { type filter hook input priority 0; }
add rule inet faults input ip saddr 10.77.0.100 drop
END
    wait_until grep -q lost "$T/watch.log"
    grep -q 'its host is unreachable' "$T/watch.log"
    heal a
    store set key v
    wait "$WATCHER"
}

@test "a mount stays connected to a primary that is only waiting for its sentinels" {
    needs_mount
    start_all 10m
    mkdir "$T/mnt"
    start_at clients kvfs -f kv://a,b,c "$T/mnt" 2>"$T/mount.log"
    wait_until is_mounted "$T/mnt"
    kill -STOP "${SENTINELS[@]}" "${NODES[c]}"
    mkdir "$T/mnt/new" 3>&- &
    wait_until grep -q 'waits for its sentinels' "$T/a.log"
    kill -CONT "${SENTINELS[@]}" "${NODES[c]}"
    wait $!
    umount_kvfs "$T/mnt"
    [ "$(grep -c lost "$T/mount.log")" = 0 ]
}
