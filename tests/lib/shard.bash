# Several nodes, for tests of a shard: `load ../lib/shard`, after common and expect. The file's setup must call
# setup_nodes, and its teardown must call teardown_nodes.
#
#     start_node a
#     start_node b --replica-of "$(address_of a)"
#     wait_until in_sync a b
#     on a set key value
#     is value on b --replica get key
#     kill_node a
#
# `on NAME [OPTION...] COMMAND...` runs kv against that node. A restarted node keeps its port and its data directory,
# $T/NAME.

# shellcheck source=tests/lib/ports.bash
. "${BASH_SOURCE[0]%/*}/ports.bash"

BUILT_BIN=$KV_BIN

setup_nodes() {
    setup_kvfs
    declare -gA NODE_PID=() NODE_PORT=()
    NODE_ARGUMENTS=()
    # `on` is a script rather than a function, so that `exits`, `is` and `timeout` can run it.
    mkdir "$T/bin"
    printf '#!/bin/sh\nread -r at <"%s/$1.address" && shift && exec kv -s "kv://$at" "$@"\n' "$T" >"$T/bin/on"
    chmod +x "$T/bin/on"
    PATH=$T/bin:$PATH
}

# If the sentinels exit during a switchover, the primary waits for them in proportion to its replica-timeout.
may_wait_for_sentinels() {
    [[ -n ${KV_TEST_REPLICA_TIMEOUT:-} || ${NODE_ARGUMENTS[*]:-} == *--replica-timeout* ]] || return 1
    grep -qs 'watch this shard' "$T/$1.log"
}

teardown_nodes() {
    local name status=0
    # Signal all nodes together, because a primary that switches over on shutdown waits for its successor.
    for name in "${!NODE_PID[@]}"; do kill -CONT "${NODE_PID[$name]}" && kill -TERM "${NODE_PID[$name]}"; done 2>/dev/null
    for name in "${!NODE_PID[@]}"; do
        may_wait_for_sentinels "$name" || continue
        WAIT_S=2 wait_until process_ended "${NODE_PID[$name]}" >/dev/null || kill_node "$name" || status=1
    done
    for name in "${!NODE_PID[@]}"; do end_node TERM "$name" || status=1; done
    for name in "${!NODE_PORT[@]}"; do
        echo "the log of $name:"
        tail -n 40 "$T/$name.log"
    done
    teardown_kvfs || status=1
    return $status
}

# start_node NAME [ARGUMENT...]: starts a node and waits until it is ready.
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

# launch_node NAME [ARGUMENT...]: starts a node without waiting for it.
launch_node() {
    local name=$1 port new=()
    # At a new port, a node need not hold its first requests. Older releases lack the setting.
    [[ -n ${NODE_PORT[$name]:-} || $KV_BIN != "$BUILT_BIN" ]] || new=(--shard-member no)
    port=${NODE_PORT[$name]:-$(reserve_ports 127.0.0.1)}
    shift
    # Discard the previous run's output, so that its ready line is not mistaken for the new one.
    : >"$T/$name.out"
    set_timeout_options
    "$KV_BIN/kvcored" --dir "$T/$name" --listen "127.0.0.1:$port" "${new[@]}" "${TIMEOUT_OPTIONS[@]}" \
        "${NODE_ARGUMENTS[@]}" "$@" >"$T/$name.out" 2>>"$T/$name.log" </dev/null 3>&- &
    NODE_PID[$name]=$!
}

node_ready_or_gone() { node_is_ready "$1" || process_ended "${NODE_PID[$1]}"; }

node_is_ready() {
    local lines
    mapfile -t lines <"$T/$1.out"
    [[ ${lines[*]} == *' ready: '* ]]
}

address_of() {
    local address
    read -r address <"$T/$1.address" && echo "$address"
}

# stop_node NAME sends SIGTERM, and kill_node NAME sends SIGKILL. Both wait for the node to exit.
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

# member_field NODE MEMBER COLUMN...: runs `kv replicas` on NODE, and prints those columns of MEMBER's row.
member_field() {
    on "$1" replicas 2>/dev/null | awk -v address="$(address_of "$2")" -v columns="${*:3}" '
        NR == 1 { count = split(columns, wanted, " "); for (i = 1; i <= NF; i++) at[$i] = i }
        NR > 1 && $2 == address {
            for (i = 1; i <= count; i++) printf "%s%s", $at[wanted[i]], (i < count ? " " : "\n")
        }'
}

# in_sync PRIMARY NAME...: succeeds if the primary and each replica agree that the replica is in sync.
in_sync() {
    local primary=$1 name
    for name in "${@:2}"; do
        [ "$(member_field "$primary" "$name" STATE IN_SYNC)" = 'following yes' ] || return 1
        [ "$(member_field "$name" "$name" IN_SYNC)" = yes ] || return 1
    done
}

# has_forgotten NODE MEMBER: succeeds if NODE replies, and does not list MEMBER.
has_forgotten() {
    local rows
    rows=$(on "$1" replicas) && [[ $rows != *"$(address_of "$2")"* ]]
}

# is_primary NAME: succeeds if the node is the primary and is serving.
is_primary() { [ "$(member_field "$1" "$1" STATE)" = serving ]; }

# node_has NAME KEY VALUE: reads the key from this node, even if it is a replica. Use it with wait_until, because a
# replica applies a write slightly later than the primary.
node_has() { [ "$(on "$1" --replica get "$2" 2>/dev/null)" = "$3" ]; }
