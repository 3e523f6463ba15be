#!/usr/bin/env bats
# Files that are open on one mount while another mount, kv or an expiry unlinks them.

load ../../lib/common
load ../../lib/expect

setup() { :; }

# two_mounts [ARGUMENT...]: starts a server with these arguments and mounts it twice.
two_mounts() {
    setup_kvfs
    start_server "$@"
    A=$T/a B=$T/b
    mount_kvfs "$KV_STORE" "$A"
    mount_kvfs "$KV_STORE" "$B"
}

# held N: succeeds if the store holds N unlinked inodes and no in-use query is pending.
held() {
    [ "$(kv --json info | /usr/bin/python3 -c '
import json, sys
info = json.load(sys.stdin)
print(info["keyspace"]["held"], info["leases"]["farewell_bytes"])')" = "$1 0" ]
}

@test "an open file survives any kind of remote unlink, and is freed when it is closed" {
    two_mounts
    /usr/bin/python3 "$BATS_TEST_DIRNAME/remote_unlink.py" "$A" "$B"
}

@test "a working directory that another mount removes is empty" {
    two_mounts
    mkdir "$A/dir"
    cd "$B/dir"
    rmdir "$A/dir"
    wait_until held 1
    is "" ls
    is 0 stat -c %h .
    exits 1 "No such file or directory" touch file
    exits 1 "No such file or directory" mkdir dir
}

@test "the unlinked files of a killed mount are freed when its lease expires" {
    two_mounts --lease 3s
    echo open >"$A/file"
    exec 5<"$B/file"
    rm "$A/file"
    wait_until held 1
    is open cat <&5
    kill_mount "$B"
    wait_until held 0
    exec 5<&-
    fusermount3 -uz "$B"
}
