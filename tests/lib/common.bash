# Common setup, teardown and helpers for every test of a mount or a server:
#
#     load ../lib/common
#
#     @test "a key that was set can be read as a file" {
#         start_server
#         mount_kvfs "$KV_STORE" "$T/mnt"
#         kv set greeting hello
#         [ "$(cat "$T/mnt/greeting")" = hello ]
#     }
#
# $T is the test's private directory. A file that defines its own setup or teardown must call setup_kvfs or
# teardown_kvfs from it. Teardown always removes all mounts and processes. It fails the test if a file system cannot be
# unmounted, a server ignores SIGTERM, or a sanitizer has written a report.
# KV_BIN is the directory of the programs under test, and comes first in PATH. Every random choice of a test
# derives from KV_TEST_SEED, which is fixed unless the caller sets it.

# shellcheck source=tests/lib/cleanup.bash
. "${BASH_SOURCE[0]%/*}/cleanup.bash"
# shellcheck source=tests/lib/environment.bash
. "${BASH_SOURCE[0]%/*}/environment.bash"
# shellcheck source=tests/lib/timeouts.bash
. "${BASH_SOURCE[0]%/*}/timeouts.bash"

export KV_BIN=${KV_BIN:-$KV_TOP/build/bin}

# tests/run-one gives each file a private mount namespace, which must receive the mounts of a sidecar (tests/in-setting).
[[ ,${KV_SETTING:-}, != *,sidecar,* ]] || mount --make-rshared /

# bats before 1.4 creates no directory for a file or a test.
if [[ -n ${BATS_RUN_TMPDIR:-} && -z ${BATS_SUITE_TMPDIR:-} ]]; then
    BATS_FILE_TMPDIR=$BATS_RUN_TMPDIR/file/${BATS_TEST_FILENAME##*/} BATS_TEST_TMPDIR=$BATS_RUN_TMPDIR/test/$$
    mkdir -p "$BATS_FILE_TMPDIR" "$BATS_TEST_TMPDIR"
fi

# Set here as well, because a test that is skipped before setup_kvfs still runs its teardown.
T=${BATS_TEST_TMPDIR:-/nonexistent}

setup() { setup_kvfs; }

teardown() { teardown_kvfs; }

# bats records a stack trace before every command, which costs more CPU time than most tests do. Without functrace, it
# does so only in the bodies of setup, the test and teardown. The ERR trap adds the line of a command that fails in a
# helper. If a helper returns an error, exits the shell or fails in teardown, the trace has only the line of its call.
# shellcheck disable=SC2064 # the variables are expanded now
trace_only_test_bodies() {
    [[ -v BATS_DEBUG_EXCLUDE_PATHS && ${BATS_TRACE_LEVEL:-0} == 0 ]] || return 0
    declare -F bats_debug_trap bats_error_trap bats_teardown_trap >/dev/null || return 0
    local record='bats_debug_trap "$BASH_SOURCE"'
    # bats prints either its last trace or the one before.
    local copy='BATS_DEBUG_LASTLAST_STACK_TRACE=("${BATS_DEBUG_LAST_STACK_TRACE[@]}")'
    set +o functrace
    # bats 1.8 calls setup from the test's function, but 1.11 enters that function afterwards.
    declare -ft bats_teardown_trap teardown ${BATS_TEST_NAME:+"$BATS_TEST_NAME"}
    # Neither the commands of another trap, which are on line 1, nor those after a failure may replace the trace.
    trap "[[ \$LINENO == 1 || \$BATS_ERROR_STATUS ]] || { $record; $copy; }" DEBUG
    trap "bats_error_trap; [[ \$FUNCNAME == \"\$BATS_TEST_NAME\" ]] || $record" ERR
}

setup_kvfs() {
    trace_only_test_bodies
    T=$BATS_TEST_TMPDIR
    export KV_TEST_ONE=$T PATH=$KV_BIN:$PATH GIT_CONFIG_GLOBAL=$T/.gitconfig
    export KV_ADDRESS_CACHE=$T/address-cache
    tolerate_stalls
    # Ignore any store that setup_file has started.
    unset KV_STORE SERVER_PID KV_USER KV_TLS_CA_CERT_FILE KV_TLS_CERT_FILE KV_TLS_KEY_FILE
}

# is_long: skips the test unless LONG is set. Use it for a test that takes seconds, if a shorter test or a simulation
# covers the same code.
is_long() { [ -n "${LONG:-}" ] || skip "takes seconds: make check LONG=yes runs it"; }

# needs_mount: skips the test if this machine cannot mount FUSE file systems.
needs_mount() {
    local missing
    missing=${KV_NO_MOUNT-$("$KV_TOP/scripts/fuse-check" 2>&1)} || true
    [ -z "$missing" ] || skip "$missing"
}

# needs_root PURPOSE: skips the test for an ordinary user. PURPOSE completes the reason, as in "to switch users".
needs_root() { [ "$EUID" -eq 0 ] || skip "needs root $1"; }

# skip_in SETTING REASON: skips the test in that setting of tests/in-setting.
skip_in() { [[ ,${KV_SETTING:-}, != *,$1,* ]] || skip "$2"; }

# wait_until COMMAND...: retries COMMAND until it succeeds. Fails after WAIT_S seconds (default 30).
wait_until() {
    local deadline=$((SECONDS + ${WAIT_S:-30})) wait_tries=0 wait_s
    until "$@"; do
        if [ $SECONDS -ge $deadline ]; then
            echo "timed out after ${WAIT_S:-30} s waiting for: $*"
            return 1
        fi
        # Back off, because each attempt starts programs that take CPU time from other tests.
        if ((++wait_tries < 4)); then wait_s=0.02; elif ((wait_tries < 14)); then wait_s=0.1; else wait_s=0.2; fi
        # Unlike sleep, a read that times out starts no process. tests/run-one creates the FIFO.
        if [ -p "${KV_TEST_FOLDER:-}/empty-fifo" ]; then
            read -rt $wait_s _ <>"$KV_TEST_FOLDER/empty-fifo" || true
        else
            sleep $wait_s
        fi
    done
}

# is_cache_worker PID: succeeds for the child in which a daemon saves its address cache. Only that process has a single
# thread and blocks all real-time signals.
is_cache_worker() { grep -qszE 'Threads:\s1\s.*SigBlk:\sfffffff' "/proc/$1/status"; }

# kvfs_processes_of DIR: prints the pid and the parent of each kvfs that has DIR as an argument.
kvfs_processes_of() {
    local pid
    for pid in $(processes_of "$T"); do
        if grep -qszxF -- "$1" "/proc/$pid/cmdline" && ! is_cache_worker "$pid"; then
            sed -nE 's/ \((mount\.)?kvfs\) . ([0-9]+) .*/ \2/p' "/proc/$pid/stat" 2>/dev/null || true
        fi
    done
}

# daemon_of DIR: prints the pid of the process that serves the mount at DIR. Its keeper restarts it after a kill.
daemon_of() { kvfs_processes_of "$1" | awk '{ all[$1]; parents[$2] } END { for (p in all) if (!(p in parents)) print p }'; }

# keeper_of DIR: prints the pid of the mount's keeper, or of its daemon if it has none.
keeper_of() { kvfs_processes_of "$1" | awk '{ parent[$1] = $2 } END { for (p in parent) if (!(parent[p] in parent)) print p }'; }

# pids_of_mount DIR: prints the pids of the keeper and then of its children. Stopping them all simulates a paused host.
pids_of_mount() {
    local keeper
    keeper=$(keeper_of "$1")
    echo "$keeper"
    pgrep -P "$keeper" || true
}

# kill_mount DIR: kills the keeper, which ends the mount, and waits until all its processes have exited.
kill_mount() {
    local pid pids
    mapfile -t pids < <(pids_of_mount "$1")
    kill -KILL "${pids[0]}" || return
    for pid in "${pids[@]}"; do wait_until all_threads_ended "$pid" || return; done
}

# The main thread can be a zombie while other threads still keep the descriptors open.
all_threads_ended() { process_ended "$1" && ! grep -qsE '^Threads:\s([2-9]|..)' "/proc/$1/status"; }

# waits_for_mount PID: succeeds if the process is blocked in a FUSE request.
waits_for_mount() { grep -q 'fuse\|request_wait' "/proc/$1/wchan"; }

# Server options for a test that counts a mount's reads. A lease that ends in a stall costs further requests.
LONG_LEASES=(--lease 5m --cache-lease 5m)

# start_server [ARGUMENT...]: starts a node on $T/s.sock and waits until it is ready. Sets SERVER_PID and KV_STORE.
start_server() {
    # Discard the previous server's output, so that its ready line is not mistaken for the new one.
    : >"$T/server.out"
    # Closing descriptor 3 keeps bats from waiting for the server to exit.
    "$KV_BIN/kvcored" --unix "$T/s.sock" "$@" >"$T/server.out" 2>>"$T/server.log" </dev/null 3>&- &
    SERVER_PID=$!
    export KV_STORE=kv+unix://$T/s.sock
    wait_until server_ready_or_gone || return 1
    if ! server_is_ready; then
        echo "kvcored --unix $T/s.sock $* did not start:"
        cat "$T/server.out" "$T/server.log"
        return 1
    fi
}

server_ready_or_gone() { server_is_ready || process_ended "$SERVER_PID"; }

server_is_ready() {
    local lines
    mapfile -t lines <"$T/server.out"
    [[ ${lines[*]} == *' ready: '* ]]
}

# tcp_address: prints the address of a server that start_server started with --listen HOST:0.
tcp_address() { grep -oE 'kvs?://[^ ]+' "$T/server.out"; }

# ignores_signal PID SIGNAL: succeeds if the process ignores the signal.
ignores_signal() {
    local ignored
    ignored=$(sed -n 's/^SigIgn:[[:space:]]*//p' "/proc/$1/status")
    (((0x$ignored >> ($(kill -l "$2") - 1)) & 1))
}

# stop_server sends SIGTERM, and kill_server sends SIGKILL. Both wait for the server to exit.
stop_server() { end_server TERM; }

kill_server() { end_server KILL; }

end_server() {
    local status=0
    [ -n "${SERVER_PID:-}" ] || return 0
    kill -"$1" "$SERVER_PID" 2>/dev/null || true
    if ! WAIT_S=5 wait_until process_ended "$SERVER_PID"; then
        kill -KILL "$SERVER_PID"
        status=1
    fi
    wait "$SERVER_PID" 2>/dev/null || true
    unset SERVER_PID
    return $status
}

# mount_kvfs STORE DIR [ARGUMENT...]: mounts the store; kvfs daemonizes once the mount is usable. Skips the test if this
# machine cannot mount FUSE file systems. A mount of a server also gets the options in KV_MOUNT_OPTIONS.
# KV_MOUNT_PREFIX is a command that runs kvfs.
mount_kvfs() {
    local store=$1 dir=$2
    shift 2
    needs_mount
    [ -d "$dir" ] || is_mounted "$dir" || mkdir -p "$dir"
    [[ -z ${KV_MOUNT_OPTIONS:-} || $store != kv*://* ]] || set -- -o "$KV_MOUNT_OPTIONS" "$@"
    # shellcheck disable=SC2086 # the prefix is a command with arguments
    if ! timeout 20 ${KV_MOUNT_PREFIX:-} "$KV_BIN/kvfs" "$@" "$store" "$dir" >"$T/kvfs.log" 2>&1 </dev/null 3>&-; then
        echo "kvfs $* $store $dir failed:"
        cat "$T/kvfs.log"
        return 1
    fi
    if ! is_mounted "$dir"; then
        echo "kvfs $* $store $dir returned, but nothing is mounted there"
        return 1
    fi
}

is_mounted() { [[ $(mounts_below "$1")$'\n' == *"$1"$'\n'* ]]; }

# umount_kvfs DIR: tries once to unmount, and waits until the daemon has released the store.
umount_kvfs() { fusermount3 -u "$1" && wait_until no_kvfs_runs; }

# Succeeds if no kvfs of this test is running. Also succeeds while other mounts remain, since their daemons keep
# running.
no_kvfs_runs() {
    local pid
    [ -z "$(mounts_below "$T")" ] || return 0
    for pid in $(processes_of "$T"); do
        [ "$(readlink "/proc/$pid/exe")" != "$(readlink -f "$KV_BIN/kvfs")" ] || return 1
    done
}

# mount_unseen_tmpfs DIR: mounts a tmpfs in another mount namespace. Its only process has an empty root directory, so
# its mountinfo is empty, and kvfs does not detect the tmpfs. umount_all ends it.
mount_unseen_tmpfs() {
    UNSEEN_DIR=$1
    mkdir -p "$T/empty-root"
    unshare --mount /usr/bin/python3 -c 'import ctypes, os, sys, time
root, point, ready = (os.fsencode(path[1:]) for path in sys.argv[1:])
os.chdir("/")
os.chroot(root)
assert ctypes.CDLL(None).mount(b"none", point, b"tmpfs", 0, None) == 0
os.mknod(point + b"/mark")
os.mknod(ready)
time.sleep(600)' "$T/empty-root" "$1" "$T/unseen" 3>&- &
    UNSEEN_PID=$!
    wait_until test -e "$T/unseen"
}

has_unseen_tmpfs() { [ -e "/proc/$UNSEEN_PID/cwd$UNSEEN_DIR/mark" ]; }

# umount_all: unmounts everything below $T and waits for the daemons to exit. Fails if a mount stays busy. It retries,
# because a killed program keeps its files until it has ended, and `notify` opens files for its events. To check that
# kvfs itself leaves a mount idle, use umount_kvfs.
umount_all() {
    local point points status=0
    [ -z "${UNSEEN_PID:-}" ] || { kill "$UNSEEN_PID" && wait "$UNSEEN_PID"; } || UNSEEN_PID=
    points=$(mounts_below "$T")
    [ -n "$points" ] || return 0
    while IFS= read -r point; do
        wait_until fusermount3 -u "$point" && continue
        echo "$point could not be unmounted"
        status=1
    done <<<"$points"
    wait_until no_kvfs_runs || status=1
    return $status
}

teardown_kvfs() {
    local status=0 left report
    # The test's working directory or background jobs may keep a mount busy.
    cd / || status=1
    umount_all || status=1
    end_server TERM || status=1
    left=$(remove_leftovers "$T")
    if [ -n "$left" ]; then
        echo "left behind: $left"
        status=1
    fi
    # tests/run prints the reports. Rename them so that they do not fail the next test too.
    for report in "${KV_TEST_FOLDER:-/nowhere}"/sanitizer/report.*; do
        [ -e "$report" ] || continue
        if sanitizer_reports "$report" >/dev/null; then
            echo "a sanitizer's report on process ${report##*.} follows the tests of this file"
            status=1
        fi
        mv "$report" "${report%/*}/seen.${report##*.}"
    done
    # bats shows what a test printed only if it failed.
    if [ -s "$T/server.log" ]; then
        echo "the server's log:"
        tail -n 50 "$T/server.log"
    fi
    if [ -s "$T/kvfs.log" ]; then
        echo "the output of kvfs:"
        tail -n 50 "$T/kvfs.log"
    fi
    return $status
}
