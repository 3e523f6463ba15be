#!/usr/bin/env bats
# Races between two processes on the same name, on one mount and on two mounts of one server. See race.py.

load ../../lib/common

# race CASE: runs the case on one embedded mount, then on two mounts of a server.
race() {
    mount_kvfs "$T/data" "$T/mnt"
    run_race "$T/mnt" "$T/mnt" "$1"
    start_server --listen 127.0.0.1:0
    mount_kvfs "$KV_STORE" "$T/a"
    mount_kvfs "$(tcp_address)" "$T/b"
    run_race "$T/a" "$T/b" "$1"
}

run_race() {
    PYTHONDONTWRITEBYTECODE=1 RACE_SECONDS=${RACE_SECONDS:-0.3} timeout 100 /usr/bin/python3 \
        "$KV_TOP/tests/mount/workloads/race.py" "$@"
}

@test "exactly one of two exclusive creates succeeds" { race exclusive; }

@test "exactly one of two RENAME_NOREPLACE calls succeeds, and no file is lost" { race noreplace; }

@test "a repeatedly replaced file always exists and is complete" { race replacing; }

@test "a directory's contents stay reachable during RENAME_EXCHANGE" { race exchanging; }

@test "a race between rmdir and create never loses the file" { race emptied; }

@test "exactly one of two unlinks or renames of a name succeeds" { race removed_once; }

@test "appends by two processes lose no data" { race appended; }
