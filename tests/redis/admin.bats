#!/usr/bin/env bats
# INFO, CONFIG GET, CLIENT, SLOWLOG, ROLE, WAIT and TIME on nodes and proxies.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/redis

setup() { setup_nodes; }

teardown() {
    stop_real_redis
    teardown_nodes
}

start_redis_node() {
    start_node a "$@"
    use_redis_at "$(address_of a)"
    export KV_STORE=kv://$REDIS_HOST:$REDIS_PORT
}

# info_has ARGUMENTS LINE...: asserts that INFO has these lines, which are regular expressions.
info_has() {
    local line
    # shellcheck disable=SC2086
    rcli info $1 | tr -d '\r' >"$T/info"
    for line in "${@:2}"; do grep -qxE -- "$line" "$T/info" || { echo "no line $line in:" && cat "$T/info" && return 1; }; done
}

# python_redis: runs the script on stdin. connect() returns a new client.
python_redis() {
    /usr/bin/python3 -c 'import os, subprocess, sys, time, redis
def connect(**options):
    return redis.Redis(os.environ["REDIS_HOST"], int(os.environ["REDIS_PORT"]), decode_responses=True, **options)
exec(sys.stdin.read())'
}

@test "INFO reports the node's real state, by section" {
    start_redis_node --maxmemory 64mb
    printf '%s\n' 'set a/b 1' 'set c 2 ex 100' 'get c' 'get none' 'select 3' 'set d 3' | rcli
    info_has '' redis_version:7.2.4 redis_mode:standalone "process_id:${NODE_PID[a]}" "tcp_port:$REDIS_PORT" role:master \
        maxmemory:67108864 maxmemory_human:64.00M loading:0 aof_enabled:1 keyspace_hits:1 keyspace_misses:1 \
        cluster_enabled:0 db0:keys=2,expires=1 db3:keys=1,expires=0 'connected_clients:[12]' 'used_memory:[1-9][0-9]*'
    [ "$(grep -c cmdstat "$T/info")" = 0 ]
    info_has ALL 'cmdstat_set:calls=3,usec=[0-9]+,usec_per_call=[0-9.]+' '# Keyspace'
    is $'# Cluster\r\ncluster_enabled:0\r' rcli info CLUSTER nonsense
    is '' rcli info nonsense
}

@test "CONFIG GET shows the settings under both names, and no secret" {
    is_long
    echo 'password = sesame' >"$T/conf"
    start_redis_node -c "$T/conf" --maxmemory 64mb --persistence snapshots --save '60 5' --max-connections 500
    export REDISCLI_AUTH=sesame
    is $'maxmemory\n67108864\nmaxmemory-policy\nnoeviction' rcli config get 'MaxMem*' maxmemory
    is $'save\n60 5\nappendonly\nno\ndatabases\n16' rcli config get databases appendonly save
    is $'max-connections\n500\nmaxclients\n500' rcli config get 'max*c[lo]*s'
    is $'slowlog-log-slower-than\n10000' rcli config get 'slowlog-log*'
    rcli config get '*' >"$T/all"
    grep -qx lease "$T/all"
    fails grep sesame "$T/all"
    exits 0 'at most 64 patterns' rcli config get {1..65}
}

@test "CLIENT names, lists and kills connections" {
    is_long
    start_redis_node
    python_redis <<'EOF'
import json
admin, app = connect(single_connection_client=True), connect(single_connection_client=True, client_name="app", db=2)
app.execute_command("CLIENT SETINFO", "lib-name", "demo")
app_id = app.client_id()
assert app.client_getname() == "app" and admin.client_getname() is None
assert "name=app db=2 resp=2 lib-name=demo " in app.execute_command("CLIENT", "INFO")
[row] = admin.client_list(client_id=[str(app_id)])
assert (row["name"], row["db"], row["lib-name"], row["user"]) == ("app", "2", "demo", "default"), row
rows = json.loads(subprocess.check_output(["kv", "--json", "clients"]))
assert [(r["client"], r["library"]) for r in rows if r["session"] == app_id] == [("redis:app", "demo")], rows
assert admin.client_kill_filter(_id=app_id) == 1
assert app.connection._sock.recv(1) == b""
assert admin.client_kill_filter(_id=admin.client_id()) == 0

# More than one page of sessions. A native client is killed only by its id or address.
watcher = subprocess.Popen(["kv", "watch"])
try:
    many = [connect(single_connection_client=True) for _ in range(300)]
    assert all(client.ping() for client in many)
    while not (native := [row for row in admin.client_list() if "resp" not in row]):
        time.sleep(0.01)
    assert admin.client_kill_filter(_type="normal") == 300
    assert native[-1]["id"] in [row["id"] for row in admin.client_list()]
    assert admin.client_kill(native[-1]["addr"])
finally:
    watcher.kill()
    watcher.wait()
assert admin.client_kill_filter(_id=admin.client_id(), skipme=False) == 1
assert admin.connection._sock.recv(1) == b""
EOF
}

only_kv_is_connected() { [ "$(kv --json clients | jq length)" = 1 ]; }

@test "a client that disconnects during these commands leaves no session" {
    is_long
    start_redis_node
    python_redis <<'EOF'
import random, socket
commands = [b"info", b"client list", b"config get *", b"role", b"client kill skipme no", b"slowlog get -1", b"hello 3",
            b"multi\r\ninfo\r\nset a 1\r\nclient list\r\nexec", b"multi\r\nclient kill skipme no\r\nrole\r\nexec"]
for seed in range(200):
    with socket.create_connection((os.environ["REDIS_HOST"], int(os.environ["REDIS_PORT"]))) as connection:
        connection.sendall(b"\r\n".join(random.Random(seed).choices(commands, k=8)) + b"\r\n")
EOF
    wait_until only_kv_is_connected
}

@test "bad arguments get the errors that Redis gives" {
    is_long
    start_redis_node --slowlog-threshold 1h
    start_real_redis
    redis-cli -s "$REAL_REDIS" config set slowlog-log-slower-than -1
    printf '%s\n' 'client id x' 'client setname "a b"' 'client list type foo' 'client list id x' 'client list id 0' \
        'client list foo' 'client list id' 'client kill 192.0.2.1:5' 'client kill id 999' 'client kill id 0' \
        'client kill type foo' 'client kill type pubsub' 'client kill skipme x' 'client kill a b c' 'config get' \
        'config get nonsense' role 'wait 0 0' 'wait x 0' 'wait 0 -1' 'wait 0 x' 'slowlog get -2' 'slowlog get x' \
        'slowlog get 1 2' 'slowlog get 0' 'slowlog reset' asking 'cluster slots' 'cluster foo' 'subscribed a' \
        multi 'client getname' 'wait 0 0' 'config get databases' exec >"$T/commands"
    redis-cli -s "$REAL_REDIS" --no-raw <"$T/commands" >"$T/expected"
    stop_real_redis
    rcli --no-raw <"$T/commands" | diff "$T/expected" -
    exits 0 "^ERR unknown command 'subscribe'" rcli subscribe news
}

@test "SLOWLOG and TIME" {
    is_long
    start_redis_node --slowlog-threshold 0
    python_redis <<'EOF'
client = connect(client_name="app")
before = time.time()
client.set("a/b", 1)
[entry] = client.execute_command("SLOWLOG", "GET", 1)
assert entry[3] == ["SET", "a/b"] and entry[5] == "app" and entry[1] >= int(before), entry
seconds, microseconds = client.time()
assert before - 0.001 <= seconds + microseconds / 1e6 <= time.time()
assert client.slowlog_len() >= 2
subprocess.check_call(["kv", "config", "set", "slowlog-threshold", "1m"])
assert client.slowlog_reset() and client.slowlog_len() == 0
EOF
}

@test "a user without monitor gets a reduced INFO, and no other client's data" {
    is_long
    echo secret >"$T/password"
    printf '%s\n' "eye $(openssl passwd -6 secret) monitor" "app $(openssl passwd -6 secret) write=jobs" >"$T/users"
    start_redis_node --password-file "$T/password" --users-file "$T/users"
    export REDISCLI_AUTH=secret
    rcli set hidden 1
    rcli --user app info all >"$T/info"
    grep -q role:master "$T/info"
    fails grep -E 'db0|used_|connected_clients|cmdstat' "$T/info"
    is $'master\n0' rcli --user app role
    is 0 rcli --user app wait 0 0
    exits 0 "^NOPERM user app has no permission for 'jobs:1'" rcli --user app set jobs:1 v
    exits 0 'user=app$' rcli --user app client info
    for command in 'client list' 'client kill id 1' 'config get save' 'slowlog get' 'slowlog reset'; do
        # shellcheck disable=SC2086
        exits 0 '^NOPERM' rcli --user app $command
    done
    exits 0 db0:keys=1 rcli --user eye info
    exits 0 'user=eye$' rcli --user eye client list
    python_redis <<'EOF'
other = connect(password="secret", single_connection_client=True)
try:
    connect(username="eye", password="secret").client_kill_filter(_id=other.client_id())
    sys.exit("monitor must not allow CLIENT KILL")
except redis.exceptions.NoPermissionError:
    pass
EOF
}

# If only the periodic heartbeat carried the commit index, 20 rounds would take at least 19 intervals of 60 ms.
replica_outpaces_heartbeats() {
    python_redis <<EOF
primary, replica = connect(), redis.Redis("127.0.0.1", ${NODE_PORT[b]})
deadline = time.monotonic() + 0.9
for _ in range(20):
    count = primary.incr("count")
    while int(replica.get("count") or 0) != count:
        if time.monotonic() > deadline:
            sys.exit(1)
EOF
}

@test "a replica shows the last write without waiting for the periodic heartbeat" {
    is_long
    start_redis_node
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    wait_until replica_outpaces_heartbeats
}

@test "ROLE, WAIT and INFO describe a primary and its replica" {
    is_long
    needs_redis_7
    start_redis_node
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    is $'OK\n1' rcli <<<$'set k v\nwait 1 0'
    info_has replication role:master connected_slaves:1 "slave0:ip=127.0.0.1,port=${NODE_PORT[b]},state=online,offset=[1-9].*"
    rcli --json role | is_json "v[0] == 'master' and v[2][0][:2] == ['127.0.0.1', '${NODE_PORT[b]}']"
    use_redis_at "$(address_of b)"
    info_has replication role:slave "master_port:${NODE_PORT[a]}" master_link_status:up
    rcli --json role | is_json "v[:4] == ['slave', '127.0.0.1', ${NODE_PORT[a]}, 'connected']"
    exits 0 '^ERR WAIT cannot be used with replica' rcli wait 0 0
    kill_node a
    wait_until info_has replication master_link_status:down
}

@test "a proxy reports its own connections and the store's data, and owns all slots" {
    is_long
    needs_redis_7
    start_node a --maxmemory 64mb
    start_node b --maxmemory 64mb
    start_proxy p "$(hash_of a b)"
    use_redis_at "$(address_of p)"
    for i in {1..20}; do echo "set k$i v"; done | rcli
    info_has '' "process_id:${NODE_PID[p]}" db0:keys=20,expires=0 maxmemory:134217728 role:master loading:0
    is $'maxmemory\n134217728' rcli config get maxmemory
    rcli --json config get save | is_json 'v == {"save": ""}'
    is 0 rcli wait 0 0
    rcli --json cluster slots | is_json "len(v) == 1 and v[0][:2] == [0, 16383] and v[0][2][:2] == ['127.0.0.1', $REDIS_PORT]"
    exits 0 "^$(rcli cluster myid) 127.0.0.1:$REDIS_PORT@[0-9]+ myself,master .* 0-16383$" rcli cluster nodes
    python_redis <<'EOF'
cluster = redis.RedisCluster(os.environ["REDIS_HOST"], int(os.environ["REDIS_PORT"]))
assert all(cluster.get(f"k{i}") == b"v" for i in range(1, 21))
EOF
}

# reports_unknown_commands LOG: for the server that rcli and kv use.
reports_unknown_commands() {
    printf '%s\n' 'client setname shop' 'client tracking on' get 'client setname' | rcli
    kv top --json -n 1 -i 100ms | is_json 'not v["findings"]'
    printf '%s\n' 'client setname shop' 'HSET h f v' multi 'hset h f v' exec 'json.get k' 's3cret!' | rcli
    kv --json info unknown_commands |
        is_json 'v["unknown_commands"] == {"client|tracking": 1, "hset": 2, "json_get": 1, "other": 1}'
    is 1 grep -c "unknown Redis command 'hset' from 127.*name 'shop'" "$1"
    fails grep s3cret "$1"
    kv top --json -n 1 -i 100ms |
        is_json '[f["kind"] for f in v["findings"] if "hset, json_get, other." in f["text"]] == ["unknown-commands"]'
    seq 100 | tr 0-9 a-j | sed s/^/x/ | rcli
    kv --json info unknown_commands | is_json 'len(v["unknown_commands"]) == 65 and v["unknown_commands"]["other"] == 40'
}

@test "a node counts, logs and reports unknown commands" {
    start_redis_node
    reports_unknown_commands "$T/a.log"
}

@test "a node counts and logs the unknown commands of scripts" {
    start_redis_node
    is 1 rcli eval "redis.pcall('get') redis.pcall('HMSET', KEYS[1], 'f', 'v') return 1" 1 h
    kv --json info unknown_commands | is_json 'v["unknown_commands"] == {"hmset": 1, "other": 0}'
    grep -q "unknown Redis command 'hmset' in a script from 127" "$T/a.log"
}

@test "a proxy counts, logs and reports unknown commands" {
    start_node a
    start_proxy p "kv://$(address_of a)"
    use_redis_at "$(address_of p)"
    KV_STORE=kv://$(address_of p) reports_unknown_commands "$T/p.log"
}
