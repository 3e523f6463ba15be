#!/usr/bin/env bats
# Saved settings and users in a store with sentinels.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/proxy
load ../lib/sentinel

setup() {
    local name
    setup_nodes
    declare -gA NODE_PORT=() SENTINEL_PORT=()
    MEMBERS=
    for name in a b c; do
        NODE_PORT[$name]=$(reserve_ports 127.0.0.1)
        SENTINEL_PORT[$name]=$(reserve_ports 127.0.0.1)
        MEMBERS+=${MEMBERS:+,}127.0.0.1:${NODE_PORT[$name]}
    done
    echo sesame >"$T/password"
    export KV_STORE=kv://$MEMBERS KV_PASSWORD=sesame
    WAIT_S=40
}

teardown() {
    local name
    for name in "${!NODE_PID[@]}"; do kill_node "$name"; done
    teardown_nodes
}

start_members() {
    local name
    for name; do
        start_node "$name" --members "$MEMBERS" --sentinel-port "${SENTINEL_PORT[$name]}" --password-file "$T/password" ||
            return 1
    done
}

as() { KV_PASSWORD=$1-password kv --user "$@"; }
add_user() { echo "$1-password" | kv user add "$@"; }
user_count_is() { [ "$(on "$1" --json info --node clients | jq .clients.users)" = "$2" ]; }
limit_is() { on "$1" config --node get maxmemory | grep -Eq " $2mb +saved$"; }
is_healthy() { on a ready && on b ready && on c ready && [ "$(kv replicas | grep -c ' yes ')" = 3 ]; }
is_rejected() { ! as "$@" >"$T/rejected" 2>&1 && grep -q NOAUTH "$T/rejected"; }

@test "changes reach every member, the sentinels, a proxy, a host that was down, and an empty one" {
    local name pids=() proxy
    start_members a b c
    wait_until is_healthy
    start_proxy p --password-file "$T/password" "kv://:sesame@$MEMBERS"
    proxy=kv://$(address_of p)
    for name in app web metrics; do
        add_user "$name" "write=$name" monitor 3>&- &
        pids+=($!)
    done
    for name in "${pids[@]}"; do wait "$name"; done
    for name in a b c; do user_count_is "$name" 3; done
    KV_PASSWORD=metrics-password kv -s "kv://127.0.0.1:${SENTINEL_PORT[a]}" --user metrics sentinel status
    wait_until as app -s "$proxy" set app/key 1
    KV_PASSWORD=app-password exits 4 EACCES kv --user app -s "$proxy" set web/key 1
    exits 4 'only kvcored' kv -s "$proxy" user list
    exits 4 'has only 3 members' kv config set --save min-in-sync 4

    kill_node c
    wait_until kv set key 1
    exits 0 'is not available' kv user remove app
    kv config set --save maxmemory 48mb durability synced http 127.0.0.1:0
    is_rejected app ping
    wait_until user_count_is p 2
    start_members c
    wait_until user_count_is c 2
    limit_is c 48

    wait_until is_healthy
    kill_node b
    rm -r "$T/b"
    start_members b
    wait_until user_count_is b 2
    limit_is b 48
    exits 0 'durability\W+synced' on b info --node persistence
    exits 0 'url\W+http://' on b info --node http
    wait_until is_healthy

    for name in a b c; do kill_node "$name"; done
    start_members b
    user_count_is b 2
    limit_is b 48
    fails on b --timeout 2s config set --save maxmemory 16mb
    limit_is b 48
}

min_in_sync_is() { exits 0 "min_in_sync\\W+$2" on "$1" info --node replication; }

@test "a third member raises the default of min-in-sync permanently, and the check fails until it has synced" {
    is_long
    local name all=$MEMBERS
    echo 'durability = synced' >"$T/conf"
    MEMBERS=${all%,*}
    for name in a b; do
        start_node "$name" --config "$T/conf" --members "$MEMBERS" --sentinel-port "${SENTINEL_PORT[$name]}" \
            --password-file "$T/password"
    done
    wait_until kv set key 1
    min_in_sync_is a 1
    MEMBERS=$all
    start_members c
    wait_until is_healthy
    wait_until min_in_sync_is a 2
    wait_until min_in_sync_is b 2
    kv config reload
    exits 0 'all +min-in-sync +live +2 +file' kv config get min-in-sync
    exits 1 'danger .*has the durability written.*kv config set --save durability synced' kv sentinel check
    kv config set --save durability synced
    exits 1 machine kv sentinel check # all members share one
    fails grep -E 'durability|min-in-sync' "$T/last.out"
    kv member remove "$(address_of c)"
    kill_node a
    start_node a --members "${all%,*}" --sentinel-port "${SENTINEL_PORT[a]}" --password-file "$T/password"
    wait_until kv set key 2
    min_in_sync_is a 2
    wait_until kv config set --save min-in-sync 1
    min_in_sync_is a 1
    exits 0 'warning: .*every write fails' kv config set min-in-sync 4
}

@test "a single server keeps its users and settings when it becomes a cluster" {
    start_node a --password-file "$T/password"
    KV_STORE=kv://$(address_of a) add_user app write=app
    on a config set --save maxmemory 48mb
    on a set app/key 1
    start_node b --password-file "$T/password"
    KV_STORE=kv://$(address_of a)
    kv cluster create "$(address_of a)" "$(address_of b)"
    wait_until limit_is b 48
    [ "$(as app get app/key)" = 1 ]
    add_user web write=web
    [ "$(kv user list | wc -l)" = 3 ]
    wait_until grep -q '^user web' "$T/b/saved.conf"
    grep -q '^user app' "$T/b/saved.conf"
}

# start_with_user NAME USER: starts a single server that has saved this user and a limit.
start_with_user() {
    start_node "$1" --password-file "$T/password"
    KV_STORE=kv://$(address_of "$1") add_user "$2" admin=/
    on "$1" config set --save maxmemory 64mb
}

lacks_saved_values() { user_count_is "$1" 0 && [ ! -s "$T/$1/saved.conf" ] && ! limit_is "$1" 64; }

@test "a node that joins another shard or cluster discards its saved values" {
    start_node a --password-file "$T/password"
    start_with_user b old
    start_with_user c old
    KV_STORE=kv://$(address_of a)
    on b replicaof --force "$(address_of a)"
    WAIT_S=10 wait_until lacks_saved_values b
    wait_until in_sync a b
    kv cluster create "$(address_of a),$(address_of b)" "$(address_of c)"
    wait_until lacks_saved_values c
    is '' kv config export
}

@test "a detached node discards the cluster's values, and the last shard keeps them" {
    start_with_user a app
    start_node b --password-file "$T/password"
    KV_STORE=kv://$(address_of a)
    kv cluster create "$(address_of a)" "$(address_of b)"
    wait_until user_count_is b 1
    kv cluster remove 2
    on b cluster dissolve
    wait_until lacks_saved_values b
    KV_STORE=kv://$(address_of b) add_user own read=/
    kill_node b
    start_node b --password-file "$T/password"
    exits 0 '^user own' on b config export
    grep '^user app' "$T/b/saved.conf.discarded"
    kv cluster dissolve
    kill_node a
    grep '^saved 0000000000000000 ' "$T/a/saved.conf"
    start_node a --password-file "$T/password"
    exits 0 '^user app' kv config export
}

# follow_advice PATTERN COMMAND...: the command must fail. Runs the command in its error that begins with PATTERN.
follow_advice() {
    local advice
    exits 4 "\`$1" "${@:2}"
    read -ra advice < <(grep -o "\`$1[^\`]*" "$T/last.out" | tr -d '`')
    "${advice[@]}"
}

@test "a server that has gained a replica says how to remove a user, and that works" {
    start_with_user a app
    start_node b --password-file "$T/password" --replica-of "$(address_of a)"
    KV_STORE=kv://$(address_of a),$(address_of b)
    wait_until in_sync a b
    wait_until grep -q 'new replicas lack' "$T/a.log"
    exits 0 '^user app' on b config export
    kv failover
    wait_until in_sync b a
    kill_node a
    exits 4 'only member with saved values' on b config export
    exits 4 'is not available.*; start it first$' on b config set --save maxmemory 32mb
    start_node a --password-file "$T/password"
    wait_until in_sync b a
    exits 4 "kv failover $(address_of a)" kv user remove app
    follow_advice 'kv failover' kv cluster create "$(address_of b),$(address_of a)"
    wait_until in_sync a b
    follow_advice 'kv cluster create' kv user remove app
    as app ping
    kv user remove app
    is_rejected app ping
    user_count_is a 0
    user_count_is b 0
    limit_is b 64
}

@test "an export fails if only a new replica replies" {
    start_with_user a app
    start_node b --password-file "$T/password" --replica-of "$(address_of a)"
    wait_until in_sync a b
    kill_node a
    exits 3 'the primary is unreachable' on b --timeout 1s config export
}

@test "a server with a sub-replica says how to remove a user, and that works" {
    start_with_user a app
    start_node b --password-file "$T/password"
    KV_STORE=kv://$(address_of a)
    kv set key 1
    on b replicaof --sub "$(address_of a)"
    wait_until node_has b key 1
    exits 4 'kv cluster create PRIMARY' kv user remove app
    kv cluster create "$(address_of a)"
    wait_until user_count_is b 1
    kv user remove app
    user_count_is a 0
    wait_until user_count_is b 0
}

@test "a replica that has missed a detach discards the cluster's values after its full sync" {
    local round
    start_with_user a app
    start_node b --password-file "$T/password"
    start_node c --password-file "$T/password" --replica-of "$(address_of b)"
    start_node d --password-file "$T/password" --replica-of "$(address_of b)"
    wait_until in_sync b c d
    KV_STORE=kv://$(address_of a)
    kv cluster create "$(address_of a)" "$(address_of b),$(address_of c),$(address_of d)"
    wait_until grep -qs '^user app' "$T/c/saved.conf"
    kv cluster remove 2
    # The shard can lose a member only after all have saved the sentinels' release, which a later rejoin implies.
    kill_node d
    start_node d --password-file "$T/password"
    wait_until in_sync b c d
    kill_node c
    exits 3 'has left the cluster' on b cluster dissolve
    serves() { is_primary b || on b promote; }
    # Each restart begins a log segment, which the later snapshots delete.
    for round in 1 2 3; do
        kill_node b
        start_node b --password-file "$T/password" --keep-history 0
        wait_until serves
        on b set key $round
        on b snapshot --wait
    done
    : >"$T/b.log"
    start_node c --password-file "$T/password"
    wait_until node_has c key 3
    grep -q "starting a full sync of $(address_of c)" "$T/b.log"
    WAIT_S=10 wait_until lacks_saved_values c
}

@test "reset and export reach each of several independent nodes" {
    start_with_user a app
    start_with_user b web
    KV_STORE=kv+hash://$(address_of a),$(address_of b)
    exits 4 'name one of them' kv config set --save maxmemory 32mb
    kv config set keep-snapshots 7
    kv config reset keep-snapshots maxmemory
    exits 0 '^all +keep-snapshots +live +2 ' kv config get keep-snapshots
    kv config export >"$T/export"
    is "$(printf '%s\n' "node $(address_of a)" 'user app' "node $(address_of b)" 'user web')" cut -d ' ' -f 1,2 "$T/export"
    exits 4 'at that node alone' sh -c 'on a config import <"$1"' - "$T/export"
}

start_separate_sentinels() {
    local name
    setup_sentinel_addresses
    for name in s1 s2 s3; do
        printf '%s\n' "listen = {$(address_of $name)}" "dir = \"$T/$name\"" "sentinels = {$SENTINELS}" \
            "password-file = \"$T/password\"" >"$T/$name.conf"
    done
    start_sentinel s1 s2 s3
}

@test "one sentinel with another password does not prevent the removal of a user" {
    local name
    start_separate_sentinels
    start_with_user a app
    KV_STORE=kv://$(address_of a)
    kv cluster create --sentinels "$SENTINELS" "$(address_of a)"
    for name in s1 s2 s3; do
        add_user web write=web
        stop_node $name
        echo another >"$T/password"
        start_sentinel $name
        kv user remove web
        user_count_is a 1
        stop_node $name
        echo sesame >"$T/password"
        start_sentinel $name
    done
}

@test "an error names the sentinel or the node that rejects the login while the others are down" {
    start_separate_sentinels
    start_with_user a app
    KV_STORE=kv://$(address_of a)
    kv cluster create --sentinels "$SENTINELS" "$(address_of a)"
    stop_node s1
    stop_node s2
    stop_node s3
    echo another >"$T/password"
    start_sentinel s2
    exits 3 "$(address_of s2): .*no other sentinel responds" kv --timeout 1s user remove app
    start_node b --password-file "$T/password"
    kill_node a
    KV_STORE=kv://$(address_of a),$(address_of b)
    fails kv --timeout 1s cluster dissolve 2>"$T/error"
    grep "$(address_of b): .*no other member is serving" "$T/error"
}

@test "members has no effect on saving in a shard whose own monitor is named like that of a cluster" {
    local name
    start_with_user a app
    KV_STORE=kv://$(address_of a)
    kv set key 1
    start_node b --password-file "$T/password" --replica-of "$(address_of a)"
    wait_until in_sync a b
    setup_sentinel_addresses
    for name in s1 s2 s3; do
        configure_sentinel $name
        sed -i -e 's/monitor cache/monitor shard-eu/' -e "1i password-file = \"$T/password\"" "$T/$name.conf"
    done
    start_sentinel s1 s2 s3
    is_monitored() { kv info replication | grep -q shard-eu; }
    wait_until is_monitored
    add_user web write=web
    kill_node b
    start_members b
    wait_until in_sync a b
    is 'removed app' kv user remove app
    user_count_is b 1
    [ ! -s "$T/stderr" ]
}

@test "a change after a cluster is dissolved outlasts the next cluster on the same sentinels" {
    start_separate_sentinels
    start_with_user a app
    KV_STORE=kv://$(address_of a)
    kv cluster create --sentinels "$SENTINELS" "$(address_of a)"
    add_user web write=web
    kv cluster dissolve
    kv user remove app
    kv cluster create --sentinels "$SENTINELS" "$(address_of a)"
    [ "$(kv user list | awk 'NR > 1 { print $1 }')" = web ]
    kv cluster dissolve
    start_node b --password-file "$T/password"
    on b cluster create --sentinels "$SENTINELS" "$(address_of b)"
    is '' on b config export
}

@test "a member with another password does not prevent the removal of a user" {
    start_members a b c
    wait_until is_healthy
    add_user app write=app
    kill_node c
    echo another >"$T/password"
    start_members c
    KV_STORE=kv://$(address_of a),$(address_of b)
    wait_until kv set key 1
    exits 0 'is not available' kv user remove app
    user_count_is a 0
}

@test "a proxy has only the users that its node uses, and defers a Redis login until it knows them" {
    local redis=(redis-cli --no-auth-warning -h 127.0.0.1)
    start_with_user a app
    stop_node a
    start_proxy p --password-file "$T/password" "kv://:sesame@$(address_of a)"
    redis+=(-p "${NODE_PORT[p]}" auth app app-password)
    "${redis[@]}" | grep TRYAGAIN
    echo first | kv passwd -f "$T/users" other read=/
    start_node a --password-file "$T/password" --users-file "$T/users"
    has_fetched() { "${redis[@]}" >"$T/reply" && ! grep -q 'not fetched' "$T/reply"; }
    wait_until has_fetched
    grep WRONGPASS "$T/reply"
}

@test "a node that was killed before it discarded a cluster's values discards them when it starts" {
    start_with_user a app
    stop_node a
    sed -i 's/^saved 0*/saved 00000000000000ab/' "$T/a/saved.conf"
    cp "$T/a/saved.conf" "$T/copy"
    start_node a --password-file "$T/password"
    user_count_is a 0
    WAIT_S=5 wait_until test ! -e "$T/a/saved.conf"
    cmp "$T/copy" "$T/a/saved.conf.discarded"
}

start_pair_with_user() {
    start_with_user a app
    start_node b --password-file "$T/password" --replica-of "$(address_of a)"
    wait_until in_sync a b
    KV_STORE=kv://$(address_of a),$(address_of b)
}

# start_monitoring [LINE...]: starts separate sentinels that monitor the shard of a.
start_monitoring() {
    local name
    setup_sentinel_addresses
    for name in s1 s2 s3; do
        configure_sentinel $name "$@"
        sed -i "1i password-file = \"$T/password\"" "$T/$name.conf"
    done
    start_sentinel s1 s2 s3
}

@test "a shard with replicas is dissolved only after its saved values have moved to files" {
    local name
    start_pair_with_user
    kv cluster create "$(address_of a),$(address_of b)"
    exits 4 'kv config export' kv cluster dissolve
    kv cluster status
    kv config export | sed -n 's/^user //p' >"$T/users"
    for name in b a; do
        stop_node $name
        start_node $name --password-file "$T/password" --users-file "$T/users"
        wait_until kv set key 1
    done
    exits 0 'revokes no access' kv user remove app
    exits 4 'kv config export' kv cluster dissolve
    kv config reset maxmemory
    kv cluster dissolve
    is '' kv config export
    as app ping
}

@test "a removed user does not return from the register that the shard had before its cluster" {
    start_pair_with_user
    start_monitoring
    wait_until user_count_is b 1
    kv cluster create "$(address_of a),$(address_of b)"
    kv user remove app
    kv config reset maxmemory
    kv cluster dissolve
    is '' kv config export
}

@test "new sentinels take the saved values of a shard that has left its old ones" {
    start_pair_with_user
    start_monitoring
    wait_until user_count_is b 1
    stop_node s1
    stop_node s2
    stop_node s3
    wait_until on a sentinel release
    kv cluster create "$(address_of a),$(address_of b)"
    kv user remove app
    user_count_is b 0
    limit_is b 64
}

@test "an unreachable primary is not reported as lacking the saved values" {
    start_pair_with_user
    kv failover
    wait_until in_sync b a
    start_monitoring 'down-after = 60s'
    is_monitored() { on a info --node replication | grep -q cache; }
    wait_until is_monitored
    kill_node b
    exits 3 'the primary is unreachable' on a --timeout 1s config export
}

@test "dissolve does not report a primary that rejects the login as unreachable" {
    start_pair_with_user
    kill_node a
    echo another >"$T/other"
    start_node a --password-file "$T/other"
    exits 4 "dissolve: $(address_of a): the password is wrong" kv --timeout 1s cluster dissolve
}

@test "after a saved durability has risen, each member records that its log is synced" {
    is_long
    local name
    start_members a b c
    wait_until is_healthy
    for name in a b c; do cp "$T/$name/shard.conf" "$T/$name.before"; done
    kv config set --save durability synced
    for name in a b c; do wait_until fails cmp -s "$T/$name/shard.conf" "$T/$name.before"; done
}

@test "a node with a replica but no sentinels reports no deadline for the nightly dump" {
    is_long
    start_pair_with_user
    on a config set dump-due 1
    on a --json info --node dump | jq -en 'input | [.. | numbers] == [0]'
}
