#!/usr/bin/env bats
# The members of a shard, while they join, leave, stop and come back.

load ../lib/common
load ../lib/expect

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

# node NAME [ARGUMENT...]: starts the node of that name, for the first time or again. $T/NAME is its directory, ${AT[NAME]}
# its HOST:PORT, ${PID[NAME]} its process.
node() {
    local name=$1
    shift
    rm -f "$T/s.sock"
    start_server --listen "${AT[$name]:-127.0.0.1:0}" --dir "$T/$name" "$@"
    AT[$name]=$(tcp_address)
    AT[$name]=${AT[$name]#kv://}
    PID[$name]=$SERVER_PID
}

# at NAME COMMAND...: kv, asked of that node.
at() {
    local name=$1
    shift
    timeout 5 kv -s "kv://${AT[$name]}" "$@"
}

crash() {
    kill -KILL "${PID[$1]}"
    wait "${PID[$1]}" || true
}

in_sync() { [ "$(at "$1" replicas --json | jq '[.[] | select(.in_sync == 1)] | length')" = "$2" ]; }

# Two nodes in sync: `first` is the primary.
pair() {
    node first
    node second
    at second replicaof "${AT[first]}"
    wait_until in_sync first 2
}

@test "a node that gives up its data for those of a primary has nothing else afterwards" {
    node first
    node second
    # Both logs have a record of the same number and epoch.
    for key in a b c; do at first set $key v; done
    at second set mine v
    fails at second replicaof "${AT[first]}"
    at second replicaof --force "${AT[first]}"
    wait_until in_sync first 2
    at first set d v
    wait_until is $'a\nb\nc\nd' kv --replica -s "kv://${AT[second]}" ls
}

@test "a primary that was killed serves again, with everything" {
    pair
    at first set key v
    crash first
    node first
    WAIT_S=4 wait_until is v kv -s "kv://${AT[second]}" get key
}

@test "a member that was named primary while it was away is told when it is back" {
    pair
    kill -STOP "${PID[second]}"
    at first failover "${AT[second]}" || true
    crash second
    node second
    WAIT_S=5 wait_until at first set key v
}

@test "promote says at once that the primary lives" {
    pair
    exits 4 "${AT[first]} is the primary, and is serving" timeout 2 kv -s "kv://${AT[second]}" promote
}

@test "a hand-over is refused soon where the replica does not answer" {
    pair
    kill -STOP "${PID[second]}"
    exits 4 'has not caught up yet, or does not reply' kv -s "kv://${AT[first]}" failover
    WAIT_S=2 wait_until at first set key v
}

@test "members that listen elsewhere after a start are found again" {
    pair
    crash second
    unset 'AT[second]'
    node second
    wait_until in_sync first 2
    WAIT_S=5 wait_until lists first "${AT[second]}"
    crash first
    unset 'AT[first]'
    node first
    WAIT_S=5 wait_until is OK kv -s "kv://${AT[second]}" set key v
    wait_until in_sync first 2
}

lists() { at "$1" replicas --json | jq -e --arg address "$2" 'any(.address == $address)'; }

@test "a replica that leaves serves what it had, and the others forget it" {
    pair
    at first set key v
    at second replicaof none
    is v kv -s "kv://${AT[second]}" get key
    at second set key w
    is v kv -s "kv://${AT[first]}" get key
    WAIT_S=5 wait_until forgets first "${AT[second]}"
    at second replicaof --force "${AT[first]}"
    wait_until in_sync first 2
    wait_until is v kv --replica -s "kv://${AT[second]}" get key
}

forgets() { ! lists "$@"; }

@test "a node serves on until a primary has let it in" {
    node first
    at first set key v
    exits 4 'is this node itself' kv -s "kv://${AT[first]}" replicaof --force "${AT[first]}"
    at first replicaof --force 127.0.0.1:1
    is v kv -s "kv://${AT[first]}" get key
    wait_until exits 4 'not been accepted yet: .*refused' kv -s "kv://${AT[first]}" replicas
    at first replicaof none
    at first set key w
}

@test "a first save of shard.conf that was not finished leaves a node that serves" {
    node first
    at first set key v
    crash first
    : >"$T/first/shard.conf"
    node first
    is v kv -s "kv://${AT[first]}" get key
    at first set key w
}

@test "an old primary that is started again takes nothing back from the one that was promoted" {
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
    node second # asks the others, of which the third does not answer
    node first
    WAIT_S=9 wait_until is new kv -s "kv://${AT[first]},${AT[second]}" get key
}

@test "a replica leaves a primary that stands still for the one that was promoted" {
    pair
    node third --replica-of "${AT[first]}"
    wait_until in_sync first 3
    kill -STOP "${PID[first]}"
    exits 0 'is the primary now' kv -s "kv://${AT[second]}" promote --force
    at second set key new
    WAIT_S=5 wait_until is new kv --replica -s "kv://${AT[third]}" --timeout 500ms get key
    kill -CONT "${PID[first]}"
    WAIT_S=5 wait_until in_sync second 3
}

@test "a primary whose replica is lost serves alone when a person says so" {
    pair
    at first set key v
    crash second
    crash first
    node first
    exits 3 '' timeout 1 kv -s "kv://${AT[first]}" --timeout 500ms get key
    exits 4 'waiting for members that may have newer data' kv -s "kv://${AT[first]}" replicaof none
    exits 0 'is the primary now' kv -s "kv://${AT[first]}" promote --force
    is v kv -s "kv://${AT[first]}" get key
}

@test "a primary that is told to stop hands over, and follows until it is gone" {
    pair
    at first set key v
    kill -TERM "${PID[first]}"
    is v kv -s "kv://${AT[first]},${AT[second]}" get key
    wait "${PID[first]}"
    # The new primary knew it as a replica, and so misses it at once.
    grep -q "${AT[first]} follows from" "$T/server.log"
    at second set key w
    node first
    wait_until in_sync second 2
}

@test "a replica whose disk is full says so, tries again now and then, and has everything when there is room" {
    local tries
    mkdir "$T/second"
    mount -t tmpfs -o size=16m tmpfs "$T/second" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
    pair
    cat /dev/zero >"$T/second/ballast" 2>/dev/null || true
    head -c 1000000 /dev/zero >"$T/value"
    for key in a b c d e f; do at first set $key <"$T/value"; done
    wait_until grep -q 'does not follow: .*No space left' "$T/server.log"
    sleep 1.5 # at first it tries again at once
    tries=$(grep -c 'follows from' "$T/server.log")
    sleep 1
    (($(grep -c 'follows from' "$T/server.log") < tries + 20))
    rm "$T/second/ballast"
    wait_until in_sync first 2
    cmp "$T/value" <(kv --replica -s "kv://${AT[second]}" get f)
}

@test "how far a member is behind is shown only where it is known" {
    pair
    at first set key v
    at second replicas --json | is_json 'all(member["index"] > 0 for member in v)'
    crash second
    wait_until in_sync first 1
    at first replicas --json | is_json '"index" not in v[1] and "behind_records" not in v[1] and v[0]["behind_ms"] == 0'
    exits 0 'away +no +- +- +-' kv -s "kv://${AT[first]}" replicas
}

@test "a member whose name has several addresses is asked at each" {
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
    node first # serves when the other has answered
    WAIT_S=4 wait_until is v kv -s "kv://${AT[first]}" get key
}
