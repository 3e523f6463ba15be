#!/usr/bin/env bats
# A mount outlives a crash and an upgrade of its daemon.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/restart

setup() {
    setup_kvfs
    needs_mount
    M=$T/mnt JOBS=()
}

teardown() {
    [ -z "${SERVER_PID:-}" ] || kill -CONT "$SERVER_PID"
    if [ ${#JOBS[@]} -gt 0 ]; then
        kill "${JOBS[@]}" 2>/dev/null || true
        wait "${JOBS[@]}" || true
    fi
    exec 5>&- || true
    exec 6>&- || true
    teardown_kvfs
}

# mount_store [ARGUMENT...]: mounts KV_STORE at $M with $PROGRAM, and logs to $T/kvfs.log.
mount_store() {
    mkdir "$M"
    TMPDIR=$T ${KV_MOUNT_PREFIX:-} "${PROGRAM:-$KV_BIN/kvfs}" -f "$@" "$KV_STORE" "$M" 2>>"$T/kvfs.log" </dev/null 3>&- &
    wait_until grep -qs '^pid:' "$M/.kvfs/stats"
}

# The leases are long, so that a slow machine loses none.
mount_server() {
    start_server --lease 60s --cache-lease 60s --dir "$T/data"
    mount_store "$@"
}

# install_program FILE: replaces $PROGRAM by a rename, as a package manager does.
install_program() {
    PROGRAM=$T/kvfs
    cp "$1" "$T/kvfs.new"
    mv "$T/kvfs.new" "$PROGRAM"
}

start_job() {
    "$@" 3>&- 5>&- 6>&- &
    JOBS+=($!)
}

info_is() { kv info "$1" | grep -qx "$2"; }

# check_open_files RESTART...: uses a working directory, an open file and an unlinked file across each restart.
check_open_files() {
    local restart
    mkdir "$M/dir"
    cd "$M/dir"
    echo old >cached
    printf '%s\n' "$@" >unlinked
    exec 5>>log 6<unlinked
    rm unlinked
    for restart; do
        cat cached
        [ ! -e "$restart" ]
        $restart "$M"
        kv set dir/cached "$restart"
        kv set "dir/$restart" new
        file_is cached "$restart"
        file_is "$restart" new
        echo "$restart" >&5
    done
    is "$(kv get dir/log)" cat <&6
    exec 5>&- 6<&-
    wait_until info_is keyspace held:0
}

@test "open files and the working directory survive a crash and an upgrade, and stay coherent" {
    mount_server
    check_open_files crash_daemon upgrade_daemon
    grep -x 'restarts: 2' "$M/.kvfs/stats"
}

@test "an embedded store survives an upgrade, and a crash since Linux 6.16" {
    is_long
    export KV_STORE=$T/data
    mount_store
    if printf '%s\n' 6.16 "$(uname -r)" | sort --check=quiet --version-sort; then
        check_open_files upgrade_daemon crash_daemon
    else
        check_open_files upgrade_daemon
        cd /
        crash_process "$(daemon_of "$M")"
        wait_until process_ended $!
        mount_kvfs "$KV_STORE" "$M"
    fi
    is new cat "$M/dir/upgrade_daemon"
}

@test "an embedded store without a log rejects an upgrade and keeps its data" {
    is_long
    export KV_STORE=$T/data
    mount_store -o persistence=none
    echo value >"$M/file"
    exits 1 . kvfs --restart "$M"
    is value kv get file
}

@test "a background mount of a subdirectory restarts, although that directory was renamed" {
    is_long
    start_server --listen 127.0.0.1:0
    kv set before/file value
    mount_kvfs "$(tcp_address)/before" "$M"
    kv mv before after
    crash_daemon "$M"
    upgrade_daemon "$M"
    cp "$M/file" "$M/copy"
    is value kv get after/copy
}

# Without CAP_DAC_READ_SEARCH, a repair opens a file through .kvfs, whose first lookup needs the root's lock.
@test "removing a cached file from the root after a restart needs no repair" {
    [ "$EUID" -ne 0 ] || local KV_MOUNT_PREFIX="setpriv --bounding-set -dac_read_search ${KV_MOUNT_PREFIX:-}"
    start_server
    mount_kvfs "$KV_STORE" "$M"
    echo value >"$M/file"
    crash_daemon "$M"
    unlink "$M/file"
    grep -x 'cache.unverified: 0' "$M/.kvfs/stats"
}

@test "a lock stays exclusive across restarts, and its waiter gets it after the close" {
    is_long
    mount_server
    mount_kvfs "$KV_STORE" "$T/other"
    exec 5>"$M/lock"
    flock 5
    start_job flock "$M/lock" touch "$T/acquired"
    wait_until info_is locks waiting:1
    for restart in crash_daemon upgrade_daemon; do
        $restart "$M"
        exits 9 '' flock -n -E 9 "$T/other/lock" true
        echo "$restart" >&5
    done
    [ ! -e "$T/acquired" ]
    exec 5>&-
    wait_until test -e "$T/acquired"
    wait_until flock -n "$T/other/lock" true
}

@test "a read that waits for the server survives a crash and an upgrade" {
    is_long
    mount_server
    kv set file value
    kill -STOP "$SERVER_PID"
    start_job cp "$M/file" "$T/copy"
    wait_until waits_for_mount $!
    kill_daemon "$M"
    upgrade_daemon "$M"
    kill -CONT "$SERVER_PID"
    wait $!
    is value cat "$T/copy"
}

# The server applies the append, but delays its reply until the stopped mount has dropped its cache.
@test "an append in flight at a crash fails with EIO, and is not repeated" {
    is_long
    local other status=0
    start_server --lease 60s --cache-lease 60s
    mount_kvfs "$KV_STORE" "$T/other"
    mount_store
    kv set log one
    is one cat "$T/other/log"
    other=$(daemon_of "$T/other")
    kill -STOP "$other"
    start_job bash -c 'exec 2>"$1"; printf two >>"$0"' "$M/log" "$T/error"
    { wait_until info_is leases answers_waiting:1 && kill_daemon "$M"; } || status=1
    kill -CONT "$other"
    [ $status = 0 ]
    fails wait $!
    grep 'Input/output error' "$T/error"
    printf three >>"$M/log"
    is onetwothree kv get log
}

@test "a file that loses buffered writes in a crash is logged, and cannot replace another" {
    is_long
    mount_server -o writeback
    echo complete >"$M/report"
    timeout 60 /usr/bin/python3 - "$M" "$(daemon_of "$M")" "$SERVER_PID" <<'PY'
import errno, os, signal, sys
os.chdir(sys.argv[1])
daemon, server = map(int, sys.argv[2:])

def fails(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return error.errno == errno.EIO

draft = os.open("draft", os.O_CREAT | os.O_WRONLY)
os.kill(server, signal.SIGSTOP)
os.write(draft, b"first")
os.kill(daemon, signal.SIGKILL)
os.kill(server, signal.SIGCONT)
os.statvfs(".")
assert fails(os.write, draft, b"second")
assert fails(os.close, draft)
assert fails(os.rename, "draft", "report")
PY
    grep draft "$T/kvfs.log"
    is complete kv get report
}

@test "a crash fails one append of each open log, also across an upgrade, and the log cannot be renamed unnoticed" {
    is_long
    mount_server -o writeback
    exec 5>>"$M/log" 6>>"$M/log"
    timeout 60 /usr/bin/python3 - "$M" "$(daemon_of "$M")" "$SERVER_PID" <<'PY'
import errno, os, signal, subprocess, sys
mount, daemon, server = sys.argv[1], *map(int, sys.argv[2:])

def fails(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return error.errno == errno.EIO

os.write(5, b"synced ")
os.fsync(5)
os.kill(server, signal.SIGSTOP)
os.write(5, b"buffered ")
os.kill(daemon, signal.SIGKILL)
os.kill(server, signal.SIGCONT)
os.statvfs(mount)
assert fails(os.write, 5, b"rejected ")
os.write(5, b"one ")
subprocess.run(["kvfs", "--restart", mount], check=True)
os.write(5, b"two ")
assert fails(os.write, 6, b"rejected ")
os.write(6, b"three")
assert fails(os.rename, f"{mount}/log", f"{mount}/published")
PY
    kv get log | grep -Ex 'synced (buffered )?one two three'
    grep 'log.*may have been lost' "$T/kvfs.log"
}

@test "upgrades run the new program, and a writer with writeback sees no error" {
    is_long
    install_program "$KV_BIN/kvfs"
    mount_server -o writeback
    start_job bash -ec 'until [ -e "$1.stop" ]; do echo $((++n)); echo $n >>"$1"; sleep 0.005; done >"$0"' "$M/log" "$T/log"
    for _ in 1 2 3; do
        await_more_lines "$T/log" 3
        install_program "$KV_BIN/kvfs"
        upgrade_daemon "$M"
        [ "/proc/$(daemon_of "$M")/exe" -ef "$PROGRAM" ]
    done
    touch "$T/log.stop"
    wait $!
    kv get log | cmp - "$T/log"
}

@test "the old daemon keeps serving if the new program cannot take over" {
    is_long
    local daemon
    install_program "$KV_BIN/kvfs"
    mount_server
    daemon=$(daemon_of "$M")
    install_program /bin/false
    exits 1 . kvfs --restart "$M"
    echo value >"$M/file"
    [ "$(daemon_of "$M")" = "$daemon" ]
    install_program "$KV_BIN/kvfs"
    upgrade_daemon "$M"
    is value cat "$M/file"
}

@test "a mount that waits for its new daemon is not replaced" {
    is_long
    local keeper
    mount_server
    keeper=$(keeper_of "$M")
    kill -STOP "$keeper"
    crash_process "$(daemon_of "$M")"
    start_job kvfs "$KV_STORE" "$M" 2>"$T/second.log"
    wait_until waits_for_mount $! || true
    kill -CONT "$keeper"
    fails wait $!
    grep 'already mounted' "$T/second.log"
    grep -x 'restarts: 1' "$M/.kvfs/stats"
}
