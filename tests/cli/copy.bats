#!/usr/bin/env bats
# kv import and kv export: copying a local directory into a store and back. rsync compares the trees.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    start_server
}

# same A B [OPTION...]: asserts that rsync finds no difference. As root, it also compares owners, devices and trusted.*
# attributes.
same() {
    rsync --dry-run --itemize-changes --checksum -aHAX --delete "${@:3}" "$1/" "$2/" >"$T/differences"
    if [ -s "$T/differences" ]; then
        echo "these differ: $1 and $2"
        head -n 20 "$T/differences"
        return 1
    fi
}

# where_supported COMMAND...: tolerates a missing capability, as for root in a container, and a file system without the
# feature, such as tmpfs before Linux 6.6 for user.* attributes.
where_supported() { LC_ALL=C "$@" 2>"$T/error" || grep -E 'Operation not (permitted|supported)' "$T/error"; }

make_tree() {
    mkdir -p "$1/dir/inner" "$1/empty"
    echo short >"$1/dir/file"
    : >"$1/dir/nothing"
    random_file "$1/long" 2500000
    random_file "$1/dir/inner/middling" 70000
    for i in $(seq 300); do echo "$i" >"$1/dir/inner/f$i"; done
    echo odd >"$1/dir/"$'new\nline \xff'
    ln "$1/dir/file" "$1/dir/inner/second-name"
    ln -s ../file "$1/dir/inner/link"
    ln -s /nowhere/at/all "$1/dangling"
    mkfifo "$1/dir/fifo"
    truncate -s 10000000 "$1/sparse"
    printf x | dd of="$1/sparse" bs=1 seek=5000000 conv=notrunc status=none
    truncate -s 200M "$1/hole"
    where_supported setfattr -n user.color -v red "$1/dir/file"
    where_supported setfattr -n user.raw -v 0x00ff00 "$1/dir"
    setfacl -m u:1234:r "$1/dir/file"
    setfacl -d -m u:1234:rwx "$1/dir/inner"
    chmod 4711 "$1/long"
    chmod 2775 "$1/dir/inner"
    if [ "$(id -u)" -eq 0 ]; then
        where_supported mknod "$1/device" c 1 3
        chown 123:456 "$1/dir/file" "$1/empty"
        chown -h 77:88 "$1/dangling"
        where_supported setfattr -n trusted.secret -v x "$1/dir/file"
    fi
    touch -d '1960-01-02 03:04:05.678901234' "$1/dir/file"
    touch -h -d '2001-01-01 00:00:00.000000001' "$1/dangling"
    touch -d '2040-01-01' "$1/empty" "$1/dir"
}

@test "import followed by export preserves everything that rsync compares" {
    make_tree "$T/tree"
    kv import "$T/tree" some/place
    is short kv get some/place/dir/file
    kv export some/place "$T/back"
    same "$T/tree" "$T/back"
    [ "$(stat -c %b "$T/back/hole")" -eq 0 ]
    [ "$(stat -c %b "$T/back/sparse")" -lt 1000 ]
}

@test "import and export work on the root directory" {
    make_tree "$T/tree"
    kv import "$T/tree"
    kv export "$T/back"
    same "$T/tree" "$T/back"
}

@test "a mount shows the imported tree unchanged" {
    make_tree "$T/tree"
    kv --timeout 60s import "$T/tree" x
    mount_kvfs "$KV_STORE" "$T/mnt"
    same "$T/tree" "$T/mnt/x"
}

@test "a copy between a store and its own mount skips its destination" {
    kv set a/b c
    kv set z/y x
    mount_kvfs "$KV_STORE" "$T/mnt"
    mkdir "$T/mnt/m"
    exits 4 'm/copy: this is the destination' kv export "$T/mnt/m/copy"
    is x kv get m/copy/z/y
    exits 4 'm/again: this is the destination' kv import "$T/mnt" m/again
    is x kv get m/again/m/copy/z/y
    kv export a "$T/mnt/beside"
    is c kv get beside/b
}

@test "a second run skips unchanged files and restores modified ones" {
    make_tree "$T/tree"
    kv --timeout 60s import "$T/tree" x
    exits 0 '^4 copied \(0 B\), 31[0-9] unchanged$' kv import "$T/tree" x
    kv set x/dir/file changed
    kv del x/long
    kv del x/dir/inner/link
    kv set x/dir/inner/link file
    kv --timeout 60s import "$T/tree" x
    kv export x "$T/back"
    same "$T/tree" "$T/back"
    echo changed >"$T/back/dir/file"
    rm "$T/back/dir/inner/second-name"
    echo apart >"$T/back/dir/inner/second-name"
    rm "$T/back/long"
    kv export x "$T/back"
    same "$T/tree" "$T/back"
}

@test "a killed import leaves no partial file under its final name, and the next import completes" {
    mkdir "$T/tree"
    for i in 1 2 3; do random_file "$T/tree/f$i" $((3000000 + i)); done
    /usr/bin/python3 "$BATS_TEST_DIRNAME/kill_after_bytes.py" "$T/s.sock" 5500000 import "$T/tree" x
    kv export x "$T/part"
    local complete=("$T/part"/f*) partial=("$T/part"/.kv-*)
    [ ${#complete[@]} -eq 1 ]
    cmp "${complete[0]}" "$T/tree/${complete[0]##*/}"
    [ -s "${partial[0]}" ]
    kv --timeout 60s import "$T/tree" x
    rm -rf "$T/part"
    kv export x "$T/part"
    rm -f "$T/part"/.kv-*
    same "$T/tree" "$T/part" --omit-dir-times
}

@test "a directory whose target is a file counts as one error, and none of its contents as copied" {
    make_tree "$T/tree"
    kv set file v
    for key in file file/below; do
        exits 4 '^0 copied \(0 B\), 1 failed$' kv import "$T/tree" "$key"
        is 2 grep -c '' "$T/last.out"
    done
    is v kv get file
    kv set some/dir v
    exits 4 '^[67] copied .*, 1 failed$' kv import "$T/tree" some
    grep -q '^kv: import dir: the target exists and is not a directory (EEXIST)$' "$T/last.out"
}

@test "a file that could not be stored does not count as copied" {
    stop_server
    start_server --maxmemory 1mb
    mkdir "$T/tree"
    for i in 1 2 3; do random_file "$T/tree/$i" 700000; done
    exits 4 '^2 copied ' kv import "$T/tree" x
    is 1 sh -c "kv ls x | grep -c '^[123]$'"
}

@test "a large file that does not fit leaves nothing behind, and the next import retries it" {
    stop_server
    start_server --maxmemory 4mb
    mkdir "$T/tree"
    random_file "$T/tree/long" 6000000
    exits 4 'ENOSPC' kv import "$T/tree" x
    grep -q '^1 copied ' "$T/last.out"
    is '' kv ls x
    exits 4 'ENOSPC' kv import "$T/tree" x
}

@test "a failed entry is reported and sets the exit status, and the copy continues" {
    mkdir -p "$T/tree/dir"
    echo a >"$T/tree/a"
    echo z >"$T/tree/z"
    mkdir "$T/tree/.kvfs"
    exits 4 '\.kvfs: .*EPERM' kv import "$T/tree"
    is z kv get z
    kv set clash value
    mkdir "$T/tree/clash"
    exits 4 '^kv: import clash: ' kv import "$T/tree"
    mkdir -p "$T/out/a"
    exits 4 '^kv: export a: ' kv export "$T/out"
    is z cat "$T/out/z"
    exits 4 'ENOENT' kv import "$T/nowhere"
    exits 1 'ENOENT|no such' kv stat nowhere
    exits 4 '' kv export nowhere "$T/out2"
    exits 4 'not a directory' kv export z "$T/out2"
    exits 3 '' kv -s "kv+unix://$T/no.sock" export "$T/out2"
}

@test "--json prints the summary as JSON, and there is no progress bar without a terminal" {
    mkdir "$T/tree"
    echo a >"$T/tree/a"
    kv --json import "$T/tree" x >"$T/json" 2>"$T/err"
    is_json 'v == {"copied": 2, "unchanged": 0, "failed": 0, "bytes": 2}' <"$T/json"
    [ ! -s "$T/err" ]
    exits 2 '' kv import
    exits 2 '' kv export
}
