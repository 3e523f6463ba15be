#!/usr/bin/env bats
# A small directory is renamed between shards atomically, in the root and in spread directories.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/shard
load ../../lib/cluster

setup() {
    setup_nodes
    M=$T/mnt OTHER=$T/other
}

teardown() {
    touch "$T/stop"
    [ -z "${LOAD_PID:-}" ] || wait_until process_ended "$LOAD_PID"
    [ -z "${WATCH_PIDS:-}" ] || kill "${WATCH_PIDS[@]}"
    umount_all
    teardown_nodes
}

mount_twice() {
    mount_kvfs "$KV_STORE" "$M"
    mount_kvfs "$KV_STORE" "$OTHER"
}

run_case() { /usr/bin/python3 "$BATS_TEST_DIRNAME/directory_renames.py" "$1" "$M" "$OTHER" "${@:2}" 3>&-; }

@test "open files, locks and working directories follow a directory to another shard" {
    is_long
    start_cluster 3
    kv mkdir cache
    kv cluster spread --quiet cache
    mount_twice
    mkdir "$M/$(key_of 1 plain)"
    run_case survives "$(key_of 1)" "$(key_of 2)" "$(key_of 3 cache/k)" "$(key_of 2 cache/k)" "$(key_of 1 plain)/in"
    run_case replaces "$(key_of 1 r)" "$(key_of 2 r)"
    run_case replaces "$(key_of 3 cache/r)" "$(key_of 1 cache/r)"
    exits 4 'spread' kv mv cache "$(key_of 1 new)"
    exits 4 'spread' kv mv cache "$(key_of 2 new)"
    kv mkdir "$(key_of 2 large)"
    head -c 600000 /dev/urandom >"$M/$(key_of 2 large)/file"
    exits 4 'holds more than 512 KiB' kv mv "$(key_of 2 large)" "$(key_of 3 large)"
    mv "$M/$(key_of 2 large)" "$M/$(key_of 3 large)"
    is 600000 stat -c %s "$OTHER/$(key_of 3 large)/file"
}

watcher_has() { grep -q "$2" "$T/$1.events"; }

# watcher_sees NAME KEY: writes the key, and succeeds if the watcher has reported it.
watcher_sees() { kv set "$2" x && watcher_has "$1" "$2"; }

@test "each watcher gets one event for a directory that is renamed to another shard" {
    is_long
    start_cluster 2
    local old new name
    old=$(key_of 1) new=$(key_of 2)
    kv set "$old/dir/file" value
    kv mkdir -p "$new/dir"
    declare -A prefixes=([root]='' [old]=$old [new]=$new)
    for name in root old new; do
        kv watch ${prefixes[$name]:+"${prefixes[$name]}"} >"$T/$name.events" 3>&- &
        WATCH_PIDS+=($!)
    done
    wait_until watcher_sees root "$old/start"
    wait_until watcher_sees root "$new/start"
    wait_until watcher_sees old "$old/start"
    wait_until watcher_sees new "$new/start"
    kv mv "$old/dir" "$new/dir"
    kv mset --split "$old/end" x "$new/end" x
    for name in root old; do wait_until watcher_has $name "$old/end"; done
    for name in root new; do wait_until watcher_has $name "$new/end"; done
    for name in root old new; do
        is 1 grep -c 'dir\|rename' "$T/$name.events"
        grep "rename.*$old/dir.*$new/dir" "$T/$name.events"
    done
}

has_renamed() { [ "$(cat "$T/stop.renames" 2>/dev/null || echo 0)" -ge "$1" ] || process_ended "$LOAD_PID"; }

renames_continue() { wait_until has_renamed $(($(cat "$T/stop.renames" 2>/dev/null || echo 0) + 6)); }

@test "writes into a directory survive its renames, with kills, snapshots and migrations in between" {
    is_long
    start_cluster 3 1
    wait_until cluster_check_passes
    local names=("$(key_of 1)" "$(key_of 2)" "$(key_of 3)") shard node
    mount_twice
    run_case appends "$T/stop" "${names[@]}" &
    LOAD_PID=$!
    for shard in 1 2; do
        renames_continue
        node=$(primary_of $shard)
        on "$node" snapshot
        kill_node "$node"
        renames_continue
        start_node "$node"
        wait_until cluster_check_passes
        move_key "${names[shard]}" $shard
    done
    renames_continue
    touch "$T/stop"
    wait "$LOAD_PID"
}
