#!/usr/bin/env bats
# Programs write more than a stopped server takes. They wait, lose nothing, and can be killed.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/shard
load ../../lib/cluster
load ../../lib/proxy

LIMIT_MIB=1024 # FS_CALL_BYTES_MAX

setup() {
    setup_nodes
    needs_mount
    skip_in sidecar "the tests inspect the daemon"
    [ "$(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo)" -gt 5000000 ] || skip "needs 5 GB of memory"
    M=$T/mnt
}

teardown() {
    signal_servers CONT || true
    [ -z "${WRITER:-}" ] || kill -KILL "$WRITER" 2>/dev/null || true
    umount_all
    teardown_nodes
}

signal_servers() { kill "-$1" ${SERVER_PID:+"$SERVER_PID"} "${NODE_PID[@]}"; }

mount_store() {
    mount_kvfs "$1" "$M"
    DAEMON=$(sed -n 's/^pid: //p' "$M/.kvfs/stats")
}

mount_server() {
    start_server "${LONG_LEASES[@]}"
    mount_store "$KV_STORE"
}

# start_writer write|map COUNT: stops the servers, and starts threads that each write 1 MiB to a file of their own.
start_writer() {
    mkdir "$M/dir"
    /usr/bin/python3 -c '
import mmap, os, resource, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
top, signals, call, count = *sys.argv[1:4], int(sys.argv[4])
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
data = mmap.mmap(-1, 1 << 20)  # aligned, so that a write is one request
data.write(b"x" * len(data))
files = [os.open(f"{top}/{i}", os.O_RDWR | os.O_CREAT) for i in range(count)]
start = threading.Barrier(count + 1)

def write(file):
    start.wait()
    assert os.write(file, data) == len(data)

def write_mapped(file):
    os.ftruncate(file, len(data))
    pages = mmap.mmap(file, 0)
    pages[:] = data
    start.wait()
    os.fsync(file)

with ThreadPoolExecutor(count) as pool:
    results = pool.map(write if call == "write" else write_mapped, files)
    while start.n_waiting < count:
        time.sleep(0.01)
    os.mkdir(f"{signals}/ready")
    while not os.path.exists(f"{signals}/go"):
        time.sleep(0.01)
    start.wait()
    list(results)
' "$M/dir" "$T" "$@" 3>&- &
    WRITER=$!
    wait_until test -e "$T/ready"
    signal_servers STOP
    touch "$T/go"
}

waiting_threads() { grep -l 'fuse\|request_wait\|folio_wait\|wait_on_page' "/proc/$WRITER/task"/*/wchan | wc -l; }
threads_wait() { [ "$(waiting_threads)" -ge "$1" ]; }
peak_mib() { awk '/^VmHWM:/ { print int($2 / 1024) }' "/proc/$DAEMON/status"; }
daemon_holds() { [ "$(peak_mib)" -ge "$1" ]; }

# expect_all_written COUNT
expect_all_written() {
    signal_servers CONT
    wait "$WRITER"
    cmp <(cat "$M"/dir/*) <(head -c "$1M" /dev/zero | tr '\0' x)
}

fill_mount() {
    mount_server
    start_writer write 1600
    wait_until threads_wait 1600
    wait_until daemon_holds "$LIMIT_MIB"
}

@test "hundreds of writes wait for a stopped server, and the mount point stays usable" {
    is_long
    mount_server
    start_writer write 400
    wait_until threads_wait 400
    stat "$M"
    expect_all_written 400
}

@test "the write-backs of mappings wait for a stopped server" {
    is_long
    needs_root 'to raise the limit on dirty pages'
    mount_server
    echo 0 >"/sys/class/bdi/$(mountpoint -d "$M")/strict_limit" || skip "needs Linux 6.2"
    echo 100 >"/sys/class/bdi/$(mountpoint -d "$M")/max_ratio"
    start_writer map 400
    wait_until threads_wait 400
    expect_all_written 400
}

@test "hundreds of writes wait for one shard behind a proxy" {
    is_long
    start_cluster 3 0 "${LONG_LEASES[@]}"
    start_proxy p "$KV_STORE"
    mount_store "kv://$(address_of p)"
    start_writer write 800
    wait_until threads_wait 800
    expect_all_written 800
}

@test "writes beyond the mount's limit wait in the kernel" {
    is_long
    fill_mount
    expect_all_written 1600
    [ -n "${SAN:-}" ] || fails daemon_holds 1500
}

@test "a program that has filled the mount can be killed" {
    is_long
    fill_mount
    kill -KILL "$WRITER"
    wait_until process_ended "$WRITER"
    stat "$M"
}

@test "a forced unmount ends the daemon of a full mount" {
    is_long
    needs_root 'for a forced unmount'
    fill_mount
    umount -f -l "$M"
    wait_until process_ended "$WRITER"
    wait_until process_ended "$DAEMON"
}
