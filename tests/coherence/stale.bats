#!/usr/bin/env bats
# Once a write has returned, a mount must show it, regardless of concurrent operations on the file. stale.c checks for
# stale data for STALE_S seconds (default 1) per test and kind of mount. Everything runs on one CPU, so that threads are
# preempted at awkward moments.

load ../lib/common
load ../lib/mounts

# run_stale SOCKET MOUNT OTHER KIND
run_stale() {
    local pid cpu
    cpu=$(sed -nE 's/^Cpus_allowed_list:\s*([0-9]+).*/\1/p' /proc/self/status)
    for pid in $(processes_of "$T"); do
        taskset -a -p -c "$cpu" "$pid" >/dev/null
    done
    echo "checking $2"
    taskset -c "$cpu" "$KV_BIN/../tests/coherence/stale" "$1" "$2" "$3" "${STALE_S:-1}" "$4"
    umount_kvfs "$2"
    [ -z "$3" ] || umount_kvfs "$3"
}

# check_on_server NAME KIND
check_on_server() {
    start_server --lease 2s --dir "$T/$1.data"
    mount_kvfs "$KV_STORE" "$T/other"
    mount_kvfs "$KV_STORE" "$T/$1"
    run_stale "$T/s.sock" "$T/$1" "$T/other" "$2"
    stop_server
}

check_stale() {
    check_on_server server "$1"
    if can_open_handles; then KV_MOUNT_PREFIX=$ONLY_SYS_ADMIN check_on_server container "$1"; fi
    mount_kvfs "$T/embedded.data" "$T/embedded"
    run_stale "$T/embedded.data/kvfs.sock" "$T/embedded" '' "$1"
}

@test "a read is never stale while other clients change the file's mode" { check_stale read; }

@test "a read is never stale while other clients append" { check_stale read-appended; }

@test "a read is never stale when the new data has the same length as the old" { check_stale read-same-length; }

@test "a read is never stale while other threads read on the same mount" { check_stale read-beside-readers; }

@test "a read is never stale while another thread writes on the same mount" { check_stale read-beside-writer; }

@test "a read returns one whole value while other clients change its size" { check_stale read-whole; }

@test "a newly opened file is never stale" { check_stale open; }

@test "a seek to the end is never stale" { check_stale seek; }

@test "a user cannot open a file after losing permission" {
    needs_root "to switch users"
    check_stale access
}

@test "a renamed name disappears even if the file's mode changed just before" { check_stale moved; }

@test "a listing is never stale while other clients modify the directory" { check_stale list; }

@test "a directory shows the mount's own change while other threads fetch its attributes" { check_stale own-directory; }
