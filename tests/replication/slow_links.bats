#!/usr/bin/env bats
# Links between nodes with low bandwidth or high latency, and requests that keep a node busy. The rules themselves are
# tested in tests/sim/shard/test_shard.c.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/cluster

setup() {
    setup_sentinels
    use_product_timeouts
}

teardown() { teardown_sentinels; }

# shape ROUND_TRIP_MS BYTES_PER_SECOND
shape() { echo "$1 $2" >"$T/shape.new" && mv "$T/shape.new" "$T/shape"; }

# start_shaped NAME [ARGUMENT...]: starts a node that other nodes reach through the shaper, at $LINK. `on NAME` bypasses
# the shaper.
start_shaped() {
    /usr/bin/python3 "$KV_TOP/tests/replication/shaper.py" "$T/$1.address" "$T/shape" >"$T/link" 3>&- &
    NODE_PID[shaper]=$!
    wait_until test -s "$T/link"
    LINK=$(cat "$T/link")
    start_node "$@" --announce "$LINK"
}

has_file() { on "$1" --replica get "$2" 2>/dev/null | cmp -s - "$3"; }

logged() { grep -c -- "$2" "$T/$1.log" || true; }

is_reported_slow() { on a replicas 2>&1 | grep -q "too slow for the in-sync set.*raise replica-timeout$1 to [0-9]*ms"; }

never_failed_over() { [ "$(cat "$T"/*.log | grep -c ' on, after a failover')" = 0 ]; }

@test "replica-timeout and primary-lease cannot be lower than what older versions rely on" {
    exits 2 'replica-timeout takes a duration from 300ms to 1m' kvcored --replica-timeout 299ms
    exits 2 'primary-lease takes a duration from 300ms to 1m' kvcored --primary-lease 61s
}

@test "a distant replica replicates outside the in-sync set, and the primary names the setting to raise" {
    is_long
    shape 400 1e9
    start_shaped a
    start_node b --replica-of "$LINK"
    wait_until is_reported_slow
    is OK on a set key value
    wait_until node_has b key value
    [ "$(member_field a b IN_SYNC)" = no ]
    [ "$(logged a 'too slow for the in-sync set')" = 1 ]
    [ "$(logged a ' in sync')" = 0 ]
}

@test "a distant replica is in sync once every member has the higher timeout" {
    is_long
    shape 400 1e9
    start_shaped a --replica-timeout 10s
    start_node b --replica-of "$LINK"
    wait_until is_reported_slow ' (and primary-lease, where it is set)'
    stop_node b
    start_node b --replica-timeout 10s
    wait_until in_sync a b
    for i in 1 2 3; do is "$i" on a incr count; done
    [ "$(logged a 'no longer in sync')" = 0 ]
}

@test "a replica leaves the in-sync set while its latency is high, and returns afterwards" {
    is_long
    shape 0 1e9
    start_shaped a
    start_node b --replica-of "$LINK"
    wait_until in_sync a b
    shape 340 1e9
    wait_until is_reported_slow
    is OK on a set key value
    shape 0 1e9
    wait_until in_sync a b
    wait_until node_has b key value
}

@test "a value that takes seconds on a link with TLS keeps the replica in sync and the primary serving" {
    is_long
    "$KV_TOP/tests/failover/certify" "$T" 127.0.0.1
    local options=(--tls-cert-file "$T/127.0.0.1.pem" --tls-ca-cert-file "$T/ca.crt" --min-in-sync 2 --replica-timeout 4s)
    export KV_TLS_CA_CERT_FILE=$T/ca.crt KV_TLS_CERT_FILE=$T/127.0.0.1.pem
    sed -i 's,kv://,kvs://,' "$T/bin/on"
    random_file "$T/value" 3000000
    shape 0 500000
    start_shaped a "${options[@]}"
    start_node b --replica-of "$LINK" "${options[@]}"
    wait_until in_sync a b
    on a set large <"$T/value"
    wait_until has_file b large "$T/value"
    [ "$(logged a 'no longer in sync')" = 0 ]
}

@test "writes do not wait for a value that takes very long on the link" {
    is_long
    random_file "$T/value" 4000000
    shape 0 100000
    start_shaped a
    start_node b --replica-of "$LINK"
    wait_until in_sync a b
    on a set large <"$T/value"
    is OK on a set key value
    fails on b --replica get large
    shape 0 1e9
    wait_until has_file b large "$T/value"
    wait_until in_sync a b
    [ "$(logged a 'starting a full sync')" = 1 ]
}

@test "a sub-replica gets a full sync and a large value over a slow link" {
    is_long
    random_file "$T/value" 1000000
    shape 50 500000
    start_node a
    on a set first <"$T/value"
    start_shaped b --replica-of "$(address_of a)"
    wait_until has_file b first "$T/value"
    start_node c --replica-of "$LINK" --sub-replica yes
    wait_until has_file c first "$T/value"
    on a set second <"$T/value"
    wait_until has_file c second "$T/value"
    [ "$(logged b 'starting a full sync')" = 1 ]
}

@test "a rename and a slot migration reach another shard over a slow link" {
    is_long
    shape 0 1e9
    start_node n1a
    start_node n3a
    start_shaped n2a
    kv cluster create --quiet "$(address_of n1a)" "$LINK" "$(address_of n3a)"
    KV_STORE=kv://$(address_of n1a)
    export KV_STORE
    local source target
    source=$(key_of 1) target=$(key_of 2)
    random_file "$T/value" 700000
    kv set "$source/a" <"$T/value"
    kv set "$source/b" <"$T/value"
    kv set "$target/other" value
    shape 0 250000
    kv --timeout 20 mv "$source/a" "$target/a"
    move_key "$source" 2
    shape 0 1e9
    [ "$(shard_of "$source")" = 2 ]
    kv get "$target/a" | cmp - "$T/value"
    kv get "$source/b" | cmp - "$T/value"
}

# largest_requests KEY ADDRESS: sends a set, get and append of 125 MB each to $KV_STORE, and such an mset to ADDRESS.
largest_requests() {
    head -c 125000000 /dev/zero >"$T/value"
    kv --timeout 60 set "$1/set" <"$T/value"
    kv --timeout 60 get "$1/set" | cmp - "$T/value"
    kv --timeout 60 append "$1/append" <"$T/value"
    /usr/bin/python3 - "$2" "$1" <<'PYTHON'
import socket, sys, msgpack
host, port = sys.argv[1].split(":")
with socket.create_connection((host, int(port)), 60) as connection:
    pairs = [item for i in range(60000) for item in (f"{sys.argv[2]}/many/{i}", bytes(2050))]
    connection.sendall(msgpack.packb([0, 1, "mset", pairs]))
    reply = next(msgpack.Unpacker(connection.makefile("rb", buffering=0)))
    assert reply[2] is None, reply
PYTHON
}

@test "the largest requests cause no failover under sentinels, and a paused primary still does" {
    is_long
    start_monitored_shard
    KV_STORE=$SENTINEL_STORE largest_requests key "$(address_of a)"
    never_failed_over
    wait_until in_sync a b c
    kill -STOP "${NODE_PID[a]}"
    is OK kv -s "$SENTINEL_STORE" set key/after value
}

@test "the largest requests cause no failover in a cluster" {
    is_long
    start_cluster 3 1
    largest_requests "$(key_of 1)" "$(address_of n1a)"
    never_failed_over
}

has_lines() { [ "$(wc -l <"$1")" -ge "$2" ]; }

# read_forever ADDRESS KEY BYTES: keeps three reads of the key in flight at a replica, and prints a line for each reply.
read_forever() {
    exec /usr/bin/python3 - "$@" <<'PYTHON'
import socket, sys, threading, msgpack
host, port = sys.argv[1].split(":")

def read():
    buffer = bytearray(4 << 20)
    while True:
        with socket.create_connection((host, int(port))) as connection:
            connection.sendall(msgpack.packb([0, 1, "hello", [{"replica": True}]]))
            connection.recv_into(buffer)
            connection.sendall(msgpack.packb([0, 2, "get", [sys.argv[2]]]))
            left = int(sys.argv[3])
            while left > 0 and (count := connection.recv_into(buffer)):
                left -= count
            if left <= 0:
                print("read", flush=True)

for _ in range(3):
    threading.Thread(target=read).start()
PYTHON
}

@test "a replica that serves large reads takes over from a dead primary" {
    is_long
    head -c 100000000 /dev/zero >"$T/value"
    start_node a
    on a --timeout 60 set large <"$T/value"
    start_node b --replica-of "$(address_of a)"
    start_sentinels
    wait_until shard_is_healthy 2 s1 s2 s3
    wait_until sentinels_are_healthy s1 s2 s3
    : >"$T/reads"
    read_forever "$(address_of b)" large 100000000 >"$T/reads" 3>&- &
    NODE_PID[reader]=$!
    wait_until has_lines "$T/reads" 6
    wait_until in_sync a b
    kill_node a
    is OK kv -s "$SENTINEL_STORE" set key value
}
