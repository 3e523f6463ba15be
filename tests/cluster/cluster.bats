#!/usr/bin/env bats
# kv cluster, and the sentinels that the cluster's nodes host.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/cluster
load ../lib/clocks

setup() {
    if [[ $BATS_TEST_DESCRIPTION =~ keeps\ its\ sentinels|without\ a\ monitor ]]; then setup_sentinels; else setup_nodes; fi
    export KV_STORE=kv+unix://$T/none # until the test sets its own
    RANDOM=$KV_TEST_SEED
}

teardown() { teardown_nodes; }

fill() { seq 300 | sed 's!.*!k&/v &!' | kv import --lines; }

is_filled() { is "$(seq 300)" kv mget k{1..300}/v; }

status_is() { [ "$(cluster_status "$1" | paste -sd' ')" = "$2" ]; }

sentinel_of() { grep -oE 'the sentinel listens on kv://.*' "$T/$1.log" | tail -n 1 | sed 's!.*//!!'; }

# interrupt COMMAND...: repeats the command and kills it after increasing delays, until it finishes by itself.
# A kill may also come after the last step, so the finished command must be repeatable too.
interrupt() {
    local ms status
    for ((ms = 3; ms < 20000; ms += 1 + RANDOM % ms / 2)); do
        status=0
        timeout -s KILL "$((ms / 1000)).$(printf %03d $((ms % 1000)))" "$@" || status=$?
        [ $status -eq 137 ] || break
    done 2>&1
    [ $status -eq 0 ]
    "$@"
}

@test "a single node with data grows into a cluster, and shrinks back" {
    for name in a b c d; do start_node $name; done
    KV_STORE=kv://$(address_of a)
    fill
    kv ln k1/v second-name
    exits 1 'is not in a cluster' kv cluster status
    exits 2 'is named for two shards' kv cluster create "$(address_of a)" "$(address_of a)"
    exits 0 'moved 5461 slots from shard 1 to shard 3' kv cluster create "$(address_of a)" "$(address_of b)" "$(address_of c)"
    exits 2 '/k1 is not inside a kvfs mount' kv cluster move --to 2 --key /k1
    exits 2 "the key './k1' " kv cluster locate ./k1
    exits 4 'some may have been set' kv mset --split k1 1 k2 2
    status_is '.shards[].slot_count, ([.shards[].nodes] | min > 100), .sentinels[].state' '5462 5461 5461 true up up up'
    is_filled
    exits 0 "Hard links tie the slots .*: (k1/v|second-name)" kv cluster status
    status_is '.ties[].keys | length' 1
    exits 4 'can be exchanged' kv mv --exchange "$(key_of 1)" "$(key_of 2)"
    for _ in {1..5}; do is 7 kv -s "kv://$(address_of d),$(address_of b),$(address_of c)" get k7/v; done # d is empty
    exits 0 'No shard is monitored' kv sentinel status
    exits 0 'were moved too' kv cluster move --to "$(address_of c)" --key k1
    [ "$(shard_of second-name)" = 3 ]
    exits 4 'holds the slots of shard 2' on b replicaof --force "$(address_of a)"
    exits 0 'warning +shard 2 has a single node' kv cluster check
    exits 0 'No shard is monitored' kv -s "$(cluster_by_sentinels)" sentinel status
    is 7 kv -s "$(cluster_by_sentinels)" get k7/v

    kv cluster add --json "$(address_of d)" | is_json 'v["moved_slots"] == 4096'
    exits 0 'nothing to do' kv cluster rebalance
    exits 4 'the cluster has 4 shards' kv cluster dissolve
    exits 0 "$(address_of d) runs a sentinel" kv cluster remove 1
    [ ! -e "$T/a/sentinel" ]
    is_filled # through a redirect from the removed shard
    stop_node a
    KV_STORE=kv://$(address_of d)
    kv cluster remove shard-2
    kv cluster remove "$(address_of c)"
    exits 4 'is the last one' kv cluster remove 4
    status_is '.sentinels[].address' "$(sentinel_of d)"
    all=kv://$(address_of b),$(address_of c),$(address_of d)
    for _ in once again; do exits 0 "set KV_STORE=$KV_STORE" kv -s "$all" cluster dissolve; done
    KV_STORE=$all is_filled
    exits 1 "the store is $KV_STORE" on b cluster status
    exits 0 "the data is in the store at $KV_STORE" on b cluster dissolve
    exits 1 'is not in a cluster' kv cluster status
    [ ! -e "$T/d/sentinel" ]
    stop_node d
    start_node d
    is_filled
    is 1 kv get second-name
}

@test "cluster commands that are killed at any point can be repeated" {
    is_long
    for name in a b c d; do start_node $name; done
    KV_STORE=kv://$(address_of a)
    fill
    interrupt kv cluster create "$(address_of a),$(address_of b)" "$(address_of c)"
    interrupt kv cluster add "$(address_of d)"
    status_is '.shards[] | .state, .slot_count' 'ok 5462 ok 5461 ok 5461'
    interrupt kv cluster remove 2
    status_is '(.shards[] | .shard, .slot_count), .sentinels[].state' '1 8192 3 8192 up up up'
    kv cluster check
    is_filled
}

@test "a shard fails over automatically, and a restarted node restarts its sentinel" {
    echo secret >"$T/password"
    export KV_PASSWORD=secret
    start_cluster 2 1 --password-file "$T/password"
    key=$(key_of 2)
    kv set "$key" value
    is $'shard-1\nshard-2' bash -c "kv sentinel status --json | jq -r '.shards[].name'"
    exits 0 'shard-2 +ok' kv sentinel status 2
    make_idle_clock
    exits 3 'use kv:// instead of' \
        "${IDLE_CLOCK[@]}" kv --timeout 200ms -s "kv+hash://$(address_of n1b),$(address_of n2b)" get "$key"
    start_node open
    exits 4 "$(address_of open) has none" kv cluster add "$(address_of open)"
    kill_node n2a
    is value kv get "$key"
    [ "$(primary_of 2)" = n2b ]
    move_key "$key" 1
    start_node n2a --password-file "$T/password"
    wait_until status_is '.shards[].state, .sentinels[].state' 'ok ok up up up'
    is value kv get "$key"
    exits 4 'would become a second owner of its shard.s slots' on n2a replicaof none
    exits 4 'password' env KV_PASSWORD=wrong kv cluster status
}

@test "an invalid cluster is rejected before anything changes" {
    for name in a b; do start_node $name; done
    start_node c --persistence none
    a=$(address_of a) b=$(address_of b)
    on b set key value
    exits 4 "$b has data, and only the first" kv cluster create "$a" "$b"
    exits 4 "$b has data, which it would lose" kv cluster create "$a,$b"
    exits 4 'are the same node' kv cluster create "$a" "localhost:${a#*:}"
    exits 4 'writes no log' kv cluster create "$a" "$(address_of c)"
    stop_node c
    exits 3 "$(address_of c): connection refused" kv cluster create "$a" "$(address_of c)"
    exits 2 'an address is missing' kv cluster create "$a,"
    exits 2 'create does not accept --force' kv cluster create --force "$a"
    exits 2 'use --key to name a key' on a cluster move --to 1 name
    exits 2 'use .kv cluster locate' kv cluster keyslot name
    echo secret >"$T/password"
    start_node locked --password-file "$T/password"
    KV_PASSWORD=secret exits 4 "has a password and $a has none" kv cluster create "$a" "$(address_of locked)"
    [ ! -e "$T/a/sentinel" ]
    kv cluster create "$a"
    exits 4 'belongs to another cluster' kv cluster create "$b" "$a"
    exits 1 'there is no shard 2' on a cluster move --to 2 0
}

@test "check finds differing roots and a migration with a dead source, which can be cancelled" {
    is_long
    CLUSTER_OPTIONS=--empty start_cluster 3
    hold n1a --once '["setattr", "", {"mode": 488}]' '["setxattr", "", "user.a", "b"]'
    start_shard 4
    exits 0 'the root of shard 4 now has' kv cluster add --empty "$(members_of 4)"
    exits 1 'fault +the root.s mode.* on shard 2 differ' kv cluster check
    kv cluster rebalance
    kv cluster check

    key=$(key_of 4)
    kv set "$key" value
    hold n4a "[\"lock\", \"$key\"]" # the migration waits for this lock
    kv cluster move --to 1 --key "$key" 3>&- &
    NODE_PID[mover]=$!
    wait_until status_is '.moves[] | .from, .to, .stage' '4 1 sending'
    kill_node n4a
    kill_node mover
    exits 1 'fault +the migration from shard 4 to shard 1 is stuck' kv cluster check
    exits 0 '4 +down' kv cluster status
    make_idle_clock
    exits 3 'a shard of the cluster is down' \
        "${IDLE_CLOCK[@]}" kv --timeout 300ms dump "$T/dump"
    exits 0 'is cancelled' kv cluster cancel
    move_key "$(key_of 2)" 1
    exits 3 'shard 4 has no primary' kv --timeout 100ms cluster move --to 1 --key "$key"
    start_node n4a
    is value kv get "$key"
    kv cluster check
}

@test "remove waits for an unlinked file that is still open" {
    is_long
    start_cluster 2
    key=$(key_of 2)
    kv mkdir "$key"
    hold n2a "[\"tmpfile\", \"$key\"]"
    kv cluster remove 2 >"$T/remove.out" 2>&1 3>&- &
    NODE_PID[remover]=$!
    wait_until grep -q 'waiting for unlinked files to be closed: shard 2 has 1' "$T/remove.out"
    kill_node holder
    wait "${NODE_PID[remover]}"
    status_is '.shards[].shard' 1
}

@test "remove aborts if its shard gets slots while it waits, and can be repeated" {
    is_long
    start_cluster 2
    key=$(key_of 2) other=$(key_of 1)
    kv mkdir "$key"
    kv set "$other" value
    hold n2a "[\"tmpfile\", \"$key\"]"
    kv cluster remove 2 >"$T/remove.out" 2>&1 3>&- &
    NODE_PID[remover]=$!
    wait_until grep -q 'waiting for unlinked files to be closed' "$T/remove.out"
    kill -STOP "${NODE_PID[remover]}"
    move_key "$other" 2
    kill -CONT "${NODE_PID[remover]}"
    kill_node holder
    wait_until grep -q 'another command has given shard 2 slots' "$T/remove.out"
    kv cluster remove 2
    is value kv get "$other"
}

@test "dissolve names a stopped replica, and succeeds once that replica is back" {
    is_long
    start_cluster 1 2
    stop_node n1c
    exits 3 "its replica $(address_of n1c) may still .* start the replica and repeat" kv cluster dissolve
    start_node n1c
    wait_until in_sync n1a n1c
    kv cluster dissolve
    [ -z "$(find "$T" -name duty)" ]
}

@test "dissolve names the stopped node whose sentinel it needs" {
    is_long
    start_cluster 1 1
    stop_node n1b
    exits 3 "the node $(address_of n1b) is unreachable: start it" kv --timeout 200ms cluster dissolve
    has_lost_lease() { kv -s "kv://$(address_of n1a)" info | grep -qE 'serving: *(0|no)'; }
    wait_until has_lost_lease
    exits 3 "the node $(address_of n1b) is unreachable: start it" kv --timeout 200ms cluster dissolve
}

@test "a replica that returns after its shard was abandoned does not serve" {
    is_long
    start_cluster 3 1
    key=$(key_of 2) other=$(key_of 1)
    kv set "$key" old
    kv mv "$key" "$other"
    kill_shard 2
    rm -r "$T/n2a"
    start_node n2a
    start_node n2b --priority 0
    exits 3 'only after all members that have it are stopped' kv --timeout 100ms cluster add --force "$(address_of n2a)"
    kill_node n2b
    exits 0 "$(address_of n2b) is fenced from shard 2" kv cluster add --force "$(address_of n2a)"
    kv set "$key" new
    kv mv "$key" "$other" # shard 1 has a commit record for the lost shard's rename
    is new kv get "$other"
    kv set "$key" new
    move_key "$other" 4 # shard 4 adopts the cluster's hash seed
    start_node n2b
    wait_until grep -q 'has discarded this shard.s data' "$T/n2b.log"
    is new kv get "$key"
    start_node n2c
    kv cluster add "$(address_of n2a),$(address_of n2c)"
    kill_node n2a
    is new kv -s "kv://$(address_of n1a)" get "$key"
    if is_primary n2b; then false; fi
}

@test "a lost shard is replaced together with its replica" {
    is_long
    start_cluster 3 1
    key=$(key_of 2)
    kill_shard 2
    rm -r "$T"/n2[ab]
    start_shard 2 1
    interrupt kv cluster add --force "$(members_of 2)"
    status_is '[.shards[].slot_count] | sort[]' '5461 5461 5462'
    kv set "$key" value
    kill_node n2a
    is value kv get "$key"
}

@test "a first shard keeps its sentinels, which then monitor each new shard exactly once" {
    is_long
    start_monitored_shard
    kv -s "$SENTINEL_STORE" set key value
    start_shard 2 1
    kv cluster create "$(address_of b)" "$(members_of 2)"
    export KV_STORE=$SENTINEL_STORE
    status_is '.sentinels | length' 3
    [ ! -e "$T/n2a/sentinel" ]
    wait_until is $'cache\nshard-2' bash -c "kv -s kv+sentinel://$SENTINELS sentinel status --json | jq -r '.shards[].name'"
    is value kv -s "kv+sentinel://$SENTINELS/cluster" get key
    wait_until grep -qaF "$(address_of s3)" "$T/s1/register-cluster"
    kv sentinel remove "$(address_of s3)"
    kill_node s3
    wait_until map_lacks "$(address_of s3)"
}

# map_lacks ADDRESS: succeeds if the slot map in the sentinels' register no longer contains ADDRESS.
map_lacks() { ! grep -qaF "$1" "$T/s1/register-cluster"; }

@test "a migration that keeps being cancelled is reported with the reason" {
    is_long
    start_cluster 2
    key=$(key_of 1)
    kv set "$key" value
    hold n1a "[\"lock\", \"$key\"]"
    kv cluster move --to 2 --key "$key" 2>&1 | grep 'was cancelled 5 times, most recently because: .*lock'
    kill_node holder
    move_key "$key" 2
}

@test "check finds a cross-shard rename that cannot complete" {
    is_long
    start_cluster 2
    from=$(key_of 1) to=$(key_of 2)
    kv set "$from" value
    stop_node n2a
    echo secret >"$T/password"
    start_node n2a --password-file "$T/password"
    export KV_PASSWORD=secret
    kv mv "$from" "$to" 3>&- &
    NODE_PID[mover]=$!
    wait_until exits 0 '^transfers:1$' on n1a info --node cluster
    exits 3 '' kv --timeout 500ms mv "$from" "$to"
    exits 1 'fault +shard 1 cannot complete a cross-shard rename' kv cluster check
}

@test "a shard with a replica can be removed, added again, and dissolved as the last shard" {
    is_long
    start_cluster 2 1
    fill
    kv cluster remove 2
    kv cluster add "$(members_of 2)"
    is $'shard-1\nshard-3' bash -c "kv -s $(cluster_by_sentinels) sentinel status --json | jq -r '.shards[].name'"
    kv cluster remove 1
    on n1b cluster dissolve
    on n2b cluster dissolve
    KV_STORE=kv://$(members_of 2)
    is_filled
    on n2a failover
    is_filled
    [ -z "$(find "$T" -name duty)" ]
    kv cluster create "$(members_of 2)" "$(members_of 1)"
    is_filled
}

@test "a node serves although its sentinel's port is in use, and starts the sentinel later" {
    is_long
    start_cluster 3
    stop_node n3a
    "$KV_BIN/kvcored" --listen "$(sentinel_of n3a)" >"$T/squatter.out" 2>&1 3>&- &
    NODE_PID[squatter]=$!
    wait_until node_is_ready squatter
    start_node n3a
    wait_until grep 'cannot start; retrying every second' "$T/n3a.log"
    kv set "$(key_of 3)" value
    stop_node squatter
    wait_until status_is '.sentinels[].state' 'up up up'
}

@test "sentinels without a monitor section manage a cluster, and a second one after the first is dissolved" {
    is_long
    for name in s1 s2 s3; do printf '%s\n' "listen = {$(address_of $name)}" "dir = \"$T/$name\"" "sentinels = {$SENTINELS}" >"$T/$name.conf"; done
    start_sentinel s1 s2 s3
    CLUSTER_OPTIONS="--sentinels $SENTINELS" start_cluster 1 1
    [ -z "$(find "$T" -name duty)" ]
    fill
    kv cluster dissolve
    exits 1 'sentinels have no cluster' kv -s "kv+sentinel://$SENTINELS" cluster status
    start_shard 2
    kv cluster create --sentinels "$SENTINELS" "$(members_of 1)" "$(members_of 2)"
    kill_node n1a
    is_filled
    status_is '.shards[].shard' '2 3'
}

@test "kv failover finds the shard of a member, and chooses none by itself" {
    is_long
    CLUSTER_OPTIONS=--empty start_cluster 2 1
    exits 2 'lists several shards' kv failover
    wait_until exits 0 'members of shard 2' on n2b replicas
    # The error is that of shard 2, although the address lists only shard 1.
    is_found() {
        local primary
        primary=$(address_of "$(primary_of 2)")
        kv -s "$1" failover "$2:${primary##*:}" 2>&1 | grep 'primary already'
    }
    wait_until is_found "kv://$(members_of 1)" 127.0.0.1
    wait_until is_found "kv://$(members_of 1)" localhost
    wait_until exits 2 'lists several shards' kv -s "${KV_STORE//127.0.0.1/localhost}" failover
    # A node id is left to the primary that replies.
    wait_until exits 1 0123456789abcdef kv failover 0123456789abcdef
    wait_until exits 2 'lists several shards' kv -s "$(cluster_by_sentinels)" failover
    wait_until is_found "$(cluster_by_sentinels)" 127.0.0.1
}

@test "the manual's procedures replace a replica, a sentinel and a whole shard" {
    is_long
    start_cluster 3
    start_node extra
    kv cluster add "$(members_of 1),$(address_of extra)"
    wait_until is shard-1 bash -c "kv sentinel status --json | jq -r '.shards[].name'"
    key=$(key_of 3)
    kill_node n3a
    rm -r "$T/n3a"
    start_node n3a
    exits 1 'is not shard 3' kv cluster check
    exits 4 'abandon the data' kv cluster add "$(members_of 3)"
    kv cluster add --force "$(members_of 3)"
    kv set "$key" value
    kv sentinel remove "$(sentinel_of n3a)"
    kv cluster rebalance
    wait_until status_is '.sentinels[].state' 'up up up'
    stop_node extra
    wait_until on n1a forget "$(address_of extra)"
    wait_until status_is '.shards[].state' 'ok ok ok'
    kv cluster check
}

@test "a copy of a node's directory serves its slots only with --restored" {
    is_long
    start_cluster 2
    fill
    stop_node n1a
    cp -a "$T/n1a" "$T/copy"
    cp -a "$T/n1a" "$T/image"
    rm "$T/image/node.conf"
    for _ in 1 2; do exits 1 'is a copy from a node of a cluster' timeout 10 kvcored --dir "$T/copy" --listen 127.0.0.1:0; done
    fails grep 'sentinel listens' "$T/last.out"
    exits 1 'is a copy from a node of a cluster' timeout 10 kvcored --dir "$T/image" --listen 127.0.0.1:0
    rm -r "${T:?}/n1a"
    mv "$T/copy" "$T/n1a"
    start_node n1a --restored=yes
    is_filled
    stop_node n1a
    start_node n1a
    is_filled
    wait_until kv cluster check
}

@test "a 68 MiB file is renamed between shards intact, also while their primaries are killed" {
    is_long
    start_cluster 3 1
    keys=("$(key_of 1)" "$(key_of 2)")
    random_file "$T/long" $((68 << 20))
    split -b 4M --filter "kv append ${keys[0]}" "$T/long" >/dev/null
    nodes=$(cluster_status '[.shards[].nodes] | add')
    victims=(0)
    [ -z "${LONG:-}" ] || victims+=(1 2 2 1)
    for victim in "${victims[@]}"; do
        wait_until status_is '.shards[].state' 'ok ok ok'
        ((victim == 0)) || name=$(primary_of "$victim")
        kv mv "${keys[@]}" 3>&- &
        NODE_PID[mover]=$!
        if ((victim)); then
            sleep "0.$((RANDOM % 3))$((RANDOM % 10))" # at a random moment
            kill_node "$name"
        fi
        wait "${NODE_PID[mover]}"
        unset 'NODE_PID[mover]'
        ((victim == 0)) || start_node "$name"
        is "${keys[1]}" kv ls
        kv get "${keys[1]}" | cmp - "$T/long"
        keys=("${keys[1]}" "${keys[0]}")
    done
    wait_until status_is '[.shards[].nodes] | add' "$nodes" # no partial copy is left
    wait_until cluster_check_passes
}

@test "slots keep migrating while their sources, targets and sentinels are killed" {
    is_long
    start_cluster 3 1
    seq 20000 | sed 's!.*!k& &!' | kv import --lines
    for round in {1..6}; do
        if ((round % 2)); then order=(move --to $((RANDOM % 3 + 1)) 0-16383); else order=(rebalance); fi
        victim=$(primary_of $((round % 3 + 1)))
        kv cluster "${order[@]}" 3>&- &
        NODE_PID[mover]=$!
        sleep "0.$((RANDOM % 3))$((RANDOM % 10))" # at a random moment
        kill_node "$victim"
        wait "${NODE_PID[mover]}"
        wait_until cluster_check_passes # a victim that took no part in the migrations may still be failing over
        start_node "$victim"
        wait_until status_is '.shards[].state, ([.shards[].nodes] | add)' 'ok ok ok 20000'
    done
    is 20000 kv exists k{1..20000}
}

@test "after a failover, a migration does not wait for a key-value client that left without closing its session" {
    is_long
    start_cluster 2 1 --lease 60s
    kv set "$(key_of 1)" value
    /usr/bin/python3 -c 'import sys, raw_client
peer = raw_client.RawClient(sys.argv[1])
peer.call("hello", {"session": 0})
peer.call("incr", sys.argv[2], 1)' "kv://$(address_of n1a)" "$(key_of 1 counter)"
    on n1a failover
    on n1b info --node sessions | grep -qx expected:1
    exits 0 '' kv cluster move --to 2 --key "$(key_of 1)"
}
