#!/usr/bin/env bats
# A mount whose connection breaks, or whose server is killed and restarts from its log. Programs only see a pause, and
# each write is applied exactly once.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts

teardown() {
    [ -z "${RELAY:-}" ] || kill -KILL "$RELAY"
    teardown_kvfs
}

kill_and_restart() {
    kill_server
    start_server "$@"
}

@test "appends, creates, renames and unlinks are applied exactly once across kill -9 of the server" {
    local writer last
    start_server --dir "$T/data"
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    python3 - "$M" "$T/end" >"$T/last" 2>"$T/writer.log" 3>&- <<'PYTHON' &
import itertools, os, sys

mount, end = sys.argv[1:]
log = os.open(mount + "/log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
for number in itertools.count():
    assert os.write(log, b"%d\n" % number) == len(b"%d\n" % number)
    if number % 10 == 0:  # each of these calls fails if it is applied twice
        os.mkdir(f"{mount}/d{number}")
        os.rename(f"{mount}/d{number}", f"{mount}/e{number}")
        os.close(os.open(f"{mount}/f{number}", os.O_CREAT | os.O_EXCL))
        os.unlink(f"{mount}/f{number}")
    if os.path.exists(end):
        break
print(number)
PYTHON
    writer=$!
    for _ in 1 2 3; do
        await_more_lines "$M/log" 200
        kill_and_restart --dir "$T/data"
    done
    touch "$T/end"
    wait "$writer" || { cat "$T/writer.log" && return 1; }
    last=$(<"$T/last")
    cmp <(seq 0 "$last") "$M/log"
    is $((last / 10 + 2)) bash -c "ls '$M' | wc -l"
}

@test "an unlinked open file stays usable after a restart, and is freed when it is closed" {
    start_server --dir "$T/data"
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    exec 5<>"$M/file"
    echo before >&5
    rm "$M/file"
    kill_and_restart --dir "$T/data" 5>&- # otherwise the server would inherit the descriptor
    echo behind >&5
    is $'before\nbehind' cat "/proc/$BASHPID/fd/5"
    held() { [ "$(kv clients --json | jq -r '.[] | select(.client == "kvfs") | .held')" = "$1" ]; }
    wait_until held 1
    exec 5>&-
    wait_until held 0
}

@test "kv clients lists the mount, and --kill ends its session" {
    start_server
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    kv set file v
    is v cat "$M/file"
    client() { kv clients --json | jq -r ".[] | select(.client == \"kvfs\") | .$1"; }
    [ "$(client state)" = connected ]
    has_leases() { [ "$(client leases)" -gt 0 ]; }
    has_leases
    exits 0 'kvfs' kv clients
    local first
    first=$(client session)
    kv clients --kill "$first"
    exits 1 'no session 999' kv clients --kill 999
    # The mount opens a new session and continues.
    is v cat "$M/file"
    has_new_session() { [ -n "$(client session)" ] && [ "$(client session)" != "$first" ]; }
    wait_until has_new_session
}

@test "when a mount's link is down, a writer waits until the lease expires, and no client then sees stale data" {
    local address reader
    start_server --lease 3s --listen 127.0.0.1:0
    address=$(tcp_address)
    python3 "$BATS_TEST_DIRNAME/slow_link.py" "${address##*:}" 0 >"$T/port" 3>&- &
    RELAY=$!
    wait_until test -s "$T/port"
    A=$T/a B=$T/b
    mount_kvfs "$KV_STORE" "$A"
    mount_kvfs "kv://127.0.0.1:$(<"$T/port")" "$B"
    echo old >"$A/file"
    is old cat "$B/file"
    kill -STOP "$RELAY"
    is '' bash -c 'echo new >"$1"' _ "$A/file"
    # The mount cannot reach the server, so the read blocks instead of returning stale data.
    cat "$B/file" >"$T/shown" 3>&- &
    reader=$!
    wait_until waits_for_mount "$reader"
    kill -CONT "$RELAY"
    wait "$reader"
    file_is "$T/shown" new
}

@test "a listing that spans a server restart returns every file once" {
    start_server --dir "$T/data"
    mount_kvfs "$KV_STORE" "$T/mnt"
    mkdir "$T/mnt/dir"
    touch "$T/mnt/dir"/{1..5000}
    mkfifo "$T/go"
    python3 - "$T/mnt/dir" "$T/go" >"$T/listed" 3>&- <<'PYTHON' &
import os, sys

entries = os.scandir(sys.argv[1])  # fetches more entries only when its buffer is exhausted
print(next(entries).name, flush=True)
open(sys.argv[2]).close()
for entry in entries:
    print(entry.name)
PYTHON
    local lister=$!
    wait_until test -s "$T/listed"
    stop_server
    start_server --dir "$T/data"
    : >"$T/go"
    wait $lister
    cmp <(seq 5000) <(sort -n "$T/listed")
}
