#!/usr/bin/env bats
# Latency, errors, the slow log, and the busiest clients and prefixes.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/proxy

setup() {
    setup_nodes
    STOPPED=
}

teardown() {
    [ -z "$STOPPED" ] || kill -CONT "$STOPPED"
    umount_all
    teardown_nodes
}

check() { PYTHONPATH=$KV_TOP/tests/lib /usr/bin/python3 -B "$BATS_TEST_DIRNAME/latency.py" "$KV_STORE" "$@"; }

start_a() {
    start_node a "$@"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
}

# logged CONDITION [OPTION...]: whether the slow log has a row for which the jq condition holds.
logged() { kv --json slowlog -n 4096 "${@:2}" | jq -en "input | any($1)" >/dev/null; }

# is_busy_after PREFIX COMMAND...: runs the command each time, because the counts cover only seconds.
is_busy_after() { "${@:2}" >/dev/null && kv --json prefixes | jq -en "input | any(.prefix == \"$1\")" >/dev/null; }

has_client() { kv --json clients | jq -en "input | any($1)" >/dev/null; }

# Mounts the store, makes the mount cache d/f, and stops it.
stop_caching_mount() {
    kv set d/f old
    mount_kvfs "$KV_STORE" "$T/mnt"
    cat "$T/mnt/d/f"
    STOPPED=$(daemon_of "$T/mnt")
    kill -STOP "$STOPPED"
}

@test "every request is counted once, a miss is no error, and blocking is no latency" {
    start_a
    check counts
    wait_until is_busy_after a/ kv get a/1
    stop_node a
    start_a --slowlog-threshold 0
    check blocking
}

@test "the slow log is bounded, sorted, safe on a terminal, and can be reset" {
    start_server --slowlog-threshold 0 --slowlog-max-len 12
    kv set $'red\e[31m' x
    kv set "$(printf 'long%.0s' {1..50})" x
    exits 0 "set +\\$'red\\\\(033|e|x1b)\\[31m'" kv slowlog
    logged '.key == "long" * 32 + "..." and .client == "kv"'
    for _ in {1..6}; do kv ping >/dev/null; done
    kv --json slowlog | is_json 'len(v) == 12 and v == sorted(v, key=lambda row: -row["duration_us"])'
    kv --json slowlog -n 2 | is_json 'len(v) == 2'
    kv slowlog reset
    kv --json slowlog | is_json 'all(row["operation"] != "ping" for row in v)'
    exits 2 "the only operand is 'reset'" kv slowlog 10
    exits 2 DEPTH kv prefixes 4
}

@test "the settings change at run time, and only an admin may reset the slow log" {
    is_long
    echo secret >"$T/password"
    echo word | kv passwd eye monitor >"$T/users"
    echo word | kv passwd alice write=jobs >>"$T/users"
    chmod 600 "$T/password" "$T/users"
    start_a --password-file "$T/password" --users "$T/users"
    export KV_PASSWORD=secret
    kv config set slowlog-threshold 0 slowlog-max-len 3
    kv set a b
    kv --json slowlog | is_json 'len(v) == 3'
    export KV_PASSWORD=word
    kv --user eye --json slowlog | is_json 'len(v) == 3'
    kv --user eye prefixes
    exits 4 EACCES kv --user eye slowlog reset
    exits 4 EACCES kv --user alice slowlog
    exits 4 EACCES kv --user alice prefixes
}

@test "a stopped mount shows in clients while it delays a write, and in the slow log afterwards" {
    start_a --lease 60s --cache-lease 60s --slowlog-threshold 0
    stop_caching_mount
    kv set d/f new 3>&- &
    local writer=$! mount="\"$HOSTNAME:$T/mnt\""
    wait_until has_client ".mount == $mount and .client == \"kvfs\" and .blocking == 1 and .recall_ms > 0 and .requests > 0"
    local session
    session=$(kv --json clients | jq '.[] | select(.blocking > 0) | .session')
    kv clients --kill "$session"
    wait "$writer"
    logged ".key == \"d/f\" and .recall_us > 0 and .mount == $mount and .mount_session == $session"
    logged ".key == \"d/f\" and .client == $mount"
    kv --json info leases | is_json 'v["leases"]["wait"]["count"] >= 1'
}

@test "a writer that gave up on a stopped mount is logged when the mount's lease has run out" {
    is_long
    start_a --lease 3s --cache-lease 3s
    stop_caching_mount
    kv set d/f new 3>&- &
    local writer=$!
    wait_until has_client '.blocking == 1'
    kill "$writer"
    wait_until logged '.key == "d/f" and .cause == "recall" and .client == "kv" and .mount_session > 0'
}

@test "a slow request in a pipeline is named by its key" {
    is_long
    start_a --slowlog-threshold 1ms
    check culprit
}

@test "a write waits for the disk, or for a stopped replica" {
    is_long
    use_product_timeouts
    start_a --slowlog-threshold 0 --slowlog-max-len 4096 --replica-timeout 60s
    kv --durability synced set on/disk x
    logged '.key == "on/disk" and .disk_us > 0 and .replica_us == 0'
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    kv config set slowlog-threshold 1h # so that requests share records
    check counts
    kv config set slowlog-threshold 0
    check stopped_replica "${NODE_PID[b]}"
    logged '.key == "on/replica" and .replica_us > 0 and .recall_us == 0'
}

@test "a primary without its lease still lists its clients" {
    is_long
    use_product_timeouts
    start_a --replica-timeout 60s
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    STOPPED=${NODE_PID[b]}
    kill -STOP "$STOPPED"
    wait_until eval 'kv ready | grep -q lease'
    check polls
}

@test "an embedded store logs the requests of its own mount by path" {
    is_long
    mount_kvfs "$T/store" "$T/mnt" -o slowlog-threshold=0,slowlog-max-len=1000
    export KV_STORE=$T/store
    mkdir -p "$T/mnt/a/b"
    dd if=/dev/zero of="$T/mnt/a/b/c" bs=1k count=1 conv=fsync status=none
    wait_until is_busy_after a/ touch "$T/mnt/a/b/c"
    logged ".operation == \"write\" and .key == \"a/b/c\" and .client == \"$HOSTNAME:$T/mnt\""
    logged '.operation == "sync" and .disk_us > 0'
}

@test "a cluster shows all shards, also through a proxy, which has its own errors and latency" {
    is_long
    start_cluster 2 0 --slowlog-threshold 0
    local one two
    one=$(key_of 1) two=$(key_of 2)
    start_proxy p "$KV_STORE"
    on p set "$one" x
    on p set "$two" x
    exits 4 '' on p incr "$one"
    logged ".key == \"$one\" and .server == \"$(address_of n1a)\""
    logged ".key == \"$two\" and .server == \"$(address_of n2a)\""
    on n2a --json slowlog --node -n 200 | is_json "[row['key'] for row in v if row['operation'] == 'set'] == ['$two']"
    on p --json slowlog -n 500 | is_json "{row['shard'] for row in v if row['operation'] == 'set'} == {1, 2}"
    on p --json info | is_json 'v["latency"]["set"]["count"] == 2 and v["errors"]["set"] == 0 and v["errors"]["incr"] == 1'
    on p slowlog reset
    kv --json slowlog -n 500 | is_json 'all(row["operation"] != "set" for row in v)'
}
