#!/usr/bin/env bats
# Locks as any client takes them, and as kv shows them.

load ../lib/common

@test "a lock is waited for, taken back, had when it is given up, and ends with its connection" {
    start_server --listen 127.0.0.1:0
    timeout 60 /usr/bin/python3 "$BATS_TEST_DIRNAME/locks.py" "$(grep -oE 'kv://[^ ]+' "$T/server.out")"
    kv set a ''
    [ -z "$(kv locks a)" ]
    [ "$(kv --json locks)" = '[]' ]
    kv info locks | grep -qx 'held:0'
    run kv locks missing
    [ "$status" -eq 1 ]
}
