#!/usr/bin/env bats
# kv config on shards, clusters, sentinels and proxies, and the manual's steps to change the password.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy
load ../lib/cluster

setup() { setup_sentinels; }

teardown() {
    touch "$T/stop"
    teardown_sentinels
}

@test "set reaches every member, unless --node is given or one of them rejects the value" {
    is_long
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    start_node sub --replica-of "$(address_of a)" --sub-replica yes
    exits 0 'Set on 2 of 2 members' on b config set maxmemory 32mb
    info_field_is a memory max_bytes $((32 << 20))
    info_field_is b memory max_bytes $((32 << 20))
    exits 0 '^all +maxmemory +live +32mb +temporary$' on a config get maxmemory
    exits 0 ' only,' on b config --node set maxmemory 48mb
    exits 0 "^$(address_of b) +maxmemory +live +48mb +temporary$" on a config get maxmemory
    grep -qE "^$(address_of a) +maxmemory +live +32mb +temporary$" "$T/last.out"
    wait_until on sub replicas
    exits 0 ' only,' on sub config set maxmemory 16mb
    exits 4 'nothing has changed' on a config set maxmemory 64mb min-in-sync 99
    info_field_is a memory max_bytes $((32 << 20))
}

@test "min-in-sync can be raised, and lowered while a member is down" {
    is_long
    use_product_timeouts
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a config set min-in-sync 2
    on a set key one
    kill_node b
    rejects() { on a --timeout 500ms set other value 2>&1 | grep -q 'min-in-sync requires (2)'; }
    wait_until rejects
    exits 3 'Set on 1 of 2 members' on a config set min-in-sync 1
    grep -q 'may now differ' "$T/last.out"
    wait_until on a set key two
}

@test "set names a sub-replica that it leaves out" {
    is_long
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    start_node c --replica-of "$(address_of b)" --sub-replica=yes
    wait_until exits 0 "sub-replica $(address_of c) .* unchanged" on a config set maxmemory 32mb
}

@test "a lower maxmemory reaches all shards, and replicas apply their primary's evictions" {
    is_long
    start_cluster 2 1 --maxmemory-policy allkeys-lru
    head -c 500000 /dev/zero >"$T/value"
    local i name
    for i in {1..60}; do kv set "key$i" <"$T/value" >/dev/null; done
    exits 0 'Set on 4 of 4 members' kv -s "$(cluster_by_sentinels)" config set maxmemory 5mb
    fits() { [ "$(on "$1" --json info --node memory | jq .memory.used_bytes)" -le $((5 << 20)) ]; }
    for name in n1a n1b n2a n2b; do wait_until fits $name; done
    [ "$(kv ls | wc -l)" -ge 14 ]
}

@test "a proxy changes its own settings, and only for an administrator" {
    is_long
    echo sesame >"$T/password"
    echo secret | kv passwd -f "$T/users" viewer monitor
    export KV_PASSWORD=sesame
    start_node a --password-file "$T/password" --users-file "$T/users"
    start_proxy p --password-file "$T/password" --users-file "$T/users" "kv://:sesame@$(address_of a)"
    exits 0 "^store +restart +kv://$(address_of a)$" on p config get
    fails grep -E 'sesame|not shown' "$T/last.out"
    on p config set max-connections 77
    info_field_is p clients connections_max 77
    fails on a config get timeout
    local name
    for name in a p; do
        KV_PASSWORD=secret exits 0 log-level on $name --user viewer config get
        KV_PASSWORD=secret exits 4 EACCES on $name --user viewer config set log-level debug
    done
}

@test "a reload does not give a proxy the password of another store" {
    is_long
    echo sesame >"$T/password"
    export KV_PASSWORD=sesame
    start_node a --password-file "$T/password"
    echo "store = \"kv://:sesame@$(address_of a)\"" >"$T/conf"
    start_proxy p --config "$T/conf" --password-file "$T/password"
    echo "store = \"kv+unix://$T/other.sock\"  store-password-file = \"$T/other\"" >"$T/conf"
    echo other >"$T/other"
    exits 4 'store and its password have both changed' on p config reload
    stop_node a
    start_node a --password-file "$T/password"
    wait_until on p set key value
}

# step NUMBER: runs the commands of that step in the manual, with the test's directory and addresses.
step() {
    awk -v step="$1." '/^## / { inside = $0 == "## Changing the password" } /^[0-9]\. / { wanted = $1 == step }
        inside && wanted && /^       [a-z]/' "$KV_TOP/docs/advanced/tls.md" |
        sed "s|/etc/kvfs|$T/etc|g; s|kv://node1|kv://$(address_of a)|; s|kv://sentinel1:27400|kv://$(address_of s1)|
             s|kv://proxy1:7500|kv://$(address_of p)|" >"$T/step"
    [ -s "$T/step" ] && bash -ex "$T/step"
}

# write_until_stopped MOUNT: appends numbers to a file there, and stores the last one in $T/MOUNT.last. Stops at an error.
write_until_stopped() {
    local i=0
    until [ -e "$T/stop" ]; do echo $((++i)) >>"$T/$1/log.$1" || return; done
    echo $i >"$T/$1.last"
}

has_grown() { [ "$(wc -l <"$T/$1/log.$1")" -gt "$2" ]; }

@test "the manual's steps change the password under load, and a failover follows" {
    is_long
    mkdir "$T/etc"
    echo the-old-password >"$T/etc/password"
    local name writers=()
    for name in kvcored kvproxy; do echo "password-file = \"$T/etc/password\"" >"$T/etc/$name.conf"; done
    export KV_PASSWORD=the-old-password
    start_node a -c "$T/etc/kvcored.conf"
    for name in b c; do start_node $name -c "$T/etc/kvcored.conf" --replica-of "$(address_of a)"; done
    for name in s1 s2 s3; do
        configure_sentinel $name
        echo "password-file = \"$T/etc/password\"" >>"$T/$name.conf"
    done
    start_sentinel s1 s2 s3
    wait_until in_sync a b c
    is_healthy() { [ "$(on "$1" --json info sentinel_shard | jq '.sentinel_shard | .["cache.in_sync"] // .cache.in_sync')" = 3 ]; }
    for name in s1 s2 s3; do wait_until is_healthy $name; done
    wait_until kv -s "$SENTINEL_STORE" set key value
    start_proxy p -c "$T/etc/kvproxy.conf" "$SENTINEL_STORE"
    unset KV_PASSWORD
    mount_kvfs "$SENTINEL_STORE" "$T/direct" -o "password-file=$T/etc/password"
    mount_kvfs "kv://$(address_of p)" "$T/proxied" -o "password-file=$T/etc/password"
    for name in direct proxied; do
        write_until_stopped $name 3>&- &
        writers+=($!)
    done

    step 1
    for name in "$T"/etc/kv{cored,proxy}.conf "$T"/s[123].conf; do
        echo "second-password-file = \"$T/etc/password.second\"" >>"$name"
    done
    step 2
    step 3
    sed -i /second-password-file/d "$T"/etc/*.conf "$T"/s[123].conf
    step 4

    for name in a b c s1 s2 s3 p; do KV_PASSWORD=the-old-password exits 4 'password is wrong' on $name ping; done
    KV_PASSWORD=$(cat "$T/etc/password")
    export KV_PASSWORD
    # The other sentinels must open new connections to elect a primary, as must the replicas, the proxy and the mounts.
    stop_node s2
    start_sentinel s2
    wait_until is_healthy s2
    kill_node a
    wait_until kv -s "$SENTINEL_STORE" set key again
    has_new_primary() { in_sync b c || in_sync c b; }
    wait_until has_new_primary
    for name in direct proxied; do wait_until has_grown $name "$(wc -l <"$T/$name/log.$name")"; done
    touch "$T/stop"
    for name in "${writers[@]}"; do wait "$name"; done
    for name in direct proxied; do seq "$(cat "$T/$name.last")" | cmp - "$T/direct/log.$name"; done
}

@test "a sentinel inside a node follows the node's passwords" {
    is_long
    echo old >"$T/password"
    export KV_PASSWORD=old
    start_cluster 1 2 --password-file "$T/password"
    local sentinel
    sentinel=kv://$(cluster_status '.sentinels[0].address')
    exits 4 'runs inside a node' kv -s "$sentinel" config --node get
    echo new >"$T/password"
    exits 0 'Reloaded on 3 of 3' kv config reload
    exits 4 'password is wrong' kv -s "$sentinel" ping
    KV_PASSWORD=new is PONG kv -s "$sentinel" ping
}
