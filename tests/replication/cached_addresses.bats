#!/usr/bin/env bats
# Clients whose address lists only nodes that have been replaced. tests/docs/members.bats does that with a cluster, TLS
# and the default directories.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/cluster

setup() {
    setup_nodes
    is_long
}

start_pair() {
    start_node a "$@"
    start_node b --replica-of "$(address_of a)" "$@"
    wait_until in_sync a b
    on a set key value
    KV_STORE=kv://$(address_of a)
    export KV_STORE
}

# The pattern excludes the temporary file of an unfinished save.
is_cached() { grep -sqwF "$(address_of "$1")" "$KV_ADDRESS_CACHE"/????????????????; }

# A client abandons the file if the process that reads or writes it is paused for 2 seconds. cache_node, restart_proxy
# and mount_store then repeat their step, and so does wait_until around a kv that needs the file.

# cache_node NAME KEY: runs kv until it has saved the node.
cache_node() { wait_until get_and_find "$@"; }

get_and_find() { is value kv get "$2" && is_cached "$1"; }

restart_proxy() {
    for _ in {1..10}; do
        stop_node p
        : >"$T/p.log"
        start_proxy p "$@" "$KV_STORE"
        if has_loaded "$T/p.log"; then return 0; fi
    done
    return 1
}

mount_store() {
    for _ in {1..10}; do
        unmount_store
        mount_kvfs "$KV_STORE" "$T/mnt"
        if has_loaded "$T/kvfs.log"; then return 0; fi
    done
    return 1
}

unmount_store() { if is_mounted "$T/mnt"; then umount_kvfs "$T/mnt"; fi; }

has_loaded() { fails grep 'its file system does not respond' "$1"; }

teardown() { teardown_nodes; }

retire_a() {
    on a failover
    wait_until in_sync b a
    stop_node a
    wait_until on b forget "$(address_of a)"
}

@test "kv, kvproxy and a mount find the store through the addresses that a proxy has cached" {
    start_pair
    restart_proxy
    is value on p get key
    wait_until is_cached b
    stop_node p
    retire_a
    wait_until is value kv get key
    exits 3 refused kv ready
    exits 3 refused kv -s "$KV_STORE" get key
    restart_proxy
    is value on p get key
    mount_store
    is value cat "$T/mnt/key"
    umount_kvfs "$T/mnt"
}

@test "another store at a cached address is not used" {
    start_pair
    cache_node b key
    kill_node a
    kill_node b
    rm -r "$T/b"
    start_node b
    wait_until exits 3 'cached address that belongs to another store' kv set key other
    exits 1 '' on b get key
}

@test "another store's replica at a cached address leads nowhere" {
    start_pair
    cache_node b key
    kill_node a
    kill_node b
    rm -r "$T/b"
    start_node c
    start_node b --replica-of "$(address_of c)"
    wait_until in_sync c b
    wait_until exits 3 'cached address that belongs to another store' kv get key
    fails grep -e promote -e "$(address_of c)" "$T/last.out"
}

@test "the client of a detached replica does not fall back to its former shard" {
    start_pair
    KV_STORE=kv://$(address_of b)
    cache_node a key
    on b replicaof none
    has_dropped_a() { kv get key && fails is_cached a; }
    wait_until has_dropped_a
    stop_node b
    exits 3 refused kv set key other
    is value on a get key
}

@test "a proxy that uses an empty node opens no session at the cached store" {
    start_pair
    cache_node b key
    retire_a
    rm -r "$T/a"
    start_node a
    stop_node b
    restart_proxy --timeout 3s
    exits 1 '' on p get key
    exits 1 '' kv get key
    is_cached b # although the proxy's session is in the node's log
    start_node b
    wait_until on b set key value
    stop_node a
    /usr/bin/python3 -c 'import raw_client, sys
raw_client.RawClient(sys.argv[1]).expect_error("ETIMEDOUT", "", "lock", "key")' "kv://$(address_of p)"
}

@test "an address of two stores is an error that names their nodes, and advises no promotion" {
    start_pair
    start_node c
    start_node d --replica-of "$(address_of c)"
    wait_until in_sync c d
    # A running primary would be used if the other store's replica replied late.
    kill_node a
    kill_node c
    wait_until exits 3 "two stores; remove either $(address_of b) or $(address_of d) .ETIMEDOUT" \
        kv --timeout 1 -s "kv://$(address_of b),$(address_of d)" get key
    fails grep promote "$T/last.out"
}

@test "an empty node at the given address leaves the cache, and a new shard replaces it" {
    start_pair
    cache_node b key
    retire_a
    rm -r "$T/a"
    start_node a
    wait_until exits 1 '' kv get key # kv uses b if a is paused
    is_cached b
    kill_node b
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a c
    restart_proxy
    wait_until grep -q "another store is at this address.*$(address_of b)" "$T/p.log"
    wait_until is_cached c
}

@test "an outdated replica removes no address" {
    start_pair
    stop_node b
    wait_until on a forget "$(address_of b)"
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a c
    KV_STORE=$KV_STORE,$(address_of b)
    cache_node c key
    kill_node a
    kill_node c
    start_node b
    run kv --replica ls # b accepts the client, but may not serve reads yet
    is_cached c
}

@test "a command for the shard at an address reaches no other shard" {
    start_cluster 2 1
    KV_STORE=kv://$(members_of 1)
    local key
    key=$(key_of 2)
    kv set "$key" value
    cache_node n2a "$key"
    kill_shard 1
    wait_until is value kv get "$key"
    exits 3 refused kv failover
    exits 3 refused kv forget "$(address_of n2b)"
    exits 3 refused kv replicas
    exits 3 refused kv snapshot
}

@test "a mount with a wrong password fails, whether a given or a cached node rejects it" {
    needs_mount
    echo secret >"$T/password"
    export KV_PASSWORD=secret
    start_pair --password-file "$T/password"
    cache_node b key
    mkdir "$T/mnt"
    # A mount succeeds if no node replies within a second.
    is_rejected() { unmount_store && KV_PASSWORD=wrong exits 1 'the password is wrong' kvfs "$KV_STORE" "$T/mnt" 3>&-; }
    kill -STOP "${NODE_PID[b]}"
    wait_until is_rejected
    kill_node a
    kill -CONT "${NODE_PID[b]}"
    wait_until is_rejected
}

@test "no client uses the cached store while a given node rejects the login" {
    echo secret >"$T/password"
    echo other >"$T/other-password"
    export KV_PASSWORD=secret
    start_pair --password-file "$T/password"
    cache_node b key
    retire_a
    rm -r "$T/a"
    start_node a --password-file "$T/other-password"
    # A client uses b if a is paused, so these requests only read.
    wait_until exits 4 password kv get key
    is_proxy_rejected() { restart_proxy --timeout 1s && fails on p get key && grep password "$T/p.log"; }
    wait_until is_proxy_rejected
    needs_mount
    mkdir "$T/mnt"
    is_mount_rejected() { unmount_store && exits 1 'the password is wrong' kvfs "$KV_STORE" "$T/mnt" 3>&-; }
    wait_until is_mount_rejected
}

# start_loading NAME: restarts a node, which keeps loading until the process `lease` ends. That process has leases on the
# node's log (F_SETLEASE in fcntl(2)), which block the node's open(2).
start_loading() {
    /usr/bin/python3 -c 'import fcntl, os, signal, sys
signal.signal(signal.SIGIO, signal.SIG_IGN)
for path in sys.argv[1:]:
    fcntl.fcntl(os.open(path, os.O_RDWR), fcntl.F_SETLEASE, fcntl.F_WRLCK)
print("leased", flush=True)
signal.pause()' "$T/$1"/log-*.aof >"$T/lease.out" 3>&- &
    NODE_PID[lease]=$!
    wait_until test -s "$T/lease.out"
    launch_node "$1"
    wait_until exits 0 '^loading:1' on "$1" info persistence
}

@test "a client finds the primary of a cluster while its only given node is loading" {
    start_cluster 1 2
    KV_STORE=kv://$(address_of n1a)
    kv set key value
    cache_node n1b key
    cache_node n1c key
    wait_until in_sync n1a n1b n1c
    kill_node n1a
    wait_until kv set key value
    start_loading n1a
    wait_until is value kv --timeout 2 get key
    exits 0 '^loading:1' on n1a info persistence
    kill_node lease
}

@test "no client uses the cached store while another store is loading at the given address" {
    start_pair
    cache_node b key
    retire_a
    rm -r "$T/a"
    start_node a
    on a set key other
    kill_node a
    start_loading a
    wait_until exits 3 'loading its data' kv --timeout 2 get key
    kill_node lease
}

# serve_at_a REPLY: starts a server that sends REPLY for each line that it receives.
serve_at_a() {
    /usr/bin/python3 -c 'import os, signal, socketserver, sys
class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            self.wfile.write(sys.argv[2].encode() + b"\r\n")
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
socketserver.ThreadingTCPServer.allow_reuse_address = True
server = socketserver.ThreadingTCPServer(("127.0.0.1", int(sys.argv[1])), Handler)
print("listening", flush=True)
server.serve_forever()' "${NODE_PORT[a]}" "$1" >"$T/server.out" 2>>"$T/server.err" 3>&- &
    NODE_PID[server]=$!
    wait_until test -s "$T/server.out"
}

@test "no client uses the cached store while a server of another kind is at the given address" {
    start_pair
    cache_node b key
    retire_a
    is_proxy_rejected() { restart_proxy --timeout 1s && fails on p get key && grep 'not a kvfs store' "$T/p.log"; }
    for reply in '-ERR unknown command' 'HTTP/1.1 400 Bad Request'; do
        rm -f "$T/server.out"
        serve_at_a "$reply"
        wait_until exits 4 'not a kvfs store' kv get key
        wait_until is_proxy_rejected
        stop_node server
    done
    wait_until is value kv get key
}

# replace_a ARGUMENT...: starts a new store at the address of a.
replace_a() {
    stop_node a
    rm -r "$T/a"
    start_node a "$@"
}

@test "no client uses the cached store while a given node has the wrong TLS settings" {
    mkdir "$T/other"
    "$KV_TOP/tests/failover/certify" "$T" 127.0.0.1 elsewhere
    "$KV_TOP/tests/failover/certify" "$T/other" 127.0.0.1
    local tls=(--tls-ca-cert-file "$T/ca.crt" --tls-cert-file "$T/127.0.0.1.pem")
    export KV_TLS_CA_CERT_FILE=$T/ca.crt KV_TLS_CERT_FILE=$T/127.0.0.1.pem
    start_node a "${tls[@]}"
    start_node b --replica-of "$(address_of a)" "${tls[@]}"
    KV_STORE=kvs://$(address_of a)
    export KV_STORE
    kv set key value
    cache_node b key
    wait_until kv failover
    stop_node a
    wait_until is value kv get key
    rm -r "$T/a"
    start_node a --tls-cert-file "$T/elsewhere.pem" # as a renamed member
    wait_until is value kv get key
    replace_a --tls-cert-file "$T/other/127.0.0.1.pem"
    wait_until exits 4 certificate kv get key
    replace_a --tls-cert-file "$T/127.0.0.1.pem" --tls-ca-cert-file "$T/other/ca.crt"
    wait_until exits 4 certificate kv get key
    replace_a
    wait_until exits 4 'does not speak TLS' kv get key
}

@test "a client without TLS does not use the cached store while a given node requires TLS" {
    "$KV_TOP/tests/failover/certify" "$T" 127.0.0.1
    start_pair
    cache_node b key
    retire_a
    rm -r "$T/a"
    start_node a --tls-cert-file "$T/127.0.0.1.pem" --tls-plaintext nowhere
    wait_until exits 4 'only connections with TLS' kv get key
}

@test "a proxy warns, and works, if it cannot use the directory" {
    start_pair
    touch "$T/file"
    has_warned() { is value on p get key && grep "cannot cache .* in $KV_ADDRESS_CACHE" "$T/p.log"; }
    for KV_ADDRESS_CACHE in "$T/file/addresses" relative; do
        restart_proxy
        wait_until has_warned
    done
}

@test "a proxy awaits the result of its save before it exits" {
    start_pair
    touch "$T/file"
    KV_ADDRESS_CACHE=$T/file/addresses
    restart_proxy
    is value on p get key
    stop_node p
    grep "cannot cache the addresses .* in $KV_ADDRESS_CACHE" "$T/p.log"
}

@test "a mount warns of a directory inside itself, and kv exits while that is unresponsive" {
    start_pair
    KV_ADDRESS_CACHE=$T/mnt/addresses
    mount_store
    grep "cannot cache .* in $KV_ADDRESS_CACHE, which is inside the mount" "$T/kvfs.log"
    cache_node b key
    start_node other
    on other set key other
    kill -STOP "${NODE_PID[a]}"
    wait_until grep -qx 'cache.timeout: none' "$T/mnt/.kvfs/stats" # until then, the mount replies from its cache
    KV_STORE=kv://$(address_of other) is other timeout 20 "$KV_BIN/kv" get key
    kill -CONT "${NODE_PID[a]}"
    wait_until umount_kvfs "$T/mnt"
}

@test "a mount warns of a directory that a symlink puts inside itself, and writes nothing there" {
    start_pair
    ln -s mnt "$T/link"
    KV_ADDRESS_CACHE=$T/link/addresses
    mount_store
    grep "cannot cache .* in $KV_ADDRESS_CACHE, which is inside the mount" "$T/kvfs.log"
    is key ls "$T/mnt"
    umount_kvfs "$T/mnt"
    is '' ls "$T/mnt"
}

@test "a command for the shard uses a cached node if the cluster has one shard" {
    start_cluster 1 1
    KV_STORE=kv://$(address_of n1a),127.0.0.1:$(reserve_ports 127.0.0.1)
    kv set key value
    cache_node n1b key
    kill_node n1a
    wait_until exits 0 "$(address_of n1b)" kv replicas
}

reads_from_replica() { kv --replica get key && kv -s "kv://$(address_of b)" info calls | grep "^get:[1-9]"; }

@test "a client that prefers a replica does not delay one that it has cached" {
    start_pair
    cache_node b key
    wait_until reads_from_replica
}
