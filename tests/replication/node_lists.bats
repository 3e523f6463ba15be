#!/usr/bin/env bats
# Store addresses that list several nodes, and reads from a replica.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    start_server --listen 127.0.0.1:0
    NODE=$(tcp_address)
    NODE=${NODE#kv://}
    # Addresses with the same port, on which nothing listens.
    DEAD=127.0.0.2:${NODE#*:} GONE=127.0.0.3:${NODE#*:}
}

@test "the serving node is found at any position in the list" {
    exits 0 OK kv -s "kv://$DEAD,$NODE" set key v
    is v kv -s "kv://$NODE,$DEAD" get key
    is v env KV_STORE="kv://$DEAD,$GONE,$NODE" kv get key
    exits 0 '"test": "set"' kv --json -s "kv://$DEAD,$NODE" bench -n 10 -t set
}

@test "if no node replies, the error lists all of them with the reason" {
    exits 3 "^kv: kv://$DEAD,$GONE: $DEAD, $GONE: connection refused$" kv -s "kv://$DEAD,$GONE" get key
    exits 2 'a comma must separate two nodes' kv -s "kv://$NODE," get key
}

@test "--replica allows reads, and rejects writes immediately" {
    kv set key v
    is v kv --replica -s "kv://$NODE" get key
    is key kv --replica -s "kv://$DEAD,$NODE" ls
    exits 4 'omit --replica' kv --replica -s "kv://$NODE" set key w
    exits 4 READONLY kv --replica -s "kv://$DEAD,$GONE" rm key
    is v kv get key
}
