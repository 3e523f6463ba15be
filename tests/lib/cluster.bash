# A cluster on loopback: `load ../cluster` in the .bats file, behind `load ../shard`, whose helpers work for its nodes. The
# file's setup calls setup_nodes, and its teardown teardown_nodes.
#
#     start_cluster 3 1                 # three shards with one replica each; exports KV_STORE
#     key=$(key_of 2)                   # a top-level name that shard 2 owns
#     kv set "$key/a" value
#     move_key "$key" 3
#     kill_node "$(primary_of 3)"
#     is value kv get "$key/a"
#
# The nodes of shard 1 are n1a, n1b, ...; the one with `a` is the first primary. Three of the nodes run the sentinels, so the
# register needs two of those: with three shards or more they are n1a, n2a and n3a.

# start_cluster SHARDS [REPLICAS [ARGUMENT...]]: the arguments are each node's. The slots are spread evenly, in the order of
# the shards. With CLUSTER_OPTIONS=--empty shard 1 keeps them all, which is faster.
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

# start_shard NUMBER [REPLICAS [ARGUMENT...]]: its nodes, which know nothing of each other yet. For `kv cluster add`.
start_shard() {
    local letters=({a..p}) letter
    for letter in "${letters[@]:0:${2:-0}+1}"; do start_node "n$1$letter" "${@:3}" || return 1; done
}

# members_of NUMBER: the addresses of the shard's nodes, with commas between them.
members_of() { cat "$T/n$1"[a-p].address | paste -sd,; }

# cluster_status FILTER: a part of `kv cluster status --json`, by jq.
cluster_status() { kv cluster status --json | jq -r "$1"; }

# primary_of NUMBER: the name of the node that serves the shard; fails while none does.
primary_of() {
    local address
    address=$(cluster_status ".shards[] | select(.shard == $1) | .primary")
    [ -n "$address" ] && basename "$(grep -lxF "$address" "$T"/*.address)" .address
}

# cluster_by_sentinels: the cluster's address as kv+sentinel://.
cluster_by_sentinels() { echo "kv+sentinel://$(cluster_status '[.sentinels[].address] | join(",")')/cluster"; }

# shard_of KEY, slot_of KEY
shard_of() { kv cluster locate -- "$1" | awk '{ print $4 }'; }

slot_of() { kv cluster locate -- "$1" | awk '{ print $2 }'; }

# key_of NUMBER [PREFIX]: a name that the shard owns now: PREFIX (k) and a number.
key_of() { kv cluster locate -- "${2:-k}"{1..200} | awk -v shard="$1" '$4 == shard && !found++ { print $6 } END { exit !found }'; }

# move_key KEY NUMBER, move_slots SLOTS NUMBER: return when that shard has them.
move_key() { kv cluster move --quiet --to "$2" --key "$1"; }

move_slots() { kv cluster move --quiet --to "$2" "$1"; }

# kill_shard NUMBER: all its nodes. start_node brings each back.
kill_shard() {
    local file
    for file in "$T/n$1"[a-p].address; do kill_node "$(basename "$file" .address)"; done
}

# cluster_check_passes: `kv cluster check` finds no fault. For wait_until.
cluster_check_passes() { kv cluster check >"$T/check.out" 2>&1; }
