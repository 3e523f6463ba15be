#!/usr/bin/env bats
# The memory of a full cache, as its process and its clients see it.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/redis

setup() { setup_nodes; }

teardown() { teardown_nodes; }

start_cache() {
    start_node a --maxmemory "$1" --maxmemory-policy allkeys-lru --persistence none
    use_redis_at "$(address_of a)"
}

# with_pipeline: runs the Python code on standard input, in which `pipe` is a pipeline to the cache.
with_pipeline() {
    timeout 120 /usr/bin/python3 -B -c '
import os, sys
import redis
pipe = redis.Redis(os.environ["REDIS_HOST"], int(os.environ["REDIS_PORT"])).pipeline(transaction=False)
exec(sys.stdin.read())'
}

memory_field() { rcli info memory | tr -d '\r' | sed -n "s/^$1://p"; }

memory_is_below() { [ "$(memory_field "$1")" -lt "$2" ]; }

@test "resident memory follows maxmemory when the sizes of values shift" {
    is_long
    [ -z "$SAN" ] || skip "a sanitizer has an allocator of its own"
    if grep -qsF '[always]' /sys/kernel/mm/transparent_hugepage/enabled; then
        skip "huge pages hide the memory of a small store"
    fi
    local limit=$((48 << 20)) empty
    start_cache "$limit"
    empty=$(memory_field used_memory_rss)
    with_pipeline <<'PYTHON'
hot = {}
for size in 1150, 1650, 3400, 9000:
    count = (48 << 20) // size
    for i in range(count):
        key, value = f"{size}:{i}", str(i).encode().ljust(size)
        pipe.set(key, value)
        if i % 20 == 0:
            hot[key] = value
        if i % (count // 16) == 0:
            assert pipe.mget(list(hot)).execute()[-1] == list(hot.values())
PYTHON
    wait_until memory_is_below used_memory_rss $((empty + limit * 13 / 10))
    wait_until memory_is_below allocator_frag_bytes $((limit / 8))
}

@test "a cache evicts when times to live have taken it above its limit" {
    is_long
    local limit=$((1 << 20))
    start_cache "$limit"
    with_pipeline <<'PYTHON'
for i in range(20000):
    pipe.set(f"{i:09}", "v" * 9)  # fills a size class
for i in range(20000):
    pipe.expire(f"{i:09}", 3600)
pipe.execute()
PYTHON
    wait_until memory_is_below used_memory $((limit * 104 / 100))
}
