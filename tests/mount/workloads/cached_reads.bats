#!/usr/bin/env bats
# The mount's own cache saves requests for names and small files.

load ../../lib/common
load ../../lib/expect

# counter NAME: prints a counter of the mount at $M.
counter() { sed -n "s/^$1: //p" "$M/.kvfs/stats"; }

# requests OPERATION: prints how many such requests the server has received.
requests() { kv info calls | sed -n "s/^$1://p" | grep . || echo 0; }

# set_files DIRECTORY COUNT BYTES: sets the keys DIRECTORY/1 to DIRECTORY/COUNT.
set_files() {
    local i value pairs=()
    printf -v value "%0$3d" 0
    for ((i = 1; i <= $2; i++)); do pairs+=("$1/$i" "$value"); done
    kv mset "${pairs[@]}" >/dev/null
}

@test "reading 500 small files takes few requests: just written, cold, and again" {
    start_server "${LONG_LEASES[@]}"
    mount_kvfs "$KV_STORE" "$T/writer"
    mount_kvfs "$KV_STORE" "$T/reader"
    mount_kvfs "$KV_STORE" "$T/old"
    /usr/bin/python3 "$BATS_TEST_DIRNAME/cached_reads.py" "$T/writer" "$T/reader" "$T/old"
}

@test "ls -l, find and stat fetch no values above 4 KiB, but a reader gets them with its lookups" {
    start_server "${LONG_LEASES[@]}"
    M=$T/mnt
    set_files dir 40 5000
    for dir in a b c; do set_files $dir 2 5000; done
    mount_kvfs "$KV_STORE" "$M"
    cat "$M/a/1" >/dev/null
    stat "$M"/dir/{1..10}
    ls -l "$M/dir"
    find "$M/dir" -size +0
    [ "$(counter data.fetched)" -eq 0 ]
    [ "$(cat "$M"/{a,b,c,dir}/1 | wc -c)" -eq 20000 ]
    [ "$(counter data.fetched)" -eq 2 ]
    [ "$(requests read)" -eq 2 ]
}

# seek FILE OFFSET DATA|HOLE: prints the result of lseek(2).
seek() {
    /usr/bin/python3 -c 'import os, sys; _, path, offset, kind = sys.argv
print(os.lseek(os.open(path, os.O_RDONLY), int(offset), getattr(os, "SEEK_" + kind)))' "$@"
}

@test "only a sparse file needs a request to find its holes" {
    start_server "${LONG_LEASES[@]}"
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    mount_kvfs "$KV_STORE" "$T/other"
    head -c 300000 /dev/urandom | kv set file
    [ "$(seek "$M/file" 5 HOLE)" -eq 300000 ]
    [ "$(seek "$M/file" 5 DATA)" -eq 5 ]
    fails seek "$M/file" 300000 DATA
    [ "$(requests seek)" -eq 0 ]

    fallocate --punch-hole --offset 64K --length 64K "$T/other/file"
    [ "$(seek "$M/file" 0 HOLE)" -eq 65536 ]
    [ "$(seek "$M/file" 65536 DATA)" -eq 131072 ]

    # The spare capacity of the last chunk makes st_blocks cover the size.
    head -c 8K /dev/urandom >"$M/short"
    dd if=/dev/urandom of="$M/short" bs=1K seek=64 count=2 conv=notrunc oflag=sync status=none
    [ "$(seek "$M/short" 0 HOLE)" -eq 8192 ]
}

@test "a new file with an inherited ACL needs no query for a capability" {
    local before
    start_server "${LONG_LEASES[@]}"
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    mkdir "$M/dir"
    setfacl -d -m "user:$EUID:rwx" "$M/dir"
    echo first >"$M/dir/0"
    before=$(requests getxattr)
    for i in {1..20}; do echo data >"$M/dir/$i"; done
    [ "$(requests getxattr)" -le $((before + 5)) ]
}

@test "cache-size bounds the cached values, and O_DIRECT and locked reads bypass them" {
    start_server "${LONG_LEASES[@]}"
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M" -o cache-size=4k
    for i in {1..10}; do printf %01000d "$i" >"$M/$i"; done
    [ "$(counter data.bytes)" -eq 4000 ]
    cat "$M/10"
    [ "$(requests read)" -eq 0 ]
    dd if="$M/9" iflag=direct bs=4096 count=1
    [ "$(requests read)" -eq 1 ]
    flock "$M/8" cat "$M/8"
    [ "$(requests read)" -eq 2 ]
    M=$T/none
    mount_kvfs "$KV_STORE" "$M" -o cache-size=0
    echo value >"$M/new"
    cat "$M"/*
    [ "$(counter data.hits)" -eq 0 ]
    [ "$(requests mget)" -eq 0 ]
}

has_fetched() { [ "$(counter data.fetched)" -eq "$1" ]; }

has_reported() { [ "$(requests exists)" -ge 1 ]; }

@test "a file that is read ahead counts as used only if a program reads it" {
    is_long
    start_server "${LONG_LEASES[@]}" --maxmemory 8M --maxmemory-policy allkeys-lru
    M=$T/mnt
    set_files dir 30 20000
    for i in {1..6}; do set_files "before$i" 25 20000; done
    mount_kvfs "$KV_STORE" "$M"
    ls "$M/dir"
    cat "$M"/dir/{1,2} >/dev/null
    wait_until has_fetched 28 # in several batches, because the link is new
    cat "$M"/dir/{3..10} >/dev/null
    [ "$(requests read)" -eq 2 ]
    wait_until has_reported
    fusermount3 -u "$M"
    for i in {1..30}; do
        set_files "after$i" 25 20000
        [ "$(kv info | sed -n 's/^evicted://p')" -lt 70 ] || break
    done
    [ "$(kv exists dir/{1..10})" -eq 10 ]
    [ "$(kv exists dir/{11..30})" -eq 0 ]
}

@test "20,000 files are read in sorted order with few requests, and again with none" {
    is_long
    start_server "${LONG_LEASES[@]}"
    M=$T/mnt
    seq -f 'dir/%g' 20000 | sed p | xargs -n 2000 kv mset >/dev/null
    mount_kvfs "$KV_STORE" "$M"
    cmp <(seq -f "$M/dir/%g" 20000 | xargs cat) <(seq -f 'dir/%g' 20000 | tr -d '\n')
    before=$(counter requests.total)
    [ "$(requests mget)" -le 200 ]
    [ "$before" -le 2000 ]
    seq -f "$M/dir/%g" 20000 | xargs cat >/dev/null
    [ "$(counter requests.total)" -le $((before + 25)) ]
}
