#!/usr/bin/env bats
# A full cache with the default maxmemory loses hosts. Each member has a memory limit of KV_TEST_MEMORY_MIB.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cgroup

MIB=${KV_TEST_MEMORY_MIB:-256}

setup() {
    local name
    setup_nodes
    declare -gA NODE_PORT=() SENTINEL_PORT=() NODE_GROUP=()
    MEMBERS='' STOPPED=() WAIT_S=90
    [[ ! ${SAN:-} =~ address|thread ]] || skip "a sanitizer has an allocator of its own"
    [ "$(stat -f -c %T "$T")" != tmpfs ] || skip "a data directory on tmpfs counts against the memory limit"
    needs_mount
    for name in a b c; do
        make_group "$MIB" $name
        NODE_GROUP[$name]=$GROUP
        NODE_PORT[$name]=$(reserve_ports 127.0.0.1)
        SENTINEL_PORT[$name]=$(reserve_ports 127.0.0.1)
        MEMBERS+=${MEMBERS:+,}127.0.0.1:${NODE_PORT[$name]}
    done
    export KV_STORE=kv://$MEMBERS
}

teardown() {
    local name status=0
    [ ${#STOPPED[@]} = 0 ] || kill -CONT "${STOPPED[@]}"
    for name in "$T"/mnt-*; do ! is_mounted "$name" || kill_mount "$name"; done
    [ -z "${LOCK:-}" ] || exec {LOCK}>&-
    for name in "${!NODE_PID[@]}"; do kill_node "$name"; done
    teardown_nodes || status=1
    for name in "${NODE_GROUP[@]}"; do wait_until rmdir "$name" || status=1; done
    return $status
}

# The long lease keeps a stopped mount's session until the test ends.
start_member() {
    launch_node "$1" --members "$MEMBERS" --sentinel-port "${SENTINEL_PORT[$1]}" \
        --maxmemory-policy allkeys-lru --lease 60s
    echo "${NODE_PID[$1]}" >"${NODE_GROUP[$1]}/cgroup.procs"
    echo "127.0.0.1:${NODE_PORT[$1]}" >"$T/$1.address"
}

field() { on "$1" --json info --node "$2" | jq -r ".$2.$3"; }

is_healthy() {
    local name
    for name in a b c; do
        on $name ready >/dev/null 2>&1 || return
        [ "$(field $name memory limit_bytes)" = $((MIB << 20)) ] || return
        if is_primary $name; then PRIMARY=$name; else REPLICA=$name; fi
    done
}

# fill DIR: writes a little more than maxmemory.
fill() { timeout 120 kv bench -q -t set -c 4 -P 4 -d 131072 -n $((MIB * 6)) -r 1000000000 -k "$1/"; }

# survives_writes DIR: replaces the cache during a snapshot. The members must still run, and the cache must be full.
survives_writes() {
    local name max_bytes
    kv set "$1/first" value
    kv snapshot
    fill "$1"
    for name in "${!NODE_PID[@]}"; do grep VmHWM "/proc/${NODE_PID[$name]}/status"; done
    max_bytes=$(field "$name" memory max_bytes)
    [ "$(kv ls "$1" | wc -l)" -gt $((max_bytes / 131072 * 3 / 4)) ]
    is 1 kv exists lock
}

@test "a full cache survives the loss of a client, of the primary and of a replica within its memory limit" {
    local name
    for name in a b c; do start_member $name; done
    wait_until is_healthy
    mount_kvfs "$KV_STORE" "$T/mnt-healthy"
    mount_kvfs "$KV_STORE" "$T/mnt-lost"
    exec {LOCK}>"$T/mnt-healthy/lock"
    flock "$LOCK"
    flock "$T/mnt-lost/other-lock" true
    fill old

    mapfile -t STOPPED < <(pids_of_mount "$T/mnt-lost" | xargs -n 1)
    kill -STOP "${STOPPED[@]}"
    survives_writes without-client

    wait_until is_healthy
    kill_node "$PRIMARY"
    survives_writes without-primary

    rm -r "${T:?}/$PRIMARY"
    start_member "$PRIMARY" {LOCK}>&-
    survives_writes during-full-sync

    wait_until is_healthy
    kill_node "$REPLICA"
    survives_writes without-replica
}
