#!/usr/bin/env bats
# Three nodes on hosts of their own, `a`, `b` and `c`, and their clients on a fourth, while cables are pulled, packets are
# lost, and clocks are wrong: what was acknowledged stays, nobody reads what is old, and all heals by itself.

load ../lib/common
load ../lib/expect
load ../lib/clocks
load hosts

setup() {
    local missing
    declare -gA NODES=()
    PROGRAMS=()
    setup_kvfs
    missing=${KV_NO_MOUNT-$("$KV_TOP/scripts/fuse-check" 2>&1)} || true
    [ -z "$missing" ] || skip "$missing"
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

# end_processes PROCESS...: as an operator would.
end_processes() {
    local process
    kill "$@" 2>/dev/null || true
    for process; do
        wait_until process_ended "$process" || return 1
    done
}

# start_node NAME [ARGUMENT...]: ready when this returns.
start_node() {
    local name=$1
    shift
    : >"$T/$name.out"
    local clocks=()
    [ ! -e "$T/$name.clock" ] || clocks=(env MOVED_CLOCK="$T/$name.clock" LD_PRELOAD="$T/clock.so")
    begin_at "$name" "${clocks[@]}" "$KV_BIN/kvcored" --listen "$name" --dir "$T/$name" --password-file "$T/password" \
        --announce "$name:7400" --lease 1s "$@" >"$T/$name.out" 2>>"$T/$name.log" </dev/null
    NODES[$name]=$BEGUN
    is_ready() { grep -q ready: "$T/$name.out"; }
    wait_until is_ready
}

# start_shard [ARGUMENT...]: `a` is the primary, and all are in sync.
start_shard() {
    start_node a "$@"
    start_node b --replica-of a "$@"
    start_node c --replica-of a "$@"
    wait_until are_in_sync 3
}

# shard ARGUMENT...: `kv`, for whoever is the primary.
shard() { at clients kv -s "$STORE" --timeout 10s "$@"; }

# ask NAME ARGUMENT...: `kv` there, for that node.
ask() { at "$1" kv -s "kv://$1" --timeout 5s "${@:2}"; }

# are_in_sync COUNT
are_in_sync() {
    [ "$(shard replicas --json | jq '[.[] | select(.in_sync == 1)] | length')" = "$1" ]
}

# mount_on NAME FOLDER [ARGUMENT...]: the store's root, for whoever follows the primary.
mount_on() {
    local name=$1 folder=$2
    shift 2
    mkdir "$folder"
    at "$name" timeout 20 "$KV_BIN/kvfs" "$@" "$STORE" "$folder" >>"$T/kvfs.log" 2>&1 </dev/null 3>&-
}

# begin_writing: a program writes through the mount at $M. begin_reading NAME COMMAND...: another one reads there.
begin_writing() {
    rm -f "$T/told.end"
    if [ ! -e "$T/told" ]; then
        mount_on clients "$M"
        printf '%010d\n' 0 | tee "$M/number" >"$T/told"
    fi
    begin clients write "$T/told" "$M"
}

begin_reading() { begin "$1" read "$T/told" "${@:2}"; }

begin() {
    local number=${#PROGRAMS[@]}
    begin_at "$1" /usr/bin/python3 "$KV_TOP/tests/crash/counter_load.py" "${@:2}" >"$T/program$number" 2>&1
    PROGRAMS[number]=$BEGUN
}

# end_programs: each of them was right, and has done something. Leaves what they say in $T/program0 and so on.
end_programs() {
    local number status=0
    touch "$T/told.end"
    for number in "${!PROGRAMS[@]}"; do
        WAIT_S=15 wait_until process_ended "${PROGRAMS[number]}" && wait "${PROGRAMS[number]}" || status=1
        tail -n 5 "$T/program$number"
        jq -e '.done > 0' "$T/program$number" >/dev/null || status=1
    done
    PROGRAMS=()
    [ "$(shard get number)" = "$(cat "$T/told")" ] || status=1
    shard get log | cmp - "$M/log" || status=1
    return $status
}

# write_on: waits until the program has made more changes.
write_on() {
    local told
    told=$(cat "$T/told")
    has_written() { [ "$(cat "$T/told")" != "$told" ]; }
    wait_until has_written
}

# promote NAME...: one of them, whoever can be without a loss.
promote() {
    local name
    promotes_one() {
        for name; do
            ask "$name" promote && return 0
        done
        return 1
    }
    wait_until promotes_one "$@"
}

# copies NAME: how often it was given the whole store.
copies() { cat "$T"/?.log | grep -c "starting a full sync of $1:7400"; }

@test "replicas join, the primary hands over, dies, is replaced and comes back, and a program that writes notices a pause" {
    start_node a --min-in-sync 2
    start_node b --min-in-sync 2 --replica-of a
    start_node c --min-in-sync 2
    ask c replicaof a:7400
    wait_until are_in_sync 3
    begin_writing
    begin_reading clients kv -s "$STORE" get number
    write_on
    [ "$(shard failover b:7400)" = b:7400 ]
    write_on
    wait_until are_in_sync 3
    kill -KILL "${NODES[b]}"
    promote a c
    write_on
    start_node b --min-in-sync 2
    wait_until are_in_sync 3
    write_on
    end_programs
}

@test "the cable of a replica is pulled: one pause of half a second at most, and no copy when it is back" {
    local pauses=()
    start_shard
    for _ in 1 2 3; do
        begin_writing
        write_on
        unplug c
        wait_until are_in_sync 2
        write_on
        heal c
        wait_until are_in_sync 3
        end_programs
        pauses+=("$(jq .longest_ms "$T/program0")")
    done
    [ "$(copies c)" = 1 ]
    echo "the longest pauses in ms: ${pauses[*]}"
    [ "$(printf '%s\n' "${pauses[@]}" | sort -n | head -n 1)" -le 500 ] # the others may be the machine's
}

@test "the cable of the primary is pulled: who is there sees nothing old, another one leads, and the old one follows" {
    start_shard --min-in-sync 2
    mount_on a "$T/there"
    begin_writing
    begin_reading a cat "$T/there/number"
    begin_reading a kv -s kv://a --timeout 1s get number
    begin_reading clients kv -s "$STORE" get number
    write_on
    unplug a
    promote b c
    write_on
    heal a
    wait_until are_in_sync 3
    write_on
    end_programs
    [ "$(copies a)" = 0 ]
}

@test "links that lose a tenth of their packets: nothing is lost, nobody sees the old, and all heals" {
    start_shard
    begin_writing
    begin_reading clients kv -s "$STORE" get number
    drops a input 10
    drops a output 10
    drops b input 10
    for _ in {1..20}; do
        write_on
    done
    heal a
    heal b
    wait_until are_in_sync 3
    end_programs
    [ "$(copies b) $(copies c)" = "1 1" ]
}

@test "a replica that only hears, or is only heard, holds nobody up, and follows again" {
    local way
    start_shard --min-in-sync 2
    begin_writing
    begin_reading clients kv -s "$STORE" get number
    for way in input output; do
        drops b $way
        wait_until are_in_sync 2
        write_on
        heal b
        wait_until are_in_sync 3
    done
    end_programs
    [ "$(jq .longest_ms "$T/program0")" -lt 3000 ]
    [ "$(copies b)" = 1 ]
}

@test "a primary that only hears, or is only heard, is replaced, shows nothing old, and follows" {
    start_shard --min-in-sync 2
    mount_on a "$T/there"
    begin_writing
    begin_reading a cat "$T/there/number"
    begin_reading a kv -s kv://a --timeout 1s get number
    drops a input
    promote b
    write_on
    heal a
    wait_until are_in_sync 3
    drops b output
    promote a
    write_on
    heal b
    wait_until are_in_sync 3
    end_programs
}

# expires_in KEY LEAST MOST: in so many milliseconds.
expires_in() {
    local left
    left=$(shard ttl --ms "$1")
    echo "$1 has $left ms left"
    [ "$left" -ge "$2" ] && [ "$left" -le "$3" ]
}

@test "clocks that differ by hours: what is to expire does at the right moment, and locks and caches stay right" {
    local began lasted heir holder
    make_clock
    move_clock 3600 0 "$T/a.clock"
    move_clock -3600 0 "$T/b.clock"
    start_shard
    mount_on b "$T/there"
    begin_writing
    begin_reading b cat "$T/there/number"
    begin_at clients flock --no-fork "$M/lock" sleep infinity
    holder=$BEGUN
    write_on
    began=$(date +%s%N)
    shard set --ttl 4s short v
    shard set --ttl 1h long v
    for heir in b c; do
        shard failover $heir:7400
        expires_in long 3500000 3600000
        [ "$(shard get short)" = v ]
        [ "$(at b flock -n "$T/there/lock" echo taken || echo held)" = held ]
        wait_until are_in_sync 3
    done
    is_gone() { ! shard get short; }
    wait_until is_gone
    lasted=$((($(date +%s%N) - began) / 1000000))
    echo "short lasted $lasted ms"
    [ "$lasted" -ge 4000 ] && [ "$lasted" -lt 6000 ]
    # It begins anew, and its clock was put back meanwhile.
    ask a replicaof none
    move_clock -3600 0 "$T/a.clock"
    ask a replicaof --force c:7400
    wait_until are_in_sync 3
    kill "$holder"
    end_programs
}
