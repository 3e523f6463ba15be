#!/usr/bin/env bats
# Once a change has returned a mount shows it, whatever else happens to the file at that moment: stale.c looks for what is
# old, for STALE_S seconds each (1). All on one processor, where threads come and go at the worst moments.

load ../lib/common

looks_at() {
    setup_kvfs
    start_server --lease 2s
    mount_kvfs "$KV_STORE" "$T/a"
    mount_kvfs "$KV_STORE" "$T/b"
    local pid
    for pid in $(processes_of "$T"); do
        taskset -a -p -c 0 "$pid" >/dev/null
    done
    taskset -c 0 "$KV_BIN/../tests/coherence/stale" "$T/s.sock" "$T/b" "$T/a" "${STALE_S:-1}" "$1"
}

setup() { :; }

@test "an open file is read as it is, while others change its mode" { looks_at read; }

@test "... while others append to it" { looks_at read-appended; }

@test "... where the new data is as long as the old" { looks_at read-same-length; }

@test "... while others read it on the same mount" { looks_at read-beside-readers; }

@test "... while another writes to it on the same mount" { looks_at read-beside-writer; }

@test "a file is opened as it is" { looks_at open; }

@test "the end of a file is where it is" { looks_at seek; }

@test "who has lost the right to a file does not open it" {
    [ "$(id -u)" -eq 0 ] || skip "only root can be two users"
    looks_at access
}

@test "a name that was moved away is gone, though its file's mode was changed just before" { looks_at moved; }

@test "a directory is listed as it is, while others change it" { looks_at list; }
