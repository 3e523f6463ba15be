#!/usr/bin/env bats
# Protocol conformance: an independent MessagePack-RPC client sends valid and invalid requests to kvcored. The checks
# are in tests/lib/raw_client.py.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
}

# check NAME [ARGUMENT...]: runs the check against the server's TCP address.
check() {
    timeout 60 /usr/bin/python3 "$KV_TOP/tests/lib/raw_client.py" "$(grep -oE 'kv://[^ ]+' "$T/server.out")" "$@"
    # The server must survive every check.
    process_ended "$SERVER_PID" && return 1
    return 0
}

start_tcp_server() { start_server --listen 127.0.0.1:0 "$@"; }

@test "an independent client sets, gets and lists without hello" {
    start_tcp_server
    check simple
}

@test "an independent client works over a Unix socket" {
    start_server
    timeout 60 /usr/bin/python3 "$KV_TOP/tests/lib/raw_client.py" "$KV_STORE" simple
}

@test "the manual's example client runs unmodified, and exits when the node stops" {
    start_tcp_server
    local address port
    address=$(tcp_address) port=${address##*:}
    awk '/^```python/ { on = 1; next } /^```/ && on { exit } on' "$KV_TOP/docs/dev/protocol.md" |
        sed "s/7400/$port/" >"$T/client.py"
    is $'b\'hello\'\n[\'42\']' /usr/bin/python3 "$T/client.py"
    cat >>"$T/client.py" <<'PY'
start = call("watch")[-1]
call("watch", {"since": start["index"], "history": start["history"]})
PY
    /usr/bin/python3 "$T/client.py" >"$T/client.out" 2>"$T/client.err" 3>&- &
    local client=$!
    wait_until exits 0 '^waiting:1$' kv info watch
    stop_server
    wait_until process_ended "$client"
    fails wait "$client"
    grep -q 'the node has closed the connection' "$T/client.err"
}

@test "hello identifies the server, and gives each connection a session" {
    start_tcp_server
    check hello
}

@test "keys and values may be str or bin" {
    start_tcp_server
    check str_or_bin
}

@test "an inode can be addressed by key, by id, or by directory and name" {
    start_tcp_server
    check refs
}

@test "any client can use the operations of a mount" {
    start_tcp_server
    check mount_operations
}

@test "an error has a code, a message and a detail, and identifies the invalid argument" {
    start_tcp_server
    check errors
}

@test "every operation rejects invalid keys with the POSIX error" {
    start_tcp_server
    check bad_keys
}

@test "each of thousands of pipelined requests gets its reply" {
    start_tcp_server
    check pipelining
}

@test "a request may arrive byte by byte" {
    start_tcp_server
    check bytewise
}

@test "a notification is executed without a reply" {
    start_tcp_server
    check notification
}

@test "any 32-bit value is a valid message id" {
    start_tcp_server
    check message_ids
}

@test "a 64 MiB value fits in one message, and an oversized one fails with EFBIG" {
    start_tcp_server
    check large
}

@test "a malformed message closes only its own connection" {
    start_tcp_server
    check hostile
}

@test "a disconnect in the middle of a message has no effect on the store" {
    start_tcp_server
    check half_messages
}

@test "every command is rejected until the client has sent the password" {
    echo secret >"$T/password"
    start_tcp_server --password-file "$T/password"
    check no_password
}

@test "the server pauses a client that stops reading, and keeps serving the others" {
    start_tcp_server
    check stops_reading
}

@test "10,000 simultaneous connections are served" {
    is_long
    [ "$(ulimit -Hn)" -ge 11400 ] || skip "only $(ulimit -Hn) files may be open here"
    start_tcp_server
    check connections 10000
    is PONG kv ping
}

@test "a connection beyond max-connections is rejected until another closes" {
    start_tcp_server --max-connections 10
    check too_many_connections 10
}

@test "at maxmemory writes fail with ENOSPC, and deletes still work" {
    start_tcp_server --maxmemory 16mb
    check full
}
