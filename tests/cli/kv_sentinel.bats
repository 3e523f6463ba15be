#!/usr/bin/env bats
# kv+sentinel:// addresses and `kv sentinel`, with real nodes and sentinels.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel

setup() { setup_sentinels; }

teardown() {
    [ -z "${FOLLOWER:-}" ] || kill "$FOLLOWER"
    teardown_sentinels
}

# kv_exits STATUS PATTERN ARGUMENT...: succeeds if kv exits with STATUS and its output matches PATTERN.
kv_exits() {
    local code=0 printed
    printed=$(kv "${@:3}" 2>&1) || code=$?
    echo "kv ${*:3}: $code: $printed"
    [ "$code" = "$1" ] && grep -qE -- "$2" <<<"$printed"
}

@test "clients find the primary although one sentinel is paused and one is dead" {
    start_monitored_shard
    kill -STOP "${NODE_PID[s1]}"
    kill_node s2
    kv -s "$SENTINEL_STORE" set key value
    is value kv -s "$SENTINEL_STORE" get key
    kv_exits 0 role:primary -s "$SENTINEL_STORE" info replication
    kv_exits 0 role:replica -s "$SENTINEL_STORE" --replica info replication
    kv_exits 0 "$(address_of c)" -s "$SENTINEL_STORE" replicas
    kv_exits 0 . -s "$SENTINEL_STORE" bench -q -n 100 -c 2 -t set
}

@test "a new client's request survives a paused primary" {
    start_monitored_shard
    kv -s "$SENTINEL_STORE" set key 1
    kill -STOP "${NODE_PID[a]}"
    is 2 kv -s "$SENTINEL_STORE" incr key
}

@test "a connected client keeps working after all sentinels have died" {
    is_long
    start_monitored_shard
    kv -s "$SENTINEL_STORE" watch >"$T/seen" 3>&- &
    FOLLOWER=$!
    is_seen() { on "$1" set "$2" 1 && grep -q "$2" "$T/seen"; }
    wait_until is_seen a first
    on a failover "$(address_of b)"
    for name in s1 s2 s3; do kill_node $name; done
    wait_until is_seen b moved
    session=$(on b --json clients | jq -en 'input | .[] | select(.client == "kv-watch") | .session')
    on b clients --kill "$session"
    wait_until is_seen b second
}

@test "a wrong sentinel address is explained" {
    start_monitored_shard
    kv_exits 4 "no shard is monitored under the name 'other'" -s "kv+sentinel://$SENTINELS/other" get key
    kv_exits 2 "write /NAME" -s "kv+sentinel://$SENTINELS" get key
    kv_exits 4 "node, not a sentinel" -s "kv+sentinel://$(address_of a)/cache" get key
    kv_exits 2 "name a single node" -s "$SENTINEL_STORE" promote
    kv_exits 1 "only cache" -s "$SENTINEL_STORE" sentinel status other
    kv_exits 2 "unknown subcommand 'cache'" -s "$SENTINEL_STORE" sentinel cache
    for name in s1 s2 s3; do kill_node $name; done
    kv_exits 3 "start the sentinels" -s "$SENTINEL_STORE" get key
}

@test "without a primary, kv prints the sentinels' reason and points to kv sentinel status" {
    start_monitored_shard
    for name in c b a; do kill_node $name; done
    wait_until exits 3 "no primary of cache serves" kv --timeout 300ms -s "$SENTINEL_STORE" get key
    grep -q "kv sentinel status" "$T/last.out"
    wait_until kv_exits 0 "^cache: " -s "$SENTINEL_STORE" sentinel
}

@test "status finds the sentinels from every kind of address" {
    start_monitored_shard
    for store in "$SENTINEL_STORE" "kv+sentinel://$SENTINELS" "kv://$(address_of b)" "kv://$(address_of s2)" "$T/c"; do
        kv_exits 0 "^cache +ok +$(address_of a) +3/3" -s "$store" sentinel
    done
    kv_exits 0 "^cache +$(address_of b) +replica +following +yes" -s "$SENTINEL_STORE" sentinel status cache
    kv -s "$SENTINEL_STORE" sentinel --json status |
        jq -en 'input | [.shards, .nodes, .sentinels | length] == [1, 3, 3]'
    start_node d
    kv_exits 1 "no sentinels monitor" -s "kv://$(address_of d)" sentinel
}

@test "bash completes subcommands, shards and replicas" {
    start_monitored_shard
    # shellcheck source=/dev/null
    . "$KV_TOP/scripts/completion/kv.bash"
    offered() { COMP_LINE="kv -s $SENTINEL_STORE sentinel $1" && COMP_POINT=${#COMP_LINE} && { _kv || true; } && echo "${COMPREPLY[*]}"; }
    [ "$(offered re)" = "remove release" ]
    [ "$(offered 'check ')" = cache ]
    [ "$(offered 'failover cache ' | wc -w)" = 2 ]
}

@test "check fails while everything runs on one machine" {
    start_monitored_shard
    kv_exits 1 "^danger .*one machine" -s "$SENTINEL_STORE" sentinel check
}

@test "failover switches over to the named node" {
    start_monitored_shard
    is "$(address_of c)" kv -s "kv://$(address_of s1)" sentinel failover cache "$(address_of c)"
    wait_until primary_is c
    kv_exits 2 "name the shard" -s "kv+sentinel://$SENTINELS" sentinel failover
}

@test "events --follow continues at another sentinel without duplicates" {
    start_monitored_shard
    kill -STOP "${NODE_PID[s2]}" "${NODE_PID[s3]}"
    kv -s "$SENTINEL_STORE" sentinel events --follow >"$T/events" 3>&- &
    FOLLOWER=$!
    wait_until grep -qE '^[0-9-]{10} [0-9:.]{12}  cache' "$T/events"
    kill -CONT "${NODE_PID[s2]}" "${NODE_PID[s3]}"
    kill -STOP "${NODE_PID[s1]}"
    kill_node c
    wait_until grep -qE "cache +out-of-sync +$(address_of c)" "$T/events"
    cat "$T/events"
    cut -c-23 "$T/events" | sort -c
    [ -z "$(grep ' cache ' "$T/events" | cut -c24- | sort | uniq -d)" ]
    kv -s "$SENTINEL_STORE" --json sentinel events | jq -en 'input | .[0].time_ns > 0'
}

@test "a failover stays in the events and in top, once, after every sentinel has restarted" {
    is_long
    start_monitored_shard
    has_one_failover() { is 1 grep -c ' failover ' <(kv -s "kv://$(address_of "$1")" sentinel events); }
    kv -s "$SENTINEL_STORE" sentinel events --follow >"$T/events" 3>&- &
    FOLLOWER=$!
    kill_node a
    wait_until grep ' failover ' "$T/events"
    for name in s1 s2 s3; do
        kill_node $name
        start_sentinel $name
        wait_until has_one_failover $name
    done
    kv -s "$SENTINEL_STORE" sentinel events | cut -c-23 | sort -c
    kv -s "$SENTINEL_STORE" top --json -n 1 -i 100ms | jq -en 'input | [.events[] | select(.failover)] | length == 1'
    is 1 grep -c ' failover ' "$T/events"
}

@test "a sentinel can be added and removed" {
    start_monitored_shard
    SENTINELS=$SENTINELS,$(address_of s4) configure_sentinel s4
    start_sentinel s4
    kv -s "$SENTINEL_STORE" sentinel add "$(address_of s4)"
    wait_until kv_exits 0 "^$(address_of s4) +up" -s "$SENTINEL_STORE" sentinel
    kv -s "$SENTINEL_STORE" sentinel remove "$(address_of s1)"
    counts() { [ "$(kv -s "kv://$(address_of s2)" --json sentinel | jq '.sentinels | length')" = "$1" ]; }
    wait_until counts 3
}

@test "a change of the sentinels waits for another one" {
    is_long
    start_monitored_shard
    local member adder remover
    member=kv://$(address_of s2)
    SENTINELS=$SENTINELS,$(address_of s4) configure_sentinel s4
    start_sentinel s4
    kill -STOP "${NODE_PID[s4]}"
    kv -s "$member" sentinel add "$(address_of s4)" 3>&- &
    adder=$!
    is_changing() { kv_exits 4 'another change' -s "$member" --timeout 200ms sentinel remove 127.0.0.1:1; }
    wait_until is_changing
    kv -s "$member" sentinel remove "$(address_of s1)" 3>&- &
    remover=$!
    is_changing
    kill -CONT "${NODE_PID[s4]}"
    wait "$adder"
    wait "$remover"
}

# Prints another spelling of a sentinel's address, with the first number in octal.
alias_of() { printf '0177.%s\n' "$(address_of "$1" | cut -d. -f2-)"; }

@test "a sentinel that lost its disk replaces the member at its address, however the address is spelled" {
    is_long
    start_monitored_shard
    kv -s "$SENTINEL_STORE" sentinel add "$(alias_of s3)"
    kill_node s3
    rm -r "$T/s3"
    start_sentinel s3
    kv -s "kv://$(address_of s1)" sentinel add "$(address_of s3)"
    [ "$(sentinel_request s1 sentinels "" address | sort)" = "$(tr , '\n' <<<"$SENTINELS" | sort)" ]
}

@test "a sentinel that is listed under two addresses is reported, and counts once" {
    is_long
    start_node a
    SENTINELS=$(address_of s1),$(address_of s2),$(alias_of s2) configure_sentinel s1 'quorum = 3'
    configure_sentinel s2
    start_sentinel s1 s2
    wait_until kv_exits 0 "^$(alias_of s2) +duplicate" -s "kv://$(address_of s1)" sentinel
    kv_exits 1 "are the same sentinel" -s "kv://$(address_of s1)" sentinel check
    kv_exits 1 "cache: 2 sentinels monitor" -s "kv://$(address_of s1)" sentinel check
}

@test "status shows a removal immediately, and the removed sentinel reports that it is not a member" {
    is_long
    start_monitored_shard
    kv -s "$SENTINEL_STORE" sentinel remove "$(address_of s1)"
    [ "$(sentinel_request s2 sentinels "" address | wc -l)" = 2 ]
    kv_exits 0 "^this sentinel is not a member" -s "kv://$(address_of s1)" sentinel
}

@test "mixing up nodes and sentinels, or a wrong password, gives a specific error" {
    start_monitored_shard
    kv_exits 4 'replied: this is a store node' -s "$SENTINEL_STORE" sentinel add "$(address_of a)"
    configure_sentinel s4
    echo 'password = other' >>"$T/s4.conf"
    start_sentinel s4
    kv_exits 4 'replied: .*password' -s "$SENTINEL_STORE" sentinel add "$(address_of s4)"
    kv_exits 2 'use kv\+sentinel://' -s "kv://$SENTINELS/cache" get key
    start_node d --replica-of "$(address_of s1)"
    wait_until grep -q 'needs the port of a node' "$T/d.log"
    configure_sentinel s5
    sed -i "s|$T/s5|$T/a|" "$T/s5.conf"
    exits 1 'data directory of a node' kvsentinel -c "$T/s5.conf"
}

@test "a bootstrap that fails on a wrong password reports that reason" {
    start_node a
    for name in s1 s2; do configure_sentinel $name; done
    echo 'password = other' >>"$T/s2.conf"
    start_sentinel s1 s2
    wait_until kv_exits 0 "not bootstrapped yet: $(address_of s2) replied: .*password" -s "kv://$(address_of s1)" sentinel
}

@test "check reports an empty store at a replica's address, and too few sentinels" {
    start_monitored_shard
    kill_node c
    rm -r "$T/c"
    start_node c
    wait_until kv_exits 1 "empty store replies at $(address_of c).*replica-of" -s "$SENTINEL_STORE" sentinel check
    for name in s2 s3; do kill_node $name; done
    wait_until kv_exits 1 "1 sentinel monitors .*no failover is possible now" -s "$SENTINEL_STORE" --json sentinel check
}

@test "release frees a shard only after its sentinels are gone" {
    start_monitored_shard
    kv_exits 4 EBUSY -s "kv://$(address_of a)" sentinel release
    kv_exits 4 'polled this node [0-9.]+ s ago.*try again in 3 s' -s "kv://$(address_of a)" sentinel release
    for name in s1 s2 s3; do kill_node $name; done
    wait_until on a sentinel release
    kv_exits 1 "no sentinels monitor" -s "kv://$(address_of a)" sentinel
    on a set key value
}

# The default ports are free in a private network namespace. The PID namespace kills all processes when its first
# process exits.
@test "without a store, kv sentinel queries the local sentinel" {
    unshare -rnpf ip link set lo up || skip "no network namespace can be made here"
    printf 'dir = "%s"\nsentinels = 127.0.0.1\n' "$T/own" >"$T/own.conf"
    mkfifo "$T/ready"
    env -u KV_STORE T="$T" unshare -rnpf --kill-child sh -c 'ip link set lo up; kv sentinel 2>"$T/before"
        kvsentinel "$T/own.conf" >"$T/ready" & read -r _ <"$T/ready"; kv sentinel >"$T/after"' 3>&-
    grep -q 'no sentinel responds at 127.0.0.1:27400' "$T/before"
    grep -qE '^127.0.0.1:27400 +this' "$T/after"
}

@test "a command for one node uses the primary, although an empty member is listed first" {
    local store members name
    start_monitored_shard
    # The other two members never start, so the node stays empty.
    for name in empty second third; do
        NODE_PORT[$name]=$(reserve_ports 127.0.0.1)
        members+=${members:+,}127.0.0.1:${NODE_PORT[$name]}
    done
    launch_node empty --members "$members" --sentinel-port "$(reserve_ports 127.0.0.1)"
    store=kv://127.0.0.1:${NODE_PORT[empty]}
    wait_until kv_exits 4 'not serving yet' -s "$store" snapshot
    # Either node can reply first.
    for _ in {1..10}; do kv_exits 0 '^[0-9]+$' -s "$store,$(address_of a)" snapshot; done
}
