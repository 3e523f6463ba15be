#!/usr/bin/env bats
# Replicas from the operator's side: the procedures of docs/advanced/replicas.md, with real nodes.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# start_shard NAME...: starts the first node as the primary and the others as replicas, and waits until they are in
# sync.
start_shard() {
    local name
    start_node "$1"
    on "$1" set key value
    for name in "${@:2}"; do start_node "$name" --replica-of "$(address_of "$1")"; done
    wait_until in_sync "$@"
}

@test "a node started with --replica-of receives the existing data and all later writes" {
    start_node a
    on a mset '{x}a' 1 '{x}b' 2 '{x}/c/d' 3
    random_file "$T/long" 300000
    on a set long <"$T/long"
    start_node b --replica-of "kv://$(address_of a)"
    wait_until in_sync a b
    on b --replica get long | cmp - "$T/long"
    is $'1\n2\n3' on b --replica mget '{x}a' '{x}b' '{x}/c/d'
    on a del '{x}a'
    on a set later 4
    wait_until node_has b later 4
    exits 1 ENOENT on b --replica get '{x}a'
}

# outpaces_periodic_sync COMMAND...: runs COMMAND until it has completed more often than the log's periodic sync, which
# runs once a second. A command that waits for that sync never does.
outpaces_periodic_sync() {
    local count start=$SECONDS
    for ((count = 0; count <= SECONDS - start + 3; count++)); do
        [ $count -lt 60 ] || return 1
        "$@"
    done
}

@test "a large value is sent to the replica immediately, without waiting for an fsync" {
    start_shard a b
    random_file "$T/long" 300000
    set_long() { on a set long <"$T/long"; }
    outpaces_periodic_sync set_long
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

@test "a replica redirects a client to the primary unless the client uses --replica" {
    start_shard a b
    exits 0 OK on b set key new
    is new on b get key
    wait_until node_has b key new
    exits 4 "the primary is $(address_of a)" on b --replica locks
}

@test "a second replica can join through the first replica's address" {
    start_shard a b
    start_node c --replica-of "$(address_of b)"
    wait_until in_sync a b c
    wait_until node_has c key value
    on a set later 1
    wait_until node_has b later 1
    wait_until node_has c later 1
}

@test "a restarted replica catches up without another full sync" {
    start_shard a b c
    kill_node b
    # The write completes as soon as the dead replica has left the in-sync set.
    on a set while away
    [ "$(member_field a b IN_SYNC)" = no ]
    [ "$(member_field a b STATE)" = away ]
    grep -q 'starting a full sync' "$T/a.log"
    : >"$T/a.log"
    start_node b
    wait_until in_sync a b c
    wait_until node_has b while away
    fails grep 'starting a full sync' "$T/a.log"
}

# drops_segment NODE PATH: takes a snapshot of a new write, and checks that the segment is gone.
drops_segment() { on b incr writes >/dev/null && on "$1" snapshot --wait >/dev/null && [ ! -e "$2" ]; }

# removes_log_after_switchover NODE: b takes over from a, and then the node must remove its current segment.
removes_log_after_switchover() {
    local segments
    start_shard a b
    on a config set keep-snapshots 1 keep-history 0
    on a failover "$(address_of b)"
    wait_until in_sync b a
    on b set after promotion
    segments=("$T/$1"/log-[0-9]*.aof)
    [ -e "${segments[-1]}" ]
    sleep 1.5 # a node updates the retained range once a second
    wait_until drops_segment "$1" "${segments[-1]}"
}

@test "a promoted primary removes the log that its replicas have" {
    removes_log_after_switchover b
}

@test "a former primary retains no log for the other members" {
    removes_log_after_switchover a
}

@test "a paused replica delays writes only briefly" {
    use_product_timeouts
    start_shard a b
    kill -STOP "${NODE_PID[b]}"
    is 2 on a incr counter 2
    [ "$(member_field a b IN_SYNC)" = no ]
    kill -CONT "${NODE_PID[b]}"
    wait_until in_sync a b
    wait_until node_has b counter 2
}

is_out() { [ "$(member_field "$1" "$2" IN_SYNC)" = no ]; }

@test "an unresponsive replica leaves the in-sync set, even without a write since the first snapshot" {
    use_product_timeouts
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    kill -STOP "${NODE_PID[b]}"
    wait_until is_out a b
    kill -CONT "${NODE_PID[b]}"
    wait_until in_sync a b
}

@test "a synced write makes the replicas fsync immediately" {
    start_shard a b
    outpaces_periodic_sync on a --durability synced incr counter
    write_and_sync() { on a incr counter && on a sync; }
    outpaces_periodic_sync write_and_sync
}

@test "kv suggests the next step when the primary is unresponsive or dead" {
    is_long
    use_product_timeouts
    start_shard a b
    kill -STOP "${NODE_PID[a]}"
    exits 3 'no primary responds: .* promote' on b --timeout 1s get key
    kill_node a
    exits 3 'no primary responds: .* promote' on b --timeout 1s get key
    exits 3 'no primary responds: .* promote' kv -s "kv://$(address_of a),$(address_of b)" --timeout 1s set key 1
}

@test "with two members and a dead primary, the replica may lack writes, so promote needs --force" {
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

@test "snapshot --wait returns although the primary changes during the wait" {
    is_long
    start_shard a b
    for primary in a b a b; do
        on $primary incr counter
        timeout 15 kv -s "kv://$(address_of a),$(address_of b)" snapshot --wait 3>&- &
        waiting=$!
        wait_until eval "on $primary clients | grep -c ' kv ' | grep -qv '^1$' || process_ended $waiting"
        on $primary failover
        wait $waiting
        wait_until eval 'in_sync a b || in_sync b a'
    done
}

@test "with min-in-sync 2 every write is on two members, so promote needs no --force" {
    start_node a --min-in-sync 2
    start_node b --min-in-sync 2 --replica-of "$(address_of a)"
    start_node c --min-in-sync 2 --replica-of "$(address_of a)"
    wait_until in_sync a b c
    # kv does not wait for the record that ends its session, so c could get ahead of b.
    PYTHONPATH=$KV_TOP/tests/lib /usr/bin/python3 -B -c 'import raw_client, sys
raw_client.RawClient(sys.argv[1]).call("set", "key", "value")' "kv://$(address_of a)"
    kill_node a
    exits 0 'primary' on b promote
    wait_until is_primary b
    is value on b get key
    wait_until in_sync b c
    on b set after 1
    wait_until node_has c after 1
}

@test "with min-in-sync 2 a primary serves no writes or reads until its replica returns" {
    is_long
    use_product_timeouts
    start_node a --min-in-sync 2
    start_node b --min-in-sync 2 --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a set key value
    kill_node b
    wait_until refuses_changes a
    fails on a --timeout 1s get key # another primary may have been promoted by now
    start_node b
    wait_until in_sync a b
    is value on a get key
    on a set key again
}

refuses_changes() { ! on "$1" --timeout 2s set key x 2>"$T/refusal"; }

@test "writes that only the old primary had are saved in a file after a forced promotion" {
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
    cut_file=$(grep -oE 'cut-[0-9]+\.aof' "$T/a.log")
    exits 0 'made +alone$' kv check "$T/a/$cut_file"
}

has_unapplied_records() { on "$1" --json info persistence | jq -en 'input | .persistence.unapplied_bytes > 0'; }

@test "a replica discards a write that it has not applied without reloading its store" {
    is_long
    NODE_ARGUMENTS=(--replica-timeout 60s --primary-lease 60s)
    start_shard a c d
    NODE_ARGUMENTS=()
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b c d
    kill_node b
    is_out_of_sync() { [ "$(member_field a b IN_SYNC)" = no ]; }
    wait_until is_out_of_sync
    # The primary waits for the paused replica, so the write is never committed. kv would not send it, because it waits
    # for the commit of its session first.
    kill -STOP "${NODE_PID[d]}"
    printf 'SET uncommitted 1\r\n' >"/dev/tcp/127.0.0.1/${NODE_PORT[a]}"
    wait_until has_unapplied_records c
    kill_node a
    kill_node d
    kill -STOP "${NODE_PID[c]}" # otherwise its longer log prevents the promotion
    use_product_timeouts
    start_node b
    on b promote --force
    on b set other 1
    kill -CONT "${NODE_PID[c]}"
    wait_until node_has c other 1
    exits 1 ENOENT on c --replica get uncommitted
    exits 0 'made +uncommitted$' kv check "$T"/c/cut-*.aof
    # The only load was that of the first full sync.
    is 1 grep -c 'loaded up to index' "$T/c.log"
}

# counted N: succeeds once all three writers have reached N.
counted() { [ "$(cat "$T"/counted? | sort -n | uniq -c | awk -v n="$1" '$2 == n { print $1 }')" = 3 ]; }

@test "kv failover switches over while clients write, and no client sees an error" {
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
        # Each number appears once and in order, so no write was lost or repeated.
        seq "$(wc -l <"$T/counted$i")" | cmp - "$T/counted$i"
    done
}

@test "a primary switches over before it exits on SIGTERM" {
    start_shard a b
    on a set last 1
    stop_node a
    wait_until is_primary b
    is 1 on b get last
    start_node a
    wait_until in_sync b a
    [ "$(member_field b a ROLE)" = replica ]
}

@test "all members of a shard can crash and restart in any order" {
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

@test "kv replicaof none makes a replica standalone, and the primary forgets it" {
    start_shard a b
    exits 4 'run .kv failover. first' on a replicaof none
    exits 0 '' on b replicaof none
    on b set own 1
    is value on b get key
    is 1 on b get own
    exits 1 ENOENT on a get own
    exits 0 'is not a replica' on b replicas
    wait_until has_forgotten a b
}

# --- rejected operations ------------------------------------------------------------------------------------------

@test "clients do not use a primary that restarts with an empty disk" {
    is_long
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

@test "a client keeps working with a primary that has left its shard, also after a restart" {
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

@test "a node with its own data joins a shard only with --force" {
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

@test "a member of another shard must leave that shard first" {
    start_shard a b
    start_shard c d
    exits 1 'kv replicaof none' on d replicaof "$(address_of a)"
    exits 1 'kv replicaof none' on c replicaof --force "$(address_of a)"
    is value on c get key
}

@test "promote is rejected while the primary responds, and on a standalone node" {
    start_shard a b
    exits 4 'kv failover' on b promote
    exits 4 'kv failover' on b promote --force
    exits 0 'primary already' on a promote
    start_node c
    exits 1 'not a replica' on c promote
    exits 1 'no replicas' on c failover
}

@test "failover explains why the named node cannot take over" {
    start_shard a b
    exits 1 'is the primary already' on a failover "$(address_of a)"
    exits 1 "nowhere:1 is not a member; the members are .*$(address_of b)" on a failover nowhere:1
    kill_node b
    on a set key other
    exits 1 "$(address_of b) is not in sync" on a failover "$(address_of b)"
}

@test "a node cannot be a replica of itself" {
    start_node a
    on a set key value
    exits 4 'is this node itself' on a replicaof --force "$(address_of a)"
    on a set key again
}

@test "two nodes cannot be replicas of each other" {
    start_node a
    start_node b
    on a replicaof "$(address_of b)" &
    on b replicaof "$(address_of a)" || true
    wait $! || true
    # Either one of them is the primary, or neither has become a replica.
    wait_until on a --timeout 2s set key value
    wait_until on b --timeout 2s set key value
}

# cannot_join REASON ADDRESS: asserts that node a fails to join ADDRESS and logs REASON, and that it is standalone again
# after `kv replicaof none`.
cannot_join() {
    on a replicaof --force "$2"
    wait_until grep -q "does not follow: .*$1" "$T/a.log"
    on a replicaof none
    is value on a get key
    on a set key value
}

@test "a node that cannot join logs the reason, and kv replicaof none cancels the attempt" {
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

@test "a replica does not list a lost primary as serving" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    [ "$(member_field b a STATE)" = serving ]
    kill_node a
    is_lost() { [ "$(member_field b a STATE)" = unknown ]; }
    wait_until is_lost
    exits 0 'missing since 20' on b promote --force
}

@test "a replica that waits for its shard to have a primary logs no warning" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    kill_node a
    kill_node b
    start_node a # waits for b, which may have been promoted
    start_node c --replica-of "$(address_of a)"
    wait_until grep -q 'info: waiting for the shard to have a primary' "$T/c.log"
    fails grep 'warning.*knows of none' "$T/c.log"
    /usr/bin/python3 "$KV_TOP/tests/lib/raw_client.py" "kv://$(address_of a)" moved_cause no_primary
}

@test "a node becomes the primary again while a session that has sent an admin command is still connected" {
    is_long
    start_shard a b
    /usr/bin/python3 - "$KV_TOP/tests/lib" "$(address_of a)" "$(address_of b)" <<'PYTHON'
import re, subprocess, sys
sys.path.insert(0, sys.argv[1])
from raw_client import RawClient
client = RawClient("kv://" + sys.argv[2])
client.call("hello", {"session": 0})
client.call("replicas")
kv = ["kv", "-s", "kv://" + ",".join(sys.argv[2:]), "--timeout", "5s"]
for target in reversed(sys.argv[2:]):
    while not re.search(f"{target} +primary +serving", subprocess.run([*kv, "replicas"], capture_output=True, text=True).stdout):
        subprocess.run([*kv, "failover", target])
        RawClient("kv://" + sys.argv[2])  # fails if the node has crashed
PYTHON
    wait_until in_sync a b
}
