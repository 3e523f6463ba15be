#!/usr/bin/env bats
# Redis clients that connect to the nodes of a store with `members`, and do not follow MOVED.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/redis

setup() {
    is_long
    setup_nodes
}

teardown() {
    local name
    for name in "${!NODE_PID[@]}"; do kill_node "$name"; done
    teardown_nodes
}

has_three_members_and_sentinels() {
    [ "$(kv cluster status | grep -cE ' (serving|following) +yes *$|:[0-9]+ +up *$')" = 6 ]
}

# With these settings, node a remains the primary although a busy machine does not run it for a while.
form_store() {
    local name members=
    NODE_ARGUMENTS=(--priority 0 --primary-lease 5s)
    for name in a b c; do
        NODE_PORT[$name]=$(reserve_ports 127.0.0.1)
        members+=,127.0.0.1:${NODE_PORT[$name]}
    done
    for name in a b c; do start_node $name --members "${members#,}" --sentinel-port "$(reserve_ports 127.0.0.1)"; done
    export KV_STORE=kv://${members#,}
    wait_until has_three_members_and_sentinels
}

is_reported() {
    kv top --json -n 1 -i 100ms | is_json "any(f['kind'] == 'refused-commands' and 'get from 127' in f['text'] and
        'kv setup client --redis' in f['remedy'] for f in v['findings'])"
}

@test "a replica reports a client that keeps getting MOVED, but no Cluster client" {
    form_store
    use_redis_at "$(address_of b)"
    printf '%s\n' 'cluster slots' '3 get key' | rcli -i 0.6 | grep -c MOVED | grep -x 3
    fails is_reported
    rcli -r 3 -i 0.6 get key
    wait_until is_reported
}

@test "a script reads an undeclared key on a replica only after READONLY" {
    local script="return redis.call('exists', 'key')"
    form_store
    use_redis_at "$(address_of b)"
    exits 0 'this node is a replica' rcli eval_ro "$script" 0
    exits 0 'this node is a replica' rcli eval_ro "return redis.call('dbsize')" 0
    is 1 rcli eval_ro 'return 1' 0
    is $'OK\n0' rcli <<<$'readonly\n'"eval_ro \"$script\" 0"
}

@test "an old primary disconnects the clients that a sentinel may have sent" {
    local status=0
    form_store
    use_redis_at "$(address_of a)"
    /usr/bin/python3 - "$(address_of b)" <<'EOF' || status=$?
import os, socket, subprocess, sys, time

def connect():
    connection = socket.create_connection((os.environ["REDIS_HOST"], os.environ["REDIS_PORT"]), timeout=30)
    connection.sendall(b"PING\r\n")
    replies = connection.makefile("rb")
    assert replies.readline() == b"+PONG\r\n"
    return connection, replies

early = connect()
started = time.monotonic()
switchover = subprocess.Popen(["kv", "failover", sys.argv[1]])
assert early[1].read() == b""
pipelines = {b"GET a\r\nSET b 1\r\n": [b"-MOVED"] * 2, b"MULTI\r\nINCR a\r\n": [b"+OK", b"-MOVED"], b"DBSIZE\r\n": []}
late = [connect() for _ in pipelines]
is_in_time = time.monotonic() - started < 1.9  # a starved test may miss the node's two seconds
assert switchover.wait() == 0
if not is_in_time:
    sys.exit(77)
for (connection, replies), (commands, expected) in zip(late, pipelines.items()):
    connection.sendall(commands)
    assert [line.split()[0] for line in replies] == expected
EOF
    [ "$status" != 77 ] || skip 'the machine was too slow to connect within two seconds of the switchover'
    [ "$status" = 0 ]
}
