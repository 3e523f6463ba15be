#!/usr/bin/env bats
# Rolling upgrades from earlier releases, under load from old and new clients: no error, no lost or repeated write.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/cluster
load ../lib/limits
load ../lib/proxy
load ../lib/redis
load ../lib/restart
load release

setup() {
    setup_sentinels
    is_long
}

teardown() {
    local status=0
    [ -z "${LOAD_PID:-}" ] || stop_load || status=1
    umount_all || status=1
    teardown_sentinels && return $status
}

# start_load STORE NAME...: see upgrade_load.py.
start_load() {
    mount_kvfs "$1" "$T/mnt"
    echo 0 >"$T/rounds"
    /usr/bin/python3 "$BATS_TEST_DIRNAME/upgrade_load.py" "$T" "$1" "$OLD_BIN/kv" "$NEW_BIN/kv" "$T/mnt" "${@:2}" 3>&- &
    LOAD_PID=$!
    load_continues
}

stop_load() {
    local pid=$LOAD_PID
    LOAD_PID=
    touch "$T/stop"
    wait "$pid"
}

load_has_reached() { [ "$(<"$T/rounds")" -ge "$1" ] || process_ended "$LOAD_PID"; }

# Waits until every writer has completed a round that started after this call.
load_continues() {
    wait_until load_has_reached $(($(<"$T/rounds") + 2))
    [ ! -e "$T/stop" ]
    fails process_ended "$LOAD_PID"
}

runs_new_program() { [ "$(readlink "/proc/${NODE_PID[$1]}/exe")" = "$(realpath "$NEW_BIN/$2")" ]; }

# restart_upgraded NAME OTHER_MEMBER...: a primary switches over when it is stopped.
restart_upgraded() {
    stop_node "$1"
    KV_BIN=$NEW_BIN start_node "$1"
    runs_new_program "$1" kvcored
    wait_until all_in_sync "$@"
}

upgrade_node() {
    restart_upgraded "$@"
    load_continues
}

upgrade_sentinel() {
    stop_node "$1"
    KV_BIN=$NEW_BIN start_sentinel "$1"
    runs_new_program "$1" kvsentinel
    wait_until sentinels_are_healthy s1 s2 s3
    load_continues
}

# all_in_sync MEMBER...: succeeds if one of the members is the primary, and the others are in sync with it.
all_in_sync() {
    local primary name replicas
    for primary; do
        is_primary "$primary" || continue
        replicas=()
        for name; do [ "$name" = "$primary" ] || replicas+=("$name"); done
        in_sync "$primary" "${replicas[@]}" && return
    done
    return 1
}

# switch_over PRIMARY TARGET OTHER_MEMBER...
switch_over() {
    on "$1" failover "$(address_of "$2")"
    wait_until is_primary "$2"
    wait_until all_in_sync "$@"
    load_continues
}

# upgrade_cluster [DIRECTORY]: the load also writes to DIRECTORY, which is spread before the upgrade.
upgrade_cluster() {
    local names=() shard node primary
    start_cluster 3 1
    wait_until cluster_check_passes
    for shard in 1 2 3; do names+=("$(key_of $shard)"); done
    start_load "$KV_STORE" "${names[@]}" "$@"
    [ $# -eq 0 ] || kv cluster spread --quiet "$1"

    # A new replica of an old primary, then an old replica of a new primary.
    upgrade_node n1b n1a
    switch_over n1a n1b
    # Slots migrate from a new primary to an old one, and back.
    move_key "${names[0]}" 2
    load_continues
    move_key "${names[0]}" 1
    for node in n1a n2b n2a n3b n3a; do
        wait_until cluster_check_passes
        upgrade_node $node "$(tr ab ba <<<$node)"
    done

    PATH=$NEW_BIN:$PATH
    wait_until cluster_check_passes
    move_key "${names[2]}" 1
    primary=$(primary_of 2)
    kill_node "$primary"
    load_continues
    stop_load
}

upgrade_monitored_shard() {
    local node primary=
    start_monitored_shard
    start_load "$SENTINEL_STORE" data

    upgrade_sentinel s1
    upgrade_node b a c
    switch_over a b c
    # Old and new sentinels together replace a new primary with an old replica.
    kill_node b
    load_continues
    KV_BIN=$NEW_BIN start_node b
    wait_until all_in_sync a b c
    upgrade_sentinel s2
    upgrade_node c a b
    upgrade_node a b c
    upgrade_sentinel s3

    PATH=$NEW_BIN:$PATH
    for node in a b c; do
        if is_primary $node; then primary=$node; fi
    done
    [ -n "$primary" ]
    kill_node "$primary"
    load_continues
    stop_load
}

@test "a cluster of the previous release with a spread directory is upgraded node by node under load" {
    use_release "$PREVIOUS_RELEASE" --mount
    upgrade_cluster cache
}

@test "a cluster of daaddcf4 with a spread directory is upgraded node by node under load" {
    use_release daaddcf4 --mount
    upgrade_cluster cache
}

@test "a cluster of 93b7c9a9 with a spread directory is upgraded node by node under load" {
    use_release 93b7c9a9 --mount
    upgrade_cluster cache
}

@test "a cluster of 5eb34997 with a spread directory is upgraded node by node under load" {
    use_release 5eb34997 --mount
    upgrade_cluster cache
}

@test "a shard and its sentinels of the previous release are upgraded one by one under load" {
    use_release "$PREVIOUS_RELEASE" --mount
    upgrade_monitored_shard
}

@test "a shard and its sentinels of daaddcf4 are upgraded one by one under load" {
    use_release daaddcf4 --mount
    upgrade_monitored_shard
}

@test "a shard and its sentinels of 93b7c9a9 are upgraded one by one under load" {
    use_release 93b7c9a9 --mount
    upgrade_monitored_shard
}

@test "a shard and its sentinels of 5eb34997 are upgraded one by one under load" {
    use_release 5eb34997 --mount
    upgrade_monitored_shard
}

runs_kvfs_of() { [ "$(readlink "/proc/$1/exe")" = "$(realpath "$2/kvfs")" ]; }

# upgrade_mount STORE [ARGUMENT...]: mounts with the selected release, and installs this release at the same path. The
# old keeper must then start the new daemon, first for `kvfs --restart` and then after a crash.
upgrade_mount() {
    local keeper restart
    mkdir "$T/installed"
    ln -s "$OLD_BIN/kvfs" "$T/installed/kvfs"
    KV_BIN=$T/installed mount_kvfs "$1" "$T/mnt" "${@:2}"
    keeper=$(keeper_of "$T/mnt")
    runs_kvfs_of "$(daemon_of "$T/mnt")" "$OLD_BIN"
    echo unlinked >"$T/mnt/file"
    ln -sf "$NEW_BIN/kvfs" "$T/installed/kvfs"
    PATH=$NEW_BIN:$PATH
    {
        rm "$T/mnt/file"
        flock 5
        printf . >&5
        for restart in upgrade_daemon crash_daemon upgrade_daemon; do
            $restart "$T/mnt"
            runs_kvfs_of "$(daemon_of "$T/mnt")" "$NEW_BIN"
            is unlinked dd if=/dev/fd/6 iflag=direct status=none
            fails flock -n "$T/mnt/log" true
            printf . >&5
            sync "$T/mnt/log"
        done
    } 5>>"$T/mnt/log" 6<"$T/mnt/file"
    is .... cat "$T/mnt/log"
    [ "$(keeper_of "$T/mnt")" = "$keeper" ]
    runs_kvfs_of "$keeper" "$OLD_BIN"
}

has_releases() { is "$1" jq -c '[.[] | select(.mount != "") | .release] | sort' <(kv clients --json); }

release_of() { "$1/kv" --version | awk 'NR == 1 { print $NF }'; }

# shows_mixed_mounts IN_CLIENTS IN_TOP: the arguments are how the two commands show a mount of the selected release.
shows_mixed_mounts() {
    local new
    new=$(release_of "$KV_BIN")
    start_server
    mkdir "$T/installed"
    ln -s "$KV_BIN/kvfs" "$T/installed/kvfs"
    KV_BIN=$T/installed mount_kvfs "$KV_STORE" "$T/mnt"
    mount_kvfs "$KV_STORE" "$T/other"
    wait_until has_releases "[\"$new\",\"$new\"]"
    is "$new" jq -r '.[-1].release' <(kv clients --json)
    kv top -n 1 -i 100ms >"$T/top"
    fails grep mixed "$T/top"

    ln -sf "$OLD_BIN/kvfs" "$T/installed/kvfs"
    upgrade_daemon "$T/mnt"
    wait_until has_releases "[\"$1\",\"$new\"]"
    exits 0 "^mixed releases  servers $new  mounts $2, $new" kv top -n 1 -i 100ms
    grep 'health ok' "$T/last.out"
    is "$(kv clients | awk 'NR == 1 { $1 = $1; print }')" awk 'NR == 1 { $1 = $1; print }' <("$OLD_BIN/kv" clients)
    umount_all
    stop_server
}

@test "kv clients and kv top show which mounts run the previous release" {
    find_release "$PREVIOUS_RELEASE" --mount
    shows_mixed_mounts "$(release_of "$OLD_BIN")" "$(release_of "$OLD_BIN")"
}

@test "kv clients and kv top show which mounts run daaddcf4, which reports no release" {
    find_release daaddcf4 --mount
    shows_mixed_mounts '' '0.5.0 or older'
}

@test "a running mount of the previous release is upgraded, and keeps its keeper, locks and open files" {
    use_release "$PREVIOUS_RELEASE" --mount
    start_node a
    upgrade_mount "kv://$(address_of a)"
}

@test "a running mount of daaddcf4 is upgraded, and keeps its keeper, locks and open files" {
    use_release daaddcf4 --mount
    start_node a
    upgrade_mount "kv://$(address_of a)"
}

@test "a running mount of 93b7c9a9 is upgraded, and keeps its keeper, locks and open files" {
    use_release 93b7c9a9 --mount
    start_node a
    upgrade_mount "kv://$(address_of a)"
}

@test "a running mount of 5eb34997 is upgraded, and keeps its keeper, locks and open files" {
    use_release 5eb34997 --mount
    start_node a
    upgrade_mount "kv://$(address_of a)"
}

@test "a running mount of the previous release with writeback and notify is upgraded" {
    use_release "$PREVIOUS_RELEASE" --mount
    KV_BIN=$NEW_BIN start_node a
    upgrade_mount "kv://$(address_of a)" -o writeback,notify=/
}

@test "a running mount of 93b7c9a9 with writeback and notify is upgraded" {
    use_release 93b7c9a9 --mount
    KV_BIN=$NEW_BIN start_node a
    upgrade_mount "kv://$(address_of a)" -o writeback,notify=/
}

@test "a running mount of 5eb34997 with writeback and notify is upgraded" {
    use_release 5eb34997 --mount
    KV_BIN=$NEW_BIN start_node a
    upgrade_mount "kv://$(address_of a)" -o writeback,notify=/
}

@test "a running mount of the previous release with an embedded store is upgraded" {
    use_release "$PREVIOUS_RELEASE" --mount
    upgrade_mount "$T/data"
}

@test "a running mount of 93b7c9a9 with an embedded store is upgraded" {
    use_release 93b7c9a9 --mount
    upgrade_mount "$T/data"
}

@test "a running mount of 5eb34997 with an embedded store is upgraded" {
    use_release 5eb34997 --mount
    upgrade_mount "$T/data"
}

@test "a cluster of b4058765 with a spread directory is upgraded node by node under load" {
    use_release b4058765 --mount
    upgrade_cluster cache
}

@test "a shard and its sentinels of b4058765 are upgraded one by one under load" {
    use_release b4058765 --mount
    upgrade_monitored_shard
}

# Under load, either replica may have the longer log.
promote_most_recent() {
    local reply
    reply=$(on "$1" promote 2>&1) && return
    echo "$reply"
    [[ $reply == *'has more recent writes'* ]] && on "$2" promote
}

vote_for_each_other() {
    NODE_ARGUMENTS+=(--min-in-sync 2)
    start_node a
    KV_BIN=$NEW_BIN start_node b --replica-of "$(address_of a)"
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a b c
    kill_node a
    exits 0 'has every acknowledged write' on b promote
    KV_BIN=$NEW_BIN start_node a
    wait_until in_sync b a c
    kill_node b
    exits 0 'has every acknowledged write' on c promote
    wait_until in_sync c a
}

@test "members of the previous release and of this release vote for each other" {
    use_release "$PREVIOUS_RELEASE"
    vote_for_each_other
}

@test "members of 93b7c9a9 and of this release vote for each other" {
    use_release 93b7c9a9
    vote_for_each_other
}

@test "members of b4058765 and of this release vote for each other" {
    use_release b4058765
    vote_for_each_other
}

upgrade_unmonitored_shard() {
    NODE_ARGUMENTS+=(--min-in-sync 2)
    start_node a
    start_node b --replica-of "$(address_of a)"
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a b c
    start_load "kv://$(address_of a),$(address_of b),$(address_of c)" data

    upgrade_node b a c
    switch_over a b c
    switch_over b a c
    # An old and a new member together replace an old primary.
    kill_node a
    promote_most_recent b c
    load_continues
    KV_BIN=$NEW_BIN start_node a
    wait_until all_in_sync a b c
    upgrade_node c a b

    is_primary a || on b failover "$(address_of a)"
    wait_until is_primary a
    wait_until all_in_sync a b c
    load_continues
    kill_node a
    promote_most_recent b c
    load_continues
    stop_load
}

@test "a shard of the previous release without sentinels is upgraded member by member under load" {
    use_release "$PREVIOUS_RELEASE" --mount
    upgrade_unmonitored_shard
}

@test "a shard of 93b7c9a9 without sentinels is upgraded member by member under load" {
    use_release 93b7c9a9 --mount
    upgrade_unmonitored_shard
}

@test "a shard of b4058765 without sentinels is upgraded member by member under load" {
    use_release b4058765 --mount
    upgrade_unmonitored_shard
}

@test "a cluster of 5609303 with a spread directory is upgraded node by node under load" {
    use_release 5609303 --mount
    upgrade_cluster cache
}

@test "a shard and its sentinels of 5609303 are upgraded one by one under load" {
    use_release 5609303 --mount
    upgrade_monitored_shard
}

@test "a cluster of 8e19f6d is upgraded node by node under load" {
    use_release 8e19f6d --mount
    upgrade_cluster
}

@test "a shard and its sentinels of 8e19f6d are upgraded one by one under load" {
    use_release 8e19f6d --mount
    upgrade_monitored_shard
}

# Asserts that the selected release loads a snapshot and a log that the new kvcored has written.
downgrades_in_place() {
    KV_BIN=$NEW_BIN start_node a
    on a set in-snapshot 1
    on a snapshot --wait
    on a set in-log old
    PATH=$NEW_BIN:$PATH on a set --replace in-log 2
    stop_node a
    start_node a
    fails runs_new_program a kvcored
    is 1 on a get in-snapshot
    is 2 on a get in-log
}

@test "a node is downgraded to the previous release on its data directory" {
    use_release "$PREVIOUS_RELEASE"
    downgrades_in_place
}

@test "a node is downgraded to daaddcf4 on its data directory" {
    use_release daaddcf4
    downgrades_in_place
}

@test "a node is downgraded to 93b7c9a9 on its data directory" {
    use_release 93b7c9a9
    downgrades_in_place
}

@test "a node is downgraded to 5eb34997 on its data directory" {
    use_release 5eb34997
    downgrades_in_place
}

@test "a node is downgraded to b4058765 on its data directory" {
    use_release b4058765
    downgrades_in_place
}

@test "a node is downgraded to 5609303 on its data directory" {
    use_release 5609303
    downgrades_in_place
}

@test "an upgraded member is downgraded to 8e19f6d by a full sync from the new primary" {
    use_release 8e19f6d
    KV_BIN=$NEW_BIN start_node a
    KV_BIN=$NEW_BIN start_node b --replica-of "$(address_of a)"
    on a set key value
    wait_until in_sync a b
    stop_node b
    exits 1 'written by a newer kvfs' kvcored --dir "$T/b" --listen 127.0.0.1:0
    mv "$T/b" "$T/b.aside"
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a failover
    is value on b get key
}

@test "a directory moves between shards only if no node of 8e19f6d has to complete the rename" {
    use_release 8e19f6d --mount
    start_cluster 2 1
    wait_until cluster_check_passes
    one=$(key_of 1)
    two=$(key_of 2)
    kv set "$one/sub/file" value
    mount_kvfs "$KV_STORE" "$T/mnt"
    restart_upgraded n1b n1a
    on n1a failover "$(address_of n1b)"
    wait_until is_primary n1b
    wait_until all_in_sync n1a n1b
    wait_until exits 4 'a replica runs an older kvfs' kv mv "$one" "$two"
    restart_upgraded n1a n1b
    wait_until exits 4 "the new name's shard runs an older kvfs" kv mv "$one" "$two"

    # The target's old replica applies the records, and an old mount finds the inodes.
    restart_upgraded n2b n2a
    on n2a failover "$(address_of n2b)"
    wait_until is_primary n2b
    wait_until all_in_sync n2a n2b
    exec {file}>>"$T/mnt/$one/sub/file"
    kv mv "$one" "$two"
    printf ' one' >&$file
    on n2b failover "$(address_of n2a)"
    wait_until is_primary n2a
    printf ' two' >&$file
    exec {file}>&-
    is 'value one two' kv get "$two/sub/file"
    is "$two" ls "$T/mnt"
}

# Starts a node of the selected release as a replica of shard 1.
start_old_replica() { KV_BIN=$OLD_BIN start_node n1b --replica-of "$(address_of n1a)"; }

@test "a replica of 8e19f6d joins only after a directory in transit has arrived" {
    use_release 8e19f6d
    KV_BIN=$NEW_BIN PATH=$NEW_BIN:$PATH
    start_cluster 3
    wait_until cluster_check_passes
    one=$(key_of 1)
    two=$(key_of 2)
    kv set "$one/sub/file" value
    kill_node n2a
    kv mv "$one" "$two" 3>&- &
    local mover=$!
    wait_until grep -q 'rename to shard 2 is stalled' "$T/n1a.log"
    start_old_replica
    wait_until grep -q 'being renamed to another shard' "$T/n1b.log"
    start_node n2a
    wait "$mover" || true # it may have timed out, but the rename still completes
    wait_until in_sync n1a n1b
    is value kv get "$two/sub/file"
}

@test "a replica of 8e19f6d is told why it cannot join a cluster with a spread directory" {
    use_release 8e19f6d
    KV_BIN=$NEW_BIN PATH=$NEW_BIN:$PATH
    CLUSTER_OPTIONS=--empty start_cluster 3
    kv set cache/key value
    kv cluster spread --quiet cache
    start_old_replica
    wait_until grep -q 'has spread directories.*upgrade' "$T/n1b.log"
}

@test "a node of 5609303 applies a replacing set as a replica, and rejects one as a primary" {
    use_release 5609303
    KV_BIN=$NEW_BIN PATH=$NEW_BIN:$PATH
    start_node n1a
    start_old_replica
    wait_until in_sync n1a n1b
    on n1a set --ttl 1h conf/web old
    on n1a set --replace conf/web new
    on n1a failover "$(address_of n1b)"
    wait_until is_primary n1b
    KV_STORE=kv://$(address_of n1b)
    export KV_STORE
    exits 4 'too old for --replace' kv set --replace conf/web newer
    exits 4 'too old .* user.kv.set' kv policy --set replace conf
    is new kv get conf/web
    is web kv ls conf
}

@test "a node of 5eb34997 loads and replicates limits and entries, and keeps them for a newer primary" {
    use_release 5eb34997
    local cache=(--maxmemory-policy allkeys-lru) dir
    KV_BIN=$NEW_BIN PATH=$NEW_BIN:$PATH
    tolerate_stalls 20s
    start_node a "${cache[@]}"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    for dir in in-snapshot in-log; do
        limit_directory $dir
        evicts_at_limit $dir
        publish_packages $dir
        [ $dir = in-log ] || kv snapshot --wait
    done
    kv mkdir cargo
    kv policy --evict entries cargo
    unpack_package cargo/crate
    stop_node a

    KV_BIN=$OLD_BIN start_node a "${cache[@]}"
    fails runs_new_program a kvcored
    for dir in in-snapshot/hot in-log/hot cargo; do has_keys $dir 4 4; done
    exits 4 'too old' kv policy --limit 1mb cargo
    kv snapshot --wait
    start_node b "${cache[@]}" --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a failover "$(address_of b)"
    wait_until in_sync b a
    KV_STORE=kv://$(address_of b)
    exits 0 '^evict: entries$' kv policy cargo
    for dir in in-snapshot in-log; do
        evicts_whole_packages $dir
        has_keys $dir 10 13
    done
    kv set last 1
    wait_until node_has a last 1
    is "$(kv tree)" on a --replica tree
}

@test "a mount and a kv of 5eb34997 are subject to a limit" {
    use_release 5eb34997 --mount
    KV_BIN=$NEW_BIN start_server
    PATH=$NEW_BIN:$PATH limit_directory app
    mount_kvfs "$KV_STORE" "$T/mnt"
    set_values app/ 10
    exits 4 limit kv set app/11 "$VALUE"
    exits 1 'Disk quota exceeded' dd if=/dev/zero of="$T/mnt/app/11" bs=100000 count=1
    rm "$T/mnt/app/11"
    kv config set maxmemory-policy allkeys-lru
    evicts_at_limit app
}

@test "a mount of this release sends a node of 5eb34997 only the options that it knows" {
    use_release 5eb34997 --mount
    start_server
    kv set app/file value
    KV_BIN=$NEW_BIN PATH=$NEW_BIN:$PATH mount_kvfs "$KV_STORE" "$T/mnt"
    is 5 stat -c %s "$T/mnt/app/file"
    exits 0 '^ *[1-9][0-9]*$' df --output=avail "$T/mnt/app"
}

@test "a full store of b4058765 replicates and loads, although its keys now exceed maxmemory" {
    [ -z "$SAN" ] || skip "a sanitizer has an allocator of its own"
    use_release b4058765
    local batch=100 node keys
    tolerate_stalls 20s
    start_node a --maxmemory 1M
    # With a name of 5 bytes and a value of 85, the inode of b4058765 fills a size class.
    while printf "%s $(printf '%085d' 0)\n" "dir/$batch"{00..99} | xargs on a mset; do
        batch=$((batch + 1))
    done
    keys=$(on a ls dir)
    KV_BIN=$NEW_BIN
    start_node b --maxmemory 1M --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a failover "$(address_of b)"
    wait_until is_primary b
    stop_node a
    start_node a --maxmemory 1M
    wait_until in_sync b a
    on b set dir/10000 "$(printf '%085d' 1)"
    on b --json info memory | jq -en 'input | .memory.used_bytes > .memory.max_bytes'
    for node in a b; do
        wait_until node_has $node dir/10000 "$(printf '%085d' 1)"
        is "$keys" on $node --replica ls dir
    done
}

@test "a replica of b4058765 follows a script's undeclared keys, and a key that becomes a file again" {
    use_release b4058765
    tolerate_stalls 20s
    start_node a
    use_redis_at "$(address_of a)"
    is OK rcli mset one 1 one/lock v two 2 two/lock v
    is 1 rcli del one/lock
    is 1 rcli expire two 1000
    KV_BIN=$NEW_BIN start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    on a failover "$(address_of b)"
    wait_until in_sync b a
    use_redis_at "$(address_of b)"
    is 1 rcli eval "return redis.call('del', unpack(redis.call('keys', '*lock')))" 0
    wait_until node_has a one 1
    wait_until node_has a two 2
    kill_node a
    start_node a
    wait_until in_sync b a
    on b failover "$(address_of a)"
    wait_until is_primary a
    use_redis_at "$(address_of a)"
    is $'one\ntwo' on a ls
    is $'1\n2' rcli mget one two
    [ "$(rcli ttl two)" -gt 0 ]
}

proxy_old_nodes() {
    start_node a
    start_node b
    KV_BIN=$NEW_BIN start_proxy p "$(hash_of a b)"
    use_redis_at "$(address_of p)"
    is OK rcli mset k{1..20}
    is 10 rcli dbsize
    is k2 rcli eval "return redis.call('get', KEYS[1])" 1 k1
    is 10 rcli del k{1..20}
}

@test "a proxy of this release sends Redis commands to independent nodes of the previous release" {
    use_release "$PREVIOUS_RELEASE"
    proxy_old_nodes
}

@test "a proxy of this release sends Redis commands to independent nodes of 93b7c9a9" {
    use_release 93b7c9a9
    proxy_old_nodes
}

@test "a proxy of this release sends Redis commands to independent nodes of b4058765" {
    use_release b4058765
    proxy_old_nodes
}

@test "a node of 5609303 is dumped with a warning" {
    use_release 5609303
    start_node old
    KV_BIN=$NEW_BIN start_node new
    on old set from/old 1
    exits 0 'not a point-in-time copy: .*too old' "$NEW_BIN/kv" -s "kv://$(address_of old)" dump "$T/dump"
    "$NEW_BIN/kv" -s "kv://$(address_of new)" load "$T/dump"
    node_has new from/old 1
}

@test "kv lists the clients of a node of the previous release that is at max-connections" {
    find_release "$PREVIOUS_RELEASE"
    KV_BIN=$OLD_BIN start_node a --max-connections 10
    /usr/bin/python3 -B "$KV_TOP/tests/server/full_server.py" "$(address_of a)" "$T/full" idle 0 >/dev/null 3>&- &
    NODE_PID[filler]=$!
    wait_until test -e "$T/full"
    on a clients --json
}
