#!/usr/bin/env bats
# Errors that a single Redis would not send reach the operator.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/redis

setup() { setup_nodes; }

teardown() { teardown_nodes; }

send() { printf '%s\n' 'client setname shop' "$@" | rcli; }

# has_counts SERVER 'REASON=N, ...': all other reasons have the count 0.
has_counts() {
    on "$1" --json info refusals | is_json "{k: n for k, n in v['refusals'].items() if n} == dict($2)"
}

# has_finding SERVER TEXT REMEDY
has_finding() {
    on "$1" top --json -n 1 -i 100ms | is_json "any(f['kind'] == 'refused-commands' and
        '$2' in f['text'] and '$3' in f['remedy'] for f in v['findings'])"
}

reports_refusals() {
    send 'set k v' 'incr k' get exec 'rename none k' 'evalsha 0 0' multi 'incr k' "eval \"error('own')\" 0" exec \
        "eval \"return redis.error_reply('own')\" 0" "eval \"return redis.call('incr', KEYS[1])\" 1 k"
    has_counts "$1" ''
    send multi flushdb exec multi ping flushall exec flushdb 'set k v ifdeq 0' "get $(printf %09000d 0)" \
        'eval "return cmsgpack.pack(1)" 0' "eval \"return redis.call('set', KEYS[1], 1, 'ifdeq', 0)\" 1 k" \
        "info $(seq -s ' ' 2000)" flushdb
    has_counts "$1" 'flush=4, option=2, limit=1, script=1, other=1'
    is 1 grep -c 'rejected flushdb from 127.* named .*shop.*redis-allow-flush' "$T/$1.log"
    has_finding "$1" 'named shop (flush)' redis-allow-flush
}

@test "a node counts, logs and reports refusals, and no error that Redis sends too" {
    start_node a
    use_redis_at "$(address_of a)"
    reports_refusals a
}

@test "a proxy reports refusals with its own client" {
    is_long
    start_node a
    start_proxy p "kv://$(address_of a)"
    use_redis_at "$(address_of p)"
    reports_refusals p
}

@test "a node reports what a script catches, disabled scripts, oversized input and subcommands" {
    is_long
    start_node a
    use_redis_at "$(address_of a)"
    is 1 rcli eval "redis.pcall('set', KEYS[1], 1, 'ifdeq', 0) return 1" 1 k
    send "eval 'return cjson.decode(cjson.encode(string.char(200)))' 0" "eval 'return cjson.decode(\"[\")' 0"
    on a config set redis-allow-scripts no
    send 'eval "return 1" 0' multi 'eval "return 1" 0' exec 'config set save 1'
    printf '*2000000\r\n' | fails rcli --pipe
    has_counts a 'option=1, script=1, scripts_off=2, limit=1'
    on a --json info clients | is_json 'v["clients"]["unknown_commands"] == "config|set"'
}

@test "a proxy reports keys on several shards, and names the command within a pipeline" {
    is_long
    start_node a
    start_node b
    start_proxy p "$(hash_of a b)"
    use_redis_at "$(address_of p)"
    send multi "del $(echo k{1..40})" exec "eval 'return 1' 40 $(echo k{1..40})"
    printf '%s\r\n' 'get k' 'getex k unknown' 'echo '{1..300} | fails rcli --pipe
    has_counts p 'transaction=1, cross_shard=1, option=1'
    has_finding p 'getex from 127' split-transactions
}
