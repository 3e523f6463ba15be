#!/usr/bin/env bats
# Data directories that earlier releases wrote must load completely. COMMIT.tar.xz has directories named kept-STORE, and
# COMMIT.txt has the output of list.py for each on the release's own mount. The script `make` in this directory creates
# the stores `log` and `snapshot`. The store `upgraded` was written by each release in turn, up to COMMIT.
# COMMIT-cache.tar.xz has a cache in `data` and its bucket in `bucket`, and COMMIT-cache.sha256 its files' checksums.

load ../lib/common
load ../lib/expect
load ../lib/bucket
load release

# unpack COMMIT STORE: sets DATA to a copy of the data directory.
unpack() {
    mkdir "$T/$1"
    tar -C "$T/$1" -xf "$BATS_TEST_DIRNAME/$1.tar.xz" "kept-$2"
    DATA=$T/$1/kept-$2
}

has_long_ttl() { exits 0 '^[0-9]{6,}' kv -s "$DATA" ttl "$1"; }

# opens_intact COMMIT STORE TTL_KEY DIRECTORY: asserts that a mount shows what the release's own mount showed, and that
# TTL_KEY still expires. Reopening the store must give the same files, and DIRECTORY in the same listing order.
opens_intact() {
    local order
    needs_root "to read files of other users"
    unpack "$1" "$2"
    grep "^$2 " "$BATS_TEST_DIRNAME/$1.txt" >"$T/expected"
    mount_kvfs "$DATA" "$T/mnt" -o at=now
    "$BATS_TEST_DIRNAME/list.py" "$T/mnt" | sed "/^.\/lease /d; s/^/$2 /" | diff "$T/expected" -
    umount_kvfs "$T/mnt"
    for order in first second third; do
        mount_kvfs "$DATA" "$T/mnt"
        "$BATS_TEST_DIRNAME/list.py" "$T/mnt" >"$T/shown"
        sed "/^.\/lease /d; s/^/$2 /" "$T/shown" | diff "$T/expected" -
        has_long_ttl "$3"
        stat -c '%w %u %a' "$T/mnt" >"$T/$order"
        ls -U "$T/mnt/$4" >>"$T/$order"
        touch "$T/mnt/scratch"
        rm "$T/mnt/scratch"
        umount_kvfs "$T/mnt"
    done
    cmp "$T/second" "$T/third"
    cmp "$T/first" "$T/second"
}

@test "no test builds a release without LONG" {
    exits 77 'make check LONG=yes' env -u LONG -u "KV_RELEASED_BIN_$PREVIOUS_RELEASE" "$BATS_TEST_DIRNAME/programs"
}

@test "a log of d53e597 loads after a crash" { opens_intact d53e597 log lease many; }

@test "a snapshot of d53e597 and the log after it load" {
    is_long
    opens_intact d53e597 snapshot lease many
}

@test "a store that was upgraded to 8e19f6d loads" {
    is_long
    opens_intact 8e19f6d upgraded lease/token moved
}

@test "a store that was upgraded to 5609303 loads" {
    is_long
    opens_intact 5609303 upgraded lease/token moved
}

@test "a store that was upgraded to b4058765 loads" {
    is_long
    opens_intact b4058765 upgraded lease/token moved
}

@test "a store that was upgraded to 5eb34997 loads" {
    is_long
    opens_intact 5eb34997 upgraded lease/token moved
}

@test "a store that was upgraded to 93b7c9a9 loads" {
    is_long
    opens_intact 93b7c9a9 upgraded lease/token moved
}

@test "a store that was upgraded to daaddcf4 loads" {
    is_long
    opens_intact daaddcf4 upgraded lease/token moved
}

@test "a store that was upgraded to ac755b1d loads" { opens_intact ac755b1d upgraded lease/token moved; }

# serves_cache_of COMMIT [ARGUMENT...]: starts a server on the unpacked cache, and reads each file through a mount.
serves_cache_of() {
    start_bucket_server --max-size 1gb "${@:2}"
    mount_kvfs "$KV_STORE" "$T/mnt"
    env -C "$T/mnt" sha256sum --quiet --check "$BATS_TEST_DIRNAME/$1-cache.sha256"
    bucket_field_reaches gets 1
    umount_kvfs "$T/mnt"
}

@test "a cache of ac755b1d loads with its bucket, and again from a new snapshot" {
    tar -C "$T" -xf "$BATS_TEST_DIRNAME/ac755b1d-cache.tar.xz"
    serves_cache_of ac755b1d --restored=yes
    kv snapshot --wait
    stop_server
    serves_cache_of ac755b1d
}

@test "a server loads the policies, TTLs and Redis keys of 5609303" {
    unpack 5609303 upgraded
    start_server --dir "$DATA"
    is hello kv get session/42
    for dir in in-snapshot in-log; do
        exits 0 '^evict: never$' kv policy $dir/keep
        exits 0 '^evict: unit$' kv policy $dir/units
        exits 0 '^default-ttl: 900000000$' kv policy $dir/sessions
        for key in sessions/a wide/{0,1,254,255,256,300,1100,5000}; do has_long_ttl "$dir/$key"; done
        redis-cli -s "$T/s.sock" -n 3 keys "*$dir*" | LC_ALL=C sort | tr -s x >"$T/keys"
        printf '%s\n' "https://h/$dir?q=%20" "$dir"{//empty,/r,/r/below,x} | diff - "$T/keys"
    done
}

@test "a server loads the set policy of b4058765" {
    unpack b4058765 upgraded
    start_server --dir "$DATA"
    for dir in in-snapshot in-log; do exits 0 '^set: replace$' kv policy $dir/b405/conf; done
}

@test "a server loads the limits, the entries and the saved setting of 93b7c9a9" {
    unpack 93b7c9a9 upgraded
    start_server --dir "$DATA"
    for dir in {in-snapshot,in-log}/93b7; do
        exits 0 '^limit: 4mb' kv policy $dir/limited
        exits 0 '^limit: 1mb' kv policy $dir/limited/inner
        exits 0 '^evict: entries$' kv policy $dir/entries
    done
    kv --json info memory | jq -en 'input | .memory.max_bytes == 900 * 1024 * 1024'
}

@test "a mount shows the entries and the setting for mappings of daaddcf4" {
    unpack daaddcf4 upgraded
    mount_kvfs "$DATA" "$T/mnt"
    for dir in "$T"/mnt/{in-snapshot,in-log}/daad; do
        is 1 getfattr --absolute-names --only-values -n user.kv.entry "$dir/pkg"
        is 1 getfattr --absolute-names --only-values -n user.kv.entry "$dir/marked"
        is 0 getfattr --absolute-names --only-values -n user.kv.mapped "$dir/own-pages"
    done
}
