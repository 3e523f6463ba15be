#!/usr/bin/env bats
# A mount of a store whose address lists several nodes. The second node takes over the first node's log, like a replica
# that is caught up. Programs only see a pause, and each write is applied exactly once.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts

# start_server_at NUMBER: serves the store at the first (1) or second (2) address, always on the same port.
start_server_at() {
    start_server --listen "$(private_host $(($1 - 1))):${PORT:-0}" --dir "$T/data"
    PORT=$(tcp_address)
    PORT=${PORT##*:}
    STORE=kv://$(private_host 0):$PORT,$(private_host 1):$PORT
}

@test "appends, mkdirs and renames are applied exactly once when another node takes over" {
    local writer node=1 last
    start_server_at 1
    M=$T/mnt
    mount_kvfs "$STORE" "$M"
    python3 - "$M" "$T/end" >"$T/last" 2>"$T/writer.log" 3>&- <<'PYTHON' &
import itertools, os, sys

mount, end = sys.argv[1:]
log = os.open(mount + "/log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
for number in itertools.count():
    assert os.write(log, b"%d\n" % number) == len(b"%d\n" % number)
    if number % 10 == 0:  # each of these calls fails if it is applied twice
        os.mkdir(f"{mount}/d{number}")
        os.rename(f"{mount}/d{number}", f"{mount}/e{number}")
    if os.path.exists(end):
        break
print(number)
PYTHON
    writer=$!
    for _ in 1 2 3; do
        await_more_lines "$M/log" 200
        kill_server
        node=$((3 - node))
        start_server_at $node
    done
    touch "$T/end"
    wait "$writer" || { cat "$T/writer.log" && return 1; }
    last=$(<"$T/last")
    cmp <(seq 0 "$last") "$M/log"
    is $((last / 10 + 2)) bash -c "ls '$M' | wc -l"
}

@test "a mount starts although the first node is down, and its source lists all nodes" {
    start_server_at 2
    M=$T/mnt
    mount_kvfs "$STORE/" "$M"
    kv set key v
    is v cat "$M/key"
    is "$STORE" findmnt -no SOURCE --mountpoint "$M"
    mount_kvfs "kv://$(private_host 1):$PORT" "$T/second"
    grep -q "is already mounted at $M" "$T/kvfs.log"
}

@test "a mount of a replica is read-only, and shows other clients' writes after a short delay" {
    start_server_at 1
    M=$T/mnt
    kv set dir/key v
    mount_kvfs "$STORE" "$M" -o replica,rw
    is v cat "$M/dir/key"
    [[ $(findmnt -no OPTIONS --mountpoint "$M") == ro,* ]]
    exits 1 'Read-only file system' touch "$M/new"
    exits 1 'Read-only file system' bash -c "echo w >'$M/dir/key'"
    fails rm "$M/dir/key"
    kv set dir/key changed
    shows() { [ "$(cat "$M/dir/key")" = changed ]; }
    wait_until shows
    grep -qx 'cache.timeout: 1 s' "$M/.kvfs/stats"
}
