#!/usr/bin/env bats
# Daily use of a cache with a bucket, through mounts, kv and redis-cli. A file is *cold* once it is in the bucket.

load ../../lib/common
load ../../lib/expect
load ../../lib/redis
load ../../lib/bucket

teardown() {
    local status=0
    if [ -d "$T/disk" ]; then
        end_server TERM || status=1
        umount -l "$T/disk" 2>/dev/null || true
    fi
    teardown_kvfs && return $status
}

# Prints 1 MiB that depends on the argument.
contents_of() { head -c 1M < <(yes "$1"); }

# write_files PREFIX COUNT: sets the keys PREFIX1 and so on, to 1 MiB each.
write_files() {
    local i
    for ((i = 1; i <= $2; i++)); do contents_of "$1$i" | kv set "$1$i" >/dev/null || return; done
}

# check_files PREFIX COUNT
check_files() {
    local i
    for ((i = 1; i <= $2; i++)); do cmp <(kv get "$1$i") <(contents_of "$1$i") || return; done
}

# object_of KEY: prints the path of the object with a key of write_files.
object_of() { grep -rlxF -m 1 "$1" "$T/bucket"; }

is_absent() { [ "$(kv exists "$1")" = 0 ]; }

mount_small_disk() {
    mkdir "$T/disk"
    mount -t tmpfs -o "size=$1" tmpfs "$T/disk" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
}

@test "a cache holds ten times its memory through a kill, and evicts at max-size" {
    start_bucket_server --maxmemory 4mb --max-size 48mb
    mount_kvfs "$KV_STORE" "$T/a"
    random_file "$T/large" $((10 << 20))
    for i in 1 2 3 4; do cp "$T/large" "$T/a/$i"; done
    umount_kvfs "$T/a"
    kill_server

    start_bucket_server --maxmemory 4mb --max-size 48mb
    mount_kvfs "$KV_STORE" "$T/a"
    for i in 1 2 3 4; do cmp "$T/large" "$T/a/$i"; done
    wait_until bucket_has_no_garbage

    for i in 5 6 7; do cp "$T/large" "$T/a/$i"; done
    cmp "$T/large" "$T/a/7"
    [ "$(bucket_field size_bytes)" -le $((48 << 20)) ]
    rm "$T"/a/*
    wait_until bucket_field_is objects 0
    wait_until bucket_has_no_garbage
}

@test "cold files accept writes, holes, copies and hard links without a fetch, and match a local disk" {
    is_long
    start_bucket_server
    mount_kvfs "$KV_STORE" "$T/a"
    mkdir "$T/local"
    random_file "$T/data.bin" 2500000
    for dir in a local; do
        for name in append overwrite truncate punch source link; do cp "$T/data.bin" "$T/$dir/$name"; done
        dd if="$T/data.bin" of="$T/$dir/sparse" bs=1M seek=8 status=none
    done
    make_cold

    for dir in a local; do
        cd "$T/$dir"
        echo more >>append
        printf new | dd of=overwrite bs=3 seek=349525 conv=notrunc status=none
        truncate -s 1500000 truncate && truncate -s 2000000 truncate
        fallocate --punch-hole -o 1000000 -l 300000 punch
        fallocate -l 40M allocated
        ln link second && rm link
        /usr/bin/python3 -c 'import os
source, target = os.open("source", os.O_RDONLY), os.open("copy", os.O_WRONLY | os.O_CREAT)
assert os.copy_file_range(source, target, 2000000, 12345, 777) == 2000000
assert os.lseek(os.open("sparse", os.O_RDONLY), 0, os.SEEK_DATA) == 8 << 20'
        rm source
    done
    bucket_field_is gets 0

    mount_kvfs "$KV_STORE" "$T/b"
    diff -r "$T/local" "$T/b"
    bucket_field_reaches gets 1
}

@test "mmap, locks and SQLite work on cold files" {
    is_long
    start_bucket_server
    mount_kvfs "$KV_STORE" "$T/a"
    write_files f 2
    /usr/bin/python3 -c 'import sqlite3, sys
db = sqlite3.connect(sys.argv[1])
db.executescript("pragma journal_mode=wal; create table t(v)")
db.executemany("insert into t values(?)", [(str(i) * 200,) for i in range(2000)])
db.commit()
db.close()' "$T/a/db"
    make_cold

    mount_kvfs "$KV_STORE" "$T/b"
    flock "$T/b/f1" bash -c 'cmp "$1/b/f1" <(kv get f1) && ! flock -n "$1/a/f1" true' - "$T"
    /usr/bin/python3 -c 'import mmap, sqlite3, sys
with open(sys.argv[1] + "/b/f2", "r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
    assert pages[300000:300003] == b"f2\n"
    pages[300000:300002] = b"XY"
    pages.flush()
b, a = (sqlite3.connect(sys.argv[1] + path) for path in ("/b/db", "/a/db"))
b.execute("delete from t where rowid % 2")
b.commit()
assert a.execute("select count(*) from t").fetchone() == (1000,)
assert a.execute("pragma integrity_check").fetchone() == ("ok",)' "$T"
    cmp "$T/a/f2" <(contents_of f2 | sed '100001s/f2/XY/')
}

@test "a mount reads a cold tree of small files" {
    is_long
    start_bucket_server
    /usr/bin/python3 -c 'import os, random, sys
for i in range(300):
    os.makedirs(f"{sys.argv[1]}/{i % 10}", exist_ok=True)
    open(f"{sys.argv[1]}/{i % 10}/{i}", "wb").write(random.Random(i).randbytes(i * 100))' "$T/tree"
    mount_kvfs "$KV_STORE" "$T/a"
    cp -r "$T/tree" "$T/a/"
    make_cold
    bucket_field_reaches objects 250

    mount_kvfs "$KV_STORE" "$T/b"
    diff -r "$T/tree" "$T/b/tree"
}

@test "limits and times to live apply to cold files, and free their objects" {
    is_long
    start_bucket_server
    kv mkdir limited
    kv policy --limit 20mb limited
    write_files limited/f 30
    is_absent limited/f1
    is 19 bash -c 'kv ls limited | wc -l'
    write_files brief 1
    make_cold
    bucket_field_is objects 20

    kv expire brief1 10ms
    wait_until bucket_field_is objects 19
    kv policy --limit 5mb limited
    wait_until bucket_field_is objects 4
    wait_until bucket_has_no_garbage
}

@test "Redis commands, transactions and scripts read cold keys" {
    is_long
    start_bucket_server
    use_redis_at "$T/s.sock"
    write_files k 9
    write_files large 20
    make_cold

    is 1048576 rcli strlen k1
    is 1048577 rcli append k1 x
    is 1 rcli copy k2 copied
    bucket_field_is gets 0

    # This is the first read, because later ones may prefetch the key.
    exits 0 'declare its key' rcli eval 'redis.call("incr", "m") return redis.call("getrange", "k9", 0, 1)' 0
    is k1 rcli getrange k1 3 4
    cmp <(rcli get copied) <(contents_of k2 && echo)
    cmp <(rcli mget k3 k4) <(contents_of k3 && echo && contents_of k4 && echo)
    cmp <(rcli getdel k5) <(contents_of k5 && echo)

    # Each of these reads follows a write, which must take effect once.
    [ "$(printf '%s\n' multi 'incr n' 'getrange k6 0 1' exec | rcli | tail -n 2 | xargs)" = '1 k6' ]
    is k7 rcli eval 'redis.call("incr", KEYS[1]) return redis.call("getrange", KEYS[2], 0, 1)' 2 n k7
    is k8 rcli eval 'local value = redis.call("getrange", "k8", 0, 1) redis.call("incr", "n") return value' 0
    is 3 rcli get n

    exits 0 'do not fit in memory' rcli mget large{1..20}
}

@test "a missing or damaged object fails one read, is logged, and evicts its whole entry" {
    is_long
    start_bucket_server
    mount_kvfs "$KV_STORE" "$T/a"
    for name in missing damaged intact; do kv mkdir -p packages/$name && write_files packages/$name/f 2; done
    make_cold

    rm "$(object_of packages/missing/f1)"
    exits 1 'Input/output error' cat "$T/a/packages/missing/f1"
    wait_until test ! -e "$T/a/packages/missing"
    grep -q 'is missing, so its files are evicted' "$T/server.log"

    printf X | dd of="$(object_of packages/damaged/f1)" bs=1 seek=500000 conv=notrunc status=none
    fails kv get packages/damaged/f1 >"$T/got"
    [ ! -s "$T/got" ]
    wait_until test ! -e "$T/a/packages/damaged"

    bucket_field_is lost 2
    bucket_field_is state ok
    check_files packages/intact/f 2
    wait_until bucket_field_is objects 2
}

@test "an outage under writes keeps the cold files, and the cache recovers" {
    is_long
    start_bucket_server
    mount_kvfs "$KV_STORE" "$T/a"
    write_files old 10
    make_cold

    mv "$T/bucket" "$T/unmounted"
    write_files new 30
    cmp "$T/a/new30" <(contents_of new30)
    exits 1 'Input/output error' cat "$T/a/old1"
    bucket_field_is state failing
    grep -q 'is missing; mount its disk' "$T/server.log"

    mv "$T/unmounted" "$T/bucket"
    wait_until bucket_field_is state ok
    for i in {1..10}; do cmp "$T/a/old$i" <(contents_of "old$i"); done
    write_files later 20
    check_files later 20
}

@test "a disk that was mounted after the first start keeps its files while it is unmounted" {
    is_long
    start_bucket_server
    wait_until bucket_field_is state ok
    stop_server
    mv "$T/bucket" "$T/mount-point"
    start_bucket_server
    write_files old 3
    make_cold
    ! cmp -s "$T"/{bucket,mount-point}/kvfs-*/owner || skip 'the directories have the same series, as one pair in 4,096'

    mv "$T/bucket" "$T/unmounted"
    mv "$T/mount-point" "$T/bucket"
    write_files new 10
    exits 4 'uploaded to another location' kv get old1
    bucket_field_is lost 0
    stop_server
    start_bucket_server
    wait_until bucket_field_is state failing

    rm -r "$T/bucket"
    mv "$T/unmounted" "$T/bucket"
    wait_until bucket_field_is state ok
    check_files old 3
    check_files new 10
}

@test "a store whose bucket is lost evicts the cold files once an empty owner exists" {
    is_long
    start_bucket_server
    write_files old 3
    make_cold
    kv set small value
    location=$(bucket_field location)
    stop_server
    rm -r "$T/bucket"

    start_bucket_server
    wait_until bucket_field_is state failing
    is 1 kv exists old1
    install -D /dev/null "$location/owner"
    wait_until bucket_field_is objects 0
    is small kv ls
}

@test "a full bucket keeps its files, and writes continue" {
    is_long
    mount_small_disk 8m
    start_bucket_server --bucket "$T/disk"
    write_files f 40
    wait_until bucket_field_is state full
    check_files f 4
    cmp <(kv get f40) <(contents_of f40)

    mount -o remount,size=64m "$T/disk"
    wait_until bucket_field_is state ok
    write_files later 20
    check_files later 20
}

@test "a bucket leaves space for the log on a disk that they share" {
    is_long
    mount_small_disk 200m
    start_bucket_server --maxmemory 8mb --dir "$T/disk/data" --bucket "$T/disk/bucket" --max-size 1gb
    mount_kvfs "$KV_STORE" "$T/a"
    contents_of f >"$T/value"
    for i in {1..300}; do cp "$T/value" "$T/a/f$i"; done
    bucket_field_reaches objects 20
    bucket_field_reaches errors 1
    cmp <(kv get f1) "$T/value"
}

@test "files below never stay in memory, or return there" {
    is_long
    start_bucket_server
    kv mkdir early late
    kv policy --evict never early
    write_files early/f 2
    write_files late/f 2
    write_files moved/f 1
    make_cold
    bucket_field_is objects 3

    kv policy --evict never late
    kv mv moved early/moved
    wait_until bucket_field_is objects 0
    mv "$T/bucket" "$T/unmounted"
    check_files early/f 2
    check_files late/f 2
    cmp <(kv get early/moved/f1) <(contents_of moved/f1)
}

@test "objects are private, foreign files stay, and a copied data directory needs --restored" {
    is_long
    umask 0
    start_bucket_server
    write_files f 2
    make_cold
    is $'d 700\nf 600' bash -c 'find "$1" -printf "%y %m\n" | sort -u' - "$T/bucket"

    object=$(object_of f1)
    stop_server
    foreign=("$T/bucket/notes" "${object%/*/*}/notes" "$object.bak" "$T/bucket/kvfs-0000000000000001/00/0000000000000001")
    for file in "${foreign[@]}"; do install -D /dev/null "$file"; done
    garbage=${object%/*/*}/00/0000000000000001
    install -D /dev/null "$garbage"

    cp -a "$T/data" "$T/copy"
    exits 1 'this data directory is a copy' kvcored --unix "$T/s.sock" --dir "$T/copy" \
        --maxmemory-policy allkeys-lru --bucket "$T/bucket" --max-size 1gb
    start_bucket_server --dir "$T/copy" --restored=yes
    check_files f 2
    wait_until bucket_field_reaches lists 256
    wait_until test ! -e "$garbage"
    ls "${foreign[@]}"

    # A rename keeps the identity of the data directory.
    stop_server
    mv "$T/copy" "$T/renamed"
    mv "$T/bucket" "$T/moved"
    start_bucket_server --dir "$T/renamed" --bucket "$T/moved"
    check_files f 2
}

@test "each unsupported configuration is rejected with its reason" {
    is_long
    local node=(kvcored --unix "$T/s.sock") dir=(--dir "$T/data") lru=(--maxmemory-policy allkeys-lru)
    local bucket=(--bucket "$T/bucket" --max-size 1gb)
    exits 1 'max-size needs a bucket' "${node[@]}" "${dir[@]}" "${lru[@]}" --max-size 1gb
    exits 1 'set max-size' "${node[@]}" "${dir[@]}" "${lru[@]}" --bucket "$T/bucket"
    exits 1 'set s3-credentials' "${node[@]}" "${dir[@]}" "${lru[@]}" --bucket s3://name --max-size 1gb
    exits 1 'only a cache' "${node[@]}" "${dir[@]}" "${bucket[@]}"
    exits 1 'only a cache' "${node[@]}" "${dir[@]}" "${bucket[@]}" --maxmemory-policy volatile-ttl
    exits 1 'needs a log' "${node[@]}" "${lru[@]}" "${bucket[@]}"
    exits 1 'needs a log' "${node[@]}" "${dir[@]}" "${lru[@]}" "${bucket[@]}" --persistence snapshots

    start_bucket_server
    write_files f 1
    make_cold
    exits 4 'only a cache' kv config set maxmemory-policy noeviction
    exits 4 'the bucket still has files' kv config set bucket "$T/other"
    stop_server
    exits 1 'this store has files in a bucket' "${node[@]}" "${dir[@]}" "${lru[@]}"
}

@test "a running cache gains a bucket, and stops using it" {
    is_long
    start_cache_server
    kv config set bucket "$T/bucket" max-size 256mb
    kv config reset max-size bucket
    write_files early 10
    kv config set --save bucket "$T/bucket" max-size 256mb
    write_files late 20

    # A rejected change must not be saved either.
    exits 4 'the bucket still has files' kv config set --save bucket "$T/other"
    exits 4 'the bucket still has files' kv config reset bucket max-size
    exits 4 'set max-size' kv config reset max-size
    kill_server
    start_cache_server
    check_files early 10
    check_files late 20

    kv config set --save max-size 16mb
    wait_until bucket_field_is objects 0
    wait_until kv config reset bucket max-size
    [ -z "$(bucket_objects)" ]
    stop_server

    start_cache_server
    mapfile -t keys < <(kv ls)
    [ ${#keys[@]} -ge 10 ]
    for key in "${keys[@]}"; do cmp <(kv get "$key") <(contents_of "$key"); done
}
