#!/usr/bin/env bats
# An unlinked inode that no program uses is freed, even if the kernel of another mount (B) has dentries for it that no
# recall reaches.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/cluster

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# two_mounts [ARGUMENT...]: the arguments are passed to mount B.
two_mounts() {
    A=$T/a B=$T/b
    mount_kvfs "$KV_STORE" "$A"
    mount_kvfs "$KV_STORE" "$B" "$@"
}

# held N: succeeds if the store holds N unlinked inodes and no in-use query is pending.
held() { [ "$(kv --json info | jq 'select(.leases.farewell_bytes == 0).keyspace.held')" = "$1" ]; }

expect_held() { wait_until held "$1"; }

# B caches files, directories, a symlink, both names of a hard link, and a name that does not exist.
cache_tree() {
    mkdir -p "$A/tree/sub/empty"
    for i in {1..20}; do echo "$i" >"$A/tree/sub/$i"; done
    ln "$A/tree/sub/1" "$A/tree/link"
    ln -s sub "$A/tree/symlink"
    ls -lR "$B/tree" >/dev/null
    cat "$B"/tree/symlink/[0-9]* "$B/tree/link" >/dev/null
    [ ! -e "$B/tree/sub/empty/missing" ]
}

remove_tree() {
    rm -r "$A/tree"
    expect_held 0
}

@test "files that a mount cached before a failover are freed when they are removed" {
    start_node first
    start_node second --replica-of "$(address_of first)"
    wait_until in_sync first second
    KV_STORE=kv://$(address_of first),$(address_of second)
    export KV_STORE
    two_mounts
    cache_tree
    kv failover
    remove_tree
}

@test "files that a mount cached before a slot migration are freed when they are removed" {
    is_long
    CLUSTER_OPTIONS=--empty start_cluster 2
    two_mounts
    cache_tree
    move_key tree 2
    remove_tree
}

@test "a file is freed although it was renamed after the mount cached it before a restart" {
    is_long
    start_server --dir "$T/data"
    two_mounts
    cache_tree
    stop_server
    start_server --dir "$T/data"
    mv "$A/tree/sub/2" "$A/renamed"
    kv del renamed
    expect_held 0
    remove_tree
}

@test "an open file outlives a crash of the server between the in-use query and the reply to its unlink" {
    is_long
    local daemon remover
    has_kept() { [ "$(kv --json info | jq ".calls.keep > 0")" = true ]; }
    grace_has_ended() { [ "$(kv --json info | jq .sessions.expected)" = 0 ]; }
    start_server --dir "$T/data"
    two_mounts -o longlease
    echo value >"$A/file"
    exec 5<"$A/file"
    stat "$B/file" >/dev/null
    daemon=$(daemon_of "$B")
    kill -STOP "$daemon"
    rm "$A/file" 3>&- 5<&- & # its reply waits for the leases of B
    remover=$!
    wait_until has_kept
    kill_server
    start_server --dir "$T/data" 5<&-
    kill -CONT "$daemon"
    wait "$remover"
    wait_until grace_has_ended
    touch "$A/other" # sends the pending releases
    expect_held 1
    is value cat <&5
    exec 5<&-
    expect_held 0
}

@test "files that the mount itself created, linked, renamed or exchanged are freed" {
    start_server
    two_mounts
    cache_tree
    touch "$B"/tree/{created,old,left,right}
    mkdir "$B/tree/made"
    mv "$B/tree/old" "$B/tree/made/new"
    ln "$B/tree/created" "$B/tree/made/linked"
    python3 -c 'import ctypes, os, sys
AT_FDCWD, RENAME_EXCHANGE = -100, 2
left, right = map(os.fsencode, sys.argv[1:])
sys.exit(ctypes.CDLL(None).renameat2(AT_FDCWD, left, AT_FDCWD, right, RENAME_EXCHANGE))' "$B"/tree/{left,right}
    for name in left right created made/linked made/new; do
        rm "$A/tree/$name"
        expect_held 0
    done
    remove_tree
}

@test "a file that this mount removes is freed although its kernel has a name that another mount removed" {
    start_server
    two_mounts
    echo value >"$B/first"
    mv "$A/first" "$A/second"
    rm "$B/second"
    expect_held 0
}

@test "expired files and directories are freed" {
    start_server
    two_mounts
    cache_tree
    echo value >"$B/file"
    kv expire file 1ms
    kv expire tree 1ms
    empty() { kv info keyspace | grep -qx 'nodes:1'; }
    wait_until empty
}

@test "an open file and a working directory stay until their last use, and no longer" {
    start_server
    two_mounts
    mkdir "$A/dir"
    echo value >"$A/file"
    exec 5<"$B/file"
    cd "$B/dir"
    rm -r "$A/file" "$A/dir"
    expect_held 2
    is value cat <&5
    [ ! -e missing ]
    exec 5<&-
    expect_held 1
    cd /
    expect_held 0
}

@test "a cache that evicts under two mounts holds no unlinked inodes" {
    local value
    start_server --maxmemory 4M --maxmemory-policy allkeys-lru
    two_mounts
    printf -v value '\n%50000s' ''
    for i in {1..200}; do
        echo "$value" >"$A/$i"
        read -r <"$B/$i"
    done
    expect_held 0
    [ "$(kv ls | wc -l)" -gt 30 ]
}
