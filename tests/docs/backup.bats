#!/usr/bin/env bats
# Runs the numbered steps of docs/advanced/restoring.md, as they are written there. Each host is a node on loopback.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/cluster
load ../lib/proxy
load ../lib/dump

setup() {
    setup_sentinels
    declare -gA REPLICA_OF=()
    mkdir "$T/backup"
}

teardown() { teardown_sentinels; }

ssh() {
    local host=$1
    case "${*:2}" in
    'systemctl stop kvcored') stop_node "$host" ;;
    'systemctl start kvcored') start_node "$host" ${REPLICA_OF[$host]:+--replica-of "$(address_of "${REPLICA_OF[$host]}")"} ;;
    *) shift && "${@//\/var\/lib\/private\/kvfs/$T/$host}" ;;
    esac
}

# Runs kv with each host name replaced by that node's address. The default store for dumps is the node a.
kv_by_names() {
    local words=() word host hosts
    [[ $1 != @(dump|load) ]] || set -- -s kv://a "$@"
    for word; do
        if [[ $word =~ ^(kv://)?([a-f](,[a-f])*)$ ]]; then
            word=${BASH_REMATCH[1]} hosts=${BASH_REMATCH[2]}
            for host in ${hosts//,/ }; do word+=$(address_of "$host"),; done
        fi
        [ "$word" != a:27400 ] || word=$SENTINEL_OF_A
        [[ $word != kv+sentinel://* ]] || word=$SENTINEL_STORE
        words+=("${word%,}")
    done
    kv "${words[@]}"
}

# follow_steps HEADING: runs the commands in that section of the page.
follow_steps() {
    local commands command
    mapfile -t commands < <(awk -v heading="## $1" '/^## / { inside = $0 == heading } inside && /^       [a-z]/' \
        "$KV_TOP/docs/advanced/restoring.md" | sed -E "s,/(backup|mnt)/,$T&,g; s/(^| |\()kv /\1kv_by_names /g")
    ((${#commands[@]} >= 2))
    for command in "${commands[@]}"; do
        echo "$command"
        eval "$command"
    done
}

# restore HEADING HOST...: moves the data of those hosts aside, and follows that section.
restore() {
    # shellcheck disable=SC2034 # the page's commands read it
    local nodes=${*:2}
    follow_steps 'Move the old data aside'
    follow_steps "$1"
}

take_dump() { kv_by_names dump "$T/backup/kvfs.dump"; }

write_keys() {
    local key
    for key in one two/a three/a/b; do on "$1" set $key "old $key"; done
}

modify_keys() {
    on "$1" set one new
    on "$1" set later new
}

is_restored() {
    local key
    for key in one two/a three/a/b; do is "old $key" kv -s "$1" get $key; done
    fails kv -s "$1" get later
    kv -s "$1" set writable yes
}

start_unmonitored_shard() {
    start_node a
    start_node b --replica-of "$(address_of a)"
    start_node c --replica-of "$(address_of a)"
    wait_until in_sync a b c
}

@test "a node is restored from a dump" {
    start_node a
    write_keys a
    take_dump
    modify_keys a
    restore 'Restore a node from a dump' a
    is_restored "kv://$(address_of a)"
}

@test "a running store is restored from a dump" {
    start_node a
    write_keys a
    take_dump
    modify_keys a
    on a load --replace "$T/backup/kvfs.dump"
    is_restored "kv://$(address_of a)"
}

@test "an rm -r is undone, although snapshots and a restart have followed it" {
    is_long
    start_node a --snapshot-at-exit yes
    mount_kvfs "kv://$(address_of a)" "$T/mnt/kv"
    local dir=$T/mnt/kv/projects before expected
    cp -r "$KV_TOP/docs/man" "$dir"
    ln "$dir/kv.1.md" "$dir/link"
    ln -s kv.1.md "$dir/symlink"
    touch -d 2099-01-01 "$dir/future"
    touch -d 1999-01-01 "$dir/old"
    expected=$(tar -C "$dir" --sort=name -c . | cksum)
    before=$(date -Ins)
    rm -r "$dir"
    for _ in 1 2 3; do
        on a snapshot --wait
        on a incr later
    done
    stop_node a
    start_node a
    mount_kvfs "$T/a" "$T/mnt/past" -o "at=$before"
    cp -a "$T/mnt/past/projects" "$T/mnt/kv/"
    umount_kvfs "$T/mnt/past"
    [ "$(tar -C "$dir" --sort=name -c . | cksum)" = "$expected" ]
    is 3 on a get later
    umount_kvfs "$T/mnt/kv"
}

@test "a node is restored from its directory" {
    start_node b
    write_keys b
    follow_steps 'Copy a data directory'
    modify_keys b
    restore 'Restore a node from its directory' b
    is_restored "kv://$(address_of b)"
}

restore_shard_from_dump() {
    start_monitored_shard
    write_keys a
    take_dump
    modify_keys a
    restore 'Restore a shard from a dump' a b c
    wait_until shard_is_healthy 3 s1 s2 s3
    kill_node a
    is_restored "$SENTINEL_STORE"
}

@test "a shard is restored from a dump, and its sentinels adopt it" {
    is_long
    REPLICA_OF=([b]=a [c]=a)
    restore_shard_from_dump
}

@test "a shard whose members share one replica-of is restored from a dump" {
    is_long
    REPLICA_OF=([a]=a [b]=a [c]=a)
    restore_shard_from_dump
}

restore_shard_from_directory() {
    REPLICA_OF=([b]=a [c]=a)
    write_keys a
    follow_steps 'Copy a data directory'
    wait_until in_sync a b c
    modify_keys a
    restore "Restore a shard from one member's directory" a b c
    wait_until in_sync b a c
    is_restored "kv://$(address_of a)"
}

@test "a shard without sentinels is restored from one member's directory" {
    is_long
    start_unmonitored_shard
    restore_shard_from_directory
}

@test "a shard with sentinels is restored from one member's directory" {
    is_long
    start_monitored_shard
    restore_shard_from_directory
    wait_until shard_is_healthy 3 s1 s2 s3
    kill_node b
    is_restored "$SENTINEL_STORE"
}

@test "a member is replaced" {
    is_long
    start_monitored_shard
    write_keys a
    restore 'Replace one member' a
    wait_until node_has a one 'old one'
    wait_until shard_is_healthy 3 s1 s2 s3
}

@test "a cluster is restored from a dump that was taken under load" {
    is_long
    for host in a b c d e f; do start_node $host; done
    kv_by_names cluster create --quiet a,b c,d e,f
    write_keys a
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    start_proxy p "$KV_STORE"
    start_renames p "$(key_of 1)" "$(key_of 2)" "$(key_of 3)"
    take_dump
    stop_load renames
    stop_node p
    modify_keys a
    restore 'Restore a cluster from a dump' a b c d e f
    kv export --json | jq -r 'keys[]' | has_each_file_once
    is_restored "kv://$(address_of e)"
}

@test "a member of a cluster is replaced, with its sentinel" {
    is_long
    for host in a b c d e f; do start_node $host; done
    kv_by_names cluster create --quiet a,b c,d e,f
    write_keys a
    SENTINEL_OF_A=$(on a cluster status --json | jq -r '.sentinels[0].address')
    restore 'Replace one member' a
    follow_steps 'Replace one member of a cluster'
    wait_until in_sync b a
    kill_node c
    is 'old one' on d get one
}
