#!/usr/bin/env bats
# What programs see when the store loses writes that it has acknowledged, and when it does not.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/cluster
load ../../lib/proxy
load ../../lib/sentinel

setup() {
    setup_nodes
    M=$T/mnt
}

teardown() {
    close_files
    teardown_nodes
}

# mount_logged STORE [ARGUMENT...]: mounts at $M, with the log in $T/kvfs.log.
mount_logged() {
    needs_mount
    mkdir "$M"
    "$KV_BIN/kvfs" -f "$@" "$M" 2>>"$T/kvfs.log" </dev/null 3>&- &
    wait_until is_mounted "$M"
    MOUNT_PID=$(daemon_of "$M")
}

# The shell abandons the other redirections of a command if a close fails.
close_files() {
    exec 5>&- || true
    exec 6>&- || true
}

restart_node() { start_node "$@" 5>&- 6>&-; }

# save_log NODE: marks the point after which cut_power loses the node's writes.
save_log() {
    mkdir "$T/$1.saved"
    cp "$T/$1"/log-*.aof "$T/$1.saved"
}

# cut_power NODE: the node must have the durability `memory`, with which it does not trust its log after a kill.
cut_power() {
    kill_node "$1"
    cp "$T/$1.saved"/* "$T/$1"
}

# put FD TEXT: writes and closes a duplicate, which also sends buffered changes.
put() { env printf %s "$2" >&"$1"; }

gets_eio() { exits 1 'Input/output error' "$@"; }

put_gets_eio() { gets_eio sh -c "env printf %s $2 >&$1"; }

lost_files_are() { is "$1" awk '$1 ~ /^lost_files/ { print $2 }' "$M/.kvfs/stats"; }

# check_power_failure NODE DIR
check_power_failure() {
    local node=$1 dir=$2 name
    mkdir "$dir/quiet"
    for name in closed moved linked removed quiet/survivor; do echo old >"$dir/$name"; done
    exec 5>"$dir/open"
    put 5 first
    save_log "$node"
    put 5 second
    for name in closed moved linked removed new; do echo lost >>"$dir/$name"; done
    cut_power "$node"
    restart_node "$node"

    is first cat "$dir/open"
    put_gets_eio 5 third
    gets_eio sync "$dir/open"
    put_gets_eio 5 fourth
    gets_eio truncate -s 20 "$dir/open"
    fails fallocate -l 20 "$dir/open"
    truncate -s 5 "$dir/open"
    is first cat "$dir/open"
    gets_eio sync "$dir/closed"
    gets_eio mv "$dir/moved" "$dir/published"
    gets_eio ln "$dir/linked" "$dir/published"
    gets_eio sync "$dir"
    sync "$dir" "$dir/quiet" "$dir/quiet/survivor"
    lost_files_are 7
    grep 'may have lost changes of inode .*open)' "$T/kvfs.log"

    close_files
    rm "$dir/removed"
    echo more >>"$dir/closed"
    echo again >"$dir/open"
    sync "$dir/open" "$dir/closed"
    mv "$dir/open" "$dir/published"
    is again cat "$dir/published"
}

start_fragile_node() {
    NODE_ARGUMENTS=(--durability memory)
    start_node a
    STORE=kv://$(address_of a)
}

@test "after a power failure, only files with lost changes report EIO, and they can be rewritten" {
    start_fragile_node
    mount_logged "$STORE"
    check_power_failure a "$M"
}

@test "a mount with writeback reports a power failure" {
    start_fragile_node
    mount_logged "$STORE" -o writeback
    check_power_failure a "$M"
}

@test "a mount with nolock reports a power failure" {
    start_fragile_node
    mount_logged "$STORE" -o nolock
    check_power_failure a "$M"
}

@test "a mount of a subdirectory through a proxy reports a power failure" {
    start_fragile_node
    on a set sub/key value
    start_proxy p "$STORE"
    mount_logged "kv://$(address_of p)/sub"
    check_power_failure a "$M"
}

@test "a write that waits during the outage leaves no hole, even after a snapshot and another restart" {
    start_fragile_node
    mount_logged "$STORE"
    exec 5>"$M/file" 6>"$M/synced"
    put 5 first
    put 6 first
    sync "$M/synced"
    save_log a
    put 5 second
    cut_power a
    env printf third >&5 2>"$T/writer.err" 3>&- &
    local writer=$!
    wait_until waits_for_mount $writer
    close_files
    kill -STOP "$MOUNT_PID"
    start_node a
    on a snapshot --wait
    stop_node a
    start_node a
    kill -CONT "$MOUNT_PID"
    fails wait $writer
    grep 'Input/output error' "$T/writer.err"
    is first on a get file
    sync "$M/synced"
}

@test "a node without a log loses even the changes before an fsync" {
    NODE_ARGUMENTS=(--persistence snapshots)
    start_node a
    mount_logged "kv://$(address_of a)"
    exec 5>"$M/file"
    put 5 first
    stop_node a
    restart_node a
    put 5 second
    sync "$M/file"
    kill_node a
    restart_node a
    put_gets_eio 5 third
    is first cat "$M/file"
    grep 'may have lost changes of inode .*file)' "$T/kvfs.log"
}

@test "each restart without a data directory logs one line for all lost files" {
    is_long
    local restarts
    start_server
    mount_logged "$KV_STORE"
    for restarts in 1 2; do
        touch "$M"/{a,b,c}
        stop_server
        start_server
        gets_eio sync "$M"
        is $restarts grep -c 'has lost all files' "$T/kvfs.log"
    done
    fails grep 'may have lost' "$T/kvfs.log"
}

@test "a restart without persistence is reported" {
    NODE_ARGUMENTS=(--persistence none)
    start_node a
    mount_logged "kv://$(address_of a)"
    echo new >"$M/file"
    stop_node a
    start_node a
    gets_eio sync "$M"
    sync "$M"
}

@test "an append fails although another process has closed the descriptor since the loss" {
    start_fragile_node
    mount_logged "$STORE"
    exec 5>>"$M/log"
    put 5 a
    save_log a
    put 5 b
    cut_power a
    restart_node a
    is a cat "$M/log"
    put_gets_eio 5 c
    is a cat "$M/log"
}

# The shell and dd both close a duplicate before they write, and ignore the result.
check_reopened_files() {
    local name
    start_fragile_node
    mount_logged "$STORE" "$@"
    for name in log table; do echo old >"$M/$name"; done
    sync "$M/log"
    save_log a
    for name in log table; do echo new >>"$M/$name"; done
    cut_power a
    start_node a
    wait_until lost_files_are 2

    gets_eio bash -c "echo rejected >>'$M/log'"
    echo accepted >>"$M/log"
    is $'old\naccepted' on a get log
    gets_eio sync "$M/log"
    sync "$M/log"

    bash -c ": >>'$M/table'"
    gets_eio dd if=/dev/zero of="$M/table" bs=1 count=1 seek=8 conv=notrunc
    is 4 stat -c %s "$M/table"
}

@test "the first write fails in a file that is opened after the loss" {
    check_reopened_files
}

@test "with writeback, the first write fails in a file that is opened after the loss" {
    is_long
    check_reopened_files -o writeback
}

@test "a restore is reported, and a kill or a clean restart is not" {
    start_node a
    mount_logged "kv://$(address_of a)"
    exec 5>"$M/file"
    put 5 a
    kill_node a
    restart_node a
    put 5 b
    stop_node a
    cp -r "$T/a" "$T/backup"
    restart_node a
    put 5 c
    sync "$M/file"
    lost_files_are 0
    stop_node a
    restart_node a --dir "$T/backup"
    put_gets_eio 5 d
    is ab cat "$M/file"
}

@test "a forced promotion is reported, and a switchover is not" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    mount_logged "kv://$(address_of a),$(address_of b)"
    exec 5>"$M/file"
    put 5 a
    on a failover
    put 5 b
    wait_until in_sync b a
    stop_node a
    put 5 c
    sync "$M/file"
    lost_files_are 0
    kill_node b
    restart_node a
    wait_until on a promote --force
    put_gets_eio 5 d
    is ab cat "$M/file"
}

@test "a restore that cannot show what it has kept is logged, and leaves no hole in a synced file" {
    is_long
    NODE_ARGUMENTS=(--durability synced)
    start_node a
    mount_logged "kv://$(address_of a)"
    exec 5>"$M/file"
    put 5 a
    cp -r "$T/a" "$T/b"
    put 5 b
    restart_node b
    on b snapshot --wait
    stop_node b
    stop_node a
    restart_node a --dir "$T/b"
    wait_until grep -q 'cannot show that it has the synced changes' "$T/kvfs.log"
    put_gets_eio 5 c
    is a cat "$M/file"
}

# survives_restart NODE: a file that is written now has no error after a clean restart of the node.
survives_restart() {
    echo line >>"$M/file"
    stop_node "$1"
    start_node "$1"
    sync "$M/file"
    lost_files_are 0
}

@test "a primary that forms a shard and leaves it loses nothing" {
    is_long
    start_node a
    mount_logged "kv://$(address_of a)"
    echo line >"$M/file"
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    stop_node b
    wait_until on a forget "$(address_of b)"
    wait_until on a replicaof none
    survives_restart a
}

@test "a serving primary that is released from its sentinels by force loses nothing" {
    is_long
    setup_sentinel_addresses
    start_monitored_shard
    mount_logged "kv://$(address_of a)"
    echo line >"$M/file"
    for name in s1 s2 s3 c; do kill_node $name; done
    wait_until on a sentinel release --force
    wait_until on a forget "$(address_of c)"
    survives_restart a
}

@test "creating and dissolving a cluster loses nothing" {
    is_long
    start_node a
    mount_logged "kv://$(address_of a)"
    echo line >"$M/file"
    on a cluster create "$(address_of a)"
    survives_restart a
    on a cluster dissolve
    survives_restart a
}

@test "msync reports a loss once, and then succeeds" {
    start_fragile_node
    mount_logged "$STORE"
    printf old >"$M/file"
    save_log a
    printf bad 1<>"$M/file"
    cut_power a
    start_node a
    wait_until lost_files_are 1
    /usr/bin/python3 -c 'import errno, mmap, os, sys
mapping = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 3)
def store():
    mapping[:] = b"new"
    try:
        mapping.flush()
    except OSError as error:
        return error.errno
assert [store(), store()] == [errno.EIO, None]' "$M/file"
    is new on a get file
}

# Changes more than twice UNSYNCED_INODES_MAX files.
change_many_files() {
    /usr/bin/python3 -c 'import concurrent.futures, os, sys
def fill(path):
    os.mkdir(path)
    for number in range(260):
        os.mknod(f"{path}/{number}")
        if number > 220:
            os.unlink(f"{path}/{number}")
list(concurrent.futures.ThreadPoolExecutor(128).map(fill, (f"{sys.argv[1]}/{i}" for i in range(128))))' "$M"
}

@test "a mount syncs the files that it stops tracking, so a power failure does not concern them" {
    is_long
    start_fragile_node
    mount_logged "$STORE"
    exec 5>"$M/early"
    put 5 first
    change_many_files
    on a sync # the mount's sync ends no later
    echo unsynced >"$M/late"
    # After two failures, the node cannot show which writes it has kept. The mount does not know the port of b.
    kill_node a
    restart_node b --dir "$T/a"
    wait_until on b sync
    kill_node b
    restart_node a
    gets_eio sync "$M/late"
    put 5 second
    sync "$M/early"
    fails grep 'more files than this mount tracks' "$T/kvfs.log"
}

@test "many lost files displace neither a closed file's error nor the check for holes with nolock" {
    is_long
    start_fragile_node
    mount_logged "$STORE" -o nolock
    touch "$M/closed"{1..9}
    exec 5>"$M/open"
    sync "$M"
    cp -r "$T/a" "$T/backup"
    put 5 lost
    change_many_files
    sync "$M"
    local name
    for name in "$M/closed"{1..9}; do
        echo lost >>"$name"
        rm "$name" # the kernel forgets the inode
    done
    kill_node a
    restart_node a --dir "$T/backup"
    wait_until grep -q 'more files than this mount tracks' "$T/kvfs.log"
    for name in "$M/closed"{1..9}; do
        wait_until test -e "$name"
        gets_eio sync "$name"
    done
    put_gets_eio 5 more
}

@test "a file that was synced after its migration does not depend on its old shard" {
    is_long
    NODE_ARGUMENTS=(--durability memory)
    start_cluster 3
    local key
    key=$(key_of 2)
    mount_logged "$KV_STORE"
    echo data >"$M/$key"
    move_key "$key" 3
    sync "$M/$key" "$M/$key" # the first may precede the new slot map
    kill -STOP "$MOUNT_PID"
    kill_node n2a
    start_node n2a
    wait_until on n2a snapshot --wait
    stop_node n2a
    start_node n2a
    kill -CONT "$MOUNT_PID"
    touch "$M/$(key_of 2 other)"
    sync "$M/$key"
}

# raw_call NODE CALL: prints the result of a method call on a RawClient.
raw_call() {
    PYTHONPATH=$KV_TOP/tests/lib /usr/bin/python3 -B -c "import raw_client, sys
print(raw_client.RawClient(sys.argv[1]).$2)" "kv://$(address_of "$1")"
}

hello_field() { raw_call "$1" "call('hello')['$2']"; }

verifier_of() { hello_field "$1" verifier; }

@test "a client without the library can tell from hello which of its writes are lost" {
    start_fragile_node
    local verifier kept lost
    verifier=$(verifier_of a)
    kept=$(raw_call a 'call("set", "kept", "1", {"durability": "written"})')
    save_log a
    lost=$(raw_call a 'call("set", "lost", "1")')
    cut_power a
    start_node a
    [ "$(verifier_of a)" != "$verifier" ]
    [ "$(hello_field a index)" -ge $((lost + (1 << 26))) ]
    [ "$(hello_field a kept_verifier)" = "$verifier" ]
    [ "$(hello_field a kept_version)" = "$kept" ]
    is kept on a ls
}

@test "a restored disk image is reported, even if the node writes and restarts before the mount returns" {
    is_long
    NODE_ARGUMENTS=(--lease 500ms)
    start_node a
    mount_logged "kv://$(address_of a)"
    local verifier
    verifier=$(verifier_of a)
    echo kept >"$M/survivor"
    printf a >"$M/file"
    stop_node a
    cp -r "$T/a" "$T/image"
    ln -f "$T/a/node.conf" "$T/image" # like an image, this keeps the file's creation time
    start_node a
    printf b >>"$M/file"
    kill -STOP "$MOUNT_PID"
    stop_node a
    start_node a --dir "$T/image"
    [ "$(verifier_of a)" = "$verifier" ]
    for i in {1..9}; do on a set other "$i"; done
    stop_node a
    start_node a --dir "$T/image"
    kill -CONT "$MOUNT_PID"
    gets_eio sync "$M/file"
    is a cat "$M/file"
    sync "$M/survivor"
}

@test "a switchover to a replica that has caught up after a power failure keeps the verifier" {
    start_fragile_node
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    local verifier
    verifier=$(verifier_of a)
    save_log b
    on a set key value
    cut_power b
    start_node b
    wait_until in_sync a b
    on a failover
    wait_until is_primary b
    [ "$(verifier_of b)" = "$verifier" ]
}

is_following() { [ "$(member_field "$1" "$2" STATE)" = following ]; }

@test "a replica that returns from a power failure is not listed as in sync before it has rejoined" {
    is_long
    setup_sentinel_addresses
    NODE_ARGUMENTS+=(--durability memory)
    start_monitored_shard
    for name in s1 s2 s3 b; do kill_node $name; done # without sentinels, the configuration cannot change
    start_node b
    wait_until is_following a b
    [ "$(member_field a b IN_SYNC)" = no ]
}

@test "in a cluster, a migration loses nothing, and a power failure concerns the files of one shard" {
    NODE_ARGUMENTS=(--durability memory)
    start_cluster 3
    local moved stays
    moved=$(key_of 1 m) stays=$(key_of 1 s)
    mount_logged "$KV_STORE"
    mkdir "$M/$moved"
    echo unsynced >"$M/$stays"
    echo unsynced >"$M/$(key_of 2)"
    move_key "$moved" 2
    stop_node n2a
    restart_node n2a
    check_power_failure n2a "$M/$moved"
    sync "$M/$stays"
}

@test "a file that migrates after the power failure, while the mount is disconnected, gets no hole" {
    NODE_ARGUMENTS=(--durability memory --lease 500ms)
    start_cluster 3
    local key later writer
    key=$(key_of 2) later=$(key_of 1 later)
    mount_logged "$KV_STORE"
    exec 5>"$M/$key"
    put 5 first
    save_log n2a
    put 5 second
    cut_power n2a
    env printf third >&5 2>"$T/writer.err" 3>&- &
    writer=$!
    wait_until waits_for_mount $writer
    close_files
    kill -STOP "$MOUNT_PID"
    start_node n2a
    wait_until move_key "$key" 3
    kv set "$later/file" moved
    move_key "$later" 3
    stop_node n2a
    kill -CONT "$MOUNT_PID"
    is moved cat "$M/$later/file" # needs the new slot map
    start_node n2a
    fails wait $writer
    grep 'Input/output error' "$T/writer.err"
    is first kv get "$key"
}

@test "through a proxy, sync fails once for each connection that had unsynced writes" {
    start_fragile_node
    start_proxy p "$STORE"
    save_log a
    mkfifo "$T/restarted"
    PYTHONPATH=$KV_TOP/tests/lib timeout 60 /usr/bin/python3 -B -c 'import raw_client, sys
synced, idle, *writers = (raw_client.RawClient(sys.argv[1]) for _ in range(4))
synced.call("set", "a", "1")
synced.call("sync")
for writer in writers:
    writer.call("set", "b", "1")
print("written", flush=True)
open(sys.argv[2]).read()
idle.call("set", "c", "1")
idle.call("sync")
synced.call("sync")
for writer in writers:
    writer.expect_error("EIO", "may have lost writes", "sync")
    writer.call("sync")' "kv://$(address_of p)" "$T/restarted" >"$T/out" 3>&- &
    local client=$!
    wait_until test -s "$T/out"
    cut_power a
    start_node a
    : >"$T/restarted"
    wait $client
}

@test "through a proxy, sync fails for a connection that requests a lock after the loss" {
    is_long
    start_fragile_node
    start_proxy p "$STORE"
    on a set key old
    save_log a
    mkfifo "$T/starting"
    PYTHONPATH=$KV_TOP/tests/lib timeout 60 /usr/bin/python3 -B -c 'import contextlib, raw_client, sys
client = raw_client.RawClient(sys.argv[1])
client.call("set", "key", "lost")
print("written", flush=True)
open(sys.argv[2]).read()
while True:
    with contextlib.suppress(OSError):
        if not raw_client.RawClient(sys.argv[3]).try_call("get", "key")[0]:
            break
client.try_call("lock", "missing")
client.expect_error("EIO", "may have lost writes", "sync")
client.call("sync")' "kv://$(address_of p)" "$T/starting" "$STORE" >"$T/out" 3>&- &
    local client=$!
    wait_until test -s "$T/out"
    cut_power a
    fails on p --timeout 2s get key # meanwhile, the pool backs off
    : >"$T/starting"
    start_node a
    wait $client
}

@test "through a proxy, sync fails after a rollback of a write whose reply has no version" {
    is_long
    start_node a
    start_proxy p "kv://$(address_of a)"
    on p incr counter
    on a snapshot --wait
    save_log a
    mkfifo "$T/restarted"
    PYTHONPATH=$KV_TOP/tests/lib timeout 60 /usr/bin/python3 -B -c 'import raw_client, sys
client = raw_client.RawClient(sys.argv[1])
print(client.call("incr", "counter"), flush=True)
open(sys.argv[2]).read()
client.expect_error("EIO", "may have lost writes", "sync")
client.call("sync")' "kv://$(address_of p)" "$T/restarted" >"$T/out" 3>&- &
    local client=$! verifier
    verifier=$(verifier_of a)
    wait_until test -s "$T/out"
    kill_node a
    cp "$T/a.saved"/* "$T/a"
    start_node a
    [ "$(verifier_of a)" = "$verifier" ]
    is 1 on a get counter
    : >"$T/restarted"
    wait $client
}
