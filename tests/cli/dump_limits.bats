#!/usr/bin/env bats
# A dump carries whatever a store can hold: overlong keys, sockets, and any number of extended attributes.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    start_server
    mount_kvfs "$KV_STORE" "$T/mnt"
    NAME=$(printf 'n%.0s' {1..250})
}

teardown() { teardown_kvfs; }

# deep LEVELS: prints a key of about 251 bytes for each level.
deep() { for _ in $(seq "$1"); do printf '%s/' "$NAME"; done; }

# fill_part DIR: 30 levels, with each kind of item at several depths, and hard links between them.
fill_part() {
    local level key
    for level in 1 16 30; do
        key=$1/$(deep $level)
        kv set "${key}small" "$level"
        kv set "${key}large" <"$T/large"
        kv ln -s small "${key}symlink"
        kv mkdir "${key}empty"
        kv ln "$1/$NAME/small" "${key}link"
    done
    kv ln "${key}small" "$1/z-link"
    kv policy --limit 100mb "${key}empty"
}

# Nests three parts, so that the longest key has 23,000 bytes.
fill() {
    random_file "$T/large" 1500000
    for part in a b c; do fill_part $part; done
    kv mv c "b/$(deep 30)c"
    kv mv b "a/$(deep 30)b"
}

# find(1) descends by descriptor, so it handles any depth.
describe() {
    cd "$T/mnt"
    find . -mindepth 1 -printf '%d %f %y %m %n %l %T@\n' -type f -execdir cksum {} + | sort
    cd "$T"
}

round_trip() {
    describe >"$T/before"
    kv dump -q "$T/dump"
    kv load -q --replace "$T/dump"
    umount_kvfs "$T/mnt"
    mount_kvfs "$KV_STORE" "$T/mnt"
    describe | diff "$T/before" -
}

@test "a dump restores keys that renames have made too long" {
    fill
    round_trip
    is 9 grep -c ' ./large$' "$T/before"
}

@test "a dump of the live tree restores them too, and a second load changes nothing" {
    fill
    TMPDIR=$T/none round_trip # without a place for the snapshots, the dump reads the live tree
    kv load -q --merge "$T/dump"
    describe | diff "$T/before" -
}

@test "a merge keeps the other files of a directory with overlong keys, below a limit" {
    kv set "a/$(deep 30)dumped" 1
    kv mkdir -p "$(deep 20)"
    kv mv a "$(deep 20)a"
    kv policy --limit 10mb "$(deep 18)"
    kv dump -q "$T/dump"
    kv mv "$(deep 20)a" a
    kv mv "a/$(deep 30)dumped" "a/$(deep 30)other"
    kv mv a "$(deep 20)a"

    kv load -q --merge "$T/dump"
    kv mv "$(deep 20)a" a
    is $'dumped\nother' kv ls "a/$(deep 30)"
}

@test "a dump restores a large file whose key leaves no space for a temporary name" {
    local key
    random_file "$T/large" 6000000 # more than a block of the dump, so that it takes several writes
    key=$(deep 32)${NAME:0:157}/f
    [ ${#key} = 8191 ]
    kv set "$key" <"$T/large"
    round_trip
    kv get "$key" | cmp - "$T/large"
}

@test "an export as text fails for a key that no import could set" {
    kv set "a/$(deep 30)f" 1
    kv mkdir -p "$(deep 10)"
    kv mv a "$(deep 10)a"
    exits 4 ENAMETOOLONG kv export --json
}

@test "a dump restores a socket and its hard link" {
    cd "$T/mnt"
    python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind("socket")'
    ln socket link
    mkfifo fifo
    round_trip
    [ -S "$T/mnt/link" ]
}

@test "a dump restores more extended attributes than a pax header can list" {
    is_long
    local script='
import os, sys
for i in range(20000):
    name, value = f"user.{i}", b"%d" % (i % 100)
    if sys.argv[2] == "set":
        os.setxattr(sys.argv[1], name, value)
    assert os.getxattr(sys.argv[1], name) == value'
    kv set file 1 --ttl 1h
    python3 -c "$script" "$T/mnt/file" set
    round_trip
    python3 -c "$script" "$T/mnt/file" get
    exits 0 '^3[0-9]{3}$' kv ttl file
}
