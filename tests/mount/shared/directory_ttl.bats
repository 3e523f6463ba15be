#!/usr/bin/env bats
# Expiry of a directory with all its contents, on two mounts that have cached it.

load ../../lib/common
load ../../lib/expect

setup() {
    setup_kvfs
    start_server --dir "$T/data"
}

inode_count() { kv --json info keyspace | /usr/bin/python3 -c 'import json, sys; print(json.load(sys.stdin)["keyspace"]["nodes"])'; }

only_the_root_is_left() { [ "$(inode_count)" -eq 1 ]; }

@test "a directory's time to live applies to its whole subtree, on all mounts at the same time" {
    A=$T/a B=$T/b
    mount_kvfs "$KV_STORE" "$A"
    mount_kvfs "$KV_STORE" "$B"
    mkdir -p "$A/dir/sub/deeper"
    for i in {1..200}; do echo "$i" >"$A/dir/sub/$i"; done
    echo kept >"$A/dir/sub/deeper/file"
    find "$B/dir" >/dev/null
    cat "$B/dir/sub/deeper/file"
    exec 5<"$B/dir/sub/deeper/file"
    cd "$B/dir/sub"
    setfattr -n user.kv.ttl -v 3600 "$A/dir"
    exits 0 '^3[0-9]{3}$' getfattr --absolute-names --only-values -n user.kv.ttl "$B/dir/sub/1"
    setfattr -n user.kv.ttl -v 1 "$A/dir"
    wait_until fails_quietly stat "$A/dir"
    # Once one client sees that the directory has expired, no client can find its contents.
    fails stat "$B/dir/sub/deeper/file"
    fails stat 7
    is "" ls
    exits 1 "No such file or directory" touch new
    fails kv get dir/sub/7
    is kept cat <&5
    mkdir "$B/dir"
    is "" ls "$A/dir"
    rmdir "$A/dir"
    exec 5<&-
    cd /
}

fails_quietly() { ! "$@" 2>/dev/null; }

@test "a killed server finishes freeing an expired tree after its restart" {
    mkdir "$T/tree"
    (cd "$T/tree" && seq 20000 | xargs touch)
    kv import "$T/tree" big
    kv expire big 0s
    kill_server
    start_server --dir "$T/data"
    fails kv ls big
    wait_until only_the_root_is_left
}
