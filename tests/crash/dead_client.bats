#!/usr/bin/env bats
# The host of a key-value client dies without closing its connection.

load ../lib/common
load ../lib/expect
load hosts

setup() {
    setup_kvfs
    PROGRAMS=()
    export KV_PASSWORD=sesame
    echo "$KV_PASSWORD" >"$T/password"
    start_network a
    start 7400 kvcored
    start 7401 kvproxy kv://clients:7400
}

teardown() {
    kill_and_wait "${PROGRAMS[@]}"
    stop_network
    teardown_kvfs
}

# start PORT PROGRAM [ARGUMENT...]: starts a server on the host `clients`.
start() {
    start_at clients "$2" --listen "clients:$1" --password-file "$T/password" "${@:3}" >"$T/$1.out" 2>>"$T/server.log"
    PROGRAMS+=("$STARTED_PID")
    wait_until grep -q ready: "$T/$1.out"
}

store() { at clients kv -s kv://clients:7400 "$@"; }

# lock_from HOST PORT KEY: starts a client that waits for the lock, and then stays idle.
lock_from() {
    start_at "$1" /usr/bin/python3 -Bc 'import os, signal, sys, raw_client
client = raw_client.RawClient("kv://clients:" + sys.argv[1], None)
client.call("hello", {"password": os.environ["KV_PASSWORD"]})
client.call("lock", sys.argv[2], {"wait": True})
signal.pause()' "$2" "$3"
    PROGRAMS+=("$STARTED_PID")
}

locks_are() { [ "$(store --json locks | jq -r 'map(.key + ":" + .state) | sort | join(" ")')" = "$1" ]; }

@test "kvcored and kvproxy probe a lock holder's idle connection within seconds" {
    store mset node '' proxy ''
    lock_from a 7400 node
    lock_from a 7401 proxy
    wait_until locks_are 'node:held proxy:held'
    are_probed() { [ "$(at clients ss -tno dst a | grep -cE 'keepalive,([0-9]+ms|[0-5][.0-9]*(sec|ms))')" = 2 ]; }
    wait_until are_probed
}

@test "a dead host's locks are released, including those that were granted after it died" {
    is_long
    store mset node '' proxy '' late-node '' late-proxy '' alive ''
    local port holders=()
    lock_from clients 7400 alive
    for port in node:7400 proxy:7401; do
        lock_from a "${port#*:}" "${port%:*}"
        lock_from clients 7400 "late-${port%:*}"
        holders+=("$STARTED_PID")
    done
    wait_until locks_are 'alive:held late-node:held late-proxy:held node:held proxy:held'
    lock_from a 7400 late-node
    lock_from a 7401 late-proxy
    wait_until locks_are 'alive:held late-node:held late-node:waits late-proxy:held late-proxy:waits node:held proxy:held'
    drops a output
    kill "${holders[@]}"
    wait_until locks_are alive:held
}
