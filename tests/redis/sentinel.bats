#!/usr/bin/env bats
# Clients of Redis Sentinel with kvsentinel.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/redis

setup() {
    setup_sentinels
    is_long
}

teardown() {
    [ -z "${SUBSCRIBER:-}" ] || kill "$SUBSCRIBER"
    teardown_sentinels
}

# python_sentinel: runs the script on stdin, with redis-py's client for s1, s2 and s3 in `sentinel`.
python_sentinel() {
    SENTINELS=$SENTINELS /usr/bin/python3 -c 'import os, subprocess, sys, time, redis
addresses = [address.split(":") for address in os.environ["SENTINELS"].split(",")]
options = dict(decode_responses=True, socket_timeout=20)
sentinel = redis.Sentinel(addresses, min_other_sentinels=2, sentinel_kwargs=options, **options)
exec(sys.stdin.read())'
}

@test "a sentinel describes its shard, and announces a failover" {
    needs_redis_7
    start_monitored_shard
    use_redis_at "$(address_of s1)"
    is "127.0.0.1"$'\n'"${NODE_PORT[a]}" rcli sentinel get-master-addr-by-name cache
    is '(nil)' rcli --no-raw sentinel get-master-addr-by-name other
    exits 0 '^ERR No such master with that name' rcli sentinel replicas other
    is $'sentinel\ncache' rcli role
    exits 0 "^master0:name=cache,status=ok,address=$(address_of a),slaves=2,sentinels=3" rcli info
    exits 0 '^redis_mode:sentinel' rcli info server
    exits 0 "^ERR unknown command 'get'" rcli get key
    rcli --json sentinel masters | is_json "[(m['name'], m['flags'], m['num-slaves'], m['quorum']) for m in v] ==
        [('cache', 'master', '2', '2')]"
    rcli --json sentinel sentinels cache | is_json "sorted(int(s['port']) for s in v) ==
        sorted([${NODE_PORT[s2]}, ${NODE_PORT[s3]}])"
    rcli --json sentinel slaves cache | is_json "sorted(r['name'] for r in v) == sorted(['$(address_of b)', '$(address_of c)'])"

    stdbuf -oL rcli -3 --csv psubscribe '[-+]s*' >"$T/events" 3>&- &
    SUBSCRIBER=$!
    wait_until grep -q psubscribe "$T/events"
    kill_node a
    wait_until grep -q '"+switch-master"' "$T/events"
    port=$(rcli --json sentinel master cache | jq -r .port)
    [ "$port" != "${NODE_PORT[a]}" ]
    grep -F "\"+sdown\",\"master cache 127.0.0.1 ${NODE_PORT[a]}\"" "$T/events"
    grep -F "\"+switch-master\",\"cache 127.0.0.1 ${NODE_PORT[a]} 127.0.0.1 $port\"" "$T/events"
    wait_until exits 0 s_down,slave rcli sentinel replicas cache
}

@test "subscriptions are counted, bounded, and restrict a RESP2 connection" {
    start_node a
    start_sentinels
    python_sentinel <<'EOF'
connection = sentinel.sentinels[0].connection_pool.get_connection("")
def call(*command):
    connection.send_command(*command)
    try:
        return connection.read_response()
    except redis.ResponseError as error:
        return str(error)
assert call("UNSUBSCRIBE") == ["unsubscribe", None, 0]
assert call("SUBSCRIBE", "+switch-master") == call("SUBSCRIBE", "+switch-master") == ["subscribe", "+switch-master", 1]
assert call("PSUBSCRIBE", "*") == ["psubscribe", "*", 2]
assert call("PING") == ["pong", ""]
assert call("ROLE").startswith("Can't execute 'role'")
assert "at most 64" in call("SUBSCRIBE", *range(63)) and "at most 64" in call("SUBSCRIBE", "x" * 200)
assert call("PUNSUBSCRIBE", "+switch-master") == ["punsubscribe", "+switch-master", 2]
assert call("PUNSUBSCRIBE") == ["punsubscribe", "*", 1]
assert call("UNSUBSCRIBE") == ["unsubscribe", "+switch-master", 0]
assert call("PING") == "PONG"
EOF
}

@test "a client that only reads follows a switchover, also if a sentinel has just sent it to the old primary" {
    start_monitored_shard 'down-after = 20s'
    KV_STORE=$SENTINEL_STORE python_sentinel <<'EOF'
def retry(action):
    deadline = time.monotonic() + 30
    while True:
        try:
            return action()
        except (redis.ConnectionError, redis.ReadOnlyError):
            assert time.monotonic() < deadline
            time.sleep(0.01)
reader = sentinel.master_for("cache")
retry(lambda: reader.set("key", "old"))
old = reader.connection_pool.master_address
# Connects at the moment at which the old primary drops its clients.
early = redis.Connection(*old)
early.connect()
started = time.monotonic()
switchover = subprocess.Popen(["kv", "failover"])
assert early._sock.recv(1) == b""
late = redis.Connection(*old)
late.send_command("PING")
late.read_response()
is_in_time = time.monotonic() - started < 1.9  # a starved test may miss the node's two seconds
assert switchover.wait() == 0
late.send_command("GET", "key")
assert late._sock.recv(1) == b"" or not is_in_time

assert retry(lambda: reader.get("key")) == "old"
assert reader.execute_command("ROLE")[0] == "master" and reader.connection_pool.master_address != old
deliberate = redis.Redis(*old, single_connection_client=True)
assert deliberate.readonly() and retry(lambda: deliberate.get("key")) == b"old"
assert retry(lambda: sentinel.slave_for("cache").get("key")) == "old"
EOF
}

@test "a sentinel inside a node serves a user without monitor, over TLS" {
    "$KV_TOP/tests/failover/certify" "$T" 127.0.0.1 "$SENTINEL_HOST"
    echo secret >"$T/password"
    echo "app $(openssl passwd -6 secret) write=jobs" >"$T/users"
    access=(--password-file "$T/password" --users-file "$T/users" --tls-cert-file "$T/127.0.0.1.pem"
        --tls-ca-cert-file "$T/ca.crt" --tls-auth-clients no)
    start_node b "${access[@]}"
    printf '%s\n' "listen = {$(address_of s1)}" "dir = \"$T/s1\"" "sentinels = {$(address_of s1)}" \
        "password-file = \"$T/password\"" "users-file = \"$T/users\"" "tls-cert-file = \"$T/$SENTINEL_HOST.pem\"" \
        "tls-ca-cert-file = \"$T/ca.crt\"" 'tls-auth-clients = no' \
        "monitor cache { nodes = {$(address_of b)} $(down_after_line) }" >"$T/s1.conf"
    start_node a "${access[@]}" --replica-of "$(address_of b)" --sentinel "$T/s1.conf"
    use_redis_at "$(address_of s1)"
    tls=(--tls --cacert "$T/ca.crt")
    exits 0 '^NOAUTH' rcli "${tls[@]}" sentinel masters
    exits 0 '^NOAUTH' rcli "${tls[@]}" subscribe +switch-master
    export REDISCLI_AUTH=secret
    wait_until is "127.0.0.1"$'\n'"${NODE_PORT[b]}" rcli "${tls[@]}" --user app sentinel get-master-addr-by-name cache
    rcli "${tls[@]}" --user app info >"$T/info"
    fails grep connected_clients "$T/info"
    T=$T ADDRESS=$(address_of s1) /usr/bin/python3 - <<'EOF'
import os, redis
login = dict(username="app", password="secret", ssl=True, ssl_ca_certs=os.environ["T"] + "/ca.crt")
primary = redis.Sentinel([os.environ["ADDRESS"].split(":")], sentinel_kwargs=login, **login).master_for("cache")
assert primary.set("jobs/1", "v") and primary.get("jobs/1") == b"v"
EOF
}
