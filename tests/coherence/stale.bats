#!/usr/bin/env bats
# Once a write has returned, a mount must show it, regardless of concurrent operations on the file. stale.c checks for
# stale data for STALE_S seconds per test (default 1). Everything runs on one CPU, so that threads are preempted at
# awkward moments.

load ../lib/common
load ../lib/mounts

check_stale() {
    setup_kvfs
    [[ $1 == moved || $1 == own-directory ]] || needs_attr_barrier
    start_server --lease 2s
    mount_kvfs "$KV_STORE" "$T/a"
    mount_kvfs "$KV_STORE" "$T/b"
    local pid cpu
    cpu=$(sed -nE 's/^Cpus_allowed_list:\s*([0-9]+).*/\1/p' /proc/self/status)
    for pid in $(processes_of "$T"); do
        taskset -a -p -c "$cpu" "$pid" >/dev/null
    done
    taskset -c "$cpu" "$KV_BIN/../tests/coherence/stale" "$T/s.sock" "$T/b" "$T/a" "${STALE_S:-1}" "$1"
}

setup() { :; }

@test "a read is never stale while other clients change the file's mode" { check_stale read; }

@test "a read is never stale while other clients append" { check_stale read-appended; }

@test "a read is never stale when the new data has the same length as the old" { check_stale read-same-length; }

@test "a read is never stale while other threads read on the same mount" { check_stale read-beside-readers; }

@test "a read is never stale while another thread writes on the same mount" { check_stale read-beside-writer; }

@test "a newly opened file is never stale" { check_stale open; }

@test "a seek to the end is never stale" { check_stale seek; }

@test "a user cannot open a file after losing permission" {
    needs_root "to switch users"
    check_stale access
}

@test "a renamed name disappears even if the file's mode changed just before" { check_stale moved; }

@test "a listing is never stale while other clients modify the directory" { check_stale list; }

@test "a directory shows the mount's own change while other threads fetch its attributes" { check_stale own-directory; }
