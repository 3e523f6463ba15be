#!/usr/bin/env bats
# Sentinels with real nodes: discovering a shard, failing it over, and reporting why a failover is impossible.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/tracer

# `store COMMAND...` runs kv with the addresses of all nodes.
setup() {
    setup_sentinels
    use_product_timeouts
    printf '#!/bin/sh\nexec kv -s "kv://$(cat "%s"/[abc].address | paste -sd,)" --timeout 20s "$@"\n' "$T" >"$T/bin/store"
    chmod +x "$T/bin/store"
}

teardown() {
    umount -l "$T/a" 2>/dev/null || true
    teardown_sentinels
}

pause() { kill -STOP "${NODE_PID[$1]}"; }

resume() { kill -CONT "${NODE_PID[$1]}"; }

@test "a killed primary is replaced without losing acknowledged writes, and returns as a replica" {
    start_monitored_shard
    for _ in {1..20}; do store incr count; done
    kill_node a
    [ "$(store incr count)" = 21 ]
    start_node a
    wait_until shard_is_healthy 3 s1 s2 s3
    [ "$(member_field a a ROLE)" = replica ]
    wait_until node_has a count 21
    for name in s1 s2 s3; do sentinel_reports $name events '"failover".*it was in sync'; done
    grep 'warning: cache: failover: ' "$T/s1.log"
    grep 'info: cache: found: ' "$T/s1.log"
}

@test "a replica that joins a monitored shard logs its sentinels" {
    start_monitored_shard
    start_node d --replica-of "$(address_of a)"
    wait_until in_sync a d
    [ "$(grep -c 'watch this shard' "$T/d.log")" = 1 ]
}

@test "a paused primary is replaced, and serves no stale data when it resumes" {
    start_monitored_shard
    store set key old
    pause a
    store set key new
    # This request waits in the old primary's socket.
    on a get key >"$T/got" &
    local reader=$!
    resume a
    wait $reader
    file_is "$T/got" new
    wait_until shard_is_healthy 3 s1
}

@test "the last of three nodes serves alone, with all writes" {
    is_long
    start_monitored_shard
    store incr count
    kill_node a
    store incr count
    if is_primary b; then kill_node b; else kill_node c; fi
    [ "$(store incr count)" = 3 ]
}

@test "the replica with the best priority takes over, and one with priority 0 is never elected" {
    is_long
    start_node a
    start_node b --replica-of "$(address_of a)" --priority 0
    start_node c --replica-of "$(address_of a)" --priority 200
    start_node d --replica-of "$(address_of a)" --priority 5
    start_sentinels
    wait_until shard_is_healthy 4 s1 s2 s3
    kill_node a
    wait_until primary_is d
    wait_until shard_is_healthy 3 s1
    is "$(address_of c)" on d failover
    kill_node d
    wait_until shard_is_healthy 2 s1
    kill_node c
    wait_until sentinel_reports s1 shards 'priority above 0'
    [ "$(member_field b b ROLE)" = replica ]
    exits 0 'has every acknowledged write' on b promote
    wait_until primary_is b
}

@test "an out-of-sync replica is not promoted unless the operator accepts the loss" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    start_sentinels
    wait_until shard_is_healthy 2 s1
    on a set key old
    kill_node b
    on a set key new
    kill_node a
    start_node b
    wait_until sentinel_reports s1 shards "start $(address_of a), or .*promote"
    exits 4 'some may be lost' on b promote
    exits 0 'may be missing' on b promote --force
    is old on b get key
    wait_until sentinel_reports s2 events '"loss".*synced are kept, unless.*lost them'
    start_node a
    wait_until shard_is_healthy 2 s1
    ls "$T"/a/cut-*.aof
}

@test "without a majority of sentinels the shard works until a member fails, and then names the sentinels to start" {
    is_long
    start_monitored_shard
    kill_node s2
    kill_node s3
    store set key 1
    # No node could serve after this switchover.
    exits 4 'waits for its sentinels' on a failover
    store set key 2
    kill_node c
    wait_until exits 3 "waits for its sentinels.*$(address_of s2)" on a --timeout 300ms get key
    kill_node a
    wait_until exits 3 "waits for its sentinels.*$(address_of s3)" on b --timeout 300ms get key
    start_sentinel s2
    is 2 on b --timeout 10s get key
}

@test "a primary that waits for its sentinels resumes when the lost replica returns" {
    is_long
    start_monitored_shard
    for name in s1 s2 s3 c; do kill_node $name; done
    wait_until exits 3 "none of them replies: start .*$(address_of s1)" on a --timeout 300ms set key 1
    start_node c
    on a --timeout 10s set key 2
}

@test "a restarted primary waits for the register" {
    start_monitored_shard
    store set key v
    for name in s1 s2 s3 a; do kill_node $name; done
    start_node a
    wait_until exits 3 'waits for its sentinels' on a --timeout 300ms get key
    start_sentinel s1 s3
    is v on a --timeout 10s get key
}

@test "the shard recovers by itself after all nodes and sentinels are killed together" {
    start_monitored_shard
    store set key v
    for name in s1 s2 s3 a b c; do pause $name; done
    for name in s1 s2 s3 a b c; do kill_node $name; done
    start_node c
    start_sentinel s2 s3
    is v on c --timeout 10s get key
    start_node a
    start_node b
    wait_until shard_is_healthy 3 s2 s3
}

@test "there is no failover with fewer sentinels than the quorum" {
    is_long
    start_monitored_shard 'quorum = 3'
    kill_node s3
    kill_node a
    wait_until sentinel_reports s1 shards '2 of 3 sentinels consider the primary down, and the quorum is 3'
    [ "$(member_field b b ROLE) $(member_field c c ROLE)" = 'replica replica' ]
    start_sentinel s3
    store set key v
}

@test "a switchover goes through the register, both by command and on SIGTERM" {
    start_monitored_shard 'down-after = 60s'
    store incr count
    is "$(address_of b)" on a failover "$(address_of b)"
    [ "$(store incr count)" = 2 ]
    wait_until shard_is_healthy 3 s1
    stop_node b
    [ "$(store incr count)" = 3 ]
    wait_until sentinel_reports s3 events "hand-over.*switchover from $(address_of b)"
}

@test "a primary that restarts with an empty disk does not wipe its replicas" {
    start_monitored_shard
    store set key v
    kill_node a
    rm -r "$T/a"
    start_node a
    is v store get key
    stop_node a
    rm -r "$T/a"
    start_node a --replica-of "$(address_of b)"
    wait_until node_has a key v
    wait_until shard_is_healthy 3 s1
}

@test "sentinels report what they are waiting for before a shard exists" {
    start_node a
    for name in s1 s2 s3; do configure_sentinel $name; done
    start_sentinel s1 s2
    wait_until sentinel_reports s1 shards "$(address_of s3)"
    start_sentinel s3
    wait_until sentinel_reports s1 shards "$(address_of a): it is a standalone node"
    on a set key v
    start_node b --replica-of "$(address_of a)"
    wait_until shard_is_healthy 2 s1 s2 s3
    exits 0 'monitor:cache' on b info replication
}

@test "sentinels can be replaced one by one, and the nodes learn the new set" {
    is_long
    start_monitored_shard
    SENTINELS=$SENTINELS,$(address_of s4),$(address_of s5)
    configure_sentinel s4
    configure_sentinel s5
    start_sentinel s4 s5
    for name in s4 s5; do wait_until sentinel_request s1 enroll "$(address_of $name)"; done
    for name in s1 s2; do sentinel_request s3 dismiss "$(address_of $name)"; done
    knows() { on "$1" info replication | grep sentinels: | grep -F "$(address_of s5)" | grep -vqF "$(address_of s2)"; }
    for name in a b c; do wait_until knows $name; done
    for name in s1 s2 s3 a; do kill_node $name; done
    store set key v
}

@test "a shard whose sentinels are permanently lost can be released, and new sentinels adopt it" {
    is_long
    start_monitored_shard
    store set key v
    exits 4 'still monitor this shard' kv -s "kv://$(address_of a)" sentinel release
    for name in s1 s2 s3; do
        kill_node $name
        rm -r "${T:?}/$name"
    done
    start_sentinel s1 s2 s3
    wait_until sentinel_reports s1 shards 'monitored by other sentinels'
    wait_until exits 0 'no sentinels monitor' kv -s "kv://$(address_of a)" sentinel release
    wait_until shard_is_healthy 3 s1 s2 s3
    kill_node a
    is v store get key
}

@test "a store that is recreated at the same addresses can be adopted under the same name" {
    is_long
    start_monitored_shard
    for name in a b c; do pause $name; done
    for name in a b c; do
        kill_node $name
        rm -r "${T:?}/$name"
    done
    start_node a
    on a replicaof none
    start_node b --replica-of "$(address_of a)"
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a b c
    wait_until kv -s "$SENTINEL_STORE" sentinel adopt
    wait_until shard_is_healthy 3 s1 s2 s3
    store set key v
    kill_node a
    is v store get key
}

@test "replicas that restart at other addresses take over from a dead primary" {
    is_long
    start_monitored_shard
    store set key v
    for name in a b c; do pause $name; done
    for name in a b c; do kill_node $name; done
    unset 'NODE_PORT[b]' 'NODE_PORT[c]'
    start_node b
    start_node c
    is v kv -s "$SENTINEL_STORE" --timeout 20s get key
    wait_until shard_is_healthy 2 s1
    wait_until sentinel_reports s2 events "moved.*has moved to $(address_of b)"
}

@test "a node that is not a member is never promoted, whatever data it has" {
    start_monitored_shard
    start_node d --replica-of "$(address_of a)" --sub-replica yes
    kill_node b
    wait_until shard_is_healthy 2 s1
    store set key v
    wait_until node_has d key v
    kill_node c
    wait_until on a forget "$(address_of c)"
    wait_until sentinel_reports s1 shards '"members": 2'
    kill_node a
    start_node b
    start_node c
    exits 4 'has been removed' on c promote --force
    exits 4 'a sub-replica never takes over' on d promote --force
    start_node a
    is v store get key
}

@test "release needs every in-sync member, or --force" {
    is_long
    start_monitored_shard
    store set key v
    for name in s1 s2 s3 a; do kill_node $name; done
    wait_until exits 4 "not replying: $(address_of a).*second primary" on b sentinel release
    released() { on b sentinel release --force || on c sentinel release --force; }
    wait_until released
    is v store get key
}

@test "a write that is too large for a disk with room fails, and causes no switchover" {
    mkdir "$T/a"
    mount -t tmpfs -o size=32m tmpfs "$T/a" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
    start_monitored_shard
    head -c 40000000 /dev/zero >"$T/value"
    fails store set key <"$T/value"
    store set key small
    is_primary a
}

@test "a primary with a full disk switches over, and no write fails" {
    mkdir "$T/a"
    mount -t tmpfs -o size=16m tmpfs "$T/a" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
    start_monitored_shard
    cat /dev/zero >"$T/a/ballast" 2>/dev/null || true
    head -c 8000000 /dev/zero >"$T/value"
    store set key <"$T/value"
    wait_until sentinel_reports s1 events "hand-over.*switchover from $(address_of a)"
    cmp "$T/value" <(store get key)
}

@test "a primary whose log has failed switches over" {
    is_long
    start_monitored_shard
    store set key old
    start_tracer "${NODE_PID[a]}" -e trace=pwrite64,pwritev,fdatasync -e inject=pwrite64,pwritev,fdatasync:error=EIO
    wait_until store set key new
    stop_tracer
    is new store get key
    is_replica() { [ "$(member_field a a ROLE)" = replica ]; }
    wait_until is_replica # the node first reloads its data, and meanwhile lists no members
    wait_until node_has a key new
}

@test "a switchover target that cannot save its configuration is replaced" {
    start_monitored_shard
    store set key v
    mv "$T/b/shard.conf" "$T/shard.conf"
    mkdir "$T/b/shard.conf"
    on a failover "$(address_of b)"
    is v store get key
    [ "$(grep -c 'epoch: .*stays the primary' "$T/s1.log")" = 0 ]
}

@test "a replica that is reloading its store is not elected until it has finished" {
    is_long
    start_node a
    start_node b --replica-of "$(address_of a)" --priority 1
    start_node c --replica-of "$(address_of a)"
    start_sentinels
    on a bench -t set -P 100 -c 2 -n 500000 -r 500000 -d 8 -q
    wait_until shard_is_healthy 3 s1 s2 s3
    wait_until in_sync a b c
    for name in s1 s2 s3 b; do kill_node $name; done
    # Only c receives this write, and must discard it when b becomes the primary. Its restart applies the write, so
    # that takes a reload.
    on a --timeout 300ms set extra 1 || true
    kill_node a
    kill_node c
    start_node c
    start_node b --priority 1
    start_sentinel s1 s2 s3
    is_loading() { [ "$(member_field c c STATE)" = copying ]; }
    # On a busy machine the test may miss this state, or b may have continued without c.
    WAIT_S=5 wait_until is_loading || true
    kill_node b
    is_decided() { is_primary c || sentinel_reports s1 shards 'no member can take over' || process_ended "${NODE_PID[c]}"; }
    wait_until is_decided
    fails grep 'was elected primary, but cannot' "$T/c.log"
    start_node b --priority 1
    store set key v
    wait_until shard_is_healthy 2 s1
}

@test "sentinels that run inside the nodes survive the loss of one node" {
    local i=0
    start_node a
    stop_node a
    for name in a b c; do
        configure_sentinel s$((++i))
        sed -i '/^dir/d' "$T/s$i.conf"
        start_node $name --sentinel "$T/s$i.conf" --replica-of "$([ $name = a ] && echo none || address_of a)"
    done
    wait_until shard_is_healthy 3 s1 s2 s3
    store set key v
    kill_node a
    is v store get key
    start_node a --sentinel "$T/s1.conf"
    wait_until shard_is_healthy 3 s1
    [ -d "$T/a/sentinel" ]
}

@test "a sentinel explains that it serves no keys, and requires its password" {
    start_node a
    configure_sentinel s1
    start_sentinel s1
    exits 4 'this is a sentinel.*kv\+sentinel://' on s1 get key
    exits 1 "monitors no shard 'other', only cache" /usr/bin/python3 "$KV_TOP/tests/lib/sentinel_request.py" "$(address_of s1)" shards other
    exits 1 'in use|another' kvsentinel -c "$T/s1.conf"
    stop_node s1
    grep -q 'info: stopped$' "$T/s1.log"
    echo 'password = secret' >>"$T/s1.conf"
    start_sentinel s1
    exits 1 NOAUTH /usr/bin/python3 "$KV_TOP/tests/lib/sentinel_request.py" "$(address_of s1)" dismiss "$(address_of s2)"
    exits 2 'name the configuration file' kvsentinel
}
