#!/usr/bin/env bats
# Which handles bypass the page cache, and what their reads and writes cost.

load ../../lib/common
load ../../lib/clocks
load ../../lib/expect

VALUE=abcdefghijklmnopqrstuvwxyz

needs_direct_handles() { printf '6.6\n%s\n' "$(uname -r)" | sort -CV || skip "only appends are direct before Linux 6.6"; }

counter() { sed -n "s/^$1: //p" "$M/.kvfs/stats" | grep . || echo 0; }

requests() { kv info calls | sed -n "s/^$1://p" | grep . || echo 0; }

# read_mode NAME: prints whether single bytes of the file are read "direct" or from "pages".
read_mode() {
    local before
    before=$(counter calls.read)
    dd if="$M/$1" of=/dev/null bs=1 count=20 status=none
    if (($(counter calls.read) - before >= 20)); then echo direct; else echo pages; fi
}

@test "each write is one request, also across pages" {
    needs_direct_handles
    start_server
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    dd if=/dev/zero of="$M/file" bs=2000 count=8 oflag=dsync
    [ "$(requests write)" = 8 ]
}

@test "a changing file is read from blocks and a quiet one from pages, whatever the mount's clock shows" {
    local ahead_s
    needs_direct_handles
    make_clock
    with_clock start_server
    for ahead_s in -90000 90000; do
        move_clock $ahead_s 0
        kv mset "quiet$ahead_s" "$VALUE" "busy$ahead_s" "$VALUE"
        move_clock $((ahead_s + 1000)) 0
        kv append "quiet$ahead_s" more
        move_clock $((ahead_s + 2000)) 0
        kv append "busy$ahead_s" more
        M=$T/mnt$ahead_s
        mount_kvfs "$KV_STORE" "$M"
        [ "$(read_mode "busy$ahead_s")" = direct ]
        [ "$(counter data.misses)" = 0 ] # the value comes with the lookup
        [ "$(read_mode "quiet$ahead_s")" = pages ]
        kv append "quiet$ahead_s" again
        [ "$(read_mode "quiet$ahead_s")" = direct ]
    done
}

@test "a small file is not quiet while it is open for writing" {
    needs_direct_handles
    start_server
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    kv set file "$VALUE"
    [ "$(read_mode file)" = pages ]
    [ "$(read_mode file 5>>"$M/file")" = direct ]
}

@test "direct_io makes the readers of quiet files direct, also with nolock and embedded" {
    local store
    start_server
    for store in "$KV_STORE" "$T/data"; do
        M=$(mktemp -d "$T/mnt.XXX")
        mount_kvfs "$store" "$M" -o direct_io,nolock
        kv -s "$store" set file "$VALUE"
        [ "$(read_mode file)" = direct ]
        kv -s "$store" append file s
        file_is "$M/file" "${VALUE}s"
        cp /bin/sh "$M/sh"
        is runs "$M/sh" -c 'echo runs'
    done
}

@test "fstat covers the data that a direct read has returned while its write is in flight" {
    start_server --cache-lease 10s
    mount_kvfs "$KV_STORE" "$T/a" -o direct_io
    mkdir "$T/b"
    "$KV_BIN/kvfs" -f "$KV_STORE" "$T/b" >"$T/b.log" 2>&1 3>&- &
    wait_until is_mounted "$T/b"
    kv set log one
    timeout 60 /usr/bin/python3 - "$T" "$(daemon_of "$T/b")" <<'PY'
import os, signal, sys, threading
os.chdir(sys.argv[1])
holder = int(sys.argv[2])
reader, writer = os.open("a/log", os.O_RDONLY), os.open("a/log", os.O_WRONLY | os.O_APPEND | os.O_DSYNC)
assert os.fstat(reader).st_size == os.stat("b/log").st_size == 3
os.kill(holder, signal.SIGSTOP)  # its lease delays the reply to the write
try:
    threading.Thread(target=os.write, args=(writer, b"two")).start()
    while os.pread(reader, 10, 0) != b"onetwo":
        os.fstat(reader)
    assert os.fstat(reader).st_size == 6
finally:
    os.kill(holder, signal.SIGCONT)
PY
}

mapped_writes() { timeout 200 /usr/bin/python3 "$BATS_TEST_DIRNAME/mapped_writes.py" "$@" 3>&-; }

@test "the write-back of a mapping does not undo a write through an older descriptor" {
    start_server
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    mapped_writes earlier "$M/file" 1
}

@test "concurrent writes to one page through a descriptor and a mapping both last" {
    local option
    is_long
    printf '6.9\n%s\n' "$(uname -r)" | sort -CV || skip "O_RDWR uses pages before Linux 6.9"
    start_server
    for option in rw writeback; do
        M=$T/$option
        mount_kvfs "$KV_STORE" "$M" -o $option
        mapped_writes concurrent "$M/file" 500
        mapped_writes later "$M/file" 200
    done
}
