#!/usr/bin/env bats
# A mount whose connection breaks, or whose server is killed and restarts from its log. Programs only see a pause, and
# each write is applied exactly once.

load ../../lib/common
load ../../lib/expect

teardown() {
    [ -z "${NAMESPACE:-}" ] || ip netns del "$NAMESPACE"
    teardown_kvfs
}

kill_and_restart() {
    kill_server
    start_server "$@"
}

@test "appends, creates, renames and unlinks are applied exactly once across kill -9 of the server" {
    local writer i made
    start_server --dir "$T/data"
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    python3 - "$M" 2>"$T/writer.log" 3>&- <<'PYTHON' &
import os, sys

mount = sys.argv[1]
log = os.open(mount + "/log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
for number in range(1500):
    assert os.write(log, b"%d\n" % number) == len(b"%d\n" % number)
    if number % 10 == 0:  # each of these calls fails if it is applied twice
        os.mkdir(f"{mount}/d{number}")
        os.rename(f"{mount}/d{number}", f"{mount}/e{number}")
        os.close(os.open(f"{mount}/f{number}", os.O_CREAT | os.O_EXCL))
        os.unlink(f"{mount}/f{number}")
PYTHON
    writer=$!
    for i in 100 500 900; do
        made() { [ -d "$M/e$i" ]; }
        WAIT_S=60 wait_until made
        kill_and_restart --dir "$T/data"
    done
    wait "$writer" || { cat "$T/writer.log" && return 1; }
    cmp <(seq 0 1499) "$M/log"
    is 151 bash -c "ls '$M' | wc -l"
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

# Creates a network namespace with a veth link to this one. The addresses are 10.214.x.1 (here) and 10.214.x.2.
link_namespace() {
    local number=$((BASHPID % 250))
    NAMESPACE=kvfs-test-$BASHPID LINK=kvl$BASHPID HERE=10.214.$number.1
    ip netns add "$NAMESPACE" 2>/dev/null || { unset NAMESPACE && skip "no network namespaces can be made here"; }
    ip link add "$LINK" type veth peer name there netns "$NAMESPACE"
    ip addr add "$HERE/24" dev "$LINK"
    ip link set "$LINK" up
    ip -n "$NAMESPACE" addr add "10.214.$number.2/24" dev there
    ip -n "$NAMESPACE" link set there up
}

@test "when a mount's link is down, a writer waits at most one lease, and no client then sees stale data" {
    local began took
    link_namespace
    export KV_PASSWORD=sesame
    echo "$KV_PASSWORD" >"$T/password"
    start_server --lease 3s --listen "$HERE:0" --password-file "$T/password"
    A=$T/a B=$T/b
    mount_kvfs "$KV_STORE" "$A"
    mkdir "$B"
    nsenter --net="/run/netns/$NAMESPACE" "$KV_BIN/kvfs" "$(grep -oE 'kv://[^ ]+' "$T/server.out")" "$B" 3>&-
    echo old >"$A/file"
    is old cat "$B/file"
    ip link set "$LINK" down
    began=$(date +%s%N)
    timeout 60 bash -c 'echo new >"$1"' _ "$A/file"
    took=$((($(date +%s%N) - began) / 1000000))
    echo "the writer waited $took ms"
    [ "$took" -ge 500 ] && [ "$took" -le 15000 ]
    # The mount cannot reach the server, so the read blocks instead of returning stale data.
    [ "$(timeout -s INT 1 cat "$B/file")" != old ]
    ip link set "$LINK" up
    shows_new() { [ "$(timeout 5 cat "$B/file")" = new ]; }
    WAIT_S=60 wait_until shows_new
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
