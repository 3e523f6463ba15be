#!/usr/bin/env bats
# kv dump and kv load: saving a whole store in one file, and restoring it.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    start_server
}

# Starts a second store, and sets OTHER to its address.
start_other() {
    OTHER=kv+unix://$T/other.sock
    "$KV_BIN/kvcored" --unix "$T/other.sock" >"$T/other.out" 2>&1 </dev/null 3>&- &
    OTHER_PID=$!
    wait_until grep -q ready "$T/other.out"
}

teardown() {
    [ -z "${OTHER_PID:-}" ] || kill "$OTHER_PID"
    teardown_kvfs
}

fill() {
    kv set a/b/c value
    kv set empty ''
    random_file "$T/long" 2500000
    kv set long <"$T/long"
    kv ln a/b/c a/second
    kv ln -s a/b a/link
    kv set fleeting x --ttl 1h
}

fill_through_mount() {
    mount_kvfs "$KV_STORE" "$T/mnt"
    truncate -s 1G "$T/mnt/hole"
    setfattr -n user.color -v red "$T/mnt/a/b/c"
    for name in 'a b' 'a%20b' 'a%2520b' 'p=q' 'hülle' $'latin\xfc' '100%'; do
        setfattr -n "user.$name" -v "$name" "$T/mnt/a/b/c"
    done
    setfacl -d -m u:1234:rwx "$T/mnt/a/b"
    mkfifo "$T/mnt/a/fifo"
    chmod 1777 "$T/mnt"
    touch -d '1960-01-02 03:04:05.678901234' "$T/mnt/a/b/c"
}

@test "only kv-copy links libarchive, so that kv starts quickly" {
    [[ "$(ldd "$KV_BIN/kv")" != *libarchive* ]]
    [[ "$(ldd "$KV_BIN/../libexec/kvfs/kv-copy")" == *libarchive* ]]
}

@test "without /proc, kv does not run a kv-copy relative to the working directory" {
    [[ $SAN != *address* ]] || skip "this sanitizer needs /proc"
    unshare -rm mount -t tmpfs none /proc || skip "cannot mount in a user namespace here"
    mkdir -p "$T/here" "$T/libexec/kvfs"
    printf '#!/bin/sh\ntouch "%s"\n' "$T/ran" >"$T/libexec/kvfs/kv-copy"
    chmod +x "$T/libexec/kvfs/kv-copy"
    cd "$T/here"
    exits 4 'cannot locate kv-copy' unshare -rm sh -c "mount -t tmpfs none /proc && exec '$KV_BIN/kv' dump x"
    [ ! -e "$T/ran" ]
}

@test "dump followed by load preserves the store, including TTLs" {
    fill
    fill_through_mount
    kv dump "$T/dump"
    [ ! -e "$T/dump.part" ]
    start_other
    kv -s "$OTHER" load "$T/dump"
    mkdir "$T/mnt2"
    mount_kvfs "$OTHER" "$T/mnt2"
    rsync --dry-run --itemize-changes --checksum -aHAX --delete --exclude /.kvfs "$T/mnt/" "$T/mnt2/" >"$T/differences"
    [ ! -s "$T/differences" ] || { cat "$T/differences"; false; }
    is 8 bash -c 'getfattr "$1" 2>/dev/null | grep -c ^user' - "$T/mnt2/a/b/c"
    exits 0 '^3[56][0-9][0-9]$' kv -s "$OTHER" ttl fleeting
    [ "$(stat -c %b "$T/mnt2/hole")" -eq 0 ]
}

@test "only its owner can read a dump, whatever files an earlier dump has left" {
    umask 000
    echo other >"$T/other"
    touch "$T/dump"
    ln -s other "$T/dump.part"
    kv dump "$T/dump"
    is 600 stat -c %a "$T/dump"
    is other cat "$T/other"
}

@test "a dump does not publish or delete the partial file of a later one" {
    local pid status=0
    echo good >"$T/dump"
    kill -STOP "$SERVER_PID"
    kv --timeout 60s dump "$T/dump" 2>"$T/error" 3>&- &
    pid=$!
    wait_until test -e "$T/dump.part"
    echo later >"$T/later"
    mv "$T/later" "$T/dump.part"
    kill -CONT "$SERVER_PID"
    wait $pid || status=$?
    [ $status = 4 ]
    grep 'removed or replaced' "$T/error"
    is good cat "$T/dump"
    is later cat "$T/dump.part"
}

@test "load --replace deletes the other keys, but only after it has verified the dump" {
    kv set a/b old
    kv dump "$T/dump"
    kv set a/b new
    kv set later/key new
    head -c -10 "$T/dump" >"$T/cut"
    exits 4 damaged sh -c 'kv load --replace - <"$0"' "$T/cut"
    TMPDIR=$T/missing exits 4 'cannot copy standard input' kv load --replace - <"$T/dump"
    exits 2 'regular file' kv load --replace <(cat "$T/dump")
    exits 2 excludes kv load --replace --merge "$T/dump"
    is new kv get later/key
    cat "$T/dump" | kv load --replace -
    is old kv get a/b
    fails kv stat later
}

@test "load --replace applies no earlier policy of the root to the restored keys" {
    kv policy --default-ttl 1d /
    kv set permanent value
    kv persist permanent
    kv dump "$T/dump"
    kv policy --evict never /
    kv load --replace "$T/dump"
    is -1 kv ttl permanent
    kv policy / >"$T/policy"
    grep 'default-ttl.*1d' "$T/policy"
    fails grep never "$T/policy"
}

@test "load --replace rejects a dump that is in the store" {
    mount_kvfs "$KV_STORE" "$T/mnt"
    kv dump "$T/dump"
    cp "$T/dump" "$T/mnt/dump"
    exits 4 'would delete' kv load --replace "$T/mnt/dump"
    exits 4 'would delete' sh -c 'kv load --replace - <"$0"' "$T/mnt/dump"
    cmp "$T/dump" "$T/mnt/dump"
}

@test "the nightly dump fails and deletes nothing if it is not a point-in-time copy" {
    mkdir "$T/dumps" && cd "$T/dumps"
    touch kvfs-20010101T030000Z.dump
    PATH=$KV_BIN:$PATH DIRECTORY=$T/dumps KEEP=1 TMPDIR=$T/missing exits 1 'point-in-time' "$KV_TOP/scripts/nightly-dump"
    ls kvfs-20010101T030000Z.dump
    kv load --check kvfs-*Z.partial.dump
}

is_dump_overdue() { kv top --json -n 1 -i 100ms | jq -en 'input | any(.findings[]; .kind == "dump-overdue")'; }

@test "the nightly dump deletes only its own older dumps, with KEEP, and after a success" {
    local nightly=(env "PATH=$KV_BIN:$PATH" "DIRECTORY=$T/dumps" "$KV_TOP/scripts/nightly-dump")
    stop_server
    start_server --dir "$T/data"
    fails is_dump_overdue
    mkdir "$T/dumps" && cd "$T/dumps"
    touch kvfs-{2001,2002,2998,2999}0101T030000Z.dump kvfs-mine.dump
    KEEP=0 exits 2 'KEEP is' "${nightly[@]}"
    mkdir .kvfs-new.part
    KEEP=1 fails "${nightly[@]}"
    is_dump_overdue
    is '' kv config export
    kv config reset dump-due
    fails is_dump_overdue
    rmdir .kvfs-new.part
    "${nightly[@]}"
    fails is_dump_overdue
    kv --json info dump | jq -en 'input | .. | numbers | . - now | . > 25 * 3600 and . <= 26 * 3600'
    [ "$(ls -A -I '*.saved' | wc -l)" = 6 ]
    KEEP=2 "${nightly[@]}" >"$T/out"
    [ "$(ls -A -I '*.saved' | wc -l)" = 3 ]
    ls kvfs-mine.dump kvfs-29990101T030000Z.dump
    kv load --check "$(sed -n 's/^wrote //p' "$T/out")"
}

@test "a dump can be piped, and tar can read it" {
    fill
    [ -n "${KV_NO_MOUNT:-}" ] || fill_through_mount
    start_other
    kv dump - 2>"$T/err" | kv -s "$OTHER" load -
    is value kv -s "$OTHER" get a/b/c
    kv dump - 2>/dev/null | lz4 -d 2>/dev/null | tar -tf - >"$T/names"
    grep -qx 'a/b/c' "$T/names"
    grep -qx 'a/link' "$T/names"
}

@test "a truncated or corrupt dump is rejected before anything is loaded" {
    kv set a "$(seq 200)"
    kv set b/c "$(seq 300)"
    kv dump "$T/dump"
    start_other
    /usr/bin/python3 - "$T" "$OTHER" <<'PY'
import os, subprocess, sys
folder, other = sys.argv[1:]
whole = open(folder + "/dump", "rb").read()
step = max(1, len(whole) // 60)
def refused(data, what):
    with open(folder + "/bad", "wb") as file:
        file.write(data)
    done = subprocess.run(["kv", "-s", other, "load", folder + "/bad"], capture_output=True, text=True, timeout=20)
    assert done.returncode == 4, (what, done)
    assert folder + "/bad: " in done.stderr, (what, done)
# Skip the last 8 bytes: lz4's end mark, and a checksum of data that the block checksums already cover.
for length in range(0, len(whole) - 8, step):
    refused(whole[:length], "cut at %d" % length)
for at in range(0, len(whole) - 8, step):
    refused(whole[:at] + bytes([whole[at] ^ 0x10]) + whole[at + 1:], "byte %d" % at)
PY
    is '' kv -s "$OTHER" ls
    exits 0 'sound: 4 entries' kv load --check "$T/dump"
    random_file "$T/long" 9000000
    kv set long <"$T/long"
    kv dump "$T/dump"
    printf corrupt | dd of="$T/dump" bs=1 seek=6000000 conv=notrunc status=none
    exits 4 'damaged after byte [0-9]+' kv load --check "$T/dump"
    # Nothing is loaded, although the data before the corruption is readable.
    exits 4 'damaged after byte [0-9]+' kv -s "$OTHER" load "$T/dump"
    is '' kv -s "$OTHER" ls
}

@test "loading into a non-empty store needs --merge, which replaces the dumped files and keeps the others" {
    kv set both old
    kv set mine mine
    kv dump "$T/dump"
    kv set both new
    kv set other other
    exits 4 'not empty.*--merge' kv load "$T/dump"
    is new kv get both
    kv load --merge "$T/dump"
    is old kv get both
    is other kv get other
}

@test "a file that is not a dump, or has a newer format, is rejected with the reason" {
    echo hello >"$T/text"
    exits 4 'not a kvfs dump' kv load "$T/text"
    tar -C "$T" -cf "$T/tar" text
    exits 4 'not a kvfs dump' kv load "$T/tar"
    mkdir "$T/.kvfs"
    echo 'kvfs dump 99' >"$T/.kvfs/dump"
    tar -C "$T" -cf "$T/new" .kvfs/dump
    exits 4 "format 'kvfs dump 99' is newer" kv load "$T/new"
    for layout in 'slots 5 0' 'slots 16384 0' 'slots 16383 1' 'slots 16383 0\nspread '{'0 9 a','16383 1 a','0 1'}; do
        printf 'kvfs dump 1\nshards 1\n%b\n' "$layout" >"$T/.kvfs/dump"
        tar -C "$T" -cf "$T/new" .kvfs/dump
        exits 4 'layout of the cluster is invalid' kv load "$T/new"
    done
    exits 4 'ENOENT|No such file|open' kv load "$T/nowhere"
    exits 4 'No such file' kv dump "$T/no/such/folder/dump"
    mkfifo "$T/fifo"
    cat "$T/fifo" >"$T/through" &
    kv dump "$T/fifo"
    wait $!
    [ -p "$T/fifo" ]
    ln -s target "$T/link"
    : >"$T/target"
    kv dump "$T/link"
    [ -L "$T/link" ]
    kv load --check "$T/target"
    kv load --check "$T/through"
    exits 2 'terminal' script -qec "kv dump -" /dev/null
}

# interleave FUNCTION ARGUMENT...: runs kv with its output in $T/output. Calls the function after the first byte, while
# the full pipe keeps kv from advancing. A dump buffers up to 8 MiB before that byte.
interleave() {
    kv "${@:2}" | {
        dd bs=1 count=1 status=none
        "$1" </dev/null >/dev/null
        cat
    } >"$T/output"
    return "${PIPESTATUS[0]}"
}

@test "a rename during a dump has no effect on it, but fails a dump of the live tree" {
    is_long
    random_file "$T/long" 16000000
    kv set m/long <"$T/long"
    kv mset a/first 1 z/project/file 2
    rename_project() { kv mv z/project a/project; }
    interleave rename_project dump -q -
    start_other
    kv -s "$OTHER" load -q "$T/output"
    is 2 kv -s "$OTHER" get z/project/file
    kv mv a/project z/project
    TMPDIR=$T/none run interleave rename_project dump -q -
    [[ $status == 4 && $output == *'2 files were renamed meanwhile'* ]]
}

@test "an export fails if it misses or repeats a renamed file, but not after other writes" {
    seq 100000 | kv set m/long
    kv mset a/first 1 z/file 2 z/removed 3 z/replaced 4 z/expired/file 5 z/kept 6
    miss() { kv mv z/file a/file; }
    repeat() { kv mv a/file z/file; }
    for change in miss repeat; do
        run interleave $change export --json
        [[ $status == 4 && $output == *'1 file was renamed meanwhile'* ]]
    done
    write_keys() {
        kv mset a/new 1 z/new 2
        kv del z/removed
        kv set --replace z/replaced new
        kv expire z/expired 1ms
        kv ln a/first z/link
        kv mv z/kept z/renamed
    }
    interleave write_keys export --json 2>"$T/err"
    is '' cat "$T/err"
}

@test "a snapshot and the live tree give the same dump" {
    fill
    for offset in 5 200000 3000000; do kv setrange sparse $offset data; done
    for i in {1..70}; do kv ln a/b/c "a/link$i"; done
    kv ln -s "$(printf 'long/%.0s' {1..200})" symlink
    kv policy --evict never a
    kv dump "$T/snapshot.dump"
    exits 0 'warning: this dump is not a point-in-time copy: .*TMPDIR' env TMPDIR="$T/none" kv dump "$T/live.dump"
    for kind in snapshot live; do
        kv load --check "$T/$kind.dump"
        mkdir "$T/$kind"
        lz4 -d <"$T/$kind.dump" | tar -C "$T/$kind" -xf -
    done
    is '' rsync --dry-run --itemize-changes --checksum -aHO --delete "$T/live/" "$T/snapshot/"
}

@test "a dump of the live tree has the keys that are replaced after their listing" {
    is_long
    random_file "$T/old" 16000000
    kv set a <"$T/old"
    for key in b removed; do head -c 100000 "$T/old" | kv set $key; done
    kv ln b link
    replace_keys() {
        for key in a b link; do kv set --replace $key "new $key"; done
        kv del removed
    }
    TMPDIR=$T/none interleave replace_keys dump -q -
    start_other
    kv -s "$OTHER" load -q "$T/output"
    is $'a\nb\nlink' kv -s "$OTHER" ls
    kv -s "$OTHER" get a | cmp - "$T/old"
    for key in b link; do is "new $key" kv -s "$OTHER" get $key; done
}

@test "a live dump and get fail if a value too long for one reply is replaced or removed while they read it" {
    is_long
    random_file "$T/old" 16000000
    replace_key() { kv set --replace long new; }
    remove_key() { kv del long; }
    fails_after() {
        kv set long <"$T/old"
        kv setrange long 140000000 end
        run interleave "$@"
        [[ $status == 4 && $output == *'changed while it was being read'* ]]
    }
    TMPDIR=$T/none fails_after replace_key dump -q -
    TMPDIR=$T/none fails_after remove_key dump -q -
    fails_after replace_key get long
}

@test "a load or import whose keys are rejected or evicted fails with a few lines" {
    printf 'd/k%d %020000d\n' {1..600} >"$T/table"
    kv import --lines "$T/table"
    kv dump "$T/dump"
    kv export "$T/tree"
    kv rm -r d
    kv config set maxmemory 3mb
    exits 4 'more failed' kv load "$T/dump"
    is 12 grep -c '' "$T/last.out"
    grep -q ", $((300 - $(kv ls d | wc -l))) failed$" "$T/last.out"
    kv config set maxmemory-policy allkeys-lru
    exits 4 'evicted [0-9]+ files of this copy' kv load --merge "$T/dump"
    exits 4 'evicted [0-9]+ files of this copy' kv import "$T/tree"
    kv mkdir kept
    kv policy --evict never kept
    mkdir "$T/few"
    cp "$T"/tree/d/k1? "$T/few"
    kv import "$T/few" kept
}
