#!/usr/bin/env bats
# What earlier releases have stored opens whole. `make` in this folder adds one.

load ../lib/common
load ../lib/expect

# opens_whole STORE: a mount of each release's directory shows what its own showed; also when it is opened again, with
# each listing in the same order.
opens_whole() {
    local release order data
    [ "$(id -u)" -eq 0 ] || skip "needs root, to see what belongs to others"
    for release in "$BATS_TEST_DIRNAME"/*.tar.xz; do
        data=$T/$(basename "$release" .tar.xz)
        mkdir "$data"
        tar -C "$data" -xf "$release"
        for order in first second third; do
            mount_kvfs "$data/kept-$1" "$T/mnt"
            "$BATS_TEST_DIRNAME/list.py" "$T/mnt" >"$T/shown"
            diff <(grep "^$1 " "${release%.tar.xz}.txt") <(sed "/^.\/lease /d; s/^/$1 /" "$T/shown")
            kv -s "$data/kept-$1" ttl lease | grep -qE '^[0-9]{6,}'
            { stat -c '%w %u %a' "$T/mnt" && ls -U "$T/mnt/many"; } >"$T/$order"
            touch "$T/mnt/new" && rm "$T/mnt/new"
            umount "$T/mnt"
        done
        cmp "$T/second" "$T/third"
        cmp "$T/first" "$T/second"
    done
}

@test "the log of a release, cut off by a crash" { opens_whole log; }

@test "the snapshot of a release and the log behind it" { opens_whole snapshot; }
