#!/usr/bin/env bats
# Replicas as an operator meets them: docs/operating/replicas.md, with real nodes.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# start_shard NAME...: the first is the primary, and the others are in sync.
start_shard() {
    local name
    start_node "$1"
    on "$1" set key value
    for name in "${@:2}"; do start_node "$name" --replica-of "$(address_of "$1")"; done
    wait_until in_sync "$@"
}

@test "a node becomes a replica by its configuration and has all there was and all that comes" {
    start_node a
    on a mset '{x}a' 1 '{x}b' 2 '{x}/c/d' 3
    random_file "$T/long" 300000
    on a set long <"$T/long"
    start_node b --replica-of "kv://$(address_of a)"
    wait_until in_sync a b
    on b --replica get long | cmp - "$T/long"
    is $'1\n2\n3' on b --replica mget '{x}a' '{x}b' '{x}/c/d'
    on a set later 4
    on a del '{x}a'
    wait_until node_has b later 4
    exits 1 ENOENT on b --replica get '{x}a'
}

@test "a long value goes to the replica at once, not with the next sync" {
    start_shard a b
    random_file "$T/long" 300000
    before=$(on a info --json | jq .persistence.log_syncs)
    for _ in {1..10}; do on a set long <"$T/long"; done
    [ "$(on a info --json | jq .persistence.log_syncs)" -lt $((before + 8)) ] # there is one a second
}

@test "kv replicaof makes a running node a replica, and kv replicas shows the members" {
    start_node a
    start_node b
    on a set key value
    exits 0 'this node is not a replica and has no replicas' on a replicas
    is '[]' on a --json replicas
    exits 0 '' on b replicaof "$(address_of a)"
    wait_until in_sync a b
    [ "$(member_field a a ROLE)" = primary ]
    [ "$(member_field a b ROLE)" = replica ]
    [ "$(member_field a a STATE)" = serving ]
    [ "$(member_field a b BEHIND)" = 0 ]
    [ "$(member_field b a ROLE)" = primary ]
    [ "$(member_field b b STATE)" = following ]
    on a --json replicas | is_json 'len(v) == 2 and {m["role"] for m in v} == {"primary", "replica"}
        and all(m["in_sync"] == 1 and m["behind_records"] == 0 and len(m["node"]) == 16 for m in v)'
}

@test "whoever asks a replica is sent to the primary, unless it says that it only reads" {
    start_shard a b
    exits 0 OK on b set key new
    is new on b get key
    wait_until node_has b key new
    exits 4 "the primary is $(address_of a)" on b --replica locks
}

@test "a second replica may name the first one" {
    start_shard a b
    start_node c --replica-of "$(address_of b)"
    wait_until in_sync a b c
    wait_until node_has c key value
    on a set later 1
    wait_until node_has b later 1
    wait_until node_has c later 1
}

@test "a replica that was away catches up, and is given no second copy" {
    start_shard a b c
    kill_node b
    # The primary goes on as soon as the silent one is out of the set.
    on a set while away
    [ "$(member_field a b IN_SYNC)" = no ]
    [ "$(member_field a b STATE)" = away ]
    : >"$T/b.log"
    start_node b
    wait_until in_sync a b c
    wait_until node_has b while away
    fails grep -i copy "$T/b.log"
}

@test "a replica that is stopped for a while holds up nobody for long" {
    start_shard a b
    kill -STOP "${NODE_PID[b]}"
    is 2 on a --timeout 5s incr counter 2
    [ "$(member_field a b IN_SYNC)" = no ]
    kill -CONT "${NODE_PID[b]}"
    wait_until in_sync a b
    wait_until node_has b counter 2
}

is_out() { [ "$(member_field "$1" "$2" IN_SYNC)" = no ]; }

@test "a replica that falls silent is taken out, also when nothing was changed since the first snapshot" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    kill -STOP "${NODE_PID[b]}"
    wait_until is_out a b
    kill -CONT "${NODE_PID[b]}"
    wait_until in_sync a b
}

@test "a synced change makes the replicas sync at once" {
    local began i
    start_shard a b
    began=$SECONDS
    for ((i = 0; i < 10; i++)); do
        on a --durability synced set key $i
        on a sync
    done
    # By themselves they do so once a second.
    ((SECONDS - began < 7))
}

@test "where the primary is silent or dead, kv says what to do next" {
    start_shard a b
    kill -STOP "${NODE_PID[a]}"
    exits 3 'restart it, or .* promote' on b --timeout 1s get key
    kill_node a
    exits 3 'restart it, or .* promote' on b --timeout 1s get key
    exits 3 'restart it, or .* promote' kv -s "kv://$(address_of a),$(address_of b)" --timeout 1s set key 1
}

@test "a dead primary: one of two members may lack changes, so only --force promotes it" {
    start_shard a b
    kill_node a
    exits 4 'kv promote --force' on b promote
    exits 0 'primary' on b promote --force
    wait_until is_primary b
    is value on b get key
    on b set after 1
    start_node a
    wait_until in_sync b a
    wait_until node_has a after 1
    [ "$(member_field b a ROLE)" = replica ]
}

@test "snapshot --wait returns when the primary changes meanwhile" {
    is_long
    start_shard a b
    for primary in a b a b; do
        on $primary set key $RANDOM
        timeout 15 kv -s "kv://$(address_of a),$(address_of b)" snapshot --wait 3>&- &
        waiting=$!
        wait_until eval "on $primary clients | grep -c ' kv ' | grep -qv '^1$' || process_ended $waiting"
        on $primary failover
        wait $waiting
        wait_until eval 'in_sync a b || in_sync b a'
    done
}

@test "with min-in-sync 2 every change is with two members, and a replica is promoted without --force" {
    start_node a --min-in-sync 2
    start_node b --min-in-sync 2 --replica-of "$(address_of a)"
    start_node c --min-in-sync 2 --replica-of "$(address_of a)"
    wait_until in_sync a b c
    on a set key value
    kill_node a
    exits 0 'primary' on b promote
    wait_until is_primary b
    is value on b get key
    wait_until in_sync b c
    on b set after 1
    wait_until node_has c after 1
}

@test "with min-in-sync 2 a primary without its replica changes nothing, and reads when that is back" {
    start_node a --min-in-sync 2
    start_node b --min-in-sync 2 --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a set key value
    kill_node b
    wait_until refuses_changes a
    fails on a --timeout 1s get key # there may be another primary by now
    start_node b
    wait_until in_sync a b
    is value on a get key
    on a set key again
}

refuses_changes() { ! on "$1" --timeout 2s set key x 2>"$T/refusal"; }

@test "what a primary had alone is kept in a file when another was promoted meanwhile" {
    start_shard a b
    kill_node b
    on a set alone 1
    kill_node a
    start_node b
    exits 0 'may be missing' on b promote --force
    wait_until is_primary b
    on b set other 1
    start_node a
    wait_until in_sync b a
    wait_until node_has a other 1
    exits 1 ENOENT on a --replica get alone
    given_up=$(grep -oE 'cut-[0-9]+\.aof' "$T/a.log")
    exits 0 'made +alone$' kv check "$T/a/$given_up"
}

# counted N: each of the three has counted so far.
counted() { [ "$(cat "$T"/counted? | sort -n | uniq -c | awk -v n="$1" '$2 == n { print $1 }')" = 3 ]; }

@test "kv failover hands over while clients write, and none sees an error" {
    local counts=() i
    start_shard a b
    for i in 1 2 3; do
        while [ ! -e "$T/enough" ]; do on a incr "counter$i"; done >"$T/counted$i" 2>"$T/errors$i" 3>&- &
        counts+=($!)
    done
    wait_until counted 20
    is "$(address_of b)" on a failover
    wait_until is_primary b
    wait_until in_sync b a
    is "$(address_of a)" on b failover "$(address_of a)"
    wait_until is_primary a
    touch "$T/enough"
    wait "${counts[@]}"
    for i in 1 2 3; do
        is '' cat "$T/errors$i"
        # Each number once, in order: no change was lost, and none happened twice.
        seq "$(wc -l <"$T/counted$i")" | cmp - "$T/counted$i"
    done
}

@test "SIGTERM of the primary hands over before it ends" {
    start_shard a b
    on a set last 1
    stop_node a
    wait_until is_primary b
    is 1 on b get last
    start_node a
    wait_until in_sync b a
    [ "$(member_field b a ROLE)" = replica ]
}

@test "the whole shard stops and starts again, in any order" {
    start_shard a b c
    on a set last 1
    kill_node a
    kill_node b
    kill_node c
    launch_node c
    launch_node a
    launch_node b
    wait_until node_is_ready a
    wait_until is_primary a
    wait_until in_sync a b c
    is 1 on a get last
}

forgot() { [ -z "$(member_field "$1" "$2" ROLE)" ]; }

@test "kv replicaof none: the replica goes on by itself, and the primary forgets it" {
    start_shard a b
    exits 4 'run .kv failover. first' on a replicaof none
    exits 0 '' on b replicaof none
    on b set own 1
    is value on b get key
    is 1 on b get own
    exits 1 ENOENT on a get own
    exits 0 'is not a replica' on b replicas
    wait_until forgot a b
}

# --- refusals -----------------------------------------------------------------------------------------------------

@test "a primary that comes back with an empty disk is not used beside its replica" {
    start_shard a b
    kill_node a
    rm -r "$T/a"
    start_node a
    exits 3 'no shard .start it with replica-of' kv -s "kv://$(address_of a),$(address_of b)" --timeout 1s set key lost
    exits 3 'no shard .start it with replica-of' on b --timeout 1s get key
    on b promote --force
    is value kv -s "kv://$(address_of a),$(address_of b)" get key
    fails on a get key
}

@test "a client goes on at a primary that has left its shard, also after that has started again" {
    start_shard a b
    on a watch >"$T/watched" 2>"$T/watch.log" 3>&- &
    NODE_PID[watcher]=$!
    is_watched() { on a set "$1" 1 && grep -q "$1" "$T/watched"; }
    wait_until is_watched before
    on b replicaof none
    wait_until on a replicaof none
    stop_node a
    start_node a
    wait_until is_watched after
}

@test "a node with data of its own gives them up only when told to" {
    start_shard a b
    start_node c
    on c set own data
    exits 1 'kv replicaof --force' on c replicaof "$(address_of a)"
    is data on c get own
    exits 0 '' on c replicaof --force "$(address_of a)"
    wait_until in_sync a b c
    wait_until node_has c key value
    exits 1 ENOENT on c --replica get own
}

@test "a node of another shard has to leave that first" {
    start_shard a b
    start_shard c d
    exits 1 'kv replicaof none' on d replicaof "$(address_of a)"
    exits 1 'kv replicaof none' on c replicaof --force "$(address_of a)"
    is value on c get key
}

@test "a promotion is refused while the primary answers, and at a node that is no replica" {
    start_shard a b
    exits 4 'kv failover' on b promote
    exits 4 'kv failover' on b promote --force
    exits 0 'primary already' on a promote
    start_node c
    exits 1 'not a replica' on c promote
    exits 1 'no replicas' on c failover
}

@test "a failover says why the node that is named cannot take over" {
    start_shard a b
    exits 1 'is the primary already' on a failover "$(address_of a)"
    exits 1 "nowhere:1 is not a member; the members are .*$(address_of b)" on a failover nowhere:1
    kill_node b
    on a set key other
    exits 1 "$(address_of b) is not in sync" on a failover "$(address_of b)"
}

@test "a node is no replica of itself" {
    start_node a
    on a set key value
    exits 4 'is this node itself' on a replicaof --force "$(address_of a)"
    on a set key again
}

@test "two nodes are not replicas of each other" {
    start_node a
    start_node b
    on a replicaof "$(address_of b)" &
    on b replicaof "$(address_of a)" || true
    wait $! || true
    # One of them leads, or neither has become a replica.
    wait_until on a --timeout 2s set key value
    wait_until on b --timeout 2s set key value
}

# cannot_join WHY ADDRESS: the node a asks in vain, says so in its log, and is itself again when it is told to.
cannot_join() {
    on a replicaof --force "$2"
    wait_until grep -q "does not follow: .*$1" "$T/a.log"
    on a replicaof none
    is value on a get key
    on a set key value
}

@test "a node that is not let in says why, and kv replicaof none takes that back" {
    echo secret >"$T/password"
    start_node a
    on a set key value
    start_node b --persistence none
    cannot_join 'keeps no log' "$(address_of b)"
    stop_node b
    cannot_join 'connection refused' "$(address_of b)"
    start_node b --password-file "$T/password"
    cannot_join 'password' "$(address_of b)"
}

@test "a replica does not call a primary serving that it has lost" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    [ "$(member_field b a STATE)" = serving ]
    kill_node a
    is_lost() { [ "$(member_field b a STATE)" = unknown ]; }
    wait_until is_lost
    exits 0 'missing since 20' on b promote --force
}
