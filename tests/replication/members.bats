#!/usr/bin/env bats
# Shard membership while nodes join, leave, stop and restart.

load ../lib/common
load ../lib/expect
load ../lib/ports

setup() {
    setup_kvfs
    declare -gA AT=() PID=()
}

teardown() {
    local name
    for name in "${!PID[@]}"; do
        kill -CONT "${PID[$name]}" 2>/dev/null || true
        SERVER_PID=${PID[$name]}
        end_server TERM
    done
    umount -l "$T/second" 2>/dev/null || true
    [ ! -e "$T/hosts" ] || umount /etc/hosts
    teardown_kvfs
}

# node NAME [ARGUMENT...]: starts or restarts a node. Its directory is $T/NAME, its HOST:PORT is ${AT[NAME]}, and its
# pid is ${PID[NAME]}.
node() {
    local name=$1
    shift
    rm -f "$T/s.sock"
    set_timeout_options
    start_server --listen "${AT[$name]:-127.0.0.1:$(reserve_ports 127.0.0.1)}" --dir "$T/$name" "${TIMEOUT_OPTIONS[@]}" "$@"
    AT[$name]=$(tcp_address)
    AT[$name]=${AT[$name]#kv://}
    PID[$name]=$SERVER_PID
}

# at NAME COMMAND...: runs kv against that node.
at() {
    local name=$1
    shift
    timeout 20 kv -s "kv://${AT[$name]}" "$@"
}

crash() {
    kill -KILL "${PID[$1]}"
    wait "${PID[$1]}" || true
}

in_sync() { [ "$(at "$1" replicas --json | jq '[.[] | select(.in_sync == 1)] | length')" = "$2" ]; }

# Starts two nodes in sync, with `first` as the primary.
pair() {
    node first
    node second
    at second replicaof "${AT[first]}"
    wait_until in_sync first 2
}

@test "a node that joins with --force discards all of its own data" {
    node first
    node second
    # Both logs get a record with the same index and epoch.
    for key in a b c; do at first set $key v; done
    at second set mine v
    exits 1 'kv replicaof --force' kv -s "kv://${AT[second]}" replicaof "${AT[first]}"
    at second replicaof --force "${AT[first]}"
    wait_until in_sync first 2
    at first set d v
    wait_until is $'a\nb\nc\nd' kv --replica -s "kv://${AT[second]}" ls
}

@test "a killed primary serves all its data after a restart" {
    pair
    at first set key v
    crash first
    node first
    wait_until is v kv -s "kv://${AT[second]}" get key
}

@test "a member that was elected primary while it was down takes over after its restart" {
    pair
    kill -STOP "${PID[second]}"
    at first failover "${AT[second]}" || true
    crash second
    node second
    wait_until at first set key v
}

@test "promote fails without waiting for its timeout while the primary is serving" {
    pair
    exits 4 "${AT[first]} is the primary, and is serving" kv -s "kv://${AT[second]}" --timeout 600s promote
}

@test "a switchover fails without waiting for its timeout if the replica is unresponsive" {
    use_product_timeouts
    pair
    kill -STOP "${PID[second]}"
    exits 4 'has not caught up yet, or does not reply' kv -s "kv://${AT[first]}" --timeout 600s failover
    wait_until at first set key v
}

@test "members that restart at another address are found again" {
    pair
    crash second
    unset 'AT[second]'
    node second
    wait_until in_sync first 2
    wait_until lists first "${AT[second]}"
    crash first
    unset 'AT[first]'
    node first
    wait_until is OK kv -s "kv://${AT[second]}" set key v
    wait_until in_sync first 2
}

lists() { at "$1" replicas --json | jq -en --arg address "$2" 'input | any(.address == $address)'; }

@test "a replica that leaves keeps serving its data, and the other members forget it" {
    pair
    at first set key v
    at second replicaof none
    is v kv -s "kv://${AT[second]}" get key
    at second set key w
    is v kv -s "kv://${AT[first]}" get key
    wait_until forgets first "${AT[second]}"
    at second replicaof --force "${AT[first]}"
    wait_until in_sync first 2
    wait_until is v kv --replica -s "kv://${AT[second]}" get key
}

forgets() { at "$1" replicas --json | jq -en --arg address "$2" 'input | all(.address != $address)'; }

@test "a joining node keeps serving until a primary has accepted it" {
    node first
    at first set key v
    exits 4 'is this node itself' kv -s "kv://${AT[first]}" replicaof --force "${AT[first]}"
    at first replicaof --force 127.0.0.1:1
    is v kv -s "kv://${AT[first]}" get key
    wait_until exits 4 'not been accepted yet: .*refused' kv -s "kv://${AT[first]}" replicas
    at first replicaof none
    at first set key w
}

@test "a node still serves after its first save of shard.conf was interrupted" {
    node first
    at first set key v
    crash first
    : >"$T/first/shard.conf"
    node first
    is v kv -s "kv://${AT[first]}" get key
    at first set key w
}

@test "a restarted old primary does not undo the writes of the promoted replica" {
    use_product_timeouts
    pair
    node third --replica-of "${AT[first]}"
    wait_until in_sync first 3
    kill -STOP "${PID[second]}" "${PID[third]}"
    at first set key old
    crash first
    kill -CONT "${PID[second]}"
    exits 0 'may be missing' kv -s "kv://${AT[second]}" promote --force
    wait_until at second set key new
    crash second
    node second # queries the other members, and the third does not reply
    node first
    wait_until is new kv -s "kv://${AT[first]},${AT[second]}" get key
}

@test "a replica switches from a stalled primary to the promoted one" {
    use_product_timeouts
    pair
    node third --replica-of "${AT[first]}"
    wait_until in_sync first 3
    kill -STOP "${PID[first]}"
    exits 0 'is the primary now' kv -s "kv://${AT[second]}" promote --force
    at second set key new
    wait_until is new kv --replica -s "kv://${AT[third]}" --timeout 500ms get key
    kill -CONT "${PID[first]}"
    wait_until in_sync second 3
}

@test "a primary whose replica is lost serves alone after promote --force" {
    pair
    at first set key v
    crash second
    crash first
    node first
    exits 3 '' kv -s "kv://${AT[first]}" --timeout 500ms get key
    exits 4 'waiting for members that may have newer data' kv -s "kv://${AT[first]}" replicaof none
    exits 0 'is the primary now' kv -s "kv://${AT[first]}" promote --force
    is v kv -s "kv://${AT[first]}" get key
}

@test "on SIGTERM a primary switches over, and connects as a replica before it exits" {
    pair
    at first set key v
    kill -TERM "${PID[first]}"
    is v kv -s "kv://${AT[first]},${AT[second]}" get key
    wait "${PID[first]}"
    # The new primary has seen the old one as a replica, and so notices its exit immediately.
    grep -q "${AT[first]} follows from" "$T/server.log"
    at second set key w
    node first
    wait_until in_sync second 2
}

@test "a replica with a full disk logs the error, retries with backoff, and catches up when there is space" {
    local tries start
    mkdir "$T/second"
    mount -t tmpfs -o size=16m tmpfs "$T/second" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
    pair
    cat /dev/zero >"$T/second/ballast" 2>/dev/null || true
    head -c 1000000 /dev/zero >"$T/value"
    for key in a b c d e f; do at first set $key <"$T/value"; done
    wait_until grep -q 'does not follow: .*No space left' "$T/server.log"
    sleep 1.5 # the first retries have no delay
    start=$SECONDS
    tries=$(grep -c 'follows from' "$T/server.log")
    sleep 1
    (($(grep -c 'follows from' "$T/server.log") < tries + 20 * (SECONDS - start)))
    rm "$T/second/ballast"
    wait_until in_sync first 2
    cmp "$T/value" <(kv --replica -s "kv://${AT[second]}" get f)
}

@test "a member's lag is shown only where it is known" {
    pair
    at first set key v
    at second replicas --json | is_json 'all(member["index"] > 0 for member in v)'
    crash second
    wait_until in_sync first 1
    at first replicas --json | is_json '"index" not in v[1] and "behind_records" not in v[1] and v[0]["behind_ms"] == 0'
    exits 0 'away +no +- +- +-' kv -s "kv://${AT[first]}" replicas
}

@test "a member whose name has several addresses is tried at each" {
    [ -n "${KV_OWN_MOUNTS:-}" ] || skip "needs an /etc/hosts of its own"
    printf '127.0.0.1 localhost\n127.0.0.2 twice\n127.0.0.3 twice\n' >"$T/hosts"
    mount --bind "$T/hosts" /etc/hosts
    node first
    AT[second]=127.0.0.3:0
    node second
    crash second
    node second --announce "twice:${AT[second]#*:}" --replica-of "${AT[first]}"
    wait_until in_sync first 2
    at first set key v
    crash first
    node first # serves once the other member has replied
    wait_until is v kv -s "kv://${AT[first]}" get key
}
