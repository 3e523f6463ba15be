#!/usr/bin/env bats
# Locks over the protocol, and their listing by kv locks.

load ../lib/common
load ../lib/expect

@test "a lock request can wait, be cancelled and be granted, and the lock ends with its connection" {
    start_server --listen 127.0.0.1:0
    timeout 60 /usr/bin/python3 "$BATS_TEST_DIRNAME/locks.py" "$(grep -oE 'kv://[^ ]+' "$T/server.out")"
    kv set a ''
    is '' kv locks a
    [ "$(kv --json locks)" = '[]' ]
    kv info locks | grep -qx 'held:0'
    run kv locks missing
    [ "$status" -eq 1 ]
}
