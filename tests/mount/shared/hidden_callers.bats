#!/usr/bin/env bats
# A mount whose kvfs runs in its own PID namespace, so that requests have the pid 0 and /proc shows no caller.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/shared_mount

setup() {
    setup_kvfs
    needs_mount
    unshare --pid --fork true 2>/dev/null || skip "cannot create a PID namespace here"
}

# mount_hidden OPTIONS: mounts KV_STORE at $M. /proc remains that of the outer namespace.
mount_hidden() {
    M=$T/mnt
    mkdir "$M"
    unshare --pid --fork kvfs -f -o "$1" "$KV_STORE" "$M" 2>"$T/mount.log" </dev/null 3>&- &
    wait_until grep -qs '^cache.timeout: leased' "$M/.kvfs/stats"
}

@test "a call survives a handled signal while the server restarts" {
    is_long
    local caller
    start_server --dir "$T/data"
    mount_hidden timeo=60
    mkdir "$M/dir" # a waiting mkdir in the root would block the lookup of .kvfs
    exec 4<"$M/dir"
    stop_server
    /usr/bin/python3 -c 'import os, signal
signal.signal(signal.SIGUSR1, lambda *_: None)
os.mkdir("made", dir_fd=4)' 3>&- &
    caller=$!
    exec 4<&-
    wait_until waits_for_mount "$caller"
    kill -USR1 "$caller"
    wait_until grep -q '^calls.interrupt: [1-9]' "$M/.kvfs/stats"
    start_server --dir "$T/data"
    wait "$caller"
}

@test "a killed process exits although the server is down" {
    is_long
    local caller
    start_server
    mount_hidden timeo=1
    stop_server
    mkdir "$M/made" 3>&- &
    caller=$!
    wait_until waits_for_mount "$caller"
    kill -KILL "$caller"
    wait_until process_ended "$caller"
}

as_user() { setpriv --reuid 1234 --regid 1234 "$@"; }

@test "supplementary groups and capabilities count, but a former owner has no rights" {
    is_long
    as_user --clear-groups --inh-caps +chown,+fowner true || skip "cannot change credentials here"
    start_server
    mount_kvfs "$KV_STORE" "$T/other"
    mount_hidden allow_other
    make_traversable "$M"
    install -d -m 755 -o 1234 -g 77 "$M/dir"
    as_user --groups 77 chmod g+s "$M/dir"
    is 2755 stat -c %a "$M/dir"
    as_user --groups 77 setfacl -m u:5:r "$M/dir"
    is 2755 stat -c %a "$M/dir"
    as_user --clear-groups setfacl -m u:6:r "$M/dir"
    is 755 stat -c %a "$M/dir"

    touch "$M/file"
    as_user --clear-groups --inh-caps +fowner --ambient-caps +fowner chmod 604 "$M/file"
    as_user --clear-groups --inh-caps +chown --ambient-caps +chown chown 1234 "$M/file"
    is '604 1234' stat -c '%a %u' "$T/other/file"
    exec 4<"$M/file"
    chown 0 "$T/other/file"
    exits 1 PermissionError setpriv --reuid 1234 --clear-groups /usr/bin/python3 -c 'import os; os.fchmod(4, 0o666)'
    exec 4<&-
}

@test "with writeback, a close sends a truncation that names no handle" {
    is_long
    start_server
    mount_hidden writeback
    /usr/bin/python3 - "$M" <<'PYTHON'
import os, sys
os.chdir(sys.argv[1])
first, second = (os.open("file", os.O_WRONLY | os.O_CREAT) for _ in range(2))
os.truncate("file", 0)
os.close(first)
assert "writeback.changes: 0\n" in open(".kvfs/stats")
PYTHON
}

is_in_use() { [ "$(kv --json info keyspace | jq .keyspace.in_use)" = "$1" ]; }

@test "a file that is open for writing is reported as in use, although no process shows it" {
    is_long
    local holder count
    start_server --maxmemory 4M --maxmemory-policy allkeys-lru
    for ((count = 0; count < 40; count++)); do head -c 100000 /dev/zero | kv set "filler$count"; done
    mount_hidden rw
    /usr/bin/python3 - "$M/written" 3>&- <<'PYTHON' &
import signal, socket, sys
ends = socket.socketpair()
with open(sys.argv[1], "w") as file:
    socket.send_fds(ends[0], [b"x"], [file.fileno()])
signal.pause()
PYTHON
    holder=$!
    wait_until is_in_use 1
    kill "$holder"
    wait_until is_in_use 0
}

@test "a listing shows every change, and is cached again after each" {
    is_long
    local change before
    start_server
    printf 'dir/name-%d v ' {1..1500} | xargs kv mset
    mount_hidden rw
    is_cached() {
        before=$(grep ^requests.total: "$M/.kvfs/stats")
        diff <(ls "$M/dir" | sort) <(kv ls dir | sed 's,^dir/,,' | sort) >>"$T/differences"
        [ "$before" = "$(grep ^requests.total: "$M/.kvfs/stats")" ]
    }
    for change in true 'kv set dir/new v' 'kv rm dir/name-1' "touch $M/dir/own" "rm $M/dir/name-2" \
        "mv $M/dir/own $M/moved" "mv $M/moved $M/dir/back"; do
        $change
        wait_until is_cached
    done
    is '' cat "$T/differences"
}
