# Several nodes, for tests of a shard: `load ../shard` in the .bats file, behind `load ../lib` and `load ../expect`. The
# file's setup calls setup_nodes, and its teardown teardown_nodes.
#
#     start_node a
#     start_node b --replica-of "$(address_of a)"
#     wait_until in_sync a b
#     on a set key value
#     is value on b --replica get key
#     kill_node a
#
# `on NAME [OPTION...] COMMAND...` is kv, of that node.
# Each node is named by a word. It keeps the data directory $T/NAME and its port when it is started again.

setup_nodes() {
    setup_kvfs
    declare -gA NODE_PID=() NODE_PORT=()
    # A program and not a function, so that `says`, `is` and `timeout` can run it.
    mkdir "$T/bin"
    printf '#!/bin/sh\nat=$(cat "%s/$1.address") && shift && exec kv -s "kv://$at" "$@"\n' "$T" >"$T/bin/on"
    chmod +x "$T/bin/on"
    PATH=$T/bin:$PATH
}

teardown_nodes() {
    local name status=0
    # All at once: a primary that hands over waits for its heir.
    for name in "${!NODE_PID[@]}"; do kill -CONT "${NODE_PID[$name]}" && kill -TERM "${NODE_PID[$name]}"; done 2>/dev/null
    for name in "${!NODE_PID[@]}"; do end_node TERM "$name" || status=1; done
    for name in "${!NODE_PORT[@]}"; do
        echo "the log of $name:"
        tail -n 40 "$T/$name.log"
    done
    teardown_kvfs || status=1
    return $status
}

# start_node NAME [ARGUMENT...]: ready when this returns.
start_node() {
    local name=$1
    shift
    launch_node "$name" "$@"
    wait_until node_ready_or_gone "$name" || return 1
    if ! node_is_ready "$name"; then
        echo "the node $name did not start:"
        cat "$T/$name.log"
        return 1
    fi
    NODE_PORT[$name]=$(sed -nE 's!.* kvs?://127\.0\.0\.1:([0-9]+).*!\1!p' "$T/$name.out")
    echo "127.0.0.1:${NODE_PORT[$name]}" >"$T/$name.address"
}

# launch_node NAME [ARGUMENT...]: does not wait for it.
launch_node() {
    local name=$1
    shift
    # What it said when it ran before must not be taken for its words.
    : >"$T/$name.out"
    "$KV_BIN/kvcored" --dir "$T/$name" --listen "127.0.0.1:${NODE_PORT[$name]:-0}" "$@" \
        >"$T/$name.out" 2>>"$T/$name.log" </dev/null 3>&- &
    NODE_PID[$name]=$!
}

node_ready_or_gone() { node_is_ready "$1" || process_ended "${NODE_PID[$1]}"; }

node_is_ready() {
    local said
    mapfile -t said <"$T/$1.out"
    [[ ${said[*]} == *' ready: '* ]]
}

address_of() { cat "$T/$1.address"; }

# stop_node NAME: as an operator would. kill_node NAME: as a crash would. Both return when it has ended.
stop_node() { end_node TERM "$1"; }

kill_node() { end_node KILL "$1"; }

end_node() {
    local pid=${NODE_PID[$2]:-} status=0
    [ -n "$pid" ] || return 0
    kill -"$1" "$pid" 2>/dev/null || true
    if ! WAIT_S=10 wait_until process_ended "$pid"; then
        kill -KILL "$pid"
        status=1
    fi
    wait "$pid" 2>/dev/null || true
    unset "NODE_PID[$2]"
    return $status
}

# member ASKED NAME COLUMN: what `kv replicas`, asked of one node, shows of another.
member_field() {
    on "$1" replicas 2>/dev/null | awk -v address="$(address_of "$2")" -v column="$3" '
        NR == 1 { for (i = 1; i <= NF; i++) if ($i == column) at = i }
        NR > 1 && $2 == address { print $at }'
}

# in_sync PRIMARY NAME...: these replicas have every change that was acknowledged, and know it.
in_sync() {
    local primary=$1 name
    for name in "${@:2}"; do
        [ "$(member_field "$primary" "$name" STATE)" = following ] && [ "$(member_field "$primary" "$name" IN_SYNC)" = yes ] || return 1
        [ "$(member_field "$name" "$name" IN_SYNC)" = yes ] || return 1
    done
}

# leads NAME: it is the primary, and answers.
is_primary() { [ "$(member_field "$1" "$1" STATE)" = serving ]; }

# has NAME KEY VALUE: the node itself, whichever is the primary. For wait_until: a replica hears of a change a moment later.
node_has() { [ "$(on "$1" --replica get "$2" 2>/dev/null)" = "$3" ]; }
