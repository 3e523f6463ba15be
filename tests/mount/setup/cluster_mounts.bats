#!/usr/bin/env bats
# Mounts of a cluster show one tree, regardless of which shard owns a name and of slot migrations.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/shard
load ../../lib/cluster
load ../../lib/proxy

setup() {
    setup_nodes
    M=$T/mnt OTHER=$T/other
}

teardown() {
    local pid
    for pid in "${NODE_PID[@]}"; do kill -CONT "$pid"; done
    umount_all
    teardown_nodes
}

# The second mount goes through a proxy.
mount_twice() {
    start_cluster 3 0 "$@"
    start_proxy p "$KV_STORE"
    mount_kvfs "kv://$(address_of n2a)" "$M" -o "timeo=${TIMEO:-15}"
    mount_kvfs "kv://$(address_of p)" "$OTHER"
    K1=$(key_of 1) K2=$(key_of 2) K3=$(key_of 3)
}

# held NODE: prints the number of unlinked inodes that the node holds for mounts.
held() { on "$1" --json clients | jq '[.[].held] | add'; }

holds_some() { [ "$(held "$1")" -gt 0 ]; }

holds_none() { [ "$(held n1a)$(held n2a)$(held n3a)" = 000 ]; }

@test "the shards form one tree" {
    local names=(d{001..150})
    mount_twice --maxmemory 100m
    mkdir "${names[@]/#/$M/}"
    is "$(printf '%s\n' "${names[@]}")" ls "$OTHER"
    is 151 sh -c "find '$M' -printf '%i\n' | sort -u | wc -l"
    is 152 stat -c %h "$OTHER"
    is $((3 * 100 << 20)) sh -c "df -B1 --output=size '$M' | tail -n 1 | tr -d ' '"
    chmod 750 "$M"
    is 750 stat -c %a "$OTHER"
    mkdir -p "$M/$K1/sub"
    echo one >"$M/$K1/sub/f"
    mv "$M/$K1" "$M/$K2"
    file_is "$OTHER/$K2/sub/f" one
    ln -s "$K2/sub" "$M/$K3"
    is one kv get "$K3/f"
    mount_kvfs "$KV_STORE/$K2" "$T/part"
    mount_kvfs "$KV_STORE" "$T/replica" -o replica
    file_is "$T/part/sub/f" one
    file_is "$T/replica/$K3/f" one
    kv bench -t incr -c 3 -P 4 -n 600 -r 30
    is 600 sh -c "awk '{ sum += \$1 } END { print sum }' '$M'/counter:*"
}

@test "open files and locks survive a cross-shard rename and a slot migration" {
    mount_twice
    python3 "$BATS_TEST_DIRNAME/cluster_mounts.py" saves "$M" "$OTHER" "$K1" "$K3"
    mkdir "$M/$K2"
    mv "$M/$K3" "$M/$K2/f"
    file_is "$OTHER/$K2/f" 'text 4!'
    python3 "$BATS_TEST_DIRNAME/cluster_mounts.py" moves "$M" "$OTHER" "$K1"
    rm -r "${M:?}/$K1"
    wait_until holds_none
}

@test "when the owner of slot 0 is down, only its own names are affected" {
    local reader near far
    TIMEO=1 mount_twice --lease 1s
    kv set "$K1/f" one
    kv set "$K2" two
    exec {far}<"$M/$K1/f" {near}<"$M/$K2"
    kill_node n1a
    exits 2 'Connection timed out' ls "$M"
    exits 1 'Connection timed out' cat "$M/$K1/f"
    # While a request waits for shard 1, the mount still replies to shard 2's in-use query.
    stat -L "/proc/$BASHPID/fd/$far" >"$T/far" 3>&- &
    reader=$!
    wait_until waits_for_mount "$reader"
    kv del "$K2"
    wait_until holds_some n2a
    is two cat "/proc/$BASHPID/fd/$near"
    mkdir "$M/$K3"
    echo three >"$M/$K3/f"
    file_is "$OTHER/$K3/f" three
    echo four >"$OTHER/$K3/f"
    file_is "$M/$K3/f" four
    start_node n1a
    wait "$reader"
    is "$(printf '%s\n' "$K1" "$K3" | sort)" ls "$M"
    # After shard 2 restarts, the mount reclaims its unlinked file.
    stop_node n2a
    start_node n2a
    wait_until holds_some n2a
    is two cat "/proc/$BASHPID/fd/$near"
    exec {far}<&- {near}<&-
}

@test "a mounted node grows into a cluster, and shrinks back" {
    local names=(f{01..50}) name fd
    start_shard 1
    start_shard 2
    KV_STORE=kv://$(address_of n1a)
    export KV_STORE
    mount_kvfs "$KV_STORE" "$M"
    for name in "${names[@]}"; do echo "$name" >"$M/$name"; done
    exec {fd}<"$M/f01"
    kv cluster create --quiet "$(members_of 1)" "$(members_of 2)"
    name=$(key_of 2)
    kv set "$name" new
    is "$(printf '%s\n' "${names[@]}" "$name")" ls "$M"
    rm "$M/$name"
    for name in "${names[@]}"; do echo again >>"$M/$name"; done
    kv cluster remove --quiet 2
    kv cluster dissolve
    stop_node n2a
    is "$(printf '%s\n' "${names[@]}")" ls "$M"
    is $'f01\nagain' cat "/proc/$BASHPID/fd/$fd"
    exec {fd}<&-
    echo last >"$M/f50"
    is last kv get f50
}

@test "a shard's data directory, or a copy of it, cannot be mounted as an embedded store" {
    start_cluster 2
    stop_node n1a
    mkdir "$T/alone"
    cp -a "$T/n1a" "$T/copy"
    exits 1 'holds one shard of a cluster' kvfs "$T/n1a" "$T/alone"
    exits 1 'is a copy from a node of a cluster' kvfs "$T/copy" "$T/alone"
    start_node n1a
    wait_until cluster_check_passes
}

@test "a working directory follows a move in a cluster, also through a proxy" {
    is_long
    mount_twice
    kv mkdir -p "$K2/old" "$K2/run"
    path_is() { [ "$(readlink "/proc/self/fd/$1")" = "$2" ]; }
    {
        kv mv "$K2/old" "$K2/run/new"
        wait_until path_is 5 "$M/$K2/run/new"
        wait_until path_is 6 "$OTHER/$K2/run/new"
    } 5<"$M/$K2/old" 6<"$OTHER/$K2/old"
}
