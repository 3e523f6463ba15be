#!/usr/bin/env bats
# .kvfs/trace, and the counters of FUSE calls in .kvfs/stats.

load ../../lib/common
load ../../lib/expect
load ../../lib/http

setup() {
    setup_kvfs
    M=$T/mnt
}

counter() { sed -n "s/^$1: //p" "$M/.kvfs/stats"; }

readers_are() { [ "$(counter trace.readers)" = "$1" ]; }

# follow OUTPUT: starts a reader, and waits until the mount has noticed it. Sets READER.
follow() {
    local before
    before=$(counter trace.readers)
    cat "$M/.kvfs/trace" >"$1" 3>&- &
    READER=$!
    wait_until readers_are $((before + 1))
}

# traced OUTPUT NAME OPERATION RESULT REST: waits for that line.
traced() {
    has_line() {
        grep -E '^[0-9T:.-]{26}Z [0-9]+ [^ ]+ [a-z_2]+ [A-Z]+ [0-9]+\.[0-9]{6} ' "$1" | cut -d' ' -f3-5,7- | grep -qxF -- "${*:2}"
    }
    wait_until has_line "$@"
}

shows_each_call() {
    mkdir "$M/old"
    follow "$T/one"
    local first=$READER
    follow "$T/two"
    mkdir "$M/old/dir"
    echo secret | dd of="$M/old/dir/file" status=none
    mv "$M/old/dir/file" "$M/old/"$'a\n\e[1m\xff'
    fails rmdir "$M/old"
    fails cat "$M/missing"
    for out in "$T/one" "$T/two"; do
        traced "$out" mkdir mkdir OK /old/dir
        traced "$out" dd write OK /old/dir/file offset=0 size=7
        traced "$out" mv rename2 OK "/old/dir/file -> \$'/old/a\\n\\033[1m\\377'"
        traced "$out" rmdir rmdir ENOTEMPTY /old
        traced "$out" cat lookup ENOENT /missing
        fails grep -E 'secret|\.kvfs' "$out"
    done
    [ "$(counter errors.rmdir)" = 1 ]
    [ "$(counter errors.lookup)" = 0 ]
    [[ $(counter latency.mkdir) == count=2,* ]]
    kill "$first"
    wait_until readers_are 1
    umount_kvfs "$M"
    wait "$READER"
}

@test "each reader gets every call on a mount of a server, until the unmount" {
    start_server
    mount_kvfs "$KV_STORE" "$M"
    shows_each_call
}

@test "each reader gets every call on an embedded store, until the unmount" {
    is_long
    mkdir "$T/data"
    mount_kvfs "$T/data" "$M"
    shows_each_call
}

@test "a stopped reader does not block the mount, and is told how many lines it lost" {
    is_long
    mkdir "$T/data"
    mount_kvfs "$T/data" "$M"
    touch "$M/file"
    follow "$T/out"
    kill -STOP "$READER"
    dd if=/dev/zero of="$M/file" bs=1 count=20000 conv=notrunc status=none
    kill -CONT "$READER"
    wait_until grep -q '^# [0-9]* lines lost' "$T/out"
    umount_kvfs "$M"
    wait "$READER"
    [ "$(awk '$4 == "write" { n++ } $1 == "#" { n += $2 } END { print n }' "$T/out")" -ge 20000 ]
    [ "$(grep -c ' write ' "$T/out")" -lt 20000 ]
}

@test "the trace is only for root and the owner, in the daemon's PID namespace, and for 16 readers" {
    is_long
    needs_root "to switch users"
    start_server
    mount_kvfs "$KV_STORE" "$M"
    cd "$M"
    exits 1 'Permission denied' setpriv --reuid=65534 --regid=65534 --clear-groups cat .kvfs/trace
    exits 1 'cross-device' unshare --pid --fork cat .kvfs/trace
    cd /
    for _ in {1..20}; do readlink "$M/.kvfs/trace"; done
    for i in {1..16}; do follow "$T/out$i"; done
    exits 1 'Too many open files' cat "$M/.kvfs/trace"
    umount_kvfs "$M"
    wait "$READER"
}

@test "a mount of a replica traces paths too" {
    is_long
    start_server
    kv set dir/key value
    mount_kvfs "$KV_STORE" "$M" -o replica
    follow "$T/out"
    cat "$M/dir/key"
    traced "$T/out" cat read OK /dir/key offset=0 size=4096
}

@test "the counters tell the mount's cache from the server" {
    is_long
    start_server
    mount_kvfs "$KV_STORE" "$M"
    wait_until grep -q '^cache.timeout: leased' "$M/.kvfs/stats"
    kv set remote value
    misses=$(counter cache.misses)
    cat "$M/remote"
    [ "$(counter cache.misses)" -gt "$misses" ]
    echo value >"$M/own"
    hits=$(counter cache.hits) misses=$(counter cache.misses)
    stat --cached=never "$M/own" >/dev/null
    [ "$(counter cache.hits)" -gt "$hits" ]
    [ "$(counter cache.misses)" = "$misses" ]
}

@test "/metrics has the counters of .kvfs/stats, and follows the connection" {
    is_long
    start_server
    mount_kvfs "$KV_STORE" "$M" -o writeback,http=127.0.0.1:0
    url=$(sed -n 's/^http: //p' "$M/.kvfs/config")/metrics
    cd "$T"
    mkdir -p "$M/dir/sub"
    fails rmdir "$M/dir"
    replies 200 '^kvfs_mount_connected 1$' "$url"
    for sample in 'calls_total{op="mkdir"} 2' 'errors_total{op="rmdir"} 1' 'latency_seconds_count{op="mkdir"} 2' \
        'writeback_lost_changes_total 0'; do
        grep -qxF "kvfs_mount_$sample" body
    done
    if command -v promtool; then promtool check metrics <body; fi
    kill_server
    wait_until replies 200 '^kvfs_mount_connected 0$' "$url"
    [ "$(counter connected)" = no ]
}
