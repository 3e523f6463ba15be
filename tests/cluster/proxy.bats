#!/usr/bin/env bats
# kvproxy and its thin clients. Most checks are in proxy_checks.py. Mounts through a proxy are tested in
# tests/mount/setup/proxy.bats.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/cluster

setup() { setup_nodes; }

teardown() {
    teardown_nodes || return
    ! grep 'work left over' "$T"/*.log
}

# check NAME [ARGUMENT...]: runs the check against the proxy p.
check() { timeout 60 /usr/bin/python3 -B "$BATS_TEST_DIRNAME/proxy_checks.py" "kv://$(address_of p)" "$@"; }

# start_node_and_proxy [ARGUMENT...]: starts the node a, and the proxy p in front of it with these arguments.
start_node_and_proxy() { start_node a && start_proxy p "$@" "kv://$(address_of a)"; }

start_three() { start_node a && start_node b && start_node c; }

@test "an independent client and kv use the proxy like a single node, and node admin commands are rejected" {
    start_node_and_proxy
    for name in str_or_bin one_node pipelining bytewise notification message_ids; do check $name; done
    on p set greeting hello
    is hello on a get greeting
    exits 4 'this is a proxy; send that to a node' on p failover
}

@test "invalid input gets the node's errors, or closes only its own connection" {
    start_node_and_proxy
    for name in half_messages bad_keys errors hostile; do check $name; done
}

@test "a node and its proxy send the cause of an error only to a client that announces support" {
    start_node a --maxmemory 4mb
    start_proxy p "kv://$(address_of a)"
    for name in a p; do
        timeout 60 /usr/bin/python3 "$KV_TOP/tests/lib/raw_client.py" "kv://$(address_of $name)" causes
    done
}

@test "locks, unlinked files and watches belong to a connection, and end with it" {
    start_node_and_proxy
    check order "${NODE_PID[a]}"
    for name in sessions watch early_close; do check $name; done
}

@test "the proxy pauses a client that stops reading, and keeps serving the others" {
    start_node_and_proxy
    check slow_reader
}

@test "a connection beyond max-connections is rejected" {
    start_node_and_proxy --max-connections 5
    check too_many_connections 5
    grep -q 'max-connections (5)' "$T/p.log"
}

@test "the proxy and the store have separate passwords, and hello with a shard opens a tunnel" {
    echo secret >"$T/password"
    echo other >"$T/other"
    start_server --password-file "$T/other"
    exits 1 'password is wrong.*--store-password-file' kvproxy --listen 127.0.0.1:0 --password-file "$T/password" "$KV_STORE"
    printf '%s\n' "store = \"$KV_STORE\"" "password-file = \"$T/password\"" "store-password-file = \"$T/other\"" >"$T/conf"
    start_proxy p -c "$T/conf"
    check no_password
    check tunnel
}

@test "errors on the command line and in the configuration file are explained" {
    local store=kv+unix://$T/none
    exits 2 'no store given' kvproxy
    exits 2 'takes one STORE' kvproxy "$store" "$store"
    exits 2 'not a server address' kvproxy "$T"
    exits 2 'a whole store' kvproxy kv://127.0.0.1:1/part
    exits 2 'is for independent nodes' kvproxy --eject "$store"
    exits 2 "timeout takes .* not '0'" kvproxy --timeout 0 "$store"
    exits 1 'refuses to listen on 0.0.0.0:0 without a password' kvproxy --listen 0.0.0.0:0 "$store"
    echo 'eject = maybe' >"$T/conf"
    exits 1 'conf:1: eject takes yes or no' kvproxy -c "$T/conf" "$store"
    exits 2 'no store given' kvproxy -c "$KV_TOP/scripts/kvproxy.conf"
}

@test "a proxy can start before its store, and listen on a Unix socket" {
    start_proxy p --unix "$T/p.sock" "kv+unix://$T/s.sock"
    wait_until grep -q 'cannot reach' "$T/p.log"
    start_server
    is PONG kv -s "kv+unix://$T/p.sock" ping
    stop_node p
    [ ! -e "$T/p.sock" ]
}

@test "when the store dies, a lock holder is disconnected and other clients get a timeout" {
    start_node a --lease 1s
    start_proxy p --timeout 500ms "kv://$(address_of a)"
    check loses_lock "${NODE_PID[a]}"
}

@test "a lock holder is disconnected if the primary stops replying" {
    is_long
    start_node a --lease 2s
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    start_proxy p "kv://$(address_of a)"
    check unresponsive_primary "${NODE_PID[a]}"
}

@test "a lock holder whose session is killed is disconnected" {
    start_node_and_proxy
    check killed_holder "kv://$(address_of a)"
}

# start_holder CHECK ARGUMENT...: runs the check in the background until release_lock, and waits for its locks.
start_holder() {
    check "$@" "$T/held" 3>&- &
    HOLDER=$!
    wait_until test -e "$T/held"
}

# keeps_state DIRECTORY COMMAND...: a thin client's locks and unlinked files in the directory survive the command.
keeps_state() {
    start_holder keeps_state "$1"
    "${@:2}"
    release_lock
}

@test "locks and unlinked files survive a restart of the node" {
    is_long
    start_node_and_proxy
    restart() { kill_node a && start_node a; }
    keeps_state jobs restart
}

@test "locks and unlinked files survive switchovers, a failover and the loss of another shard" {
    is_long
    start_cluster 3 1 --lease 30s
    start_proxy p "$KV_STORE"
    switch_over() { for shard; do wait_until kv sentinel failover "$shard"; done; }
    keeps_state "$(key_of 1 a)" switch_over 1 2 1
    keeps_state "$(key_of 2 b)" switch_over 1 2
    wait_until cluster_check_passes
    primary=$(primary_of 1)
    keeps_state "$(key_of 1 c)" kill_node "$primary"
    start_node "$primary" --lease 30s # it may host a sentinel, and so does shard 3
    wait_until cluster_check_passes
    keeps_state "$(key_of 2 d)" kill_shard 3
}

# survives_deletion DIRECTORY SHARD COMMAND...: a thin client that has also used that shard, and has a lock on a deleted
# file, stays connected. The deletion bypasses the proxy, which notices it only in the check that the command causes.
survives_deletion() {
    start_holder holds_two_locks "$1" "$(key_of "$2")"
    kv del "$1/deleted"
    "${@:3}"
    release_lock
}

lock_requests() { on "$1" --json info --node | jq .calls.lock; }

has_lock_requests() { [ "$(lock_requests "$1")" -ge "$2" ]; }

# await_probes NODE COUNT COMMAND...: runs the command, and waits until the proxy has tested COUNT locks at the node.
await_probes() {
    local before
    before=$(lock_requests "$1")
    "${@:3}"
    wait_until has_lock_requests "$1" $((before + $2))
}

@test "a lock on a deleted file is not lost in a switchover" {
    is_long
    start_cluster 2 1 --lease 30s
    start_proxy p "$KV_STORE"
    survives_deletion "$(key_of 1 a)" 2 wait_until kv sentinel failover 2
    survives_deletion "$(key_of 1 b)" 2 wait_until kv sentinel failover 1
}

@test "a lock on a deleted file is not lost if another shard stalls, dies, or is down when the slot map changes" {
    is_long
    start_cluster 3 1 --lease 30s
    start_proxy p "kv://$(address_of n1a)"
    local dir
    dir=$(key_of 1)
    # The third probe belongs to a second check, so the first check has not waited for the stalled shard.
    survives_deletion "$dir/stall" 3 await_probes n1a 3 kill -STOP "${NODE_PID[n3a]}" "${NODE_PID[n3b]}"
    kill -CONT "${NODE_PID[n3a]}" "${NODE_PID[n3b]}"
    survives_deletion "$dir/death" 3 await_probes n1a 1 kill_shard 3
    survives_deletion "$dir/map" 2 await_probes n1a 1 move_key "$(key_of 2)" 1
}

@test "the holder of a deleted file is disconnected if its session was killed or has expired, or data may be lost" {
    is_long
    start_node_and_proxy
    # The proxy is stopped, so that it cannot notice the deletion before the fault.
    delete_before() {
        start_holder is_disconnected job
        kill -STOP "${NODE_PID[p]}"
        on a del job
        "$@"
        kill -CONT "${NODE_PID[p]}"
        release_lock
    }
    kill_session() { on a clients --kill "$(on a --json clients | jq '.[] | select(.locks == 1).session')"; }
    expire_session() {
        stop_node a
        start_node a --lease 1s
        wait_until info_field_is a sessions expected 0
    }
    force_promotion() { kill_node a && on b promote --force; }
    delete_before kill_session
    delete_before expire_session
    stop_node a
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    delete_before force_promotion
}

@test "a lock stays exclusive while clients compete for it during switchovers" {
    is_long
    start_cluster 2 1
    start_proxy p "$KV_STORE"
    start_holder compete "$(key_of 1)"
    for shard in 1 2 1 1 2 1 1 1; do wait_until kv sentinel failover $shard; done
    release_lock
}

@test "on SIGTERM a proxy still delivers the replies in flight" {
    start_node_and_proxy
    check stop "${NODE_PID[a]}"
    wait "${NODE_PID[p]}"
}

counts_beyond() { [ "$(on p get n 2>/dev/null || echo 0)" -gt "$1" ]; }

@test "each write is applied once across a switchover and a primary crash" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    start_proxy p "kv://$(address_of a)"
    check counts "$T/stop" 3>&- &
    local counter=$!
    wait_until counts_beyond 100
    on a failover
    wait_until in_sync b a
    kill_node b
    on a promote --force
    wait_until counts_beyond $(($(on p get n) + 100))
    touch "$T/stop"
    wait $counter
}

@test "for independent nodes, requests are split and the root lists all keys" {
    start_three
    start_proxy p "$(hash_of a b c)"
    check spread "kv://$(address_of a)" "kv://$(address_of b)" "kv://$(address_of c)"
    for name in one_node sessions watch; do check $name; done
    kill_node b
    check locks_beside_a_dead_node "$(on a ls | head -n 1)"
}

@test "for a cluster, requests are split and each write is applied once while its slot migrates" {
    start_cluster 2
    start_proxy p "kv://$(address_of n2a)"
    check spread
    for name in one_node sessions watch; do check $name; done
    check counts "$T/stop" 3>&- &
    local counter=$! first
    first=$(shard_of n)
    wait_until counts_beyond 100
    move_key n $((3 - first))
    move_key n "$first"
    wait_until counts_beyond $(($(on p get n) + 100))
    touch "$T/stop"
    wait $counter
}

# hold_lock KEY: starts a thin client that holds the lock until release_lock.
hold_lock() { start_holder holds_lock "$1"; }

release_lock() { rm "$T/held" && wait "$HOLDER"; }

# holder_is_at NODE: succeeds if the session that holds the lock is connected to NODE.
holder_is_at() { on "$1" --json clients | jq -en 'input | any(.locks == 1 and .state == "connected")' >/dev/null; }

@test "a lock holder connects to a shard that is added after the lock's first shard was removed" {
    is_long
    start_cluster 3
    start_shard 4
    start_proxy p "kv://$(address_of n2a)"
    local key
    key=$(key_of 2)
    hold_lock "$key"
    move_key "$key" 1
    kv cluster remove --quiet 2
    # Whichever older map the holder's session has, its request is now redirected, and it learns that shard 2 is gone.
    move_key "$key" 3
    echo >"$T/held"
    wait_until test ! -s "$T/held"
    kill_node n2a
    kv cluster add --quiet "$(members_of 4)"
    move_key "$key" 4
    wait_until holder_is_at n4a
    release_lock
}

@test "a lock holder connects to all shards when its node grows into a cluster" {
    is_long
    start_shard 1
    start_shard 2
    start_proxy p "kv://$(address_of n1a)"
    hold_lock job
    KV_STORE=kv://$(address_of n1a)
    export KV_STORE
    kv cluster create --quiet "$(members_of 1)" "$(members_of 2)"
    move_key job 2
    wait_until holder_is_at n2a
    release_lock
}

@test "with --eject, an unresponsive or dead node is ejected until it returns" {
    start_three
    start_proxy p --eject "$(hash_of a b c)"
    check eject "kv://$(address_of b)" "${NODE_PID[b]}"
}

@test "the manual's haproxy configuration is valid, and closes the connections of a proxy that is down" {
    local haproxy
    haproxy=$(command -v haproxy) || skip "there is no haproxy: run scripts/install"
    sed -n '/^    listen kvfs/,/^$/ { s/p[12]:/127.0.0.1:/; p }' "$KV_TOP/docs/advanced/clusters.md" >"$T/haproxy.cfg"
    "$haproxy" -c -f "$T/haproxy.cfg"
    # default-server applies only to the servers after it.
    grep -m1 'server .* check\|default-server' "$T/haproxy.cfg" | grep -q 'on-marked-down shutdown-sessions'
}
