#!/usr/bin/env bats
# A mount of kv+hash://, which combines independent nodes into one tree.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/proxy

setup() {
    setup_nodes
    needs_mount
    start_node a --maxmemory 100m
    start_node b --maxmemory 100m
    start_node c --maxmemory 100m
    KV_STORE=$(hash_of a b c)
    export KV_STORE
    M=$T/mnt
    NAMES=(d{01..40})
    mount_kvfs "$KV_STORE" "$M"
    mkdir "${NAMES[@]/#/$M/}"
    A=$(on a ls | sed -n 1p) B=$(on b ls | sed -n 1p) C=$(on c ls | sed -n 1p)
}

teardown() {
    umount_all
    teardown_nodes
}

@test "the nodes form one tree, which shows other clients' writes" {
    local name
    for name in "${NAMES[@]}"; do echo "$name" >"$M/$name/f"; done
    is "$(printf '%s\n' "${NAMES[@]}")" ls "$M"
    is 81 sh -c "find '$M' -printf '%i\n' | sort -u | wc -l"
    is 42 stat -c %h "$M"
    is $((3 * $(on a --json info memory | jq .memory.max_bytes))) sh -c "df -B1 --output=size '$M' | tail -n 1 | tr -d ' '"
    for name in "$A" "$B" "$C"; do
        file_is "$M/$name/f" "$name"
        kv set "$name/f" new
        file_is "$M/$name/f" new
        [ ! -e "$M/{$name}" ]
        kv set "{$name}" there
        [[ $(ls "$M") == *"{$name}"* ]]
        file_is "$M/{$name}" there
    done
    chmod 700 "$M"
    is 700 stat -c %a "$M"
    for name in a b c; do is 0700 jq -r .mode < <(on $name --json stat ''); done
}

@test "mv copies between nodes, and an open file survives an unlink on each node" {
    local fd name
    echo one >"$M/$A/f"
    exits 1 'Invalid cross-device link' python3 -c "import os; os.rename('$M/$A/f', '$M/$B/f')"
    mv "$M/$A" "$M/$B/"
    file_is "$M/$B/$A/f" one
    mkdir "$M/$A"
    for name in "$A" "$B" "$C"; do
        echo "$name" >"$M/$name/open"
        exec {fd}<"$M/$name/open"
        kv del "$name/open"
        is "$name" cat "/proc/$BASHPID/fd/$fd"
        exec {fd}<&-
    done
}

@test "a kv+hash store can be mounted by subdirectory and through a proxy" {
    start_proxy p "$KV_STORE"
    mount_kvfs "$KV_STORE/$B" "$T/part"
    mount_kvfs "kv://$(address_of p)" "$T/proxied"
    echo one >"$T/part/f"
    is f ls "$T/part"
    file_is "$T/proxied/$B/f" one
    echo two >"$T/part/f"
    file_is "$T/proxied/$B/f" two
    is "$(printf '%s\n' "${NAMES[@]}")" ls "$T/proxied"
}

@test "a node that is stopped or down affects only its own names" {
    local node name lister
    local -A tag_of=([a]=$A [b]=$B [c]=$C)
    for node in a b c; do
        kv set "{${tag_of[$node]}}$node" 1 # invalidates the mount's cache of this node's root
        kill -STOP "${NODE_PID[$node]}"
        for name in "$A" "$B" "$C"; do
            [ "$name" = "${tag_of[$node]}" ] || is '' sh -ec "for i in \$(seq 30); do echo x >'$M/{$name}'\$i; done"
        done
        kill -CONT "${NODE_PID[$node]}"
    done
    kill_node a
    echo two >"$M/$B/f"
    file_is "$M/$B/f" two
    ls "$M" >"$T/listed" 3>&- &
    lister=$!
    wait_until waits_for_mount "$lister"
    start_node a
    wait "$lister"
    grep -qx "$A" "$T/listed"
}
