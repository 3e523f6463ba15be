#!/usr/bin/env bats
# A full cache evicts a package whole or keeps it whole. `make soak ON=packages` tests that with the real tools.

load ../../lib/common
load ../../lib/expect
load ../../lib/limits

CACHE=(--maxmemory 2M --maxmemory-policy allkeys-lru)

# unpack DIR: like unpack_package, but through a mount.
unpack() {
    local name
    mkdir -p "$1/inner"
    for name in a b inner/c inner/d; do printf %s "${VALUE::25000}" >"$1/$name"; done
}

like_uv() { unpack "$1.tmp" && mv "$1.tmp" "$1"; }

like_go() { unpack "$1" && chmod -R a-w "$1"; }

like_cargo() { unpack "$1" && touch "$1/.ok"; }

# has_only_whole_packages DIR: each directory in DIR must have four files that are not empty.
has_only_whole_packages() {
    find "$1" -type f -size +0 -printf '%P\n' | cut -d/ -f1 | uniq -c >"$T/counts"
    [ -s "$T/counts" ] && fails grep -v '^ *4 ' "$T/counts"
}

# stays_whole WRITER_DIR READER_DIR PUBLISHER: publishes 30 packages into a store that holds 20.
stays_whole() {
    local number
    for number in {1..30}; do
        "$3" "$1/$number"
        ((number < 18)) || has_only_whole_packages "$2"
    done
    [ "$(wc -l <"$T/counts")" -lt 30 ]
}

@test "another host sees only whole packages, however they are published" {
    start_server "${CACHE[@]}"
    mount_kvfs "$KV_STORE" "$T/a" -o writeback
    mount_kvfs "$KV_STORE" "$T/b"
    kv mkdir like_uv like_go like_cargo
    for publisher in like_uv like_go like_cargo; do stays_whole "$T/a/$publisher" "$T/b/$publisher" $publisher; done
}

@test "a Python package that is in use keeps its sources" {
    start_server "${CACHE[@]}"
    mount_kvfs "$KV_STORE" "$T/a"
    mkdir -p "$T/a/envs/app/package"
    echo 'from . import used' >"$T/a/envs/app/package/__init__.py"
    echo 'value = 1' | tee "$T/a/envs/app/package"/{used,later}.py
    export PYTHONPATH=$T/a/envs/app PYTHONDONTWRITEBYTECODE=''
    for number in {1..40}; do
        /usr/bin/python3 -S -c 'import package; package.used.value'
        printf %s "$VALUE" >"$T/a/$number"
    done
    fails test -e "$T/a/1"
    /usr/bin/python3 -S -c 'import package.later'
}

@test "an embedded store keeps packages whole" {
    mount_kvfs "$T/data" "$T/mnt" -o maxmemory=2mb,maxmemory-policy=allkeys-lru
    mkdir "$T/mnt/cache"
    stays_whole "$T/mnt/cache" "$T/mnt/cache" like_uv
    stays_whole "$T/mnt/in_place" "$T/mnt/in_place" like_cargo
}

@test "the first evictions below a limit keep the package that another host reads from its cache" {
    start_server --maxmemory 64M
    mount_kvfs "$KV_STORE" "$T/a"
    mount_kvfs "$KV_STORE" "$T/b"
    for policy in allkeys-lru allkeys-lfu; do
        kv config set maxmemory-policy $policy
        limit_directory $policy
        for number in {1..14}; do
            like_cargo "$T/a/$policy/$number"
            cat "$T/b/$policy"/{1,$number}/a >/dev/null
        done
        has_keys $policy 35 50
    done
}

@test "a directory that has lost files while it was filled cannot be published" {
    start_server "${CACHE[@]}"
    mount_kvfs "$KV_STORE" "$T/a"
    mkdir -p "$T/a/cache/tmp"
    for number in {1..30}; do printf %s "$VALUE" >"$T/a/cache/tmp/$number"; done
    exits 1 'No space left on device' mv "$T/a/cache/tmp" "$T/a/cache/package"
    wait_until grep "new directory 'cache/tmp'" "$T/server.log"
    grep "entry 'cache/tmp' was dissolved" "$T/server.log"
    kv --json top -n 1 | jq -en 'input | any(.findings[]; .kind == "entry-dissolved")'
    rm -r "$T/a/cache/tmp"
    like_uv "$T/a/cache/package"
}

@test "packages stay whole after a crash, a snapshot and a dump" {
    start_server "${CACHE[@]}" --dir "$T/data"
    publish_packages cache
    kv dump -q "$T/dump"
    kill_server
    cp -a "$T/data" "$T/copy"
    start_server "${CACHE[@]}" --dir "$T/data"
    evicts_whole_packages cache 25
    stop_server

    start_server "${CACHE[@]}" --dir "$T/copy"
    kv snapshot --wait
    stop_server
    start_server "${CACHE[@]}" --dir "$T/copy"
    evicts_whole_packages cache 25
    stop_server

    start_server "${CACHE[@]}"
    kv load -q "$T/dump"
    evicts_whole_packages cache 25
}

# write_tools DIR: a project's cache of 64 hashed files, and a git repository whose objects are loose.
write_tools() {
    local number hash
    for number in {1..64}; do
        hash=$(md5sum <<<"$number")
        mkdir -p "$1/project/ccache/${hash::1}"
        printf %s "${VALUE::2000}" >"$1/project/ccache/${hash::1}/${hash:1:31}"
    done
    git init -q --bare --template= "$1/mirror"
    for number in {1..40}; do head -c 2000 /dev/urandom | git -C "$1/mirror" hash-object -w --stdin; done >"$T/objects"
}

# keeps_what_is_used MOUNT: turns the cache over while one file of each tool is in use.
keeps_what_is_used() {
    local number hash
    hash=$(md5sum <<<1)
    for number in {1..60}; do
        kv get "ci/project/ccache/${hash::1}/${hash:1:31}" >/dev/null
        kv get ci/mirror/HEAD >/dev/null
        printf %s "$VALUE" >"$1/other$number"
    done
    [ "$(find "$1/ci/project" -type f | wc -l)" = 1 ]
    xargs -n 1 git -C "$1/ci/mirror" cat-file -e <"$T/objects"
}

@test "a copied cache loses single files, and a copied repository none" {
    write_tools "$T/ci"
    start_server "${CACHE[@]}"
    mount_kvfs "$KV_STORE" "$T/a"
    cp -r "$T/ci" "$T/a"
    keeps_what_is_used "$T/a"
}

@test "data from before the policy is evicted alike after a restart and after kv load" {
    start_server --maxmemory 2M --dir "$T/data"
    mount_kvfs "$KV_STORE" "$T/a"
    write_tools "$T/a/ci"
    kv dump -q "$T/dump"
    kv snapshot --wait
    umount_kvfs "$T/a"
    stop_server

    start_server "${CACHE[@]}" --dir "$T/data"
    mount_kvfs "$KV_STORE" "$T/a"
    keeps_what_is_used "$T/a"
    umount_kvfs "$T/a"
    stop_server

    start_server "${CACHE[@]}"
    kv load -q "$T/dump"
    mount_kvfs "$KV_STORE" "$T/a"
    keeps_what_is_used "$T/a"
}
