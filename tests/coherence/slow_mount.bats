#!/usr/bin/env bats
# Tests which writes wait for a stopped mount, and what that mount shows afterwards.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

setup() {
    setup_nodes
    start_server --lease 60s --cache-lease 60s
    SLOW=$T/slow FAST=$T/fast STOPPED=()
}

teardown() {
    resume_mounts
    umount_all
    teardown_nodes
}

stop_mount() {
    STOPPED+=("$(daemon_of "$1")")
    kill -STOP "${STOPPED[-1]}"
}

resume_mounts() { [ ${#STOPPED[@]} -eq 0 ] || kill -CONT "${STOPPED[@]}"; }

replies_waiting() { [ "$(kv info leases | sed -n 's/^answers_waiting://p')" -eq "$1" ]; }

has_value() { [ "$(kv get "$1" 2>/dev/null)" = "$2" ]; }

# set_must_wait KEY COUNT MOUNT: sets the key, checks that COUNT replies are then waiting, and reads it from the mount.
set_must_wait() {
    kv set "$1" newest 3>&- &
    local writer=$!
    wait_until has_value "$1" newest
    replies_waiting "$2"
    resume_mounts
    wait "$writer"
    file_is "$3/$1" newest
}

@test "a write waits until a slow mount has seen the rename of its key" {
    kv mset dir/file old dir/temporary renamed dir/unrelated old
    mount_kvfs "$KV_STORE" "$SLOW"
    file_is "$SLOW/dir/file" old
    stop_mount "$SLOW"
    kv mv dir/temporary dir/file 3>&- &
    local renamer=$!
    wait_until replies_waiting 1
    kv --timeout 20 set dir/unrelated new
    set_must_wait dir/file 2 "$SLOW"
    wait "$renamer"
}

@test "a write waits until the mount that renamed its directory has completed the rename" {
    kv set dir/temporary/file renamed
    mount_kvfs "$KV_STORE" "$SLOW"
    mount_kvfs "$KV_STORE" "$FAST"
    [ ! -e "$SLOW/dir/current" ]
    [ ! -e "$FAST/dir/current" ]
    # SLOW delays the reply to the rename until FAST is stopped too.
    stop_mount "$SLOW"
    mv -T "$FAST/dir/temporary" "$FAST/dir/current" 3>&- &
    local renamer=$!
    wait_until replies_waiting 1
    stop_mount "$FAST"
    kill -CONT "${STOPPED[0]}"
    wait_until replies_waiting 0
    set_must_wait dir/current/file 1 "$FAST"
    wait "$renamer"
}

# check_dead_mount [DIRECTORY]: the mount has not listed its mount point. The timeout is a third of the lease.
check_dead_mount() {
    local prefix=${1:+$1/} name
    kv set "${prefix}own/file" value
    mount_kvfs "$KV_STORE${1:+/$1}" "$SLOW"
    file_is "$SLOW/own/file" value
    mkdir "$SLOW/made1" "$SLOW/made2"
    stop_mount "$SLOW"
    for name in new{1..6} below/new; do kv --timeout 20 set "$prefix$name" value; done
    kv --timeout 20 del "${prefix}new1"
    resume_mounts
    is "below made1 made2 new2 new3 new4 new5 new6 own" sh -c "ls '$SLOW' | xargs"
}

@test "a dead mount does not delay new top-level keys" { check_dead_mount; }

@test "a dead subdirectory mount does not delay new keys in its directory" {
    start_node a --lease 60s --cache-lease 60s
    KV_STORE=kv://$(address_of a)
    check_dead_mount cache
}

@test "a dead mount of a cluster does not delay new top-level keys" {
    is_long
    start_cluster 3 0 --lease 60s --cache-lease 60s
    check_dead_mount
}

@test "a new top-level key waits for a stopped mount only if the mount has cached the root's listing" {
    kv set own/file value
    mount_kvfs "$KV_STORE" "$SLOW"
    is own ls "$SLOW"
    stop_mount "$SLOW"
    fails kv --timeout 1.5 set first value
    resume_mounts
    wait_until replies_waiting 0
    file_is "$SLOW/own/file" value
    stop_mount "$SLOW"
    kv --timeout 20 set second value
    resume_mounts
    is $'first\nown\nsecond' ls "$SLOW"
}

@test "a responsive mount shows the root's new link count immediately" {
    local i
    mount_kvfs "$KV_STORE" "$FAST"
    for i in {1..10}; do
        kv mkdir "dir$i"
        is $((2 + i)) stat -c %h "$FAST"
    done
}

@test "a delayed chmod reply does not give the kernel a size from before another host's write" {
    kv set file old
    mount_kvfs "$KV_STORE" "$SLOW"
    mount_kvfs "$KV_STORE" "$FAST"
    file_is "$SLOW/file" old
    exec 5<"$FAST/file" # a lookup by name would refresh the inode
    stop_mount "$SLOW"
    chmod 600 "$FAST/file" 3>&- &
    local changer=$!
    wait_until replies_waiting 1
    kv set file longer 3>&- &
    local writer=$!
    wait_until replies_waiting 2
    is 6 stat -c %s "$FAST/file"
    resume_mounts
    wait "$changer"
    wait "$writer"
    local size
    size=$(stat --cached=always -L -c %s /dev/fd/5)
    exec 5<&-
    is 6 echo "$size"
}

@test "a reader of pages waits for a delayed truncation, and a signal ends that wait" {
    is_long
    kv set file old
    mount_kvfs "$KV_STORE" "$SLOW"
    mount_kvfs "$KV_STORE" "$FAST"
    touch -d @1 "$FAST/file" # a quiet file is read through the page cache
    file_is "$SLOW/file" old
    exec 5<"$FAST/file" 6<"$FAST/file"
    stop_mount "$SLOW"
    truncate -s 0 "$FAST/file" 3>&- &
    local changer=$! status=0
    wait_until replies_waiting 1
    dd status=none <&5 >"$T/read" 3>&- &
    local reader=$!
    timeout 2 dd status=none <&6 || status=$?
    exec 5<&- 6<&-
    replies_waiting 1
    resume_mounts
    wait "$changer"
    wait "$reader"
    is 124 echo "$status"
    [ ! -s "$T/read" ]
    grep -x 'cache.unverified: 0' "$FAST/.kvfs/stats"
}

@test "a path walk that waits for a delayed mkdir leaves nested mounts alone" {
    is_long
    needs_root "to mount a tmpfs"
    kv mkdir -p dir/removed project/volume
    mount_kvfs "$KV_STORE" "$SLOW"
    mount_kvfs "$KV_STORE" "$FAST"
    mount_unseen_tmpfs "$FAST/project/volume"
    is removed ls "$SLOW/dir"
    [ -d "$FAST/dir/removed" ]
    stop_mount "$SLOW"
    mkdir "$FAST/dir/new" 3>&- &
    local maker=$!
    wait_until replies_waiting 1
    kv --timeout 90 mv dir/removed dir/moved 3>&- &
    local mover=$! walker
    wait_until replies_waiting 2
    while [ -d "$FAST/dir/removed" ]; do :; done 3>&- &
    walker=$!
    wait_until grep -q '^State:.D' "/proc/$walker/status" # for the directory's lock
    sleep 2 # the length of the fault: a recall that is blocked for so long must not drop all names
    resume_mounts
    wait "$maker"
    wait "$mover"
    wait_until process_ended "$walker"
    has_unseen_tmpfs
}
