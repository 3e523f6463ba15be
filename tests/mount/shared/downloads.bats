#!/usr/bin/env bats
# The read-ahead within a file, across a link with a round trip of 10 ms.

load ../../lib/common
load ../../lib/expect
load ../../lib/restart

teardown() {
    local status=0
    exec 4<&-
    [ -z "${LINK:-}" ] || kill -CONT "$LINK"
    umount_all || status=1
    [ -z "${LINK:-}" ] || kill "$LINK"
    teardown_kvfs && return $status
}

# mount_distant [ARGUMENT...]: mounts a new server at $M. With longlease, the cache outlasts a stopped link.
mount_distant() {
    M=$T/mnt
    start_server --dir "$T/data" --listen 127.0.0.1:0
    tcp_address | sed 's|.*//||' >"$T/target"
    echo 10 1000000000 >"$T/shape"
    python3 "$KV_TOP/tests/replication/shaper.py" "$T/target" "$T/shape" >"$T/address" 3>&- &
    LINK=$!
    wait_until test -s "$T/address"
    mount_kvfs "kv://$(cat "$T/address")" "$M" -o longlease "$@"
}

reads() { kv info calls | sed -n 's/^read://p' | grep . || echo 0; }

add_file() {
    head -c "$1" /dev/urandom >"$T/expected"
    kv set file <"$T/expected"
}

# check_changes MODE [ARGUMENT...]
check_changes() {
    is_long
    mount_distant "${@:2}"
    mount_kvfs "$KV_STORE" "$T/near"
    python3 "$BATS_TEST_DIRNAME/downloads.py" "$M" "$1"
}

@test "a paged download shows each change that has returned" { check_changes paged; }

@test "a direct download shows each change that has returned" { check_changes direct -o direct_io; }

@test "a mapped download shows each change that has returned" { check_changes mapped; }

@test "sequential reads fetch ahead, but random, locked and O_DIRECT reads do not" {
    is_long
    local block
    mount_distant -o direct_io
    add_file 8M
    for block in 40 10 30 20; do dd if="$M/file" of=/dev/null bs=128K skip=$block count=1; done
    [ "$(reads)" -eq 4 ]
    dd if="$M/file" of=/dev/null bs=128K count=4 iflag=direct
    [ "$(reads)" -eq 8 ]
    flock "$M/file" dd if="$M/file" of=/dev/null bs=128K count=1
    [ "$(reads)" -eq 9 ]
    dd if="$M/file" of=/dev/null bs=128K count=2
    has_read_ahead() { (($(reads) > 9)); }
    wait_until has_read_ahead
    cmp "$T/expected" "$M/file"
}

# Stops the link in the middle of a download. The reader uses up what has arrived, and then waits for a piece.
stall_download() {
    is_long
    mount_distant -o cache-size=4M "$@"
    add_file 8M
    exec 4<"$M/file"
    dd of="$T/copy" bs=128K count=8 <&4
    kill -STOP "$LINK"
    dd bs=128K <&4 >>"$T/copy" 3>&- &
    READER=$!
    exec 4<&-
    wait_until is_blocked
}

is_blocked() { grep -q 'fuse\|request_wait\|folio_wait' "/proc/$READER/wchan"; }

finish_download() {
    kill -CONT "$LINK"
    wait "$READER"
    cmp "$T/expected" "$T/copy"
}

@test "a reader that waits for read-ahead can be killed" {
    stall_download -o direct_io
    kill -KILL "$READER"
    wait_until process_ended "$READER"
    kill -CONT "$LINK"
    cmp "$T/expected" "$M/file"
}

@test "a download continues after a restart of the server" {
    stall_download
    kill_server
    start_server --dir "$T/data" --listen "$(cat "$T/target")"
    finish_download
}

@test "a download continues after a crash of the daemon" {
    stall_download -o direct_io
    kill_daemon "$M"
    finish_download
}

@test "SIGTERM to kvfs ends a read that waits for read-ahead" {
    stall_download -o direct_io
    kill "$(keeper_of "$M")"
    fails wait "$READER"
    wait_until no_kvfs_runs
}
