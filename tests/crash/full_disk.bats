#!/usr/bin/env bats
# A full disk: 16 MiB of tmpfs. Writes return an error, reads and deletes go on, and no acknowledged change is lost.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    mkdir -p "$T/disk"
    mount -t tmpfs -o size=16m tmpfs "$T/disk" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
}

teardown() {
    end_server TERM || true
    umount -l "$T/disk" 2>/dev/null || true
    teardown_kvfs
}

# Sets keys of 64 KiB until one is refused; leaves in COUNT how many were not.
fill() {
    head -c 65536 /dev/zero | tr '\0' x >"$T/value"
    for ((COUNT = 0; COUNT < 1000; COUNT++)); do
        kv set "k$COUNT" <"$T/value" 2>"$T/refused" || return 0
    done
    return 1
}

# Smaller and smaller ones, until there is no room for anything but deletes.
fill_up() {
    local size i
    fill
    for size in 32768 16384 8192 4096 2048 1024 512 256 128; do
        for i in 1 2 3 4 5 6 7 8 9; do
            head -c $size /dev/zero | kv set "rest/$size.$i" 2>"$T/refused" || break
        done
    done
    [ "$i" -lt 9 ]
}

writes_go_on() { kv set another <"$T/value" 2>/dev/null; }

@test "a full disk: ENOSPC, reads and deletes go on, and writes when there is room again" {
    start_server --dir "$T/disk/data" --save ""
    head -c 4000000 /dev/zero >"$T/disk/ballast"
    fill_up
    grep -q 'no disk space' "$T/refused"
    [ "$COUNT" -gt 20 ]
    is 65536 bash -c 'kv get k0 | wc -c'
    kv del k0 k2 k3
    wait_until writes_go_on
    head -c 1000000 /dev/zero >"$T/large"
    exits 4 'ENOSPC' bash -c "kv set large <'$T/large'"
    rm "$T/disk/ballast"
    kv set large <"$T/large"
    kv del large
    kv set small s
    kill_server
    start_server --dir "$T/disk/data" --save ""
    is s kv get small
    is 65536 bash -c 'kv get another | wc -c'
    exits 1 '' kv get k0
    is "$COUNT" bash -c 'kv ls | wc -l'
}

@test "a log that fills the disk makes way by itself, and nobody is refused" {
    local i
    start_server --dir "$T/disk/data"
    head -c 60000 /dev/urandom >"$T/value"
    for i in $(seq 400); do kv set "k$((i % 30))" <"$T/value"; done
    kill_server
    start_server --dir "$T/disk/data"
    kv get k7 | cmp - "$T/value"
}

@test "a store is started on a disk that others have filled, takes deletes, and goes on when there is room" {
    start_server --dir "$T/disk/data" --save ""
    fill
    kill_server
    cat /dev/zero >"$T/disk/ballast" 2>/dev/null || true
    start_server --dir "$T/disk/data" --save ""
    is 65536 bash -c 'kv get k1 | wc -c'
    exits 4 'no disk space.*delete keys' bash -c "kv set another <'$T/value'"
    kv del k0 k1
    rm "$T/disk/ballast"
    wait_until writes_go_on
}

# available AT_MOST: what df says of the mount, in bytes, is not more.
available() { [ "$(df -B1 --output=avail "$T/mnt" | tail -1)" -le "$1" ]; }

@test "df shows no more room than the disk has for the log" {
    local store
    start_server --dir "$T/disk/data"
    for store in "$KV_STORE" "$T/disk/embedded"; do
        mount_kvfs "$store" "$T/mnt"
        available $((16 << 20))
        fails head -c 20000000 /dev/zero >"$T/disk/ballast"
        wait_until available 0
        # What is stored is little all the same.
        [ "$(df -B1 --output=used "$T/mnt" | tail -1)" -lt 1000000 ]
        rm "$T/disk/ballast"
        umount_kvfs "$T/mnt"
    done
}

# value LETTER: 700000 of them.
value() { head -c 700000 /dev/zero | tr '\0' "$1"; }

@test "an import that could not replace a file does so when there is room again" {
    local i
    mkdir "$T/tree"
    start_server --dir "$T/disk/data" --save ""
    value a >"$T/tree/file"
    kv import "$T/tree" x
    head -c 4000000 /dev/zero >"$T/disk/ballast"
    for ((i = 0; i < 100; i++)); do value z | kv set "fill$i" 2>/dev/null || break; done
    value b >"$T/tree/file"
    exits 4 'ENOSPC' kv import "$T/tree" x
    rm "$T/disk/ballast"
    kv import "$T/tree" x
    kv get x/file | cmp - "$T/tree/file"
}

@test "a disk that only the log has filled is given back by what is deleted" {
    start_server --dir "$T/disk/data" --save ""
    fill
    [ "$COUNT" -gt 60 ]
    seq -f 'k%g' 0 $((COUNT - 1)) | xargs -n 20 kv del
    WAIT_S=30 wait_until writes_go_on
    kill_server
    start_server --dir "$T/disk/data" --save ""
    is 65536 bash -c 'kv get another | wc -c'
    is another kv ls
}

one_snapshot() { [ "$(compgen -G "$T/disk/data/snapshot-*" | wc -l)" -eq 1 ]; }

@test "on a disk that is full of data a snapshot still has room, and one that has none fails, and all goes on" {
    start_server --dir "$T/disk/data" --save ""
    fill
    kv snapshot --wait
    kv del k0
    kv set k1 <"$T/value"
    wait_until one_snapshot
    # Somebody else takes what was kept back.
    head -c 20000000 /dev/zero >"$T/disk/ballast" || true
    exits 4 'snapshot failed' kv snapshot --wait
    is 65536 bash -c 'kv get k1 | wc -c'
    kv del k1
    kill_server
    start_server --dir "$T/disk/data" --save ""
    exits 1 '' kv get k1
    is 65536 bash -c 'kv get k2 | wc -c'
}
