#!/usr/bin/env bats
# Key expiry while the wall clock is being set.

load ../lib/common
load ../lib/clocks
load ../lib/expect

setup() {
    setup_kvfs
    make_clock
}

is_gone() { [ "$(kv exists "$1")" = 0 ]; }

@test "a clock that was briefly ahead does not extend a TTL" {
    with_clock start_server
    move_clock 3600 0
    kv set written-then x
    move_clock 0 0
    kv set --ttl 1s lock me
    wait_until is_gone lock
}

@test "setting the clock forward or back does not expire a key early" {
    local ahead
    with_clock start_server
    kv set --ttl 600s lock me
    for ahead in 3600 -3600 86400; do
        move_clock "$ahead" 0
        is me kv get lock
        [ "$(kv ttl lock)" -gt 500 ]
        kv set --ttl 600s "lock$ahead" me
        [ "$(kv ttl "lock$ahead")" -gt 500 ]
    done
}

@test "a restart preserves the remaining TTL although the clock was set" {
    with_clock start_server --dir "$T/data"
    kv set --ttl 600s long me
    kv set --ttl 2s short me
    move_clock 3600 0
    kill_server
    with_clock start_server --dir "$T/data"
    is me kv get long
    [ "$(kv ttl long)" -gt 500 ]
    stop_server
    move_clock -3600 0
    with_clock start_server --dir "$T/data"
    [ "$(kv ttl long)" -le 600 ]
    wait_until is_gone short
}
