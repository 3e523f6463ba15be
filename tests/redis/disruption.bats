#!/usr/bin/env bats
# Redis clients that leave with requests in flight, while the servers change roles or stop. Best run with SAN=address.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/cluster

setup() {
    is_long
    setup_nodes
    echo secret >"$T/password"
    echo "alice $(openssl passwd -6 hers) write=jobs" >"$T/users"
    export KV_PASSWORD=secret
    LOGINS=(--password-file "$T/password" --users-file "$T/users")
}

teardown() { teardown_nodes; }

disrupt() { timeout 300 /usr/bin/python3 -B "$BATS_TEST_DIRNAME/disruption.py" "$@"; }

@test "replies stay in order at the nodes and the proxy of a shard that fails over and stops" {
    start_node a "${LOGINS[@]}" --durability synced
    start_node b "${LOGINS[@]}" --replica-of "$(address_of a)"
    wait_until in_sync a b
    start_proxy p "${LOGINS[@]}" "kv://$(address_of a),$(address_of b)"
    disrupt "$(address_of a),$(address_of b),$(address_of p)" 'on a failover' \
        "echo \"bob \$(openssl passwd -6 his) read=/\" >>'$T/users'" "kill -TERM ${NODE_PID[p]}" \
        "kill -TERM ${NODE_PID[b]}" true
    end_node 0 p
    end_node 0 b
}

@test "replies stay in order at the nodes and the proxy of a cluster whose slots migrate" {
    start_cluster 2 0 "${LOGINS[@]}"
    start_proxy p "${LOGINS[@]}" "$KV_STORE"
    disrupt "$(address_of n1a),$(address_of p),$(address_of p)" 'kv cluster move --quiet --to 2 7000-8000' \
        'kv cluster move --quiet --to 1 15000-16000' true
}
