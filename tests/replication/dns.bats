# Name lookups must not delay anything else. A lookup without a reply takes 30 s here, so any code that waits for one
# exceeds the 10 s limits in these tests, including the limit of stop_node.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/network

setup() {
    setup_nodes
    start_network
}

teardown() {
    local status=0
    stop_network
    teardown_nodes || status=1
    return $status
}

LOST=lost1.test,lost2.test,lost3.test,lost4.test,lost5.test

in_sync_count() { [ "$(on a replicas | grep -c ' yes ')" = "$1" ]; }

# run_sentinel NAME LINE...: starts a kvsentinel with these settings.
run_sentinel() {
    printf '%s\n' "dir = \"$T/$1\"" "${@:2}" >"$T/$1.conf"
    : >"$T/$1.out"
    kvsentinel -c "$T/$1.conf" >"$T/$1.out" 2>>"$T/$1.log" </dev/null 3>&- &
    NODE_PID[$1]=$!
    NODE_PORT[$1]=0
    wait_until node_is_ready "$1"
}

@test "kv uses the name that resolves, and exits without waiting for the others" {
    dns_name a.test 127.0.0.1
    start_node a
    timeout 10 kv -s "kv://$LOST,a.test:${NODE_PORT[a]}" set key value
    wait_until dns_was_queried lost1.test lost5.test
    is value on a get key
}

@test "the timeout of kv and of kv bench includes the lookup" {
    exits 3 'lost1.test' timeout 10 kv --timeout 0.2 -s kv://lost1.test get key
    exits 3 'lost2.test: no reply from the name service' timeout 10 kv --timeout 0.2 -s kv://lost2.test bench
}

@test "a mount and a proxy work and stop while lookups are in flight" {
    is_long
    needs_mount
    dns_name a.test 127.0.0.1
    start_node a
    start_proxy p "kv://$LOST,a.test:${NODE_PORT[a]}"
    on p set key value
    mkdir "$T/mnt"
    timeout 10 kvfs "kv://$LOST,a.test:${NODE_PORT[a]}" "$T/mnt" 3>&-
    local daemon
    daemon=$(daemon_of "$T/mnt")
    is value inside cat "$T/mnt/key"
    inside fusermount3 -u "$T/mnt"
    WAIT_S=10 wait_until process_ended "$daemon"
    stop_node p
}

@test "a node that waits for its primary's name looks it up once, and stops without delay" {
    is_long
    start_node b --replica-of lost1.test --announce 127.0.0.1:7400
    wait_until grep -q 'name service' "$T/b.log"
    [ "$(dns_queries lost1.test)" = 1 ]
    stop_node b
}

@test "a lookup that takes longer than a connection attempt still succeeds" {
    is_long
    dns_name a.test 127.0.0.1 3.1
    start_node a
    NODE_PORT[b]=7400
    start_node b --replica-of "a.test:${NODE_PORT[a]}" --announce 127.0.0.1:7400
    wait_until in_sync a b
}

@test "sentinels fail a shard over while DNS does not reply for two of them" {
    is_long
    local i nodes
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    nodes="monitor cache { nodes = {$(address_of a)} }"
    local list='sentinels = {s1.test, s2.test, s3.test, s4.test, s5.test}'
    for i in 1 2 3 4 5; do dns_name s$i.test 127.0.1.$i; done
    for i in 1 2 3 4 5; do run_sentinel s$i "listen = 127.0.1.$i" "$list" "$nodes"; done
    wait_until grep -q 'watch this shard' "$T/b.log"
    for i in 4 5; do
        dns_drop s$i.test
        kill_node s$i
    done
    for i in 1 2 3; do
        stop_node s$i
        run_sentinel s$i "listen = 127.0.1.$i" "$list" "$nodes"
    done
    kill_node a
    kv --timeout 10 -s kv+sentinel://s4.test,s5.test,s1.test/cache set key value
    is_primary b
    for i in 1 2 3; do stop_node s$i; done
}

@test "a sentinel has at most one lookup in flight per etcd name, and keeps its connection when DNS fails" {
    is_long
    command -v etcd >/dev/null || skip "there is no etcd: run scripts/install"
    inside etcd --data-dir "$T/etcd" >"$T/etcd.log" 2>&1 </dev/null 3>&- &
    NODE_PID[etcd]=$!
    dns_name etcd.test 127.0.0.1 3
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    run_sentinel s 'etcd = {lost1.test, etcd.test, lost2.test}' 'sentinels = {127.0.0.1}' \
        "monitor cache { nodes = {$(address_of a)} }"
    wait_until grep -q 'watch this shard' "$T/b.log"
    dns_drop etcd.test
    kill_node a
    kv --timeout 10 -s kv+sentinel://127.0.0.1/cache set key value
    [ "$(dns_queries lost1.test)" = 1 ]
    stop_node s
}

@test "all addresses of a name are tried in parallel" {
    is_long
    printf '127.0.0.%s both.test\n' 1 2 >>"$T/hosts"
    inside nft 'add table ip t; add chain ip t c { type filter hook input priority 0; }
        add rule ip t c ip daddr 127.0.0.1 tcp dport 7400 drop'
    start_node a --listen 127.0.0.2:7400
    kv --timeout 5 -s kv://both.test bench -n 10 -c 2
}

@test "a client keeps its connection to a paused primary whose name no longer resolves" {
    is_long
    dns_name a.test 127.0.0.1
    NODE_PORT[a]=7400
    start_node a --announce a.test:7400
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync_count 2
    run_sentinel s 'sentinels = {127.0.0.1}' "monitor cache { nodes = {a.test}  down-after = 60s }"
    wait_until grep -q 'watch this shard' "$T/b.log"
    start_proxy p kv+sentinel://127.0.0.1/cache
    on p set key value
    dns_drop a.test
    kill -STOP "${NODE_PID[a]}"
    exits 3 '' on p --timeout 4 get key # longer than a connection attempt, which includes the lookup
    kill -CONT "${NODE_PID[a]}"
    is value on p --timeout 10 get key
}

@test "a node starts a cluster's sentinel without looking up the name that it listens on" {
    is_long
    export KV_PASSWORD=secret
    echo secret >"$T/password"
    dns_name a.test 127.0.0.2
    start_node a --listen a.test:7400 --password-file "$T/password"
    dns_drop a.test
    timeout 10 kv cluster create --quiet 127.0.0.2:7400
    [ "$(dns_queries a.test)" = 1 ]
}

@test "a cluster fails a shard over, also through a proxy, when the primary and its DNS name both disappear" {
    is_long
    local i
    for i in 1 2 3 4; do
        dns_name n$i.test 127.0.0.1
        NODE_PORT[n$i]=740$i
        start_node n$i --announce n$i.test:740$i
    done
    kv cluster create --quiet --empty n1.test:7401,n2.test:7402 n3.test:7403,n4.test:7404
    start_proxy p kv://n1.test:7401,n3.test:7403
    on p set key value
    dns_drop n1.test
    kill_node n1
    is value on p --timeout 10 get key
    timeout 10 kv -s kv://n1.test:7401,n3.test:7403 set key other
    for i in p n4 n3 n2; do stop_node $i; done
}

@test "the client of a single node uses no old address while DNS does not reply" {
    is_long
    dns_name a.test 127.0.0.1
    NODE_PORT[a]=7401
    start_node a
    start_proxy p kv://a.test:7401
    on p set key value
    dns_drop a.test
    kill_node a
    start_node a
    fails on p --timeout 2 get key
    stop_node p
}

@test "members, sentinels and a proxy that was given one name follow a failover while DNS does not reply" {
    is_long
    local i
    for i in 1 2 3; do
        dns_name n$i.test 127.0.0.1
        NODE_PORT[n$i]=740$i
        start_node n$i --announce n$i.test:740$i
    done
    kv cluster create --quiet --empty n1.test:7401,n2.test:7402,n3.test:7403
    start_proxy p kv://n1.test:7401
    on p set key value
    has_no_lookup() { fails grep -qsx resolver "/proc/${NODE_PID[$1]}"/task/*/comm; }
    for i in p n2 n3; do wait_until has_no_lookup $i; done
    for i in 1 2 3; do dns_drop n$i.test; done
    kill_node n1
    on p --timeout 10 set key other
    for i in p n3 n2; do stop_node $i; done
}
