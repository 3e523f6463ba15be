#!/usr/bin/env bats
# A primary that continued alone rejoins a shard that has a new primary. It truncates its divergent records from the log
# and saves them in a file.

load ../lib/common
load ../lib/expect
load ../lib/ports

setup() {
    setup_kvfs
    start_node replica "$(reserve_ports 127.0.0.1)"
    REPLICA=$ADDRESS REPLICA_PID=$SERVER_PID
    start_node primary "$(reserve_ports 127.0.0.1)"
    PRIMARY=$ADDRESS
    kv -s "$PRIMARY" set both 1
    kv -s "$REPLICA" replicaof "${PRIMARY#kv://}"
    wait_until has_replica_in_sync "$PRIMARY"
    wait_until has_replica_in_sync "$REPLICA"
}

teardown() {
    end_server TERM
    SERVER_PID=$REPLICA_PID
    teardown_kvfs
}

# start_node NAME PORT: starts a node, and sets ADDRESS and SERVER_PID.
start_node() {
    rm -f "$T/s.sock"
    start_server --listen "127.0.0.1:$2" --dir "$T/$1"
    ADDRESS=$(tcp_address)
}

has_replica_in_sync() { kv -s "$1" replicas | grep -q 'following *yes'; }

@test "writes that no other member has are saved in a file, which kv check lists" {
    local primary_pid=$SERVER_PID
    SERVER_PID=$REPLICA_PID
    end_server KILL
    kv -s "$PRIMARY" set alone 1
    kv -s "$PRIMARY" append both 2
    SERVER_PID=$primary_pid
    end_server KILL
    start_node replica "${REPLICA##*:}"
    REPLICA_PID=$SERVER_PID
    kv -s "$REPLICA" promote --force
    kv -s "$REPLICA" set later 1
    start_node primary "${PRIMARY##*:}"
    wait_until has_replica_in_sync "$REPLICA"
    wait_until is 1 kv -s "$PRIMARY" --replica get later
    exits 1 '' kv -s "$PRIMARY" --replica get alone
    end_server TERM
    exits 0 '^cut-[0-9]*.aof: truncated from the log, records' kv check "$T/primary"
    exits 0 '^  made +alone$' kv check "$T/primary"
    exits 0 '^  written +both$' kv check "$T/primary"
    grep 'were truncated from the log, because the current primary lacks them' "$T/server.log"
}
