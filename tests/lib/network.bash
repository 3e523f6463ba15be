# A private network with its own DNS server: `load ../lib/network`, after `load ../lib/shard`.
#
#     start_network                     # after setup_nodes; the programs under test now run inside it
#     dns_name a.test 127.0.0.2         # DNS never replies for any other name
#     start_node a
#     inside cat /etc/resolv.conf       # any other command
#     stop_network                      # before teardown_nodes returns
#
# The network has only loopback addresses, and all its ports are free. A lookup without a reply takes 30 s.

start_network() {
    local program create=(unshare --net --mount) enter='nsenter --net --mount'
    [ "$EUID" -eq 0 ] || create+=(--map-root-user) enter+=' --user --preserve-credentials'
    "${create[@]}" ip link set lo up 2>/dev/null || skip "no network namespace can be made here"
    echo '127.0.0.1 localhost' >"$T/hosts"
    echo 'hosts: files dns' >"$T/nsswitch.conf"
    printf '%s\n' 'nameserver 127.0.0.53' 'search .' 'options timeout:30 attempts:1' >"$T/resolv.conf"
    mkdir "$T/zone" "$T/network"
    # shellcheck disable=SC2016
    "${create[@]}" sh -ec 'ip link set lo up
        for file in hosts nsswitch.conf resolv.conf; do mount --bind "$1/$file" "/etc/$file"; done
        exec /usr/bin/python3 "$2" "$1/zone"' sh "$T" "$KV_TOP/tests/lib/dns_server.py" >"$T/dns.out" </dev/null 3>&- &
    NETWORK_PID=$!
    wait_until grep -qs ready "$T/dns.out"
    printf '#!/bin/sh\nexec %s --target %s --wd="$PWD" "$@"\n' "$enter" $NETWORK_PID >"$T/network/inside"
    for program in kv kvcored kvsentinel kvproxy kvfs; do
        printf '#!/bin/sh\nexec inside "%s" "$@"\n' "$KV_BIN/$program" >"$T/network/$program"
    done
    chmod +x "$T"/network/*
    KV_BIN=$T/network PATH=$T/network:$PATH
}

stop_network() {
    [ -n "${NETWORK_PID:-}" ] || return 0
    kill "$NETWORK_PID"
    wait "$NETWORK_PID" || true
}

# dns_name NAME ADDRESS [DELAY_S] adds a name. dns_drop NAME makes DNS stop replying for it.
dns_name() { echo "$2 ${3:-0}" >"$T/zone/.next" && mv "$T/zone/.next" "$T/zone/$1"; }

dns_drop() { rm "$T/zone/$1"; }

# dns_queries NAME prints the number of lookups so far. dns_was_queried NAME... succeeds if each name was looked up.
dns_queries() { grep -cxF "$1" "$T/dns.out" || true; }

dns_was_queried() {
    local name
    for name; do grep -qxF "$name" "$T/dns.out" || return 1; done
}
