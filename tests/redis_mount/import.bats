#!/usr/bin/env bats
# kv import redis://..., from real servers.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/lost_reply
load ../lib/redis
load ../lib/redis_servers
load application

setup() { setup_nodes; }

teardown() {
    local name
    stop_applications
    stop_mute_relay
    [ -z "${FOLLOWER:-}" ] || { kill -KILL "$FOLLOWER" || true; cat "$T/follow.log"; } || true
    for name in "${!REDIS_PID[@]}"; do kill_redis "$name"; done
    teardown_nodes
}

start_store() {
    start_server "$@"
    use_redis_at "$T/s.sock"
}

ttl_is_about() { (($(kv ttl "$1") > $2 - 300 && $(kv ttl "$1") <= $2)); }

has_no_ttl() { kv stat "$1" >/dev/null && ! ttl_is_about "$1" 1000; }

store_has() { [ "$(kv get "$1" 2>/dev/null)" = "$2" ]; }

store_lacks() { exits 1 ENOENT kv stat "$1"; }

has_lines() { [ "$(wc -l <"$2")" -ge "$1" ]; }

has_caught_up() { [ "$(grep -c 'caught up with' "$T/follow.log")" -ge "$1" ]; }

start_following() {
    : >"$T/follow.log"
    kv import --follow "$@" >"$T/follow.log" 2>&1 3>&- &
    FOLLOWER=$!
    wait_until has_caught_up 1
}

# await_import STATUS
await_import() {
    local status=0
    wait_until process_ended "$FOLLOWER"
    wait "$FOLLOWER" || status=$?
    FOLLOWER=
    cat "$T/follow.log"
    [ $status -eq "$1" ]
}

# stop_following SIGNAL [STATUS]
stop_following() {
    kill "-$1" "$FOLLOWER"
    await_import "${2:-0}"
}

# import_interrupted_by COMMAND STATUS PATTERN: runs the command when the comparison has read Redis, but not the store.
import_interrupted_by() {
    start_redis_relay s --run-before GETRANGE "$1"
    exits "$2" "$3" kv -s "kv+unix://$T/relay.sock" import "$REDIS_URL"
    kill_redis relay
    rm "$T/relay.sock"
}

copy_equals() {
    rm -rf "$T/export"
    kv export -q "$T/export"
    "$BATS_TEST_DIRNAME/application.py" compare "$T" "$@"
}

@test "a Redis client finds every string under its old key, with its time to live" {
    local key keys=(a a/b a/b/c '' / 'view//users' .. .kvfs @db1 x/@value % 'two words' "$(printf %0700d 1)")
    start_redis a
    start_store
    for key in "${keys[@]}"; do echo "set '$key' 'of $key'"; done | redis_at a
    redis_at a <<<'set "nul\x00" "\x00\r\n\xff"
        set empty ""
        set session x ex 1000
        select 3
        set a third'
    exits 0 '^16 copied' kv import "$REDIS_URL"
    is "$(redis_at a --no-raw mget "${keys[@]}" empty)" rcli --no-raw mget "${keys[@]}" empty
    [ "$(rcli --no-raw <<<'get "nul\x00"')" = '"\x00\r\n\xff"' ]
    is 16 rcli dbsize
    is -1 rcli ttl a
    ttl_is_about session 1000
    kv --json import "redis+unix://$T/a.sock?db=3" | is_json 'v["copied"] == 1 and v["failed"] == 0'
    is third rcli -n 3 get a
}

@test "each field of a hash becomes a key with its time to live, and other types are named" {
    start_redis a
    start_store
    kv set shared/mine 1
    redis_at a <<<'hset user name ann a 1 a/b slash //.. odd
        expire user 1000
        hset shared field 1
        expire shared 1000
        rpush queue 1
        sadd "a set" 1'
    redis_at a set "$(printf %09000d 1)" long
    exits 1 '2 copied .*, 3 failed' kv import "$REDIS_URL"
    grep "'queue' is not copied: its type is list" "$T/last.out"
    grep "'a set' is not copied: its type is set" "$T/last.out"
    grep "0'... is not copied: the key is too long" "$T/last.out"
    is $'1\nslash\nodd' rcli mget user/a user/a/b user///..
    is ann kv get user/name
    has_no_ttl user # the directory would remove a field that the application has renewed
    ttl_is_about shared/field 1000
    has_no_ttl shared
}

@test "a field keeps its own time to live" {
    start_redis a
    start_store
    redis_at a <<<$'hset h short 1 long 2 plain 3\nexpire h 5000\nhset kept short 1 plain 2'
    redis_replies a '^1' hexpire h 1000 fields 1 short || skip "fields expire only from Redis 7.4 and Valkey 9 on"
    redis_at a <<<$'hexpire h 9000 fields 1 long\nhexpire kept 1000 fields 1 short'
    exits 0 '^2 copied' kv import "$REDIS_URL"
    ttl_is_about h/short 1000
    ttl_is_about h/long 5000
    ttl_is_about h/plain 5000
    ttl_is_about kept/short 1000
    is -1 rcli ttl kept/plain
    redis_at a acl setuser limited on '>pw' '~*' '&*' +@all -hpttl
    exits 1 'allow \+hpttl' kv import "redis://limited:pw@$(redis_address a)"
}

@test "a target directory and a prefix" {
    is_long
    start_redis a
    start_store
    redis_at a -n 2 mset 'app*:1' one app:2 two .kvfs three
    exits 0 '^1 copied' kv import --prefix 'app*' "$REDIS_URL/2" old/cache/
    is 'app*:1' kv ls old/cache
    exits 0 '^3 copied' kv import "$REDIS_URL/2" @db5
    is three rcli -n 5 get .kvfs
    exits 0 '^3 copied' kv import "$REDIS_URL/2" /
    is three rcli get .kvfs
    exits 4 'not a directory' kv import "$REDIS_URL" app:2
    exits 2 'name a target directory' kv import "$REDIS_URL/16"
    exits 2 'need a source' kv import --follow "$T"
    exits 2 'not a Redis' kv import --csv "$REDIS_URL"
}

@test "the fields of a hash never replace the keys below its name, in any order of the scan" {
    is_long
    start_redis a
    start_store
    fill_redis a 5000
    for i in {1..200}; do printf '%s\n' "hset h$i f field g field" "expire h$i 1000" "set h$i/f string"; done |
        redis_at a >/dev/null
    seq 12000 | sed 's/.*/hset large & &\r/' | redis_at a --pipe
    redis_at a expire large 1000
    exits 0 '^5401 copied' kv import "$REDIS_URL"
    is 200 sh -c "kv export -q --lines - | grep -cP '^h\d+/f\tstring$'"
    is 600 sh -c "kv export -q --lines - | grep -c ^h"
    is field kv get h1/@value/f
    ttl_is_about large/1 1000
    is 17600 rcli dbsize
}

@test "a value that is too large is named, and a full store ends the import" {
    is_long
    start_redis a
    start_store --maxmemory 40mb
    redis_at a setrange huge 500000000 x
    redis_at a setrange large 20000000 x
    exits 1 "'huge' is not copied: it has a value of 476.8 MiB" kv import "$REDIS_URL"
    is 20000001 rcli strlen large
    redis_at a del huge
    fill_redis a 5000 k 8000
    exits 4 'the store is full, so the copy is incomplete' kv import "$REDIS_URL"
    kv config set maxmemory-policy allkeys-lru
    exits 4 'the store was full and evicted' kv import "$REDIS_URL"
}

@test "a source that is down, a wrong password, and an ACL" {
    is_long
    start_redis a --requirepass secret --user part on '>pw' '~k1' +@all --user blind on '>pw' '~*' +@all -scan
    start_store
    REDISCLI_AUTH=secret redis_at a mset k1 1 k2 2
    exits 4 'password' kv import "$REDIS_URL"
    exits 4 'password' kv import "redis://:wrong@$(redis_address a)"
    (umask 077 && echo secret >"$T/password")
    exits 0 '^2 copied' kv import --redis-password-file "$T/password" "$REDIS_URL"
    exits 1 "'k2' is not copied: .*NOPERM" kv import "redis://part:pw@$(redis_address a)"
    exits 4 'NOPERM' kv import "redis://blind:pw@$(redis_address a)"
    kill_redis a
    exits 3 'refused' kv import "$REDIS_URL"
    exits 3 'refused' kv import --follow "$REDIS_URL"
}

@test "a source with TLS and client certificates" {
    is_long
    reserve_redis_port tls
    openssl req -x509 -newkey ed25519 -noenc -days 1 -keyout "$T/key" -out "$T/cert" -subj /CN=redis \
        -addext "subjectAltName=IP:$REDIS_IP" 2>/dev/null
    start_redis a --tls-port "${REDIS_PORTS[tls]}" --tls-cert-file "$T/cert" --tls-key-file "$T/key" \
        --tls-ca-cert-file "$T/cert"
    start_store
    redis_at a set k v
    exits 4 'certificate.*--redis-ca-cert-file' kv import "rediss://$(redis_address tls)"
    # Redis sends an alert and resets the connection, so the alert may be lost.
    exits 0 'client.* certificate' sh -c '! "$@"' - kv import --redis-ca-cert-file "$T/cert" \
        "rediss://$(redis_address tls)"
    redis_at a config set tls-protocols TLSv1.2
    exits 0 '^1 copied' kv import --redis-ca-cert-file "$T/cert" --redis-cert-file "$T/cert" \
        --redis-key-file "$T/key" "rediss://$(redis_address tls)"
}

@test "a full Redis, which rejects every transaction, is still copied" {
    is_long
    start_redis a
    start_store
    redis_at a <<<$'set s v ex 1000\nhset h f w\nconfig set maxmemory 1'
    exits 0 'is full and rejects transactions' kv import "$REDIS_URL"
    is v kv get s
    is w kv get h/f
    ttl_is_about s 1000
}

@test "a mistyped URL is not taken for a directory" {
    is_long
    start_redis a
    start_store
    exits 4 'write redis://HOST:PORT' kv import "$(redis_address a)"
    exits 2 'two slashes' kv import "redis:/$(redis_address a)"
    exits 2 'not the URL of a Redis' kv import --follow "reddis://$(redis_address a)"
    exits 2 'kv import.* redis://' kv -s "$REDIS_URL" get key
}

@test "--follow copies changes, and removes only what it has imported" {
    is_long
    start_redis a
    start_store
    kv mset mine 1 h/mine 1
    redis_at a <<<$'mset s 1 gone 1\nhset h a 1 b 2'
    start_following "$REDIS_URL"
    redis_at a <<<$'del gone s\nhset s f 1\nhdel h a\nexpire s 1000\nselect 1\nset mine other\ndel mine'
    wait_until ttl_is_about s/f 1000
    wait_until store_lacks h/a
    store_lacks gone
    is 1 kv get s/f
    redis_at a <<<$'set s again\ndel h\nrpush h 1'
    wait_until store_has s again
    wait_until grep "'h' is not copied" "$T/follow.log"
    is -1 rcli ttl s
    is mine kv ls h
    redis_at a flushall
    wait_until has_caught_up 2
    is $'h/mine\nmine' sh -c 'rcli keys \* | sort'
    redis_at a set last 1
    stop_following INT
    is 1 kv get last
    grep '^1 copied' "$T/follow.log"
}

@test "--follow beside a writer survives broken connections, a flush, and a restart of the store" {
    is_long
    start_redis a
    start_store --dir "$T/data"
    fill_redis a 3000
    redis_at a config resetstat
    start_application write a
    start_following "$REDIS_URL"
    redis_at a <<<$'multi\nclient kill type pubsub\nclient kill type normal\ndel k1\nexec'
    wait_until has_caught_up 2
    store_lacks k1
    redis_at a flushall
    stop_server
    application_proceeds write
    start_store --dir "$T/data"
    application_proceeds write
    stop_applications
    stop_following TERM
    copy_equals a
    sends_only_safe_commands a
}

@test "--follow without tracking scans again before it ends, and fails if the source is gone" {
    is_long
    needs_redis_7
    start_redis a --user default on nopass '~*' '&*' +@all '-client|tracking'
    start_store
    redis_at a mset a 1 b 2
    start_following "$REDIS_URL"
    redis_at a <<<$'del a\nset b 3\nset c 4'
    stop_following TERM
    copy_equals a
    : >"$T/follow.log"
    kv --timeout 4s import --follow "$REDIS_URL" >"$T/follow.log" 2>&1 3>&- &
    FOLLOWER=$!
    wait_until has_caught_up 1
    kill_redis a
    stop_following TERM 3
    tail -n 1 "$T/follow.log" | grep 'the copy is unverified'
    is 3 kv get b
}

@test "--follow through a Sentinel failover" {
    is_long
    start_redis_sentinels
    start_store
    start_application write a b
    start_following "$REDIS_URL"
    fail_over_by_sentinels
    wait_until redis_is_primary b
    application_proceeds write
    stop_applications
    wait_until has_caught_up 2
    stop_following INT
    copy_equals b
}

@test "from a cluster to a cluster, through a resharding and a failover" {
    is_long
    start_redis_cluster
    start_cluster 3
    kv mkdir w
    kv cluster spread --quiet w
    start_application write a b c a2
    stop_applications
    kv import "$REDIS_URL" once
    kv export -q once "$T/export"
    "$BATS_TEST_DIRNAME/application.py" compare "$T" a b c
    kv rm -r once
    start_application write a b c a2
    start_following "$REDIS_URL"
    move_keys b c w/{a..f}/{a..c}
    fail_over_in_cluster
    application_proceeds write
    stop_applications
    stop_following TERM
    copy_equals a2 b c
}

@test "--follow copies a key again that it has read while tracking was interrupted" {
    is_long
    start_redis a
    start_store
    redis_at a hset h f old
    start_following "$REDIS_URL"
    # A stopped import receives the report and loses the connection at once. It reads h again, because of h/below.
    kill -STOP "$FOLLOWER"
    {
        printf '%s\n' 'config set maxclients 1' 'set h/below 1' ping 'client kill type pubsub'
        wait_until has_lines 4 "$T/replies" >&2
        kill -CONT "$FOLLOWER"
        wait_until store_has h/below 1 >&2
        printf '%s\n' 'hset h f new' 'config set maxclients 100'
    } | redis_at a >"$T/replies"
    stop_following TERM
    is new kv get h/@value/f
}

@test "a hash is read from its start again after a restart of the source" {
    is_long
    start_redis a
    start_store
    seq 30000 | sed 's/.*/hset large & &\r/' | redis_at a --pipe
    is OK redis_at a save
    start_redis_relay a --stall-after 200000 # about a third of the hash
    kv import "redis+unix://$T/relay.sock" >"$T/follow.log" 2>&1 3>&- &
    FOLLOWER=$!
    wait_until grep -q stalled "$T/relay.log"
    kill_redis a
    start_redis a
    wait "$FOLLOWER"
    FOLLOWER=
    is 30000 rcli dbsize
}

@test "the keys of a node that is importing its first slot are copied" {
    is_long
    REDIS_REPLICAS=no REDIS_EMPTY=d start_redis_cluster
    start_store
    is OK redis_at c mset foo 1 '{foo}2' 2 # slot 12182
    start_following "$REDIS_URL" followed
    begin_slot_migration 12182 c d
    is OK redis_at c -c set '{foo}new' 3
    wait_until store_has 'followed/{foo}new' 3
    is OK redis_at c migrate "$REDIS_IP" "${REDIS_PORTS[d]}" foo 0 10000
    exits 0 '^3 copied' kv import "$REDIS_URL" once
    migrate_slot_keys 12182 c d
    end_slot_migration 12182 c d
    is 1 redis_at c -c del foo
    stop_following TERM
    is $'{foo}2\n{foo}new' kv ls followed
}

@test "--verify names each difference, and changes nothing" {
    start_redis a
    start_store
    redis_at a <<<'mset same 1 value 1 longer 1 missing 1 permanent 1 n/below 1 empty ""
        set expiring 1 ex 1000
        set shorter 1 ex 1000
        set distant 1 ex 9000000000
        hset h f 1 f/g 2 changed 3
        hset n f 1
        setrange large 17000000 x'
    exits 0 "keys below the hash 'n'" kv import "$REDIS_URL"
    rcli -n 1 set other 1
    exits 0 '13 unchanged' kv import --verify "$REDIS_URL"
    rcli <<<'mset value 2 longer 11 extra 1 h/extra 1 h/changed 4
        del missing empty
        expire permanent 1000
        persist expiring
        expire shorter 900
        setrange large 16999999 y'
    redis_at a rpush list 1
    exits 1 '4 unchanged, 12 failed' kv import --verify "$REDIS_URL"
    is "empty expiring extra h h/extra large list longer missing permanent shorter value" \
        sh -c "sed -n 's/^kv: import: \(.*\) differs: .*/\1/p' $T/last.out | LC_ALL=C sort | xargs"
    grep "'h' differs: the store has another value in 'h/changed'" "$T/last.out"
    grep "'expiring' differs: the time to live is .* s in Redis, but none for 'expiring' in the store" "$T/last.out"
    is 2 kv get value
    exits 0 '1 unchanged' kv import --verify --prefix sa "$REDIS_URL"
    exits 1 "'extra' differs: only the store has" kv import --verify --prefix ext "$REDIS_URL"
    exits 1 "the store lacks 'elsewhere/same'" kv import --verify "$REDIS_URL" elsewhere
}

@test "--follow compares all keys when it is stopped" {
    start_redis a
    start_store
    redis_at a mset changed 1 removed 1 same 1
    start_following "$REDIS_URL"
    rcli <<<$'set changed 2\ndel removed\nset mine 1'
    stop_following TERM 1
    grep "'changed' differs" "$T/follow.log"
    grep "'removed' differs" "$T/follow.log"
    grep '^1 copied .*, 2 failed' "$T/follow.log"
    start_following --verify "$REDIS_URL"
    stop_following TERM 1
    grep '^3 copied .*, 1 failed' "$T/follow.log"
    grep "'mine' differs" "$T/follow.log"
}

@test "a flush or SWAPDB during the comparison is noticed" {
    start_redis a
    start_store
    redis_at a mset a 1 b 1
    import_interrupted_by 'redis_at a -n 1 flushdb' 0 '^2 copied'
    # No single key shows the flush in both runs.
    import_interrupted_by 'redis_at a flushdb && redis_at a set a 1' 1 "'b' differs"
    redis_at a set b 1
    import_interrupted_by 'redis_at a flushdb && redis_at a set b 1' 1 "'a' differs"
    import_interrupted_by 'redis_at a swapdb 0 1' 4 'swapped databases'
}

@test "a flush of one cluster node during the comparison is noticed" {
    is_long
    REDIS_REPLICAS=no start_redis_cluster --user blind on '>pw' '~*' '&*' +@all -info
    start_store
    redis_at a set bar 1
    redis_at c set foo 1
    import_interrupted_by 'redis_at a flushall' 1 "'bar' differs"
    redis_at a set bar 1
    import_interrupted_by 'redis_at c flushall' 1 "'foo' differs"
    exits 0 'rejects INFO' kv import "redis://blind:pw@$(redis_address a)"
}

@test "without INFO, only a known replica is rejected" {
    is_long
    local hidden=(--rename-command INFO '' --rename-command HELLO '')
    start_redis a "${hidden[@]}"
    start_redis b "${hidden[@]}" --replicaof "$REDIS_IP" "${REDIS_PORTS[a]}"
    start_redis c "${hidden[@]}" --rename-command ROLE ''
    start_store
    redis_at a set k v
    exits 0 '^1 copied' kv import "$REDIS_URL"
    fails grep 'is a replica' "$T/last.out"
    exits 4 'is a replica.*allow \+info' kv import "redis://$(redis_address b)"
    exits 0 'cannot check whether .* is a replica' kv import "redis://$(redis_address c)"
    start_redis_relay a --replace "unknown command 'INFO'" 'disabled by the provider' \
        'unknown command `INFO`' 'disabled by the provider'
    exits 0 'rejects INFO' kv --timeout 5s import "redis+unix://$T/relay.sock"
}

@test "--verify --prefix ignores the nested fields of a hash without the prefix" {
    start_redis a
    start_store
    redis_at a <<<$'hset user name ann\nset user/1 x'
    exits 0 'an earlier import' kv import "$REDIS_URL"
    exits 0 '^1 unchanged$' kv import --verify --prefix user/ "$REDIS_URL"
    kv set user/@value/extra 1
    exits 1 "'user/@value/extra' differs" kv import --verify --prefix user "$REDIS_URL"
    redis_at a <<<$'hset a//b f 1\nset a//b/c 1'
    exits 0 '' kv import "$REDIS_URL"
    kv set a/%/b/@value/extra 1
    exits 1 "@value/extra' differs" kv import --verify --prefix a//b "$REDIS_URL"
    exits 0 "no key starts with 'nope'" kv import --prefix nope "$REDIS_URL"
    exits 0 "no key starts with 'nope'" kv import --verify --prefix nope "$REDIS_URL"
}

@test "a hash removes the time to live of its directory, but not of a string with its name" {
    start_redis a
    start_store
    rcli <<<$'set string mine ex 1000\nset directory/f old'
    kv expire directory 1000s
    redis_at a <<<$'hset string f 1\nhset directory f 1'
    exits 0 '^2 copied' kv import "$REDIS_URL"
    (($(rcli ttl string) > 0))
    is -1 rcli ttl string/f
    has_no_ttl directory
}

@test "a replica is a source only while it is connected to its primary" {
    is_long
    start_redis a
    start_redis b --replicaof "$REDIS_IP" "${REDIS_PORTS[a]}" --user blind on '>pw' '~*' '&*' +@all -info
    start_store
    wait_until redis_is_in_sync b
    exits 0 'is a replica, and may lack' kv import "redis://$(redis_address b)"
    exits 4 'is a replica.*allow \+info' kv import "redis://blind:pw@$(redis_address b)"
    start_following "redis://$(redis_address b)"
    kill_redis a
    wait_until redis_replies b master_link_status:down info replication
    stop_following TERM 4
    grep 'is a replica that' "$T/follow.log"
    exits 4 'is a replica that' kv import "redis://$(redis_address b)"
    exits 4 'is a replica that' kv import --verify "redis://$(redis_address b)"
}

@test "other databases with keys are named, and their flushes do not disturb --follow" {
    is_long
    start_redis a --user blind on '>pw' '~*' '&*' +@all -info
    start_store
    fill_redis a 1000
    redis_at a <<<$'select 1\nset a 1\nselect 5\nset a 1'
    exits 0 'also has keys in database 1, 5;' kv import "$REDIS_URL"
    exits 0 'cannot check whether other databases' kv import "redis://blind:pw@$(redis_address a)"
    start_following "$REDIS_URL"
    for i in 1 2 3; do
        redis_at a -n 1 flushdb
        redis_at a set "after$i" 1
        wait_until store_has "after$i" 1
    done
    fails grep 'copied again' "$T/follow.log"
    # The sample is almost certainly among the keys that are set again.
    { echo multi && echo flushdb && seq 1000 | sed 's/.*/set k& new/' && echo exec; } | redis_at a >/dev/null
    wait_until has_caught_up 2
    stop_following TERM
    copy_equals a
}

@test "an import fails if the store may have lost writes during the comparison" {
    is_long
    start_redis a
    start_store --dir "$T/data" --durability memory
    redis_at a set key value
    start_mute_relay "$T/s.sock" GETRANGE drop
    KV_STORE=kv+unix://$T/mute.sock kv --timeout 30s import "$REDIS_URL" >"$T/follow.log" 2>&1 3>&- &
    FOLLOWER=$!
    wait_until grep -q dropped "$T/mute.out"
    kill -STOP "$FOLLOWER"
    for _ in 1 2; do # after two failures, it is unknown which writes survived
        wait_until kv sync
        kill_server
        start_store --dir "$T/data" --durability memory
    done
    break_connections
    kill -CONT "$FOLLOWER"
    await_import 4
    grep 'may have lost writes' "$T/follow.log"
}

@test "an import fails if the source restarts without its keys" {
    is_long
    start_redis a
    start_store
    fill_redis a 20000
    start_redis_relay a --stall-after 200000
    kv import "redis+unix://$T/relay.sock" >"$T/follow.log" 2>&1 3>&- &
    FOLLOWER=$!
    wait_until grep -q stalled "$T/relay.log"
    kill_redis a
    start_redis a
    await_import 1
    grep 'the copy differs from Redis in' "$T/follow.log"
    is 10 grep -c 'differs: only the store has' "$T/follow.log"
}

@test "the last check does not trust a primary that the sentinels have replaced" {
    is_long
    start_redis_sentinels
    start_store
    redis_at a set k old
    start_following "$REDIS_URL"
    kill -STOP "$FOLLOWER"
    wait_until redis_replies s1 OK sentinel failover cache
    wait_until redis_replies s1 "${REDIS_PORTS[b]}" sentinel get-master-addr-by-name cache
    is OK redis_at b set k new
    kill -TERM "$FOLLOWER"
    stop_following CONT
    is new kv get k
}

@test "a migration that could hide keys fails the import" {
    is_long
    REDIS_REPLICAS=no start_redis_cluster --user untracked on '>pw' '~*' '&*' +@all '-client|tracking' \
        --user blind on '>pw' '~*' '&*' +@all '-cluster|nodes'
    start_store
    exits 4 'allow \+cluster\|nodes' kv import "redis://blind:pw@$(redis_address a)"
    begin_slot_migration 12182 c b
    exits 4 'a slot is in migration' kv import "redis://untracked:pw@$(redis_address a)"
    is OK redis_at c cluster setslot 12182 stable
    exits 4 'importing a slot that no node is migrating' kv --timeout 3s import "$REDIS_URL"
}

@test "status 0 means an equal copy, under seeded writes, failovers and resharding" {
    is_long
    /usr/bin/python3 -c 'import redis' 2>/dev/null || skip "there is no python3-redis: run scripts/install"
    start_redis_cluster
    start_store
    "$BATS_TEST_DIRNAME/import_faults.py" "$T"
}
