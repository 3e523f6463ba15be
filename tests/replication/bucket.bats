#!/usr/bin/env bats
# A replicated cache whose members share a directory as their bucket.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster
load ../lib/bucket
load ../lib/slow_disk

CACHE=(--maxmemory 16mb --maxmemory-policy allkeys-lru)

setup() {
    setup_nodes
    cd "$T"
    BUCKET=(--bucket "$T/bucket" --max-size 256mb)
    head -c 3M /dev/urandom >big
    WAIT_S=40
}

teardown() {
    local name
    release_disks
    for name in "${!NODE_PID[@]}"; do kill_node "$name"; done
    teardown_nodes
}

# Chooses the ports of a, b and c.
plan_members() {
    local name
    declare -gA NODE_PORT=() SENTINEL_PORT=()
    MEMBERS=
    for name in a b c; do
        NODE_PORT[$name]=$(reserve_ports 127.0.0.1)
        SENTINEL_PORT[$name]=$(reserve_ports 127.0.0.1)
        MEMBERS+=${MEMBERS:+,}127.0.0.1:${NODE_PORT[$name]}
    done
    export KV_STORE=kv://$MEMBERS
}

# start_member NAME [ARGUMENT...]
start_member() { start_node "$1" --members "$MEMBERS" --sentinel-port "${SENTINEL_PORT[$1]}" "${CACHE[@]}" "${@:2}"; }

is_healthy() {
    { on a ready && on b ready && on c ready; } >ready.out && [ "$(kv replicas | grep -c ' yes ')" = 3 ]
}

# find_primary NAME...: sets PRIMARY to the one that serves.
find_primary() {
    for PRIMARY; do is_primary "$PRIMARY" && return; done
    return 1
}

# member_bucket_is NAME PATTERN: matches a line of that member's own `info bucket`.
member_bucket_is() { on "$1" info --node bucket | grep -qxE "(bucket\.)?$2"; }

all_buckets_are() { member_bucket_is a "$1" && member_bucket_is b "$1" && member_bucket_is c "$1"; }

has_no_objects() { [ -z "$(bucket_objects)" ]; }

has_big() { kv get big | cmp - big; }

# has_findings KIND:NAME...: these are the only active findings about the bucket.
has_findings() {
    local each expected=()
    for each; do expected+=("${each%:*}:$(address_of "${each#*:}")"); done
    kv top --json -n 2 -i 100ms | tail -n 1 >status
    [ "$(jq -r '[.findings[] | select(.active and (.kind | test("bucket|settings"))) | .kind + ":" + .subject] |
        join(" ")' status)" = "${expected[*]}" ]
}

@test "members gain a bucket under a mount, and keep its files through a pause, a lost disk and a restart" {
    is_long
    local name old others=()
    plan_members
    for name in a b c; do start_member $name; done
    wait_until is_healthy
    mount_kvfs "$KV_STORE" "$T/mnt"
    cp big mnt/big
    kv config set --save bucket "$T/bucket" max-size 256mb
    wait_until all_buckets_are state:ok
    make_cold
    is $((256 << 20)) sh -c 'df -B1 --output=size mnt | tail -n 1 | tr -d " "'
    exits 0 '256.0 MiB +memory and bucket' kv du

    # The former primary continues with a tree that lacks the second file.
    wait_until find_primary a b c
    old=$PRIMARY
    for name in a b c; do [ $name = "$old" ] || others+=("$name"); done
    kill -STOP "${NODE_PID[$old]}"
    wait_until find_primary "${others[@]}"
    cp big mnt/second
    KV_STORE=kv://$(address_of "$PRIMARY") make_cold
    kill -CONT "${NODE_PID[$old]}"
    wait_until is_healthy

    # The empty member learns the settings, and its full sync needs no object.
    kill_node "$old"
    rm -r "$old"
    start_member "$old"
    wait_until is_healthy
    wait_until all_buckets_are state:ok
    bucket_field_is gets 0
    wait_until kv failover "$(address_of "$old")"
    kv get second | cmp - big

    for name in a b c; do kill_node $name; done
    for name in a b c; do start_member $name; done
    wait_until is_healthy
    cmp mnt/big big
    kv rm second
    wait_until bucket_has_no_garbage
    bucket_field_is lost 0

    # The way back.
    exits 4 'still has files' kv config reset bucket max-size
    kv config set --save max-size 16mb
    wait_until kv config reset bucket max-size
    has_no_objects
    has_big
    wait_until has_findings
}

@test "no upload starts while a member lacks the bucket or has another, and the checks name that member" {
    is_long
    plan_members
    start_member a "${BUCKET[@]}"
    start_member b "${BUCKET[@]}"
    start_member c --priority 0
    wait_until is_healthy
    wait_until has_findings bucket-unset:c

    mkdir other
    on c config --node set bucket "$T/other" max-size 256mb
    for i in {1..4}; do kv set "big$i" <big; done
    wait_until member_bucket_is c 'error:.* is not the one that the primary uses.*'
    wait_until exits 0 "the member $(address_of c) cannot use it" kv info bucket
    fails grep 'does not respond' a.log b.log
    has_no_objects
    wait_until has_findings bucket-failed:c
    exits 1 "replica $(address_of c) .*not the one that the primary uses" kv cluster check
    exits 1 "replica $(address_of c) .*not the one that the primary uses" kv sentinel check

    on c config --node set bucket "$T/bucket"
    wait_until bucket_field_reaches objects 1
    wait_until all_buckets_are state:ok
    kv cluster check

    # A change of the settings starts each member's next check.
    mv bucket unmounted
    kv config set max-size 255mb
    wait_until all_buckets_are state:failing
    wait_until find_primary a b
    wait_until has_findings "bucket-failed:$PRIMARY"
}

@test "a server with cold files gains replicas, is dumped, and loses them again" {
    is_long
    local name objects
    start_node a "${CACHE[@]}" "${BUCKET[@]}"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    kv set big <big
    make_cold
    for name in b c; do start_node $name "${CACHE[@]}" "${BUCKET[@]}" --replica-of "$(address_of a)"; done
    wait_until in_sync a b c
    wait_until all_buckets_are state:ok
    exits 4 "$(address_of a)" on b --replica get big
    exits 0 'SIZE +SHARE' on b --replica du

    DIRECTORY=dumps KV_STORE=kv://$(address_of b) "$KV_TOP/scripts/nightly-dump"
    kv rm big
    kv load --merge dumps/*.dump
    make_cold

    # A replica that leaves is a copy. It must not delete the objects of the files that it loses.
    objects=$(bucket_objects)
    on c replicaof --force none
    on c get big | cmp - big
    on c rm big
    wait_until member_bucket_is c 'error:.* belongs to a copy of this store.*'
    [ "$(bucket_objects)" = "$objects" ]

    wait_until kv failover "$(address_of b)"
    KV_STORE=kv://$(address_of b)
    has_big
    kill_node a
    wait_until has_forgotten b c
    wait_until kv forget "$(address_of a)"
    wait_until kv replicaof none
    kv set second <big
    make_cold
    has_big
    kv rm big second
    wait_until has_no_objects
}

# log_index NAME appended|synced
log_index() { on "$1" --json info --node persistence | jq -en "input | .persistence.$2_index"; }

has_synced() { [ "$(log_index "$1" synced)" -ge "$2" ]; }

# A power failure could otherwise elect that replica, which would still refer to the object.
@test "an object is deleted only after each in-sync replica has synced its release" {
    local name
    make_slow_disk
    start_node a "${CACHE[@]}" "${BUCKET[@]}"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    random_file value 10000
    for name in removed probe{1..3}; do kv set $name <value; done
    make_cold
    bucket_field_is objects 4
    with_disk b start_node b "${CACHE[@]}" "${BUCKET[@]}" --replica-of "$(address_of a)"
    wait_until in_sync a b

    # The minimum keeps b in the in-sync set.
    kv config set min-in-sync 2
    set_disk b 'hang .aof'
    kv rm removed
    wait_until has_synced a "$(log_index a appended)"

    # The end of each fetch runs the collector, which could now delete the object if a's sync were enough.
    for name in probe{1..3}; do kv get $name | cmp - value; done
    bucket_field_reaches gets 3
    [ "$(bucket_objects | wc -l)" = 4 ]

    set_disk b 0
    wait_until bucket_has_no_garbage
    bucket_field_is objects 3
}

@test "uploads stop while the hung disk of an in-sync replica prevents deletions" {
    is_long
    local objects count=0
    make_slow_disk
    start_node a "${CACHE[@]}" "${BUCKET[@]}"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    kv set big <big
    make_cold
    objects=$(bucket_objects)
    with_disk b start_node b "${CACHE[@]}" "${BUCKET[@]}" --replica-of "$(address_of a)"
    wait_until in_sync a b

    # The minimum keeps b in the in-sync set. With uploads, the bucket would grow without limit.
    kv config set min-in-sync 2
    set_disk b 'hang .aof'
    kv rm big
    wait_until sync_hangs b
    is_refused() { kv set "new$((++count))" <big && kv info bucket | grep "error:.*$(address_of b) hangs"; }
    wait_until is_refused
    ls $objects
    kv ls | xargs kv rm

    set_disk b 0
    wait_until has_no_objects
}

@test "a copy of a replica's disk dumps the cold files after the other disks are lost" {
    is_long
    local name last
    plan_members
    for name in a b c; do start_member $name "${BUCKET[@]}"; done
    wait_until is_healthy
    kv set big <big
    make_cold
    wait_until find_primary a b c
    [ "$PRIMARY" = c ] && last=b || last=c
    wait_until member_bucket_is $last 'objects:[1-9].*'
    for name in a b c; do kill_node $name; done

    cp -a $last copy
    start_node copy --restored=yes "${CACHE[@]}" "${BUCKET[@]}"
    on copy ready --wait 30s
    on copy dump kvfs.dump
    start_node new
    on new load kvfs.dump
    on new get big | cmp - big
}

@test "a second shard is rejected before anything changes, whichever node has the bucket" {
    local version
    start_node a "${CACHE[@]}"
    start_node b "${CACHE[@]}" "${BUCKET[@]}"
    start_node c "${CACHE[@]}"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    exits 4 "$(address_of b) has a bucket" kv cluster create "$(address_of a)" "$(address_of c),$(address_of b)"
    [ ! -e a/sentinel ]

    kv cluster create --quiet "$(address_of a)"
    version=$(kv info cluster | grep map:)
    exits 4 "$(address_of b) has a bucket" kv cluster add "$(address_of b)"
    kv config set bucket "$T/bucket" max-size 256mb
    exits 4 "$(address_of a) has a bucket" kv cluster add "$(address_of c)"
    [ "$(kv info cluster | grep map:)" = "$version" ]

    # A replica is no further shard.
    kv cluster add "$(address_of a),$(address_of b)"

    exits 1 'remove first-shard' "$KV_BIN/kvcored" --dir d --members 127.0.0.1:1,127.0.0.1:2 --listen 127.0.0.1:1 \
        --first-shard no "${CACHE[@]}" "${BUCKET[@]}"
}

@test "no upload starts while a member still has the primary's previous bucket" {
    is_long
    start_node a "${CACHE[@]}" "${BUCKET[@]}" --bucket "$T/previous"
    start_node b "${CACHE[@]}" "${BUCKET[@]}" --bucket "$T/previous" --replica-of "$(address_of a)"
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    wait_until in_sync a b
    wait_until member_bucket_is b state:ok

    on a config --node set bucket "$T/bucket"
    for i in {1..4}; do kv set "big$i" <big; done
    has_no_objects
    wait_until member_bucket_is a "error:.* $(address_of b) has another bucket.*"

    on b config --node set bucket "$T/bucket"
    wait_until bucket_field_reaches objects 1
}

@test "a member that has rejected a saved bucket later takes all its settings together" {
    is_long
    local name settings=(bucket s3://cache max-size 1gb s3-credentials "$T/key" s3-endpoint http://127.0.0.1:1)
    plan_members
    for name in a b; do start_member $name; done
    start_member c --priority 0
    wait_until is_healthy
    kill_node c
    printf 'aws_access_key_id = id\naws_secret_access_key = secret\n' >key
    wait_until kv config set --save "${settings[@]}"

    mv key missing
    start_member c --priority 0
    wait_until grep -q 'cannot apply the saved settings.*s3-credentials' c.log
    wait_until is_healthy

    mv missing key
    wait_until kv config set --save "${settings[@]}"
    wait_until member_bucket_is c 'error:.*cannot connect to http://127.0.0.1:1.*'
}
