#!/usr/bin/env bats
# Data directories that earlier releases wrote must load completely. The script `make` in this directory adds a release.

load ../lib/common
load ../lib/expect

# opens_intact STORE: asserts that a mount of each release's directory shows what the release's own mount showed.
# Reopening the directory must give the same files in the same listing order.
opens_intact() {
    local release order data
    [ "$(id -u)" -eq 0 ] || skip "needs root, to read files of other users"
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

@test "a release's log loads after a crash" { opens_intact log; }

@test "a release's snapshot and the log after it load" { opens_intact snapshot; }
