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

# shape ROUND_TRIP_MS BYTES_PER_SECOND
shape() { echo "$*" >"$T/shape.new" && mv "$T/shape.new" "$T/shape"; }

# mount_shaped [ARGUMENT...]: mounts a new server at $M, over a link of 200 kB/s by default.
mount_shaped() {
    M=$T/mnt
    start_server --listen 127.0.0.1:0 --lease "${LEASE:-3s}" --cache-lease "${CACHE_MS:=1000}ms"
    tcp_address | sed 's|.*//||' >"$T/target"
    shape "${ROUND_TRIP_MS:-0}" "${RATE:-200000}"
    python3 "$KV_TOP/tests/replication/shaper.py" "$T/target" "$T/shape" >"$T/address" 3>&- &
    LINK=$!
    kv set file value
    wait_until test -s "$T/address"
    KV_MOUNT_OPTIONS='' mount_kvfs "kv://$(cat "$T/address")" "$M" "$@"
    wait_until grep -qx "cache.lease_ms: $CACHE_MS" "$M/.kvfs/stats"
}

info_field() { kv info "$1" | sed -n "s/^$2://p"; }

keeps_lock_during() {
    exec 4<"$M/file"
    flock 4
    timeout 30 "$@" 4<&-
    [ "$(info_field leases lapsed)" -eq 0 ]
    [ "$(info_field locks held)" -eq 1 ]
}

@test "a mount keeps its lock during a write that takes longer than the lease" {
    is_long
    mount_shaped
    keeps_lock_during dd if=/dev/zero of="$M/large" bs=1M count=1
}

@test "a mount keeps its lock during a read that takes longer than the lease" {
    is_long
    mount_shaped -o direct_io
    head -c 1M /dev/zero | kv set large
    shape 0 100000
    keeps_lock_during dd if="$M/large" of=/dev/null bs=1M count=1
}

@test "a mount keeps its lock while it prefetches a tree over a link of 10 Mbit/s" {
    is_long
    ROUND_TRIP_MS=40 RATE=1250000 mount_shaped # a round trip carries several files, so prefetching pays
    python3 "$KV_TOP/tests/mount/shared/trees.py" make "$T/tree" 340 16000
    kv import "$T/tree" tree
    keeps_lock_during diff -r "$T/tree" "$M/tree"
    grep -x 'leases.lost: 0' "$M/.kvfs/stats"
    [ "$(sed -n 's/^data.fetched: //p' "$M/.kvfs/stats")" -gt 255 ]
}

@test "an open file survives its removal while a stat waits for write-back" {
    is_long
    mount_shaped -o writeback
    shape 0 1000000
    exec 4<"$M/file"
    perl -e 'open F, ">", shift or die; syswrite F, "x" x 65536 for 1 .. 160; mkdir shift; stat F or die' \
        "$M/large" "$T/written" 3>&- 4<&- &
    HELPERS=$!
    wait_until test -d "$T/written"
    wait_until waits_for_mount "$HELPERS"
    kv del file
    wait "$HELPERS"
    [ "$(info_field keyspace held)" -eq 1 ]
    [ "$(cat <&4)" = value ]
}

@test "the cache lease has no gaps at a round trip of 45% of its duration" {
    is_long
    local last
    LEASE=1h CACHE_MS=8000 mount_shaped
    stat "$M/file"
    last=$(($(info_field calls ping) + 5))
    shape 3600 200000
    has_pinged() { test -e "$M/file" && [[ $(info_field calls ping) -ge $last ]]; }
    wait_until has_pinged
    shape 0 200000
    grep -x 'cache.lease_waits: 0' "$M/.kvfs/stats"
}

@test "a rename overtakes another file's upload, whose writes arrive in parts and stay atomic" {
    is_long
    local size
    RATE=2000000 mount_shaped -o writeback
    head -c 8M /dev/urandom >"$T/expected"
    dd if="$T/expected" of="$M/large" bs=512K 3>&- &
    HELPERS=$!
    has_started() { [ "$(kv get large | wc -c)" -gt 0 ]; }
    wait_until has_started
    mv "$M/file" "$M/renamed"
    [ "$(kv get large | wc -c)" -lt $((8 << 20)) ]

    while ! process_ended "$HELPERS"; do
        mkdir "$M/dir"
        rmdir "$M/dir"
        size=$(kv get large | wc -c)
        [ $((size % (512 << 10))) -eq 0 ]
    done
    wait "$HELPERS"
    kv get large | cmp - "$T/expected"
    [ "$(info_field calls part)" -gt 0 ]
}
