# Real Redis servers for the tests of the mount and the import: `load ../lib/redis_servers`, after common and expect.
# This file defines a teardown; one that replaces it must call teardown_redis.
#
#     start_redis a [ARGUMENT...]       # a single server
#     start_redis_sentinels             # primary a, replica b, and sentinels s1, s2, s3, which monitor `cache`
#     start_redis_cluster               # primaries a, b, c with the replicas a2, b2, c2
#     mount_kvfs "$REDIS_URL" "$T/mnt"  # each of the three sets REDIS_URL
#     is OK redis_at a -c set key value # redis-cli for one server; -c, which follows redirects, must come first
#     kill_redis a                      # `start_redis a` restarts it with the same port and arguments
#
# A server listens on $(redis_address NAME) and on $T/NAME.sock, and has the directory $T/NAME and the log
# $T/NAME.log. VALKEY=PATH names a valkey-server to run instead of redis-server.

# shellcheck source=tests/lib/ports.bash
. "${BASH_SOURCE[0]%/*}/ports.bash"
# shellcheck source=tests/lib/redis.bash
. "${BASH_SOURCE[0]%/*}/redis.bash"

declare -gA REDIS_PID=() REDIS_PORTS=()
# The failure timeout of sentinels and clusters. A busy machine must not cause a failover, so a test starts its own.
REDIS_DOWN_MS=120000

teardown() { teardown_redis; }

# Unmounts first, so that a mount does not see its server disappear.
teardown_redis() {
    local status=0 name
    cd / && umount_all || status=1
    for name in "${!REDIS_PID[@]}"; do kill_redis "$name"; done
    teardown_kvfs || status=1
    return $status
}

# redis_at is a script, so that `is`, `exits` and `timeout` can run it. A test may set REDIS_IP in advance.
prepare_redis() {
    [ ! -e "$T/bin/redis_at" ] || return 0
    command -v "${VALKEY:-redis-server}" >/dev/null || skip "there is no redis-server: run scripts/install"
    unset REDISCLI_AUTH KV_SENTINEL_PASSWORD
    REDIS_IP=${REDIS_IP:-$(private_host)}
    mkdir -p "$T/bin"
    cat >"$T/bin/redis_at" <<END
#!/bin/sh
name=\$1
shift
[ "\$1" != -c ] || exec redis-cli -h $REDIS_IP -p "\$(cat "$T/\$name/port")" "\$@"
exec redis-cli -s "$T/\$name.sock" "\$@"
END
    chmod +x "$T/bin/redis_at"
    PATH=$T/bin:$PATH
}

# reserve_redis_port NAME: chooses the port of a server before it starts, because Redis cannot bind to port 0.
reserve_redis_port() {
    prepare_redis
    [ -n "${REDIS_PORTS[$1]:-}" ] || REDIS_PORTS[$1]=$(reserve_ports "$REDIS_IP")
}

redis_address() { echo "$REDIS_IP:${REDIS_PORTS[$1]}"; }

# launch_redis NAME [ARGUMENT...]: starts a server without waiting. Without arguments, it gets those of its last start.
launch_redis() {
    local name=$1 arguments=("${@:2}")
    reserve_redis_port "$name"
    mkdir -p "$T/$name"
    touch "$T/$name/redis.conf" "$T/$name/arguments"
    if [ $# -gt 1 ]; then
        printf '%s\n' "${arguments[@]}" >"$T/$name/arguments"
    else
        mapfile -t arguments <"$T/$name/arguments"
    fi
    echo "${REDIS_PORTS[$name]}" >"$T/$name/port"
    : >"$T/$name.log"
    # Without set-proc-title no, the server would overwrite the environment by which teardown finds leftovers.
    if has_redis_7; then arguments=(--set-proc-title no --bind-source-addr "$REDIS_IP" "${arguments[@]}"); fi
    "${VALKEY:-redis-server}" "$T/$name/redis.conf" --bind "$REDIS_IP" \
        --port "${REDIS_PORTS[$name]}" --unixsocket "$T/$name.sock" --dir "$T/$name" --save '' --protected-mode no \
        --repl-diskless-sync-delay 0 "${arguments[@]}" >>"$T/$name.log" 2>&1 </dev/null 3>&- &
    REDIS_PID[$name]=$!
}

redis_is_ready() { grep -qiE 'ready to accept connections|Sentinel ID is' "$T/$1.log"; }

redis_ready_or_gone() { redis_is_ready "$1" || process_ended "${REDIS_PID[$1]}"; }

await_redis() {
    local name
    for name; do
        wait_until redis_ready_or_gone "$name"
        redis_is_ready "$name" || { cat "$T/$name.log" && return 1; }
    done
}

# start_redis NAME [ARGUMENT...]: the first server of a test sets REDIS_URL.
start_redis() {
    launch_redis "$@"
    await_redis "$1"
    [ ${#REDIS_PORTS[@]} -gt 1 ] || REDIS_URL=redis://$(redis_address "$1")
}

kill_redis() {
    kill -KILL "${REDIS_PID[$1]}" 2>/dev/null || true
    wait "${REDIS_PID[$1]}" 2>/dev/null || true
    unset "REDIS_PID[$1]"
}

freeze_redis() { kill -STOP "${REDIS_PID[$1]}"; }

resume_redis() { kill -CONT "${REDIS_PID[$1]}"; }

# redis_replies NAME PATTERN ARGUMENT...: succeeds if the reply to the command matches; for wait_until.
redis_replies() { [[ $(timeout 5 redis_at "$1" "${@:3}" 2>&1) =~ $2 ]]; }

redis_is_primary() { redis_replies "$1" role:master info replication; }

redis_is_in_sync() { redis_replies "$1" master_link_status:up info replication; }

# start_redis_relay NAME OPTION...: starts tests/redis_mount/relay.py for the server. It listens on $T/relay.sock.
start_redis_relay() {
    /usr/bin/python3 "$KV_TOP/tests/redis_mount/relay.py" "$T/relay.sock" "$T/$1.sock" "${@:2}" >"$T/relay.log" 3>&- &
    REDIS_PID["relay"]=$!
    wait_until redis_replies relay PONG ping
}

# start_redis_sentinels [LINE...]: the lines go into the configuration of each sentinel. The sentinels are told of each
# other and of the replica, which they would take seconds to find.
start_redis_sentinels() {
    local name other
    needs_redis_7
    start_redis a
    start_redis b --replicaof "$REDIS_IP" "${REDIS_PORTS[a]}"
    for name in s1 s2 s3; do reserve_redis_port $name; done
    wait_until redis_is_in_sync b
    for name in s1 s2 s3; do
        mkdir -p "$T/$name"
        {
            printf '%s\n' "sentinel myid $(printf %040d "${name#s}")" \
                "sentinel monitor cache $REDIS_IP ${REDIS_PORTS[a]} 2" "sentinel announce-ip $REDIS_IP" \
                "sentinel down-after-milliseconds cache $REDIS_DOWN_MS" "sentinel failover-timeout cache 3000" \
                "sentinel known-replica cache $REDIS_IP ${REDIS_PORTS[b]}" "$@"
            for other in s1 s2 s3; do
                [ $other = $name ] ||
                    echo "sentinel known-sentinel cache $REDIS_IP ${REDIS_PORTS[$other]} $(printf %040d "${other#s}")"
            done
        } >"$T/$name/redis.conf"
        launch_redis $name --sentinel
    done
    await_redis s1 s2 s3
    REDIS_URL=redis+sentinel://$(redis_address s1),$(redis_address s2),$(redis_address s3)/cache
}

# redis_node_id NAME: prints the cluster node id of a, b, c, d, a2, b2 or c2, which is the name padded with zeros.
redis_node_id() {
    local padded
    printf -v padded %40s "$1"
    echo "${padded// /0}"
}

# start_redis_cluster [ARGUMENT...]: a has the slots 0-5460, b 5461-10922 and c 10923-16383. REDIS_REPLICAS=no omits the
# replicas, and REDIS_EMPTY=d adds a primary without slots. Writing each nodes.conf saves seconds of gossip.
start_redis_cluster() {
    local name other myself names=(a b c ${REDIS_EMPTY:+"$REDIS_EMPTY"}) lines=() epoch=0
    local -A slots=([a]=0-5460 [b]=5461-10922 [c]=10923-16383)
    needs_redis_7
    [ "${REDIS_REPLICAS:-}" = no ] || names+=(a2 b2 c2)
    for name in "${names[@]}"; do
        reserve_redis_port "$name"
        reserve_redis_port "$name-bus"
        other="$(redis_node_id "$name") $(redis_address "$name")@${REDIS_PORTS[$name-bus]}"
        if [[ $name == ?2 ]]; then
            lines+=("$other =$name=slave $(redis_node_id "${name%2}") 0 0 0 connected")
        else
            lines+=("$other =$name=master - 0 0 $((++epoch)) connected${slots[$name]:+ ${slots[$name]}}")
        fi
    done
    for name in "${names[@]}"; do
        mkdir -p "$T/$name"
        myself=("${lines[@]/=$name=/myself,}")
        printf '%s\n' "${myself[@]/=*=/}" "vars currentEpoch $epoch lastVoteEpoch 0" >"$T/$name/nodes.conf"
        launch_redis "$name" --cluster-enabled yes --cluster-port "${REDIS_PORTS[$name-bus]}" \
            --cluster-node-timeout "$REDIS_DOWN_MS" --cluster-replica-validity-factor 0 \
            --cluster-allow-replica-migration no --repl-ping-replica-period 1 "$@"
    done
    await_redis "${names[@]}"
    for name in "${names[@]}"; do
        wait_until redis_replies "$name" cluster_state:ok cluster info
        [[ $name != ?2 ]] || wait_until redis_is_in_sync "$name"
    done
    # shellcheck disable=SC2034
    REDIS_URL=redis://$(redis_address a)
}

# begin_slot_migration SLOT FROM TO, migrate_slot_keys SLOT FROM TO and end_slot_migration SLOT FROM TO are the steps of
# migrate_slot SLOT FROM TO. Between them, FROM replies with ASK for the keys that it does not have.
begin_slot_migration() {
    is OK redis_at "$3" cluster setslot "$1" importing "$(redis_node_id "$2")"
    is OK redis_at "$2" cluster setslot "$1" migrating "$(redis_node_id "$3")"
}

migrate_slot_keys() {
    local keys
    while mapfile -t keys < <(redis_at "$2" cluster getkeysinslot "$1" 1000) && [ -n "${keys[0]:-}" ]; do
        exits 0 '^(OK|NOKEY)' redis_at "$2" migrate "$REDIS_IP" "${REDIS_PORTS[$3]}" '' 0 10000 keys "${keys[@]}" || return
    done
}

end_slot_migration() {
    is OK redis_at "$3" cluster setslot "$1" node "$(redis_node_id "$3")"
    is OK redis_at "$2" cluster setslot "$1" node "$(redis_node_id "$3")"
}

migrate_slot() { begin_slot_migration "$@" && migrate_slot_keys "$@" && end_slot_migration "$@"; }
