#!/usr/bin/env bats
# The write-back of a mapping fails, or is in flight when the daemon crashes.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/restart

setup() {
    setup_kvfs
    needs_mount
    skip_in sidecar "the tests start and replace kvfs themselves"
    M=$T/mnt JOBS=()
    mkdir "$M"
    start_server --lease 60s --dir "$T/data"
}

teardown() {
    [ -z "${SERVER_PID:-}" ] || kill -CONT "$SERVER_PID"
    touch "$T/go" "$T/end"
    if [ ${#JOBS[@]} -gt 0 ]; then
        kill "${JOBS[@]}" 2>/dev/null || true
        wait "${JOBS[@]}" || true
    fi
    umount -l "$T/disk" 2>/dev/null || true
    teardown_kvfs
}

start_job() {
    "$@" 3>&- &
    JOBS+=($!)
}

start_kvfs() { TMPDIR=$T "$KV_BIN/kvfs" "$@" 2>>"$T/kvfs.log" </dev/null 3>&- & }

serving_pid() { sed -n 's/^pid: //p' "$M/.kvfs/stats"; }

# start_mount [ARGUMENT...]
start_mount() {
    start_kvfs -f "$@" "$KV_STORE" "$M"
    wait_until grep -qs '^pid:' "$M/.kvfs/stats"
}

has_received_write() { grep -q '^calls.write: [1-9]' "$M/.kvfs/stats"; }

# start_mapper LOCK CALL: a program takes a lock (file, page, byte or none), and modifies a mapping at offset 65536. Once $T/go
# exists, it calls unlock or msync, and writes the errno to $T/result. It keeps the file open until $T/end exists.
start_mapper() {
    store_page old
    start_job timeout 60 /usr/bin/python3 -c '
import fcntl, mmap, os, sys, time
path, signals, lock, call = sys.argv[1:]
def wait_for(name):
    while not os.path.exists(f"{signals}/{name}"):
        time.sleep(0.01)
file = os.open(path, os.O_RDWR)
if lock == "file":
    fcntl.flock(file, fcntl.LOCK_EX)
elif lock == "page":
    fcntl.lockf(file, fcntl.LOCK_EX, 65536)
elif lock == "byte":
    fcntl.lockf(file, fcntl.LOCK_SH, 1)
page = mmap.mmap(file, 0)
page[65536:] = b"new"
os.mkdir(f"{signals}/modified")
wait_for("go")
result = 0
try:
    fcntl.flock(file, fcntl.LOCK_UN) if call == "unlock" else page.flush()
except OSError as error:
    result = error.errno
with open(f"{signals}/result", "w") as out:
    print(result, file=out)
wait_for("end")
' "$M/file" "$T" "$@"
    wait_until test -e "$T/modified"
}

store_page() { printf "%65536s%s" "" "$1" | kv set file; }
page_is() { is "$1" sh -c 'kv get file | tail -c +65537'; }

# check_mapper ERRNO CONTENTS
check_mapper() {
    wait_until test -s "$T/result"
    is "$1" cat "$T/result"
    page_is "$2"
}

# The server is down during the crash, so that it cannot apply the first attempt.
crash_during_write_back() {
    kill_server
    touch "$T/go"
    wait_until has_received_write
    kill_daemon "$M"
    start_server --lease 60s --dir "$T/data"
}

@test "an unlock writes a mapped page back although the daemon crashes" {
    start_mount
    start_mapper file unlock
    crash_during_write_back
    check_mapper 0 new
}

@test "msync of an unlocked page succeeds although the daemon crashes" {
    is_long
    start_mount
    start_mapper none msync
    crash_during_write_back
    check_mapper 0 new
}

# Another client writes after the store has applied the first attempt, whose reply the stopped daemon never reads.
@test "a repeated write-back does not undo another client's write beside the lock" {
    is_long
    local daemon
    start_mount
    start_mapper page msync
    daemon=$(serving_pid)
    kill -STOP "$SERVER_PID"
    touch "$T/go"
    wait_until has_received_write
    kill -STOP "$daemon"
    kill -CONT "$SERVER_PID"
    wait_until page_is new
    store_page two
    kill -KILL "$daemon"
    check_mapper 5 two
}

start_outside_daemon() { start_mount -o "keeper=$T/k.sock,soft,timeo=1"; }

# The keeper fails the write-back, because there is no daemon.
fail_write_back() {
    kill -KILL "$(serving_pid)"
    touch "$T/go"
    wait_until test -s "$T/result"
    [ "$(cat "$T/result")" != 0 ]
}

@test "a write-back that the keeper has failed does not take effect later" {
    is_long
    start_kvfs --keeper "$T/k.sock"
    start_outside_daemon
    start_mapper none msync
    fail_write_back
    store_page two
    start_outside_daemon
    sync "$M/file" || true # reports the failure once more
    page_is two
}

@test "failed write-backs are all counted, and a bounded log names their files" {
    start_mount
    truncate -s 16M "$M/first" "$M/second"
    head -c 2M /dev/urandom | kv set ballast
    kv config set maxmemory 1mb
    /usr/bin/python3 -c '
import mmap, os, sys
for path in sys.argv[1:]:
    pages = mmap.mmap(os.open(path, os.O_RDWR), 0)
    for offset in range(0, 100 * 65536, 65536):
        pages[offset] = 1
        try:
            pages.flush()
        except OSError:
            continue
        sys.exit("a full store has accepted a page")
' "$M/first" "$M/second"
    grep -x 'mapped.failed_writes: 200' "$M/.kvfs/stats"
    grep 'mapped pages of inode .* (first): .* bytes at offset 65536 may be lost' "$T/kvfs.log"
    grep 'mapped pages of inode .* (second): .* bytes at offset 0 may be lost' "$T/kvfs.log"
    [ "$(grep -c 'mapped pages' "$T/kvfs.log")" -lt 100 ]
}

has_waiting_lock() { kv locks | grep -q waits; }

@test "a host that waits for shared memory gets ENOLCK after a failed write-back" {
    is_long
    mkdir "$T/other"
    M=$T/other start_mount
    start_kvfs --keeper "$T/k.sock"
    start_outside_daemon
    start_mapper byte msync
    start_job timeout 60 /usr/bin/python3 -c '
import errno, fcntl, os, sys
os.setxattr(sys.argv[1], "user.kv.mapped", b"1")
try:
    fcntl.lockf(os.open(sys.argv[1], os.O_RDWR), fcntl.LOCK_SH, 1)
except OSError as error:
    sys.exit(error.errno != errno.ENOLCK)
sys.exit("the lock was granted")
' "$T/other/file"
    wait_until has_waiting_lock
    fail_write_back
    start_outside_daemon
    touch "$T/end"
    wait "${JOBS[1]}"
}

# check_unlock_after_failure ERROR COMMAND: the command makes the write-back of small/file fail with that error.
check_unlock_after_failure() {
    mkdir "$T/other"
    M=$T/other start_mount
    start_mount
    timeout 60 /usr/bin/python3 -c '
import errno, fcntl, mmap, os, subprocess, sys
def error_of(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return error.errno
holder = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.ftruncate(holder, 4 << 20)
os.setxattr(holder, "user.kv.mapped", b"1")
fcntl.lockf(holder, fcntl.LOCK_EX, 1)
other = os.open(sys.argv[2], os.O_RDWR)
assert error_of(fcntl.lockf, other, fcntl.LOCK_EX | fcntl.LOCK_NB, 1) == errno.EAGAIN
subprocess.run(sys.argv[4], shell=True, check=True)
pages = mmap.mmap(holder, 0)
pages[:] = b"x" * len(pages)
assert error_of(pages.flush) == getattr(errno, sys.argv[3])
assert error_of(fcntl.lockf, holder, fcntl.LOCK_UN) == errno.EIO
assert error_of(fcntl.lockf, other, fcntl.LOCK_SH, 1) == errno.ENOLCK
fcntl.lockf(other, fcntl.LOCK_EX, 1)
fcntl.lockf(other, fcntl.LOCK_UN)
' "$M/small/file" "$T/other/small/file" "$@"
}

@test "an unlock after a failed write-back does not make the shared memory valid" {
    is_long
    kv mkdir small
    check_unlock_after_failure EDQUOT 'kv policy --limit 1m small'
}

@test "a failed write-back makes the shared memory invalid although the server's disk is full" {
    is_long
    end_server TERM
    mkdir "$T/disk"
    mount -t tmpfs -o size=24m tmpfs "$T/disk" 2>/dev/null || skip "this machine does not let us mount a tmpfs"
    start_server --lease 60s --dir "$T/disk/data" --save ""
    kv mkdir small
    check_unlock_after_failure ENOSPC "cat /dev/zero >$T/disk/ballast; for size in 1048576 65536 4096 256 1; do
        for i in \$(seq 20); do head -c \$size /dev/zero | kv set \$size.\$i >/dev/null || break; done; done"
}

@test "a write-back beyond a limit reports EDQUOT, and keeps a reader's lock" {
    is_long
    start_mount
    mkdir "$M/small"
    kv policy --limit 1m small
    timeout 60 /usr/bin/python3 -c '
import errno, fcntl, mmap, os, sys
def check_rejected(file):
    os.ftruncate(file, 4 << 20)
    with mmap.mmap(file, 0) as pages:
        pages[:] = b"x" * len(pages)
        try:
            pages.flush()
        except OSError as error:
            assert error.errno == errno.EDQUOT, error
        else:
            sys.exit("msync has succeeded")
path = sys.argv[1]
writer, reader = os.open(path, os.O_RDWR | os.O_CREAT), os.open(path, os.O_RDONLY)
fcntl.flock(reader, fcntl.LOCK_SH)
check_rejected(writer)
os.pread(reader, 1, 0)
fcntl.flock(os.open(path, os.O_RDONLY), fcntl.LOCK_SH)
os.truncate(path, 0)
fcntl.flock(reader, fcntl.LOCK_UN)
fcntl.lockf(writer, fcntl.LOCK_SH, 1)
check_rejected(writer)
' "$M/small/file"
}
