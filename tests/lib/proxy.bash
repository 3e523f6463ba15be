# Proxies and a load balancer: `load ../lib/proxy`, after `load ../lib/shard`.
#
#     start_node a
#     start_proxy p "kv://$(address_of a)"
#     on p set key value
#
# Proxies and balancers have names, like nodes, and work with on, address_of, stop_node, kill_node and teardown_nodes.

# start_proxy NAME ARGUMENT...: starts a proxy and waits until it is ready. A restarted proxy keeps its port.
start_proxy() {
    local name=$1
    shift
    : >"$T/$name.out"
    "$KV_BIN/kvproxy" --listen "127.0.0.1:${NODE_PORT[$name]:-$(reserve_ports 127.0.0.1)}" "$@" \
        >"$T/$name.out" 2>>"$T/$name.log" </dev/null 3>&- &
    NODE_PID[$name]=$!
    wait_until node_ready_or_gone "$name" || return 1
    if ! node_is_ready "$name"; then
        echo "the proxy $name did not start:"
        cat "$T/$name.log"
        return 1
    fi
    NODE_PORT[$name]=$(sed -nE 's!.* kvs?://127\.0\.0\.1:([0-9]+).*!\1!p' "$T/$name.out")
    echo "127.0.0.1:${NODE_PORT[$name]}" >"$T/$name.address"
}

# hash_of NODE...: prints the kv+hash:// address that spreads keys over these nodes.
hash_of() {
    local name list=
    for name; do list+=,$(address_of "$name"); done
    echo "kv+hash://${list#,}"
}

# info_field NAME SECTION FIELD: prints one field of `kv info`.
info_field() { on "$1" --json info "$2" | jq -r ".$2.$3"; }

# info_field_is NAME SECTION FIELD VALUE
info_field_is() { [ "$(info_field "$1" "$2" "$3")" = "$4" ]; }

# start_balancer NAME FIRST SECOND: starts haproxy, which uses the proxy SECOND only while FIRST is down.
start_balancer() {
    local name=$1 haproxy
    haproxy=$(command -v haproxy) || skip "there is no haproxy: run scripts/install"
    cat >"$T/$name.cfg" <<CFG
listen kvfs
    bind fd@9
    mode tcp
    timeout connect 1s
    timeout client 1h
    timeout server 1h
    server first $(address_of "$2") check inter 50ms fall 1 rise 1
    server second $(address_of "$3") backup
CFG
    # haproxy cannot bind port 0, so it inherits a listening socket.
    /usr/bin/python3 -c 'import os, socket, sys
listener = socket.create_server(("127.0.0.1", 0))
os.dup2(listener.fileno(), 9)
print("127.0.0.1:%d" % listener.getsockname()[1], flush=True)
os.dup2(2, 1)
os.execv(sys.argv[1], sys.argv[1:])' "$haproxy" -db -n 100 -f "$T/$name.cfg" >"$T/$name.address" 2>"$T/$name.log" </dev/null 3>&- &
    NODE_PID[$name]=$!
    wait_until test -s "$T/$name.address"
    NODE_PORT[$name]=$(cut -d: -f2 "$T/$name.address")
}
