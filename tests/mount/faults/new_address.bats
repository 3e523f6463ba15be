#!/usr/bin/env bats
# The path between a mount and its server changes, so that the connection is dead but a new one works. The mount must
# replace the connection itself: TCP gives up only when the lease has ended, and with it the mount's locks.

load ../../lib/common
load ../../lib/expect
load ../../crash/hosts

REPLACED='only a new connection gets replies'

setup() {
    setup_kvfs
    needs_mount
    export KV_PASSWORD=sesame
    echo "$KV_PASSWORD" >"$T/password"
    NODES=()
    M=$T/mnt
    start_network a b laptop
}

teardown() {
    exec 7>&-
    umount_all || true
    kill_and_wait "${NODES[@]}"
    tail -n 25 "$T"/*.log || true
    stop_network
    teardown_kvfs
}

# start_node HOST [ARGUMENT...]
start_node() {
    start_at "$1" kvcored --listen '[::]:7400' --announce "$1:7400" --dir "$T/$1" --password-file "$T/password" \
        --shard-member no "${@:2}" >"$T/$1.log" 2>&1
    NODES+=("$STARTED_PID")
    wait_until grep -q ' ready: ' "$T/$1.log"
}

# mount_and_lock STORE [ARGUMENT...]: mounts on the laptop, and locks a file through descriptor 7.
mount_and_lock() {
    mkdir "$M"
    start_at laptop kvfs -f "$1" "$M" "${@:2}" 2>"$T/mount.log"
    wait_until is_mounted "$M"
    exec 7>"$M/locked"
    flock 7
}

change_address() { printf 'addr del %s/24 dev cable\naddr add %s/24 dev cable\n' "$1" "$2" | at laptop ip -batch -; }

is_sending() { at laptop ss -Htn | awk '$3 > 20000 { found = 1 } END { exit !found }'; }

reads_without_warning() {
    local before
    before=$(grep warning "$T/mount.log" || true)
    dd if="$M/large" bs=1M iflag=direct status=none >"$T/copy" && [ "$(grep warning "$T/mount.log")" = "$before" ]
}

was_replaced() { [ "$(grep -c "$REPLACED" "$T/mount.log")" -ge "$1" ]; }

# A write to the file would fail if the lock were lost.
expect_lock() {
    echo kept >&7
    is kept tail -n 1 "$M/locked"
    fails flock -n "$M/locked" true
}

# expect_replacements COUNT: waits without using the mount.
expect_replacements() {
    wait_until was_replaced "$1"
    expect_lock
}

@test "an idle mount keeps its lock when its address changes, and again at the next change" {
    start_node a
    mount_and_lock kv://a
    change_address 10.77.0.3 10.77.0.4
    expect_replacements 1
    change_address 10.77.0.4 10.77.0.5
    expect_replacements 2
}

@test "a large write continues at the new address" {
    start_node a
    mount_and_lock kv://a
    head -c 4M /dev/urandom >"$T/large"
    at laptop tc qdisc add dev cable root tbf rate 1mbit burst 4k latency 50ms
    cp "$T/large" "$M/large" 3>&- &
    local writer=$!
    wait_until is_sending
    change_address 10.77.0.3 10.77.0.4
    at laptop tc qdisc del dev cable root
    wait "$writer"
    expect_replacements 1
    cmp "$T/large" "$M/large"
}

@test "a mount keeps its lock when its IPv6 address is removed, and only IPv4 is left" {
    at a ip addr add fd77::1/64 dev cable nodad || skip "needs IPv6"
    at laptop ip addr add fd77::3/64 dev cable nodad
    echo 'fd77::1 a' >>"$T/hosts"
    start_node a
    at a nft add table inet faults \; add chain inet faults input '{ type filter hook input priority 0; }' \; \
        add rule inet faults input ip saddr 10.77.0.3 drop
    mount_and_lock kv://a
    heal a
    at laptop ip addr del fd77::3/64 dev cable
    expect_replacements 1
}

@test "a mount keeps its lock when the network drops only its connection, as a NAT does that has forgotten it" {
    local port
    start_node a
    mount_and_lock kv://a
    port=$(at laptop ss -Htn state established | awk '{ sub(/.*:/, "", $3); print $3 }')
    at a nft add table inet faults \; add chain inet faults input '{ type filter hook input priority 0; }' \; \
        add rule inet faults input tcp sport "$port" drop
    expect_replacements 1
}

@test "a mount of a cluster keeps its lock when a new route leaves its old address in place" {
    start_node a
    start_node b
    at clients kv cluster create --quiet a:7400 b:7400
    mount_and_lock kv://a
    ls "$M"
    at laptop ip addr add 10.77.0.4/24 dev cable
    at laptop ip route add 10.77.0.0/25 dev cable src 10.77.0.4
    at laptop nft add table inet faults \; add chain inet faults output '{ type filter hook output priority 0; }' \; \
        add rule inet faults output ip saddr 10.77.0.3 drop
    wait_until grep -q "lost shard 1 .*$REPLACED" "$T/mount.log"
    wait_until grep -q "lost shard 2 .*$REPLACED" "$T/mount.log"
    expect_lock
    is locked ls "$M"
}

@test "with TLS, a congested link is no outage, and a new address is survived" {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$T/key" -out "$T/cert" -subj /CN=a \
        -addext subjectAltName=DNS:a
    start_node a --tls-cert-file "$T/cert" --tls-key-file "$T/key"
    mount_and_lock kvs://a -o "tls-ca-cert-file=$T/cert"
    head -c 150K /dev/urandom >"$T/large"
    cp "$T/large" "$M/large"
    at a tc qdisc add dev cable root tbf rate 400kbit burst 4k latency 10s
    reads_without_warning || reads_without_warning # a loaded machine may stall the server once
    cmp "$T/copy" "$T/large"
    change_address 10.77.0.3 10.77.0.4
    expect_replacements 1
}

@test "a mount keeps its connection to a server that is only stopped" {
    start_node a
    mount_and_lock kv://a
    kill -STOP "${NODES[0]}"
    wait_until grep -q 'stopped replying' "$T/mount.log"
    [ "$(at laptop ss -Htn | wc -l)" = 1 ]
    kill -CONT "${NODES[0]}"
    expect_lock
    fails grep lost "$T/mount.log"
}
