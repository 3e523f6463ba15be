#!/usr/bin/env bats
# The mount option writeback: what it saves, what the mount and other clients see, and how errors are reported. The
# longer checks are in writeback.py. Tests that buffer changes while the server is stopped disable the cache lease.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts

teardown() {
    [ -z "${SERVER_PID:-}" ] || kill -CONT "$SERVER_PID"
    cd / && teardown_kvfs
}

# mount_writeback [ARGUMENT...]: mounts KV_STORE at $M, and logs to $T/mount.log. Sets MOUNT_PID and DAEMON_PID.
mount_writeback() {
    M=$T/mnt
    KV_MOUNT_OPTIONS='' mount_kvfs "$KV_STORE" "$T/other"
    mkdir "$M"
    TMPDIR=${RECOVERY_DIR:-$T} kvfs -f -o writeback "$@" "${RELAY:-$KV_STORE}" "$M" 2>"$T/mount.log" </dev/null 3>&- &
    MOUNT_PID=$!
    wait_until grep -qs '^cache.timeout: leased' "$M/.kvfs/stats"
    DAEMON_PID=$(daemon_of "$M")
}

# mount_small_store [SETTING...]: starts a small store, and mounts it so that writes are buffered even if it is full.
mount_small_store() {
    needs_mount
    start_server --maxmemory 8M "$@"
    /usr/bin/python3 "$BATS_TEST_DIRNAME/statfs_relay.py" "$T/relay" "${KV_STORE#*://}" "${FREE_MIB:-64}" 3>&- &
    wait_until test -S "$T/relay"
    RELAY=${KV_STORE%%://*}://$T/relay mount_writeback
}

metric() { sed -n "s/^$1: //p" "$M/.kvfs/stats"; }

# round_trips: prints an upper bound for the number of times that a program has waited for the server.
round_trips() {
    awk '/^(requests.total|writeback.waits):/ { sum += $2 } /^writeback.requests:/ { sum -= $2 } END { print sum }' \
        "$M/.kvfs/stats"
}

check() {
    M=$M OTHER=$T/other SERVER_PID=$SERVER_PID MOUNT_PID=$DAEMON_PID \
        timeout 60 /usr/bin/python3 "$BATS_TEST_DIRNAME/writeback.py" "$@" 3>&-
}

@test "tar waits for at most 2.5 round trips a file, and 500 writes for at most 15" {
    local before count
    start_server
    mount_writeback
    check archive >"$T/files.tar"
    mkdir "$M/tree"
    before=$(round_trips)
    tar -C "$M/tree" -xf "$T/files.tar"
    count=$(($(round_trips) - before))
    echo "tar: $count round trips"
    [ "$count" -le 1250 ]
    tar -C "$T/other/tree" -df "$T/files.tar"

    head -c $((500 * 4096)) /dev/urandom >"$T/large"
    before=$(metric requests.total)
    dd if="$T/large" of="$M/large" bs=4096 status=none
    count=$(($(metric requests.total) - before))
    echo "dd: $count requests"
    [ "$count" -le 15 ]
    kv get large | cmp - "$T/large"
}

@test "reads between writes do not wait for them, and see another host's write" {
    local waits
    start_server "${LONG_LEASES[@]}"
    mount_writeback
    waits=$(check read_back)
    echo "$waits waits"
    [ "$waits" -le 5 ]
    check read_beside_others
}

@test "page faults between writes of whole pages do not wait for them, but follow a synchronous write" {
    local waits
    start_server "${LONG_LEASES[@]}"
    mount_writeback
    waits=$(check fault_between_writes)
    echo "$waits waits"
    [ "$waits" -le 5 ]
    check fault_beside_synchronous_write
}

@test "reads between writes are right if the file exceeds cache-size" {
    is_long
    start_server
    mount_writeback -o cache-size=1M
    check read_back read_beside_others
}

@test "changes return at once" {
    start_server --cache-lease 10s
    mount_writeback
    check returns_at_once
}

@test "the mount sees its changes, and they are sent when promised" {
    start_server
    mount_writeback
    check own_view synchronous renames rewrites
    check locks
}

@test "errors reach close, fsync, rename and unlock, and are logged and counted" {
    mount_small_store
    check full_store
    check failed_unlock
    rm "$T"/kvfs-unwritten-*
    check failed_rewrite failed_replacement
    [ -s "$(sed -n 's/.*; saved in //p' "$T/mount.log" | tail -n 1)" ]
    grep -q 'cannot write back inode [0-9]* (victim): .*discarded' "$T/mount.log"
    [ "$(metric writeback.lost_bytes)" -gt 0 ]
}

@test "a rejected write leaves no hole" {
    is_long
    mount_small_store --cache-lease 10s
    check rejected_write rejected_overwrite
    grep -q tail "$T"/kvfs-unwritten-*
}

@test "a rejected write leaves no hole although the next one is in flight" {
    is_long
    FREE_MIB=1024 mount_small_store --cache-lease 10s
    check rejected_pipelined_write
    grep -q tail "$T"/kvfs-unwritten-*
}

@test "appends query a file's capabilities again only after a change" {
    is_long
    start_server
    mount_writeback
    check append_with_xattr
}

@test "a TMPDIR that reaches the mount through symbolic links is ignored" {
    is_long
    mkdir "$T/links"
    ln -s ./../mnt/sub "$T/links/relative"
    ln -s "$T/links" "$T/absolute"
    RECOVERY_DIR=$T/absolute/relative mount_small_store --cache-lease 10s
    check rejected_write
    sed -n 's/.*; saved in //p' "$T/mount.log" | xargs rm -f
    grep -q ' in /\(var/\)\?tmp/kvfs-unwritten-' "$T/mount.log"
}

@test "writes are not buffered while the store is nearly full" {
    is_long
    start_server --maxmemory 8M --cache-lease 10s
    mount_writeback
    check nearly_full returns_at_once
}

@test "writes are buffered on a full store that evicts" {
    is_long
    start_server --maxmemory 8M --maxmemory-policy allkeys-lru --cache-lease 10s
    mount_writeback
    check fill_cache returns_at_once
}

@test "with nolock and without writeback, the kernel sends no open, flush or release" {
    local before
    start_server
    M=$T/mnt
    KV_MOUNT_OPTIONS=nolock mount_kvfs "$KV_STORE" "$M"
    before=$(grep -E '^calls.(open|release):' "$M/.kvfs/stats")
    echo one >"$M/file"
    echo two >"$M/file"
    is two cat "$M/file"
    is "$before" grep -E '^calls.(open|release):' "$M/.kvfs/stats"
    [ "$(metric calls.flush)" -le 1 ]
    exits 2 'option writeback: an embedded store' kvfs -o writeback "$T/data" "$T/other"
}

@test "an open file is written back by the timer, and the buffer is bounded" {
    is_long
    start_server --cache-lease 10s
    mount_writeback
    check timer bounded
}

@test "a killed process does not wait for a stopped server, and a soft timeout reaches close" {
    is_long
    start_server --cache-lease 10s
    mount_writeback -o soft,timeo=3
    check killed timeout
    grep -q '(timeout): .*1 buffered changes with 4 bytes may or may not have been applied; saved in ' "$T/mount.log"
}

@test "a process that had blocked its fatal signal does not wait for a stopped server either" {
    is_long
    start_server --cache-lease 10s
    mount_writeback
    check killed_while_blocking
}

@test "the log reports a change that cannot be saved, and later ones are saved again" {
    is_long
    start_server --cache-lease 10s
    RECOVERY_DIR=$T/saved mount_writeback -o soft,timeo=3
    check timeout
    grep -q "cannot save buffered changes in $T/saved/" "$T/mount.log"
    fails grep -q 'saved in' "$T/mount.log"
    mkdir "$T/saved"
    wait_until rm -f "$M/timeout"
    check timeout
    grep -q data "$T"/saved/kvfs-unwritten-*
}

@test "a write under a lost lock fails, and changes nothing" {
    is_long
    start_server --lease 1s
    mount_writeback
    check lost_lock
    grep -q 'former holder' "$T"/kvfs-unwritten-*
}

@test "an unlock follows the changes made under the lock, even if a signal ends its wait" {
    is_long
    start_server --cache-lease 10s
    mount_writeback
    check aborted_unlock aborted_unlock_of_mapping
}

@test "an exclusive unlock and a directory's rename wait for the changes of other files" {
    start_server
    mount_writeback
    check publishes
    check publishes_at_release publishes_directory publishes_for_shell publishes_for_child publishes_at_end_of_turn
}

@test "a removal, a rename and a shared unlock do not wait for unrelated files" {
    start_server
    mount_writeback
    check ignores_unrelated
}

@test "the unlock of another process does not split a rewrite" {
    start_server
    mount_writeback
    check keeps_rewrite
}

@test "a directory cannot be renamed while an open file below it has lost writes" {
    is_long
    start_server --cache-lease 10s
    mount_writeback
    check rename_after_loss
}

@test "an exclusive unlock reports the lost writes of its process" {
    is_long
    start_server --cache-lease 10s
    mount_writeback
    check unlock_after_loss
}

@test "a lock does not overtake an unlock that waits for another file" {
    is_long
    start_server --cache-lease 10s
    mount_writeback
    check relocks
}

@test "no change is buffered under a lock that is being released" {
    is_long
    start_server --cache-lease 10s
    mount_writeback
    check write_during_unlock
}

@test "a process may execute a program while its locked files are written back" {
    is_long
    start_server
    mount_writeback
    check executes
}

@test "appends and rewrites are applied exactly once across failovers" {
    is_long
    local addresses=() node writer
    for node in 1 0; do
        stop_server
        start_server --listen "$(private_host $node):0" --dir "$T/data"
        addresses[node]=$(tcp_address)
    done
    KV_STORE=${addresses[0]},${addresses[1]#kv://} mount_writeback
    END=$T/end check appends &
    writer=$!
    for node in 1 0 1; do
        await_more_lines "$T/other/log" 1000
        kill_server
        start_server --listen "${addresses[node]#kv://}" --dir "$T/data"
    done
    touch "$T/end"
    wait "$writer"
    [ "$(metric writeback.lost_changes)" -eq 0 ]
}

@test "changes that an unreachable server cannot take at the unmount are logged and saved" {
    is_long
    local status=0 saved
    start_server --cache-lease 10s
    mount_writeback -o timeo=1
    check abandoned || status=$?
    [ "$status" -eq 137 ]
    fusermount3 -u "$M"
    wait "$MOUNT_PID" || status=$?
    [ "$status" -eq 1 ]
    saved=$(echo "$T"/kvfs-unwritten-*)
    is 600 stat -c %a "$saved"
    grep -q "(rewritten): .* with 3 bytes may or may not have been applied; saved in $saved$" "$T/mount.log"
    grep -q "(rewritten): .*discarded 1 buffered changes with 4 bytes; saved in $saved$" "$T/mount.log"
    kill -CONT "$SERVER_PID"
    SAVED=$saved check replay
}

@test "SIGTERM and unmounting send what is buffered" {
    is_long
    start_server --cache-lease 10s
    mount_writeback
    check terminated
    wait "$MOUNT_PID"
    is 'buffered' kv get open
    rmdir "$M"
    umount_kvfs "$T/other"
    mount_writeback
    test -e "$M/open"
    kill -STOP "$SERVER_PID"
    chmod 604 "$M/open"
    fusermount3 -u "$M"
    for signal in TERM HUP TERM; do kill -$signal "$MOUNT_PID"; done
    kill -CONT "$SERVER_PID"
    wait "$MOUNT_PID"
    is 604 stat -c %a "$T/other/open"
}
