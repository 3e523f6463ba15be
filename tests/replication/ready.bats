#!/usr/bin/env bats
# `kv ready` and /readyz on nodes, sentinels, proxies and mounts (docs/reference/http.md, "Probes").

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy
load ../lib/http

HTTP=(--http 127.0.0.1:0)

setup() { setup_sentinels; }

teardown() { teardown_sentinels; }

ready() { is ready on "$1" ready --wait 60s && replies 200 '^ready$' "$(url_of "$1")/readyz"; }

# not_ready NAME PATTERN: succeeds if both ways of asking give this reason, while the process is alive.
not_ready() {
    exits 1 "^not ready: .*$2" on "$1" ready && replies 503 "^not ready: .*$2" "$(url_of "$1")/readyz" &&
        replies 200 '^ok$' "$(url_of "$1")/healthz"
}

@test "a replica that was never admitted replies to ping, but is not ready" {
    start_node b --replica-of "$(address_of s5)" "${HTTP[@]}"
    is PONG on b ping
    not_ready b 'has not been admitted'
    exits 1 '"ready": ?false' on b --json ready --wait 10ms
}

@test "kv ready needs a login but no permission, and tells no reply from not ready" {
    is_long
    echo secret >"$T/password"
    echo "alice $(openssl passwd -6 jobs) read=jobs" >"$T/users"
    exits 3 '' on s5 ready --wait 200ms
    KV_PASSWORD='jobs' kv -s "kv+unix://$T/s.sock" --user alice ready --wait 60s >"$T/waited" 3>&- &
    local waiter=$!
    start_server --password-file "$T/password" --users-file "$T/users"
    wait $waiter
    file_is "$T/waited" ready
    exits 4 'password' kv ready --wait 1h
}

@test "members are ready only while they have each other" {
    is_long
    use_product_timeouts
    start_node a --min-in-sync 2 "${HTTP[@]}"
    start_node b --replica-of "$(address_of a)" "${HTTP[@]}"
    wait_until ready b
    wait_until ready a
    kill -STOP "${NODE_PID[a]}"
    wait_until not_ready b 'has no primary'
    kill -CONT "${NODE_PID[a]}"
    wait_until ready b
    kill_node b
    wait_until not_ready a 'min-in-sync is 2, but only 1'
}

@test "a node whose log has failed is not ready" {
    is_long
    trap '' XFSZ
    start_node a "${HTTP[@]}"
    on a set key value
    prlimit --pid "${NODE_PID[a]}" --fsize=1:unlimited
    fails on a set key lost
    wait_until not_ready a 'the log cannot be written'
    prlimit --pid "${NODE_PID[a]}" --fsize=unlimited
    wait_until ready a
}

@test "a sentinel needs a majority, and a primary cut off from the others has no lease" {
    is_long
    start_node a "${HTTP[@]}"
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    for name in s1 s2 s3; do configure_sentinel $name; done
    echo 'http = 127.0.0.1:0' >>"$T/s1.conf"
    start_sentinel s1
    not_ready s1 'cannot use its registers'
    start_sentinel s2 s3
    wait_until shard_is_healthy 2 s1 s2 s3
    wait_until ready s1
    replies 200 '^kvfs_sentinel_' "$(url_of s1)/metrics"
    kill_node s2
    kill_node s3
    wait_until not_ready s1 'majority'
    kill_node b
    wait_until not_ready a 'has no lease'
}

@test "a sentinel without its etcd is not ready" {
    is_long
    printf '%s\n' "listen = {$(address_of s1)}" "sentinels = {$(address_of s1)}" "etcd = {$(address_of s5)}" >"$T/s1.conf"
    kvsentinel -c "$T/s1.conf" "${HTTP[@]}" >"$T/s1.out" 2>"$T/s1.log" 3>&- &
    NODE_PID[s1]=$!
    wait_until node_is_ready s1
    wait_until not_ready s1 'cannot use its registers.*etcd'
}

@test "a proxy and a mount are ready only while they have their store" {
    is_long
    start_node a
    start_proxy p "kv://$(address_of a)" "${HTTP[@]}"
    mount_kvfs "kv://$(address_of a)" "$T/mnt" -o http=127.0.0.1:0
    local mount
    mount=$(sed -n 's/^http: //p' "$T/mnt/.kvfs/config")/readyz
    wait_until ready p
    wait_until replies 200 '^ready$' "$mount"
    replies 200 '^kvfs_proxy_connected 1$' "$(url_of p)/metrics"
    kill -STOP "${NODE_PID[a]}"
    on p ready || true # starts the proxy's ping, so that both waits overlap
    wait_until replies 503 'stopped replying|not connected' "$mount"
    wait_until not_ready p 'stopped replying'
    kill -CONT "${NODE_PID[a]}"
    wait_until ready p
    kill_node a
    wait_until not_ready p 'not connected'
    wait_until replies 503 'not connected' "$mount"
    start_node a
    wait_until ready p
    wait_until replies 200 '^ready$' "$mount"
}
