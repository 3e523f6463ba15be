# A cluster whose nodes are reached only through forwarded ports, as in containers. Node N listens on 127.0.1.N at the
# default ports; haproxy forwards 127.0.0.1:800N to the node, and 127.0.0.1:900N to its sentinel.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/network

setup() {
    is_long
    setup_nodes
    start_network
    local i
    HAPROXY=$(command -v haproxy) || skip "there is no haproxy: run scripts/install"
    printf '%s\n' defaults 'mode tcp' 'retries 0' timeout\ {connect\ 1s,client\ 1h,server\ 1h} >"$T/forwarder.cfg"
    for i in 1 2 3; do
        printf 'listen %s\nbind 127.0.0.1:%s\nserver container %s\n' \
            node$i 800$i 127.0.1.$i:7400 sentinel$i 900$i 127.0.1.$i:27400
    done >>"$T/forwarder.cfg"
    start_forwarder
    export KV_STORE=kv://127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003
}

teardown() {
    [ -n "${T:-}" ] || return 0
    stop_network
    teardown_nodes
}

start_forwarder() {
    inside "$HAPROXY" -db -n 500 -f "$T/forwarder.cfg" >"$T/forwarder.log" 2>&1 </dev/null 3>&- &
    NODE_PID[forwarder]=$!
    local port
    for port in $(sed -n 's/^bind .*://p' "$T/forwarder.cfg"); do # 0A is the listening state, see proc(5)
        wait_until grep -q "$(printf ':%04X 00000000:0000 0A' "$port")" "/proc/${NODE_PID[forwarder]}/net/tcp"
    done
}

# start_container NUMBER [ARGUMENT...]: starts the node nNUMBER.
start_container() {
    : >"$T/n$1.out"
    set_timeout_options
    kvcored --dir "$T/n$1" --listen "127.0.1.$1" --announce "127.0.0.1:800$1" "${TIMEOUT_OPTIONS[@]}" "${@:2}" \
        >"$T/n$1.out" 2>>"$T/n$1.log" </dev/null 3>&- &
    NODE_PID[n$1]=$! NODE_PORT[n$1]=800$1
    echo "127.0.0.1:800$1" >"$T/n$1.address"
    wait_until node_is_ready "n$1"
}

create_cluster() { kv cluster create --quiet 127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003; }

sentinels_are() { [ "$(kv cluster status --json | jq -r '[.sentinels[].address] | sort | join(" ")')" = "$*" ]; }

@test "sentinels with announced ports fail a shard over, also after their nodes have restarted" {
    is_long
    local i
    for i in 1 2 3; do start_container $i --announce-sentinel-port 900$i; done
    create_cluster
    sentinels_are 127.0.0.1:900{1,2,3}
    kv set key value
    for i in 2 3; do
        stop_node n$i
        start_container $i --announce-sentinel-port 900$i
        wait_until in_sync n1 n$i
    done
    kill_node n1
    is value kv -s kv+sentinel://127.0.0.1:9001,127.0.0.1:9002/cluster get key
}

@test "a sentinel keeps its ports when the settings change, until it is replaced" {
    is_long
    local i
    for i in 1 2 3; do start_container $i --announce-sentinel-port 900$i; done
    create_cluster
    stop_node n3
    start_container 3 --sentinel-port 5000 --announce-sentinel-port 9004
    grep 'stays at 127.0.0.1:9003' "$T/n3.log"
    wait_until kv cluster check
    stop_node n3
    rm -r "$T/n3/sentinel"
    sed 's/127.0.0.1:9003/127.0.0.1:9004/; s/127.0.1.3:27400/127.0.1.3:5000/' -i "$T/forwarder.cfg"
    stop_node forwarder
    start_forwarder
    start_container 3 --sentinel-port 5000 --announce-sentinel-port 9004
    wait_until kv sentinel remove 127.0.0.1:9003
    # The restart of the forwarder has cut all links, which may have caused a failover.
    has_rejoined() { in_sync n1 n2 n3 || in_sync n2 n1 n3; }
    wait_until has_rejoined
    kv cluster rebalance
    sentinels_are 127.0.0.1:900{1,2,4}
}

@test "a sentinel with an announced port does not fall back to another port when its port is in use" {
    is_long
    local i
    start_container 1 --listen 127.0.1.1:27400 --announce-sentinel-port 9001
    for i in 2 3; do start_container $i --announce-sentinel-port 900$i; done
    exits 4 'port 27400.*sentinel-port' kv cluster create 127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003
}
