# A shard with sentinels: `load ../lib/sentinel`, after `load ../lib/shard`. The file's setup must call setup_sentinels,
# and its teardown must call teardown_sentinels.
#
#     start_monitored_shard 'quorum = 2'        # nodes a (the primary), b, c and sentinels s1, s2, s3
#     kill_node a
#     is value kv -s "$SENTINEL_STORE" get key
#     sentinel_request s1 shards cache state    # one field of each row of the reply
#
# Sentinels have names, like nodes, and work with stop_node, kill_node and address_of. Each has the configuration file
# $T/NAME.conf and the directory $T/NAME. The shard is monitored under the name `cache`.

setup_sentinels() {
    setup_nodes
    setup_sentinel_addresses
}

setup_sentinel_addresses() {
    # Sentinels need each other's ports before they start.
    SENTINEL_HOST=$(private_host)
    local ports i
    mapfile -t ports < <(reserve_ports "$SENTINEL_HOST" 5)
    for i in 1 2 3 4 5; do
        NODE_PORT[s$i]=${ports[i - 1]}
        echo "$SENTINEL_HOST:${ports[i - 1]}" >"$T/s$i.address"
        : >"$T/s$i.log"
    done
    SENTINELS=$(address_of s1),$(address_of s2),$(address_of s3)
    SENTINEL_STORE=kv+sentinel://$SENTINELS/cache
}

teardown_sentinels() { teardown_nodes; }

# configure_sentinel NAME [LINE...]: configures the sentinel to monitor node a. The lines go into the monitor section.
configure_sentinel() {
    local name=$1
    shift
    printf '%s\n' "listen = {$(address_of "$name")}" "dir = \"$T/$name\"" "sentinels = {$SENTINELS}" \
        "monitor cache {" "nodes = {$(address_of a)}" "$(down_after_line)" "$@" "}" >"$T/$name.conf"
}

# start_sentinel NAME...: starts the sentinels and waits until they are ready.
start_sentinel() {
    local name
    for name; do
        : >"$T/$name.out"
        "$KV_BIN/kvsentinel" -c "$T/$name.conf" >"$T/$name.out" 2>>"$T/$name.log" </dev/null 3>&- &
        NODE_PID[$name]=$!
    done
    for name; do
        wait_until node_ready_or_gone "$name"
        node_is_ready "$name" || return 1
    done
}

# start_sentinels [LINE...]: configures and starts s1, s2 and s3 for nodes that are already running.
start_sentinels() {
    local name
    for name in s1 s2 s3; do configure_sentinel $name "$@"; done
    start_sentinel s1 s2 s3
}

# start_monitored_shard [LINE...]: starts three nodes and three sentinels, and waits until all are healthy.
start_monitored_shard() {
    start_node a
    start_node b --replica-of "$(address_of a)"
    start_node c --replica-of "$(address_of a)"
    start_sentinels "$@"
    wait_until shard_is_healthy 3 s1 s2 s3
    wait_until sentinels_are_healthy s1 s2 s3
}

# sentinels_are_healthy SENTINEL...: succeeds if none of them reports a problem with any sentinel.
sentinels_are_healthy() {
    local name notes
    for name; do
        notes=$(sentinel_request "$name" sentinels "" note) || return 1
        [ -z "$notes" ] || return 1
    done
}

# sentinel_request SENTINEL OPERATION [ARGUMENT [FIELD]]: prints that field of each row, or the whole result as JSON.
sentinel_request() { /usr/bin/python3 "$KV_TOP/tests/lib/sentinel_request.py" "$(address_of "$1")" "${@:2}"; }

# shard_is_healthy COUNT SENTINEL...: succeeds if each sentinel reports a serving primary and COUNT members in sync.
shard_is_healthy() {
    local name
    for name in "${@:2}"; do
        # Without -n and input, jq 1.6 succeeds if the request has failed and printed nothing.
        sentinel_request "$name" shards cache |
            jq -en "input[0] | .in_sync == $1 and (.state == \"ok\" or .state == \"degraded\")" >/dev/null || return 1
    done
}

# primary_is NODE [SENTINEL]
primary_is() { is_primary "$1" && [ "$(sentinel_request "${2:-s1}" shards cache primary)" = "$(address_of "$1")" ]; }

# sentinel_reports SENTINEL OPERATION PATTERN: succeeds if the sentinel's reply for the shard matches PATTERN.
sentinel_reports() { sentinel_request "$1" "$2" cache | grep -qE -- "$3"; }
