#!/usr/bin/env bats
# kill -9 of a shard's primary, a sentinel or the command itself at a step of `kv cluster spread`, while a client
# writes. The test chooses steps at random. KV_SPREAD_STEPS="$(seq 14)" tries each kind of step with each victim.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

setup() { setup_nodes; }

teardown() {
    touch "$T/end"
    [ -z "${STOPPED:-}" ] || kill -KILL "$STOPPED" "$TRACER" || true
    [ -z "${WRITER:-}" ] || wait "$WRITER" || true
    teardown_nodes
}

write_keys() {
    local number
    trap - DEBUG ERR
    for ((number = 1; ; number++)); do
        [ ! -e "$T/end" ] || return 0
        kv set "app/cache/$1-$number" "$number" >/dev/null || return 1
        printf '%s\t%s\n' "$1-$number" "$number" >>"$T/expected"
        sleep 0.05 # limits the load
    done
}

is_healthy() { [ "$(cluster_status '[.shards[].state, .sentinels[].state] | unique | join(" ")')" = 'ok up' ]; }

has_stopped_or_ended() { [ -s "$T/stopped" ] || process_ended "$1"; }

# Without a purge, or with two owners of a key, the shards would have more files than the directory.
shards_have_each_key_once() {
    [ "$(cluster_status '[.shards[].nodes] | add')" -le $(($(wc -l <"$T/expected") + 3 * 3)) ]
}

# Prints the node that hosts the sentinel to which the stopped command is connected, or else the first sentinel.
sentinel_in_use() {
    local peers node
    peers=$(ss -Htnp state established | awk -v pid="pid=$STOPPED," 'index($0, pid) { print $4 }')
    for node in n3a n2a n1a; do
        ! ss -Htlnp | grep -F "pid=${NODE_PID[$node]}," | grep -vF "$(address_of $node) " | grep -qwF "$peers" || break
    done
    echo $node
}

# kill_at_step VICTIM STEP [--undo]: VICTIM is `command`, `sentinel` or the number of a shard.
kill_at_step() {
    local victim=$1 step=$2 node='' request status=0
    shift 2
    wait_until is_healthy
    [[ $victim != [123] ]] || node=$(primary_of "$victim")
    WRITERS=$((${WRITERS:-0} + 1))
    rm -f "$T/end" "$T/stopped"
    write_keys "w$WRITERS" 3>&- &
    WRITER=$!
    # LeakSanitizer does not work in a traced process.
    ASAN_OPTIONS=${ASAN_OPTIONS:-}:detect_leaks=0 /usr/bin/python3 "$BATS_TEST_DIRNAME/stop_at_step.py" "$step" \
        kv cluster spread -q "$@" app/cache >"$T/stopped" 3>&- &
    TRACER=$!
    WAIT_S=120 wait_until has_stopped_or_ended "$TRACER"
    read -r STOPPED request <"$T/stopped"
    [ "$victim" != sentinel ] || node=$(sentinel_in_use)
    echo "kill of $victim after step $step ($request) of spread $*"
    if [ -n "$node" ]; then kill_node "$node"; else kill -KILL "$STOPPED"; fi
    kill -USR1 "$TRACER"
    wait "$TRACER" || status=$?
    STOPPED=''
    if [ -n "$node" ]; then
        [ $status -eq 0 ]
        start_node "$node"
        wait_until is_healthy
    fi
    kv cluster spread -q "$@" app/cache
    touch "$T/end"
    wait "$WRITER"
    diff <(kv export --lines app/cache - | sort) <(sort "$T/expected")
    wait_until shards_have_each_key_once
    wait_until cluster_check_passes
}

# spread_and_undo VICTIM VICTIM STEP: the second victim is killed during the undo, which has fewer steps.
spread_and_undo() {
    kill_at_step "$1" "$3"
    [ "$(cluster_status '[.spread[] | select(.key == "app/cache") | .shards[]] | length')" = 3 ]
    kill_at_step "$2" $((($3 - 1) % 10 + 1)) --undo
    [ "$(cluster_status '.spread | length')" = 0 ]
}

# Shard 1 owns the directory's name, and shard 3 is the target of the first migration.
@test "every key survives a kill at a step of spreading a directory, and of the undo" {
    local victims=(command 1 3 sentinel) victim step
    is_long
    strace -o /dev/null true || skip "strace does not work here"
    CLUSTER_OPTIONS=--empty start_cluster 3 1
    seq 300 | sed 's/.*/k&\tv&/' >"$T/expected"
    kv import -q --lines "$T/expected" app/cache >/dev/null
    for step in ${KV_SPREAD_STEPS:-}; do
        for victim in "${victims[@]}"; do spread_and_undo "$victim" "$victim" "$step"; done
    done
    RANDOM=$KV_TEST_SEED
    spread_and_undo "${victims[RANDOM % 4]}" "${victims[RANDOM % 4]}" $((RANDOM % 14 + 1))
    kv mv app renamed
}
