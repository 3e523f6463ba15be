#!/usr/bin/env bats
# Clones, old disk images, file copies and empty disks, started as members of a shard.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/cluster

setup() { setup_sentinels; }

teardown() { teardown_sentinels; }

# image FROM TO: copies a data directory like a disk snapshot. It preserves the birth time of node.conf, which kvcored
# uses to detect a file copy.
image() {
    cp -a "$T/$1" "$T/$2"
    ln -f "$T/$1/node.conf" "$T/$2/node.conf"
}

restore() {
    rm -r "${T:?}/$2"
    mv "$T/$1" "$T/$2"
}

start_pair() {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
}

is_out_of_sync() { [ "$(member_field a b IN_SYNC)" = no ]; }

# Leaves both nodes stopped. Node a is the only member in sync, and is restored from an image that lacks the key
# `today`.
shut_down_with_old_image() {
    on a set key yesterday
    stop_node b
    wait_until is_out_of_sync
    stop_node a
    image a old
    start_node a
    start_node b
    wait_until in_sync a b
    on a set today value
    wait_until node_has b today value
    stop_node b
    wait_until is_out_of_sync
    stop_node a
    restore old a
}

is_refused_as_clone() {
    exits 1 "copy of the member that is running at $(address_of "$1")" timeout 20 kvcored --dir "$T/clone" --listen 127.0.0.1:0
}

@test "a clone of a primary or a replica exits without affecting the shard" {
    start_pair
    on a set key value
    for original in a b; do
        for copy in image 'cp -a'; do
            if [ "$copy" = image ]; then image $original clone; else cp -a "$T/$original" "$T/clone"; fi
            is_refused_as_clone $original
            is_refused_as_clone $original
            rm -r "$T/clone"
        done
    done
    image a clone
    NOTIFY_SOCKET=$T/none exits "$(sed -n 's/^RestartPreventExitStatus=//p' "$KV_TOP/scripts/systemd/kvcored.service")" \
        'copy of the member' timeout 20 kvcored --dir "$T/clone" --listen 127.0.0.1:0
    fails grep 'no longer in sync' "$T/a.log"
    on a failover
    is value on b get key
}

@test "a clone of a cluster node exits without affecting the cluster" {
    is_long
    start_cluster 3 1
    for original in n1a n2b; do
        image $original clone
        exits 1 'copy' timeout 20 kvcored --dir "$T/clone" --listen 127.0.0.1:0
        rm -r "$T/clone"
    done
    wait_until cluster_check_passes
}

@test "a file copy at another address serves no client unless it is started with --restored" {
    start_pair
    on a set key value
    wait_until node_has b key value
    stop_node b
    cp -a "$T/b" "$T/copy"
    start_node copy
    wait_until grep -q 'replaces it only at that address' "$T/copy.log"
    fails on copy --timeout 200ms --replica get key
    exits 4 'is a copy' on copy replicaof none
    exits 4 'is a copy' on copy promote --force
    stop_node copy
    start_node copy --restored=yes
    on copy set key other
    is value on a get key
}

@test "members whose directories are moved with cp -a remain the same shard" {
    is_long
    start_pair
    on a set key value
    before=$(on a replicas --json | jq -c '[.[].node]')
    for name in b a; do
        stop_node $name
        cp -a "$T/$name" "$T/moved"
        restore moved $name
    done
    start_node a
    start_node b --replica-of "$(address_of a)"
    is value on b get key
    wait_until in_sync a b
    [ "$(on a replicas --json | jq -c '[.[].node]')" = "$before" ]
}

@test "under sentinels, an old image that starts first waits for the newer member and becomes its replica" {
    is_long
    start_pair
    start_sentinels
    wait_until shard_is_healthy 2 s1 s2 s3
    shut_down_with_old_image
    start_node a
    wait_until grep -q 'outdated copy' "$T/a.log"
    exits 3 'outdated' on a --timeout 2 get key
    start_node b
    wait_until in_sync b a
    is value kv -s "$SENTINEL_STORE" get today
}

@test "an old image of an in-sync replica is not elected" {
    is_long
    use_product_timeouts
    start_pair
    start_sentinels
    wait_until shard_is_healthy 2 s1 s2 s3
    stop_node b
    wait_until is_out_of_sync
    image b old
    start_node b
    wait_until in_sync a b
    on a set today value
    kill -STOP "${NODE_PID[a]}" "${NODE_PID[b]}"
    kill_node a
    kill_node b
    restore old b
    start_node b
    wait_until grep -q 'outdated copy' "$T/b.log"
    fails kv -s "$SENTINEL_STORE" --timeout 2 ping
    start_node a
    is value kv -s "$SENTINEL_STORE" get today
}

@test "without sentinels, an old image steps down for the newer member" {
    is_long
    start_pair
    shut_down_with_old_image
    start_node a
    wait_until is_primary a
    stop_node a
    start_node a
    wait_until is_primary a
    start_node b
    wait_until in_sync b a
    is value on a get today
}

# diverge [COMMAND...]: gives each node an acknowledged key that the other lacks. COMMAND runs before they reconnect.
# Their epochs decide which node remains the primary.
diverge() {
    start_pair
    shut_down_with_old_image
    start_node a
    on a set fork value
    "$@"
    start_node b
    wait_until grep -q 'has committed records that the primary lacks' "$T/a.log" "$T/b.log"
    PRIMARY=a PRIMARY_KEY=fork REPLICA=b REPLICA_KEY=today
    is_primary a || PRIMARY=b PRIMARY_KEY=today REPLICA=a REPLICA_KEY=fork
    is value on $PRIMARY get $PRIMARY_KEY
}

@test "a replica keeps committed records that the primary lacks, and can be promoted" {
    is_long
    diverge
    stop_node $PRIMARY
    on $REPLICA promote --force
    is value on $REPLICA get $REPLICA_KEY
    start_node $PRIMARY
    wait_until in_sync $REPLICA $PRIMARY
    kv check "$T/$PRIMARY"/cut-*.aof | grep $PRIMARY_KEY
}

replace_log_by_snapshots() {
    for _ in 1 2 3; do
        stop_node a
        start_node a --keep-history 0
        on a set fork value
        on a snapshot --wait
    done
}

@test "a replica keeps committed records when the primary could only send it a full sync" {
    is_long
    diverge replace_log_by_snapshots
    stop_node $PRIMARY
    on $REPLICA promote --force
    is value on $REPLICA get $REPLICA_KEY
}

@test "a clone waits for a stalled original" {
    is_long
    start_pair
    image a clone
    kill -STOP "${NODE_PID[a]}"
    start_node clone
    sleep 1 # the stall
    kill -CONT "${NODE_PID[a]}"
    wait_until grep -q 'copy of the member that is running' "$T/clone.log"
    on a set key value
}

@test "a replica's old image is not promoted without --force" {
    is_long
    start_node a --min-in-sync 2
    for name in b c; do start_node $name --min-in-sync 2 --replica-of "$(address_of a)"; done
    wait_until in_sync a b c
    stop_node b
    wait_until is_out_of_sync
    image b old
    start_node b --min-in-sync 2
    wait_until in_sync a b c
    on a set key value
    for name in c a b; do kill_node $name; done
    restore old b
    for name in c b; do start_node $name --min-in-sync 2; done
    wait_until grep -q 'outdated copy' "$T/b.log"
    fails on b promote
}

@test "two wiped members do not serve as a second shard" {
    is_long
    start_pair
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a b c
    kill -STOP "${NODE_PID[a]}" # so that it contacts the wiped members only after they have paired up
    for name in b c; do
        kill_node $name
        rm -r "${T:?}/$name"
    done
    start_node b
    start_node c --replica-of "$(address_of b)"
    wait_until in_sync b c
    kill -CONT "${NODE_PID[a]}"
    wait_until exits 4 'started without data' on b get key
}

@test "a replica whose last record differs from the primary's is kept out until replicaof --force" {
    is_long
    start_pair
    on a set key value
    wait_until node_has b key value
    stop_node b
    wait_until is_out_of_sync
    python3 "$BATS_TEST_DIRNAME/change_last_record.py" "$T/b"
    start_node b
    wait_until grep -q "does not follow: the replica has committed records that the primary lacks" "$T/b.log"
    is_out_of_sync
    on b replicaof --force "$(address_of a)"
    wait_until in_sync a b
    grep -q "differ from the primary's; a full sync replaces it" "$T/b.log"
    is value on b --replica get key
}

@test "a replica discards committed records with replicaof --force" {
    is_long
    diverge
    on $REPLICA replicaof --force "$(address_of $PRIMARY)"
    wait_until in_sync $PRIMARY $REPLICA
    wait_until node_has $REPLICA $PRIMARY_KEY value
    kv check "$T/$REPLICA"/cut-*.aof | grep $REPLICA_KEY
}

@test "a wiped member that the primary has contacted does not bootstrap a second shard with another node" {
    is_long
    start_pair
    kill_node b
    rm -r "$T/b"
    start_node b
    wait_until grep -q 'started without data' "$T/b.log"
    start_node c --replica-of "$(address_of b)"
    wait_until grep -q 'started without data' "$T/c.log"
    on b replicaof "$(address_of a)"
    wait_until in_sync a b c
}

@test "a wiped member serves no keys while its shard contacts it, and can rejoin or leave" {
    is_long
    start_pair
    on a set key value
    for command in none "$(address_of a)"; do
        kill_node b
        rm -r "$T/b"
        start_node b
        wait_until exits 4 'started without data' on b get key
        stop_node b
        start_node b
        exits 4 'started without data' on b set --nx key other
        on b replicaof "$command"
        [ "$command" != none ] || on b set key other
    done
    wait_until in_sync a b
    is value on a get key
}

@test "a clone of a sentinel is reported, and does not replace a lost sentinel's vote" {
    is_long
    start_monitored_shard
    kill_node s3
    rm -r "$T/s3"
    kill -STOP "${NODE_PID[s1]}"
    for name in s3 s4; do cp -a "$T/s1" "$T/$name"; done
    kill -CONT "${NODE_PID[s1]}"
    configure_sentinel s4
    start_sentinel s4
    wait_until sentinel_reports s2 advice "sentinel at $(address_of s4) is a clone of $(address_of s1)"
    start_sentinel s3
    wait_until sentinel_reports s2 advice "$(address_of s3) .*this sentinel is a clone of $(address_of s1)"
    wait_until sentinel_reports s2 advice '2 of 3 sentinels are available'
    kill_node a
    kv -s "$SENTINEL_STORE" set key value
}

@test "a clone of a sentinel gives no client an address of the original" {
    is_long
    start_monitored_shard
    on a set key original
    kill -STOP "${NODE_PID[s1]}"
    cp -a "$T/s1" "$T/s4"
    kill -CONT "${NODE_PID[s1]}"
    configure_sentinel s4
    start_sentinel s4
    url=kv+sentinel://$(address_of s4)
    fails kv -s "$url/cache" --timeout 1 set key clone
    wait_until exits 3 'is a clone' kv -s "$url/cache" --timeout 1 set key clone
    for command in check status; do exits 4 'is a clone' kv -s "$url/cache" sentinel $command; done
    exec {redis}<>"/dev/tcp/$SENTINEL_HOST/${NODE_PORT[s4]}"
    printf '%s\r\n' 'SENTINEL get-master-addr-by-name cache' 'SENTINEL masters' >&"$redis"
    [ "$(head -n 2 <&"$redis" | tr -d '\r\n')" = '*-1*0' ]
    is original kv -s "$url,$SENTINELS/cache" get key
}

@test "a clone of a replica sends no client to the primary while it waits for the original" {
    is_long
    start_pair
    on a set key original
    kill -STOP "${NODE_PID[b]}"
    cp -a "$T/b" "$T/clone"
    start_node clone
    fails on clone --timeout 2 set key clone
    is original on a get key
    addresses=$(addresses_from clone key)
    [ -z "$addresses" ]
}

# addresses_from NODE KEY: prints the node's replies that would lead a client to another node.
addresses_from() {
    PYTHONPATH=$KV_TOP/tests/lib /usr/bin/python3 -B - "$(address_of "$1")" "$2" <<'PYTHON'
import socket, sys
from raw_client import RawClient
address, key = sys.argv[1:]
client = RawClient(f"kv://{address}")
replies = [client.try_call(*call) for call in (["map"], ["slots"], ["get", key])]
members = client.call("hello", {"replica": True}).get("members")
assert members != "", "clients would take this member for a standalone node"
if members != address:
    replies.append(members)
with socket.create_connection(tuple(address.split(":")), 20) as redis:
    redis.sendall(f"CLUSTER SLOTS\r\nCLUSTER SHARDS\r\nCLUSTER NODES\r\nGET {key}\r\nQUIT\r\n".encode())
    replies += redis.makefile("rb")
for reply in replies:
    if "127." in str(reply) and "is a copy" not in str(reply):
        print(reply)
PYTHON
}

clone_has_loaded() { on clone --timeout 1 info persistence | grep -E 'node\W+0*[1-9a-f]'; }

@test "a cluster's node whose listed address is unresponsive prints its ready line only after LOADING" {
    is_long
    start_cluster 3
    kill -STOP "${NODE_PID[n2a]}"
    image n2a clone
    start_node clone
    on clone info persistence | grep -E 'loading\W+0'
    kill_node n2a
}

@test "a clone of a cluster's node gives out no address while it waits for the original" {
    is_long
    start_cluster 3
    start_node b --replica-of "$(address_of n3a)"
    wait_until in_sync n3a b
    key=$(key_of 1)
    NODE_PORT[clone]=$(reserve_ports 127.0.0.1)
    echo "127.0.0.1:${NODE_PORT[clone]}" >"$T/clone.address"
    for original in n2a n3a; do
        [ -n "$(addresses_from $original "$key")" ]
        kill -STOP "${NODE_PID[$original]}"
        image $original clone
        started=$SECONDS status=0
        launch_node clone
        wait_until clone_has_loaded || { kill -CONT "${NODE_PID[$original]}" && false; }
        addresses=$(addresses_from clone "$key") || status=$?
        kill_node clone
        kill -CONT "${NODE_PID[$original]}"
        ((SECONDS - started < 4)) || skip "the machine is too slow: the clone waits for only 4 s"
        [ "$status" = 0 ]
        [ -z "$addresses" ]
        rm -r "$T/clone"
    done
}

@test "a clone of a cluster's node without replicas exits, and does not announce itself" {
    is_long
    start_cluster 2
    image n2a clone
    exits 1 "node that is running at $(address_of n2a)" \
        timeout 20 kvcored --dir "$T/clone" --listen 127.0.0.1:0 --announce "$(address_of s5)"
    [ "$(primary_of 2)" = n2a ]
}

@test "an old image of a cluster's node without replicas does not replace the stopped original" {
    is_long
    start_cluster 4
    key=$(key_of 4)
    kv set "$key" old
    image n4a clone
    kv set "$key" new
    stop_node n4a
    start_node clone
    wait_until grep -q "kv cluster add $(address_of clone)" "$T/clone.log"
    fails on n1a --timeout 1 get "$key"
    start_node n4a
    wait_until is new on n1a get "$key"
}

# map_has NODE MEMBER COUNT: succeeds if NODE's slot map, which lags behind the membership, lists MEMBER COUNT times.
map_has() {
    PYTHONPATH=$KV_TOP/tests/lib /usr/bin/python3 -B - "$(address_of "$1")" "$(address_of "$2")" "$3" <<'PYTHON'
import sys
from raw_client import RawClient
sys.exit(str(RawClient(f"kv://{sys.argv[1]}").call("map")).count(sys.argv[2]) != int(sys.argv[3]))
PYTHON
}

@test "a copy of a cluster's node that has lost its last replica needs --restored" {
    is_long
    start_cluster 3
    key=$(key_of 3)
    kv set "$key" value
    start_node b --replica-of "$(address_of n3a)"
    wait_until in_sync n3a b
    wait_until map_has n3a b 1
    stop_node b
    wait_until on n3a forget "$(address_of b)"
    wait_until map_has n3a b 0
    wait_until cluster_check_passes
    stop_node n3a
    move_to_new_disk n3a
    for _ in 1 2; do exits 1 'with --restored=yes' timeout 10 kvcored --dir "$T/n3a" --listen "$(address_of n3a)"; done
    start_node n3a --restored=yes
    wait_until is value kv get "$key"
}

move_to_new_disk() {
    cp -a "$T/$1" "$T/moved"
    restore moved "$1"
}

@test "a cluster's replica moves to a new disk, and its sentinel does not vote until it is replaced" {
    is_long
    start_cluster 1 3
    kv set key value
    for name in n1b n1c n1d; do [ ! -e "$T/$name/sentinel/duty" ] || moved=$name; done
    stop_node "$moved"
    move_to_new_disk "$moved"
    for _ in 1 2; do
        exits 1 'replaces that node only at its address' timeout 20 kvcored --dir "$T/$moved" --listen 127.0.0.1:0
    done
    : >"$T/$moved.log"
    start_node "$moved"
    wait_until in_sync n1a "$moved"
    wait_until node_has "$moved" key value
    grep 'may lack votes' "$T/$moved.log"
    fails grep 'sentinel listens' "$T/$moved.log"
    wait_until cluster_check_reports "rm '$T/$moved/sentinel/copied'"
    kv cluster rebalance
    [ ! -e "$T/$moved/sentinel/copied" ]
    wait_until has_three_sentinels
}

cluster_check_reports() { ! cluster_check_passes && grep -F "$1" "$T/check.out"; }

has_three_sentinels() { [ "$(kv sentinel status --json | jq -c '[.sentinels[].state] | sort')" = '["this","up","up"]' ]; }

@test "the sentinel of a moved replica is replaced even if no node is spare" {
    is_long
    start_cluster 1 2
    stop_node n1b
    move_to_new_disk n1b
    start_node n1b
    wait_until in_sync n1a n1b
    kv cluster rebalance
    wait_until has_three_sentinels
}

@test "a configured sentinel starts after a move to a new disk, and warns if its votes were copied" {
    is_long
    start_node a
    for dir in '' "$T/b/votes" "$T/b-votes"; do
        printf '%s\n' "listen = {$(address_of s1)}" "sentinels = {$(address_of s1)}" "${dir:+dir = \"$dir\"}" >"$T/s1.conf"
        start_node b --replica-of "$(address_of a)" --sentinel "$T/s1.conf"
        wait_until in_sync a b
        wait_until sentinels_are_healthy s1
        stop_node b
        move_to_new_disk b
        : >"$T/b.log"
        start_node b --sentinel "$T/s1.conf"
        wait_until on b ready
        if [ "$dir" != "$T/b-votes" ]; then
            grep "may lack votes.*remove '${dir:-$T/b/sentinel}'" "$T/b.log"
        else
            fails grep 'may lack votes' "$T/b.log"
        fi
        wait_until sentinels_are_healthy s1
        stop_node b
    done
}

@test "all nodes of a cluster move to new disks together" {
    is_long
    start_cluster 2 1
    kv set key value
    for name in n{1,2}{b,a}; do stop_node $name; done
    for name in n{1,2}{b,a}; do
        move_to_new_disk $name
        start_node $name
    done
    rm "$T"/n*/sentinel/copied
    wait_until cluster_check_passes
    is value kv get key
    wait_until has_three_sentinels
}
