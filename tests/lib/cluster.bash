# A cluster on loopback: `load ../lib/cluster`, after `load ../lib/shard`, whose helpers also work for these nodes. The
# file's setup must call setup_nodes, and its teardown must call teardown_nodes.
#
#     start_cluster 3 1                 # three shards with one replica each; exports KV_STORE
#     key=$(key_of 2)                   # a top-level name that shard 2 owns
#     kv set "$key/a" value
#     move_key "$key" 3
#     kill_node "$(primary_of 3)"
#     is value kv get "$key/a"
#
# The nodes of shard 1 are n1a, n1b, ...; n1a is its first primary. Three of the nodes host the sentinels, and the
# register needs two of the three. With three or more shards, these nodes are n1a, n2a and n3a.

# start_cluster SHARDS [REPLICAS [ARGUMENT...]]: passes the arguments to every node. The slots are spread evenly, in
# shard order. With CLUSTER_OPTIONS=--empty, shard 1 keeps all slots, which is faster.
start_cluster() {
    local shards=$1 replicas=${2:-0} shard specs=() all
    for ((shard = 1; shard <= shards; shard++)); do
        start_shard "$shard" "$replicas" "${@:3}"
        specs+=("$(members_of "$shard")")
    done
    # shellcheck disable=SC2086
    kv cluster create --quiet ${CLUSTER_OPTIONS:-} "${specs[@]}" || return 1
    all=$(printf '%s,' "${specs[@]}" | cut -d, -f1-16)
    export KV_STORE=kv://${all%,}
}

# start_shard NUMBER [REPLICAS [ARGUMENT...]]: starts the shard's nodes as standalone stores, for `kv cluster add`.
start_shard() {
    local letters=({a..p}) letter
    for letter in "${letters[@]:0:${2:-0}+1}"; do start_node "n$1$letter" "${@:3}" || return 1; done
}

# members_of NUMBER: prints the comma-separated addresses of the shard's nodes.
members_of() { cat "$T/n$1"[a-p].address | paste -sd,; }

# cluster_status FILTER: prints `kv cluster status --json` through a jq filter.
cluster_status() { kv cluster status --json | jq -r "$1"; }

# primary_of NUMBER: prints the name of the shard's primary. Fails while the shard has no primary.
primary_of() {
    local address
    address=$(cluster_status ".shards[] | select(.shard == $1) | .primary")
    [ -n "$address" ] && basename "$(grep -lxF "$address" "$T"/*.address)" .address
}

# cluster_by_sentinels: prints the cluster's kv+sentinel:// address.
cluster_by_sentinels() { echo "kv+sentinel://$(cluster_status '[.sentinels[].address] | join(",")')/cluster"; }

# shard_of KEY, slot_of KEY
shard_of() { kv cluster locate -- "$1" | awk '{ print $4 }'; }

slot_of() { kv cluster locate -- "$1" | awk '{ print $2 }'; }

# key_of NUMBER [PREFIX]: prints a key that the shard currently owns: PREFIX (default k) followed by a number.
key_of() { kv cluster locate -- "${2:-k}"{1..200} | awk -v shard="$1" '$4 == shard && !found++ { print $6 } END { exit !found }'; }

# move_key KEY NUMBER, move_slots SLOTS NUMBER: migrate slots to the shard, and return when it owns them.
move_key() { kv cluster move --quiet --to "$2" --key "$1"; }

move_slots() { kv cluster move --quiet --to "$2" "$1"; }

# kill_shard NUMBER: kills all nodes of the shard. Use start_node to restart each.
kill_shard() {
    local file
    for file in "$T/n$1"[a-p].address; do kill_node "$(basename "$file" .address)"; done
}

# cluster_check_passes: succeeds if `kv cluster check` finds no fault. Meant for wait_until.
cluster_check_passes() { kv cluster check >"$T/check.out" 2>&1; }

# hold NODE REQUEST...: starts a client that sends these requests, and keeps the resulting locks and files until
# `kill_node holder`.
hold() {
    : >"$T/holder.out"
    /usr/bin/python3 "$KV_TOP/tests/cluster/holder.py" "$(address_of "$1")" "${@:2}" >"$T/holder.out" 3>&- &
    NODE_PID[holder]=$!
    wait_until grep -q held "$T/holder.out"
}
