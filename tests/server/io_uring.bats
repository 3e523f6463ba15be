#!/usr/bin/env bats
# kvcored sends the replies of one loop iteration together, and separately where io_uring is forbidden or fails.

load ../lib/common
load ../lib/expect

# Prints how many rings libuv creates for an event loop. Those of a node's loop precede its own.
count_libuv_rings() {
    strace -q -e trace=io_uring_setup /usr/bin/python3 -c 'import ctypes; ctypes.CDLL("libuv.so.1").uv_default_loop()' 2>&1 |
        grep -c io_uring_setup || true
}

# start_traced STRACE_OPTION [ARGUMENT...]: starts a node whose io_uring calls are recorded in $T/calls. libuv gets no
# ring, so all calls of io_uring_enter are the node's.
start_traced() {
    strace -o /dev/null true || skip "strace cannot trace here"
    local rings options=(-D -q -o "$T/calls" -e 'trace=io_uring_setup,io_uring_enter')
    rings=$(count_libuv_rings)
    [ "$rings" -eq 0 ] || options+=("--inject=io_uring_setup:error=ENOSYS:when=1..$rings")
    ASAN_OPTIONS=${ASAN_OPTIONS:-}:detect_leaks=0 strace "${options[@]}" "$1" \
        "$KV_BIN/kvcored" --unix "$T/s.sock" -d "$T/data" "${@:2}" >"$T/server.out" 2>"$T/server.log" </dev/null 3>&- &
    SERVER_PID=$!
    export KV_STORE=kv+unix://$T/s.sock
    wait_until grep -qs ' ready: ' "$T/server.out"
}

# Twice, eight clients each send an `incr` while the node is stopped. Each request must get exactly its own reply.
send_together() {
    /usr/bin/python3 - "$T/s.sock" "$SERVER_PID" <<'EOF'
import os, signal, socket, sys
import msgpack

path, pid = sys.argv[1], int(sys.argv[2])
clients = [socket.socket(socket.AF_UNIX) for _ in range(8)]
for client in clients:
    client.settimeout(20)
    client.connect(path)
    client.sendall(msgpack.packb([0, 1, "ping", []]))
    client.recv(100)
for count in (1, 2):
    os.kill(pid, signal.SIGSTOP)
    for number, client in enumerate(clients):
        client.sendall(msgpack.packb([0, 100 * count + number, "incr", [f"key{number}", 1]]))
    os.kill(pid, signal.SIGCONT)
    for number, client in enumerate(clients):
        assert msgpack.unpackb(client.recv(100)) == [1, 100 * count + number, None, count]
EOF
}

needs_io_uring() { ! grep -q 'io_uring is unavailable' "$T/server.log" || skip "io_uring is unavailable"; }

@test "concurrent clients get their replies through io_uring" {
    start_traced -q
    needs_io_uring
    send_together
    wait_until grep -Eq '^io_uring_enter.* = [2-8]$' "$T/calls"
}

@test "where io_uring is forbidden, kvcored logs that and serves its clients" {
    start_traced --inject=io_uring_setup:error=EPERM
    send_together
    grep -q 'io_uring is unavailable' "$T/server.log"
}

@test "if a submission fails, each reply is still sent exactly once" {
    start_traced --inject=io_uring_enter:error=ENOMEM:when=1
    needs_io_uring
    send_together
    is 1 grep -c 'io_uring failed' "$T/server.log"
}

@test "with io-uring = no, kvcored survives a filter that kills on io_uring" {
    [ "$(count_libuv_rings)" -eq 0 ] || skip "this libuv uses io_uring itself"
    start_traced --inject=io_uring_setup:signal=KILL --io-uring=no
    send_together
}
