#!/usr/bin/env bats
# Network faults and clock skew. Three nodes run on the hosts a, b and c, and their clients run on a fourth host. No
# acknowledged write may be lost, no read may be stale, and the shard must recover by itself.

load ../lib/common
load ../lib/expect
load ../lib/clocks
load hosts

setup() {
    declare -gA NODES=()
    PROGRAMS=()
    setup_kvfs
    needs_mount
    export KV_PASSWORD=sesame
    echo "$KV_PASSWORD" >"$T/password"
    STORE=kv://a,b,c
    M=$T/mnt
    start_network a b c
}

teardown() {
    local name status=0
    kill -KILL "${PROGRAMS[@]}" 2>/dev/null || true
    for name in "${!NODES[@]}"; do
        heal "$name"
    done
    cd / && umount_all || status=1
    end_processes "${NODES[@]}" || status=1
    tail -n 40 "$T"/?.log || true
    stop_network
    teardown_kvfs && return $status
}

# end_processes PID...: sends SIGTERM, and waits for the processes to exit.
end_processes() {
    local process
    kill "$@" 2>/dev/null || true
    for process; do
        wait_until process_ended "$process" || return 1
    done
}

# start_node NAME [ARGUMENT...]: starts a node on the host NAME and waits until it is ready.
start_node() {
    local name=$1
    shift
    : >"$T/$name.out"
    local clocks=()
    [ ! -e "$T/$name.clock" ] || clocks=(env MOVED_CLOCK="$T/$name.clock" LD_PRELOAD="$T/clock.so")
    start_at "$name" "${clocks[@]}" "$KV_BIN/kvcored" --listen "$name" --dir "$T/$name" --password-file "$T/password" \
        --announce "$name:7400" --lease 1s "$@" >"$T/$name.out" 2>>"$T/$name.log" </dev/null
    NODES[$name]=$STARTED_PID
    is_ready() { grep -q ready: "$T/$name.out"; }
    wait_until is_ready
}

# start_shard [ARGUMENT...]: starts the primary a and the replicas b and c, and waits until they are in sync.
start_shard() {
    start_node a "$@"
    start_node b --replica-of a "$@"
    start_node c --replica-of a "$@"
    wait_until are_in_sync 3
}

# shard ARGUMENT...: runs kv against the current primary.
shard() { at clients kv -s "$STORE" --timeout 10s "$@"; }

# kv_on NAME ARGUMENT...: runs kv on that host, against its local node.
kv_on() { at "$1" kv -s "kv://$1" --timeout 5s "${@:2}"; }

# are_in_sync COUNT
are_in_sync() {
    [ "$(shard replicas --json | jq '[.[] | select(.in_sync == 1)] | length')" = "$1" ]
}

# mount_on NAME DIR [ARGUMENT...]: mounts the store on that host, with the addresses of all nodes.
mount_on() {
    local name=$1 folder=$2
    shift 2
    mkdir "$folder"
    at "$name" timeout 20 "$KV_BIN/kvfs" "$@" "$STORE" "$folder" >>"$T/kvfs.log" 2>&1 </dev/null 3>&-
}

# start_writer starts a program that writes through the mount at $M. start_reader NAME COMMAND... starts a program that
# reads on that host. See counter_load.py.
start_writer() {
    rm -f "$T/acked.end"
    if [ ! -e "$T/acked" ]; then
        mount_on clients "$M"
        printf '%010d\n' 0 | tee "$M/number" >"$T/acked"
    fi
    start_program clients write "$T/acked" "$M"
}

start_reader() { start_program "$1" read "$T/acked" "${@:2}"; }

start_program() {
    local number=${#PROGRAMS[@]}
    start_at "$1" /usr/bin/python3 "$KV_TOP/tests/crash/counter_load.py" "${@:2}" >"$T/program$number" 2>&1
    PROGRAMS[number]=$STARTED_PID
}

# stop_programs: stops the writer and readers, and asserts that each made progress and saw no violation. Leaves their
# output in $T/program0, $T/program1, ...
stop_programs() {
    local number status=0
    touch "$T/acked.end"
    for number in "${!PROGRAMS[@]}"; do
        wait_until process_ended "${PROGRAMS[number]}" && wait "${PROGRAMS[number]}" || status=1
        tail -n 5 "$T/program$number"
    done
    PROGRAMS=()
    [ "$(shard get number)" = "$(cat "$T/acked")" ] || status=1
    shard get log | cmp - "$M/log" || status=1
    return $status
}

# wait_for_write: waits until the writer has completed another write.
wait_for_write() {
    local acked
    acked=$(cat "$T/acked")
    has_written() { [ "$(cat "$T/acked")" != "$acked" ]; }
    wait_until has_written
}

# promote NAME...: promotes the first of these nodes that can take over without losing writes.
promote() {
    local name
    promotes_one() {
        for name; do
            kv_on "$name" promote && return 0
        done
        return 1
    }
    wait_until promotes_one "$@"
}

# full_syncs NAME: prints how many full syncs the node has received.
full_syncs() { cat "$T"/?.log | grep -c "starting a full sync of $1:7400"; }

@test "a writer only pauses while the primary switches over, dies, is replaced and returns" {
    start_node a --min-in-sync 2
    start_node b --min-in-sync 2 --replica-of a
    start_node c --min-in-sync 2
    kv_on c replicaof a:7400
    wait_until are_in_sync 3
    start_writer
    start_reader clients kv -s "$STORE" get number
    wait_for_write
    [ "$(shard failover b:7400)" = b:7400 ]
    wait_for_write
    wait_until are_in_sync 3
    kill -KILL "${NODES[b]}"
    promote a c
    wait_for_write
    start_node b --min-in-sync 2
    wait_until are_in_sync 3
    wait_for_write
    stop_programs
}

@test "unplugging a replica does not block writes, and it returns without a full sync" {
    is_long
    start_shard
    start_writer
    wait_for_write
    unplug c
    wait_until are_in_sync 2
    wait_for_write
    heal c
    wait_until are_in_sync 3
    stop_programs
    [ "$(full_syncs c)" = 1 ]
}

@test "an unplugged primary serves no stale data to its local clients, is replaced, and returns as a replica" {
    start_shard --min-in-sync 2
    mount_on a "$T/there"
    start_writer
    start_reader a cat "$T/there/number"
    start_reader a kv -s kv://a --timeout 1s get number
    start_reader clients kv -s "$STORE" get number
    wait_for_write
    unplug a
    promote b c
    wait_for_write
    heal a
    wait_until are_in_sync 3
    wait_for_write
    stop_programs
    [ "$(full_syncs a)" = 0 ]
}

@test "with 10% packet loss no write is lost, no read is stale, and the shard recovers" {
    is_long
    start_shard
    start_writer
    start_reader clients kv -s "$STORE" get number
    drops a input 10
    drops a output 10
    drops b input 10
    for _ in {1..20}; do
        wait_for_write
    done
    heal a
    heal b
    wait_until are_in_sync 3
    stop_programs
    [ "$(full_syncs b) $(full_syncs c)" = "1 1" ]
}

@test "a replica with a one-way link does not block writes, and catches up afterwards" {
    is_long
    local direction
    start_shard --min-in-sync 2
    start_writer
    start_reader clients kv -s "$STORE" get number
    for direction in input output; do
        drops b $direction
        wait_until are_in_sync 2
        wait_for_write
        heal b
        wait_until are_in_sync 3
    done
    stop_programs
    [ "$(full_syncs b)" = 1 ]
}

@test "a primary with a one-way link is replaced, serves no stale data, and returns as a replica" {
    is_long
    start_shard --min-in-sync 2
    mount_on a "$T/there"
    start_writer
    start_reader a cat "$T/there/number"
    start_reader a kv -s kv://a --timeout 1s get number
    drops a input
    promote b
    wait_for_write
    heal a
    wait_until are_in_sync 3
    drops b output
    promote a
    wait_for_write
    heal b
    wait_until are_in_sync 3
    stop_programs
}

# expires_in KEY MIN_MS MAX_MS: asserts that the key's TTL is in this range.
expires_in() {
    local left
    left=$(shard ttl --ms "$1")
    echo "$1 has $left ms left"
    [ "$left" -ge "$2" ] && [ "$left" -le "$3" ]
}

@test "with clocks that differ by hours, keys expire on time, and locks and caches stay correct" {
    local began lasted target holder
    make_clock
    move_clock 3600 0 "$T/a.clock"
    move_clock -3600 0 "$T/b.clock"
    start_shard
    mount_on b "$T/there"
    start_writer
    start_reader b cat "$T/there/number"
    start_at clients flock --no-fork "$M/lock" sleep infinity
    holder=$STARTED_PID
    wait_until grep -qx sleep "/proc/$holder/comm" # flock has the lock
    wait_for_write
    began=$(date +%s%N)
    shard set --ttl 4s short v
    shard set --ttl 1h long v
    for target in b c; do
        shard failover $target:7400
        expires_in long 3500000 3600000
        [ "$(at b flock -n "$T/there/lock" echo taken || echo held)" = held ]
        wait_until are_in_sync 3
    done
    is_gone() { ! shard get short; }
    wait_until is_gone
    lasted=$((($(date +%s%N) - began) / 1000000))
    echo "short lasted $lasted ms"
    [ "$lasted" -ge 4000 ]
    # Node a leaves and rejoins the shard, and its clock is set back in between.
    kv_on a replicaof none
    move_clock -3600 0 "$T/a.clock"
    kv_on a replicaof --force c:7400
    wait_until are_in_sync 3
    kill "$holder"
    stop_programs
}
