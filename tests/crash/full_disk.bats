#!/usr/bin/env bats
# A full disk, simulated by a 16 MiB tmpfs. Writes fail, reads and deletes continue, and no acknowledged write is lost.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    mkdir -p "$T/disk"
    mount -t tmpfs -o size=16m tmpfs "$T/disk" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
}

teardown() {
    rm -f "$T/hold"
    end_server TERM || true
    umount -l "$T/disk" 2>/dev/null || true
    teardown_kvfs
}

# Sets 64 KiB keys until a write fails, and leaves the number of successful writes in COUNT.
fill() {
    head -c 65536 /dev/zero | tr '\0' x >"$T/value"
    for ((COUNT = 0; COUNT < 1000; COUNT++)); do
        kv set "k$COUNT" <"$T/value" 2>"$T/refused" || return 0
    done
    return 1
}

# Like fill, then continues with ever smaller values until only deletes fit.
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

write_succeeds() { kv set another <"$T/value" 2>/dev/null; }

@test "on a full disk writes fail with ENOSPC until there is space, and reads and deletes continue" {
    start_server --dir "$T/disk/data" --save ""
    head -c 4000000 /dev/zero >"$T/disk/ballast"
    fill_up
    grep -q 'no disk space' "$T/refused"
    [ "$COUNT" -gt 20 ]
    is 65536 bash -c 'kv get k0 | wc -c'
    kv del k0 k2 k3
    wait_until write_succeeds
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

@test "a log that fills the disk is compacted automatically, and no write fails" {
    local i
    start_server --dir "$T/disk/data"
    random_file "$T/value" 60000
    for i in $(seq 400); do kv set "k$((i % 30))" <"$T/value"; done
    kill_server
    start_server --dir "$T/disk/data"
    kv get k7 | cmp - "$T/value"
}

@test "a store starts on a disk that other files have filled, accepts deletes, and resumes writes when there is space" {
    start_server --dir "$T/disk/data" --save ""
    fill
    kill_server
    cat /dev/zero >"$T/disk/ballast" 2>/dev/null || true
    start_server --dir "$T/disk/data" --save ""
    is 65536 bash -c 'kv get k1 | wc -c'
    exits 4 'no disk space.*delete keys' bash -c "kv set another <'$T/value'"
    kv del k0 k1
    rm "$T/disk/ballast"
    wait_until write_succeeds
}

# available BYTES: succeeds if df reports at most BYTES available on the mount.
available() { [ "$(df -B1 --output=avail "$T/mnt" | tail -1)" -le "$1" ]; }

@test "df reports no more free space than the disk has for the log" {
    local store
    start_server --dir "$T/disk/data"
    for store in "$KV_STORE" "$T/disk/embedded"; do
        mount_kvfs "$store" "$T/mnt"
        available $((16 << 20))
        fails head -c 20000000 /dev/zero >"$T/disk/ballast"
        wait_until available 0
        # The used space still counts only the stored data.
        [ "$(df -B1 --output=used "$T/mnt" | tail -1)" -lt 1000000 ]
        rm "$T/disk/ballast"
        umount_kvfs "$T/mnt"
    done
}

# value LETTER: prints the letter 700000 times.
value() { head -c 700000 /dev/zero | tr '\0' "$1"; }

@test "an import that failed to replace a file succeeds when there is space again" {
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

@test "a write that fits succeeds during the cleanup after a snapshot" {
    local i
    [ -z "${SAN:-}" ] || skip "the sanitizers' library has to be loaded first"
    "${KV_TEST_CC:-cc}" -shared -fPIC -o "$T/hold.so" "$KV_TOP/tests/crash/hold_unlink.c"
    HOLD_UNLINK=$T/hold LD_PRELOAD=$T/hold.so start_server --dir "$T/disk/data" --save ""
    touch "$T/hold"
    head -c 4000000 /dev/zero >"$T/disk/ballast"
    for ((i = 0; i < 100; i++)); do value z | kv set "fill$i" 2>/dev/null || break; done
    wait_until grep -q 'snapshot of index' "$T/server.log"
    rm "$T/disk/ballast"
    value z | kv set more
}

@test "deleting keys frees a disk that only the log has filled" {
    start_server --dir "$T/disk/data" --save ""
    fill
    [ "$COUNT" -gt 60 ]
    seq -f 'k%g' 0 $((COUNT - 1)) | xargs -n 20 kv del
    WAIT_S=30 wait_until write_succeeds
    kill_server
    start_server --dir "$T/disk/data" --save ""
    is 65536 bash -c 'kv get another | wc -c'
    is another kv ls
}

one_snapshot() { [ "$(compgen -G "$T/disk/data/snapshot-*" | wc -l)" -eq 1 ]; }

@test "a snapshot still fits on a disk that is full of data, and a snapshot without space fails harmlessly" {
    start_server --dir "$T/disk/data" --save ""
    fill
    kv snapshot --wait
    kv del k0
    kv set k1 <"$T/value"
    wait_until one_snapshot
    # Another program takes the reserved space.
    head -c 20000000 /dev/zero >"$T/disk/ballast" || true
    exits 4 'snapshot failed' kv snapshot --wait
    is 65536 bash -c 'kv get k1 | wc -c'
    kv del k1
    kill_server
    start_server --dir "$T/disk/data" --save ""
    exits 1 '' kv get k1
    is 65536 bash -c 'kv get k2 | wc -c'
}
