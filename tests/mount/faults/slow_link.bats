#!/usr/bin/env bats
# A server that takes more than a second to reply, as over a bad link or on an overloaded machine.

load ../../lib/common
load ../../lib/expect

# The link stays up until the unmount, which waits for a notification that is blocked on a read.
teardown() {
    local status=0
    exec 4<&-
    [ -z "${HELPERS:-}" ] || kill $HELPERS 2>/dev/null || true
    umount_all || status=1
    [ -z "${LINK:-}" ] || kill "$LINK" 2>/dev/null || true
    teardown_kvfs && return $status
}

keep_writing() {
    while :; do
        kv set file value
        sleep 0.02
    done
}

@test "a read over a slow link completes while other clients keep writing the file" {
    local i port
    start_server --listen 127.0.0.1:0
    port=$(tcp_address)
    python3 "$KV_TOP/tests/mount/faults/slow_link.py" "${port##*:}" 1.2 >"$T/port" 3>&- &
    LINK=$!
    kv set file value
    wait_until test -s "$T/port"
    mount_kvfs "kv://127.0.0.1:$(cat "$T/port")" "$T/mnt"
    exec 4<"$T/mnt/file" # the file is still quiet, so this descriptor uses pages
    for i in {1..8}; do
        keep_writing >/dev/null 2>&1 3>&- 4<&- &
        HELPERS+=" $!"
    done
    is value timeout 20 cat <&4
    exec 4<&-
}
