#!/usr/bin/env bats
# A client with an alternative route to the store does not abandon a connection that is merely slow.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy

setup() { setup_sentinels; }

teardown() { teardown_sentinels; }

# start_narrow_link NAME TARGET: starts a relay to TARGET that is limited to 1 MB/s.
start_narrow_link() {
    /usr/bin/python3 "$KV_TOP/tests/replication/narrow_link.py" "$(address_of "$2")" 1000000 >"$T/$1.address" 3>&- &
    NODE_PID[$1]=$!
    wait_until test -s "$T/$1.address"
}

# transfers_once ADDRESS ADDRESS: writes and reads a value that takes 2 s on the link, and asserts that neither request
# is repeated.
transfers_once() {
    random_file "$T/value" 2000000
    kv -s "kv://$1,$2" --timeout 15s set large <"$T/value"
    kv -s "kv://$1,$2" --timeout 15s get large | cmp - "$T/value"
    info_field_is a calls set 1
    info_field_is a calls get 1
}

@test "a large value is not resent over a slow link to one of two proxies" {
    is_long
    start_node a
    for name in p q; do
        start_proxy $name "kv://$(address_of a)"
        start_narrow_link to_$name $name
    done
    transfers_once "$(address_of to_p)" "$(address_of to_q)"
}

@test "a large value is not resent over a slow link between the proxies and the store" {
    is_long
    start_node a
    start_narrow_link to_a a
    for name in p q; do start_proxy $name "kv://$(address_of to_a)"; done
    transfers_once "$(address_of p)" "$(address_of q)"
}

@test "a write through one of two proxies waits for a failover, and is applied once" {
    is_long
    start_monitored_shard
    for name in p q; do
        start_proxy $name "kv://$(address_of a)"
        on $name set before 1
    done
    kill -STOP "${NODE_PID[a]}"
    is 1 kv -s "kv://$(address_of p),$(address_of q)" --timeout 15s incr counter
}
