#!/usr/bin/env bats
# Clients of Redis Cluster with the nodes of a cluster.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/redis

setup() {
    setup_nodes
    is_long
}

teardown() { teardown_nodes; }

# python_cluster: runs the script on stdin, with redis-py's client in `cluster`.
python_cluster() {
    /usr/bin/python3 -c 'import logging, os, subprocess, sys, time, redis
logging.disable()
cluster = redis.RedisCluster(os.environ["REDIS_HOST"], int(os.environ["REDIS_PORT"]), decode_responses=True)
exec(sys.stdin.read())'
}

# key_below NAME SHARD: prints a key in the directory NAME whose slot for Redis clients belongs to SHARD.
key_below() {
    local i
    for i in {1..100}; do
        if rcli --json cluster slots | jq -en --argjson slot "$(rcli cluster keyslot "$1/$i")" \
            "input | any(.[0] <= \$slot and \$slot <= .[1] and .[2][1] == ${NODE_PORT[n${2}a]})" >/dev/null; then
            echo "$1/$i"
            return
        fi
    done
    return 1
}

@test "nodes describe the cluster, and redirect with MOVED only where the client's slot leads to the key" {
    needs_redis_7
    start_cluster 2
    use_redis_at "$(address_of n1a)"
    rcli --json cluster slots | is_json "[r[:2] + r[2][:2] for r in v] ==
        [[0, 8191, '127.0.0.1', ${NODE_PORT[n1a]}], [8192, 16383, '127.0.0.1', ${NODE_PORT[n2a]}]]"
    rcli --json cluster shards | is_json "[(s['slots'], s['nodes'][0]['port']) for s in v] ==
        [([0, 8191], ${NODE_PORT[n1a]}), ([8192, 16383], ${NODE_PORT[n2a]})]"
    exits 0 "^$(rcli cluster myid) $(address_of n1a)@[0-9]+ myself,master - .* connected 0-8191$" rcli cluster nodes
    exits 0 '^cluster_known_nodes:2' rcli cluster info
    exits 0 '^redis_mode:cluster' rcli info
    is 11058 rcli cluster keyslot somekey
    is 2515 rcli cluster keyslot 'a/b{hash_tag}'

    here=$(key_of 1) there=$(key_of 2)
    is "MOVED $(slot_of "$there") $(address_of n2a)" rcli set "$there" v
    key=$(key_below "$there" 2)
    is "MOVED $(rcli cluster keyslot "$key") $(address_of n2a)" rcli get "$key"
    key=$(key_below "$there" 1)
    is "ASK $(rcli cluster keyslot "$key") $(address_of n2a)" rcli get "$key"
    is OK rcli -c set "$key" asked
    is asked kv get "$key"
    exits 0 '^CROSSSLOT' rcli mget "$here" "$there"
    exits 0 '^ERR .*connect to kvproxy' rcli mget "$here/{tag}" "$there/{tag}"
    exits 0 '^ERR .*connect to kvproxy' sh -c "printf 'multi\nset $here/{tag} 1\nset $there/{tag} 1\n' | rcli"
    exits 0 "^MOVED $(slot_of "$there") " sh -c "printf 'multi\nset $there 1\nexec\n' | rcli"
}

@test "a client reaches every key in a spread directory and during a migration" {
    start_cluster 3
    use_redis_at "$(address_of n1a)"
    kv mkdir users
    kv cluster spread -q users
    python_cluster <<'EOF'
keys = [pattern % i for i in range(40) for pattern in ("plain%d", "users/%d", "users/%d/visits", "a//%d", "x/{%d}")]
keys += ["users", ""]
rounds = 0
for step in (["move", "--quiet", "--to", "3", "0-8000"], ["rebalance", "--quiet"]):
    with subprocess.Popen(["kv", "cluster", *step]) as migration:
        while True:
            rounds += 1
            assert [cluster.incr(key) for key in keys] == [rounds] * len(keys)
            if migration.poll() is not None:
                break
    assert migration.returncode == 0
pipeline = cluster.pipeline()
for key in keys:
    pipeline.get(key)
assert pipeline.execute() == [str(rounds)] * len(keys)
assert sorted(cluster.scan_iter()) == sorted(keys)
assert cluster.dbsize(target_nodes=cluster.PRIMARIES) == len(keys)
EOF
}

names_primary() { rcli --json cluster slots | jq -en "input | any(.[2][1] == ${NODE_PORT[$1]})"; }

@test "a client that is writing when a primary is killed loses no acknowledged write" {
    start_cluster 3 1
    wait_until cluster_check_passes
    use_redis_at "$(address_of n1a)"
    VICTIM=${NODE_PID[n2a]} python_cluster <<'EOF'
import threading
keys = [pattern % i for i in range(200) for pattern in ("plain%d", "d%d/asked")]
deadline = time.monotonic() + 60
for number, key in enumerate(keys):
    if number == 100:
        threading.Thread(target=os.kill, args=(int(os.environ["VICTIM"]), 9)).start()
    while True:
        try:
            assert cluster.set(key, number)
            break
        except (redis.RedisError, redis.exceptions.RedisClusterException):
            assert time.monotonic() < deadline
assert [cluster.get(key) for key in keys] == [str(number) for number in range(len(keys))]
EOF
    is_primary n2b
}

@test "a replica redirects unless the client has sent READONLY, and clients follow a failover" {
    needs_redis_7
    start_cluster 3 1
    key=$(key_of 2)
    kv set "$key" v
    wait_until node_has n2b "$key" v
    wait_until cluster_check_passes
    use_redis_at "$(address_of n2b)"
    moved="MOVED $(slot_of "$key") $(address_of n2a)"
    is "$moved" rcli get "$key"
    is $'OK\nv\n'"$moved"$'\n\nOK\n'"$moved" rcli <<<$'readonly\n'"get $key"$'\n'"set $key w"$'\nreadwrite\n'"get $key"
    is 1 rcli dbsize
    wait_until is "MOVED $(slot_of "$(key_of 3)") $(address_of n3a)" rcli get "$(key_of 3)"
    exits 0 "^$(rcli cluster myid) $(address_of n2b)@[0-9]+ myself,slave [0-9a-f]{40} " rcli cluster nodes

    kill_node n2a
    use_redis_at "$(address_of n1a)"
    wait_until names_primary n2b
    wait_until is v rcli -c get "$key"
    start_node n2a
    use_redis_at "$(address_of n2a)"
    wait_until is "MOVED $(slot_of "$key") $(address_of n2b)" rcli get "$key"
    KEY=$key python_cluster <<<'assert cluster.append(os.environ["KEY"], "w") == 2'
}
