#!/usr/bin/env bats
# Two mounts of one server, whose kernels cache without a timeout. A write by one mount or by kv is visible on the other
# immediately. While nothing changes, the kernels send no requests to the daemons.

load ../../lib/common
load ../../lib/expect

# two_mounts [LEASE]: starts a server with this lease duration and mounts it twice.
two_mounts() {
    setup_kvfs
    start_server --lease "${1:-10s}" --cache-lease "${1:-1s}"
    A=$T/a B=$T/b
    mount_kvfs "$KV_STORE" "$A"
    mount_kvfs "$KV_STORE" "$B"
}

setup() { :; }

# Prints the number of FUSE read-side requests, plus the requests to the server. A name times out in the kernel, so its
# lookup counts only if it reaches the server.
calls() {
    awk '/^(requests\.total|calls\.(getattr|read|readdir|readdirplus|statx|opendir)):/ { sum += $2 } END { print sum }' \
        "$1/.kvfs/stats"
}

# cost_of MOUNT COMMAND...: prints the number of those requests that the command causes, minus the cost of reading the
# counters. An exact count needs a long cache lease, because each renewal costs a getattr for each directory.
cost_of() {
    local mount=$1 first second third
    shift
    first=$(calls "$mount")
    second=$(calls "$mount")
    "$@" >/dev/null || return
    third=$(calls "$mount")
    echo $((third - second - (second - first)))
}

@test "repeated stat, cat, ls and negative lookups cost only lookups in the mount's cache" {
    two_mounts 600s
    mkdir -p "$A/d"
    echo value >"$A/d/file"
    touch "$A/d/other"
    all() { stat "$B/d/file" && cat "$B/d/file" && ls "$B/d" && ! stat "$B/d/none" 2>/dev/null; }
    warm() { all >/dev/null && [ "$(cost_of "$B" all)" -eq 0 ]; }
    # Leases on recently modified inodes may be throttled for a moment.
    wait_until warm
}

@test "alternating writes and reads on two mounts never return stale data" {
    two_mounts
    local i
    # Each mount writes twice in a row, because a reader that has just written has no stale data cached.
    for i in {1..150}; do
        write_and_read "$A/file" "$B/file" "$i"
        write_and_read "$A/file" "$B/file" "again $i"
        write_and_read "$B/file" "$A/file" "much longer $i"
        write_and_read "$B/file" "$A/file" "again $i"
    done
}

write_and_read() {
    local got
    echo "$3" >"$1"
    read -r got <"$2"
    [ "$got" = "$3" ] || { echo "read $got instead of $3" && return 1; }
}

@test "entries, attributes, listings and negative lookups reflect the latest write" {
    two_mounts
    local i
    mkdir "$A/d"
    for i in {1..40}; do
        [ ! -e "$B/d/new-$i" ]
        : >"$A/d/new-$i"
        [ -e "$B/d/new-$i" ]
        [ "$(ls "$B/d" | wc -l)" -eq "$i" ]
        chmod $((400 + i % 2 * 200)) "$A/d/new-$i"
        is $((400 + i % 2 * 200)) stat -c %a "$B/d/new-$i"
        [ ! -e "$A/moved" ]
        mv "$B/d/new-$i" "$B/moved"
        [ -e "$A/moved" ]
        [ ! -e "$A/d/new-$i" ]
        mv "$A/moved" "$A/d/new-$i"
        [ -e "$B/d/new-$i" ]
        [ ! -e "$B/moved" ]
    done
    rm "$B/d/new-1"
    [ ! -e "$A/d/new-1" ]
    ln "$A/d/new-2" "$A/d/link"
    is 2 stat -c %h "$B/d/new-2"
    rm "$B/d/link"
    is 1 stat -c %h "$A/d/new-2"
}

@test "writes by kv are visible immediately" {
    two_mounts
    local i
    for i in {1..50}; do
        kv set dir/key "$i"
        is "$i" cat "$A/dir/key"
        is "$i" cat "$B/dir/key"
    done
    kv mv dir/key dir/other
    [ ! -e "$A/dir/key" ]
    is 50 cat "$B/dir/other"
    kv del dir/other
    [ ! -e "$A/dir/other" ]
    [ -z "$(ls "$B/dir")" ]
}

@test "changing mode, owner or times does not revalidate stale pages" {
    two_mounts
    echo 1000 >"$A/file"
    # Write so often that leases on the file are throttled. The reader's kernel then receives no invalidations.
    python3 - "$A/file" "$B/file" <<'PY'
import os, sys
there, here = sys.argv[1:]
changes = [lambda: os.chmod(here, 0o600), lambda: os.chown(here, -1, os.getgid()), lambda: os.utime(here)]
with open(there, "r+b", buffering=0) as file:
    for number in range(1001, 1301):
        os.pwrite(file.fileno(), b"%d" % number, 0)
        changes[number % 3]()
        with open(here, "rb") as shown:
            assert shown.read() == b"%d\n" % number, number
PY
}

# cache_on_b: writes $A/file with a fixed mtime, and makes B cache its pages under a lease.
cache_on_b() {
    echo old >"$A/file"
    touch -d 2020-01-01 "$A/file"
    is_cached() { [ "$(cat "$B/file")" = old ] && [ "$(cost_of "$B" cat "$B/file")" -eq 0 ]; }
    wait_until is_cached
}

# Changes the data but neither size nor mtime, as `rsync --inplace --times` may.
rewrite_on_a() {
    echo new 1<>"$A/file"
    touch -d 2020-01-01 "$A/file"
}

@test "a rewrite that keeps size and mtime is visible after a change of attributes has ended the lease" {
    two_mounts 600s
    local change
    mkdir "$A/links"
    for change in "chmod 600" "ln -t $A/links" "setfattr -n user.a -v b"; do
        cache_on_b
        $change "$A/file"
        rewrite_on_a
        is new cat "$B/file"
    done
}

@test "a rewrite that keeps size and mtime is visible on a mount without root's capabilities" {
    needs_root "to drop a capability"
    two_mounts 600s
    B=$T/unprivileged
    mkdir "$B"
    setpriv --bounding-set -dac_read_search "$KV_BIN/kvfs" "$KV_STORE" "$B" </dev/null >"$T/kvfs.log" 2>&1 3>&-
    cache_on_b
    chmod 600 "$A/file"
    rewrite_on_a
    is new cat "$B/file"
    # Concurrent readers, whose replies the kernel may discard.
    python3 - "$A/file" "$B/file" <<'PY'
import concurrent.futures, os, sys
there, here = os.open(sys.argv[1], os.O_RDWR), os.open(sys.argv[2], os.O_RDONLY)
with concurrent.futures.ThreadPoolExecutor(3) as pool:
    for number in range(100, 200):
        os.fchmod(there, 0o600 + number % 8)
        os.pwrite(there, b"%d" % number, 0)
        os.utime(there, (0, 0))
        assert set(pool.map(lambda _: os.pread(here, 3, 0), range(3))) == {b"%d" % number}, number
PY
    chmod 640 "$A/file"
    is_stat_cached() { [ "$(cost_of "$B" stat "$B/file")" -eq 0 ]; }
    wait_until is_stat_cached
}

@test "a new name is listed although the directory's mtime was restored after its lease had ended" {
    two_mounts 600s
    mkdir "$A/dir"
    touch "$A/dir/x"
    touch -d 2020-01-01 "$A/dir"
    is_cached() { [ "$(ls "$B/dir")" = x ] && [ "$(cost_of "$B" ls "$B/dir")" -eq 0 ]; }
    wait_until is_cached
    touch "$A/dir" "$A/dir/y"
    stat "$B/dir"
    touch -d 2020-01-01 "$A/dir"
    is $'x\ny' ls "$B/dir"
}

@test "a listing is cached again after the directory has changed during a partial listing" {
    two_mounts 600s
    mkdir "$A/dir"
    printf 'dir/a-rather-long-name-%d v ' {1..2000} | xargs kv mset
    python3 -c 'import os, sys; next(os.scandir(sys.argv[1]))' "$B/dir"
    chmod 700 "$A/dir"
    is_cached() { [ "$(cost_of "$B" ls "$B/dir")" -eq 0 ]; }
    wait_until is_cached
}

@test "overlapping listings all end without an error, and leave the listing cached" {
    two_mounts 600s
    mkdir -p "$A"/dir/{a,b,c}
    is 'abc abc abc' python3 -c 'import os, sys
streams = [os.scandir(sys.argv[1]) for _ in range(3)]
firsts = [next(stream) for stream in streams]
print(*("".join(sorted(e.name for e in [first, *rest])) for first, rest in zip(firsts, streams)))' "$B/dir"
    is_cached() { [ "$(cost_of "$B" ls "$B/dir")" -eq 0 ]; }
    wait_until is_cached
}

@test "after the loss of its leases, a mount keeps the pages of unchanged files only" {
    two_mounts 1s
    local daemon holder shown reads
    echo same >"$A/unchanged"
    touch -d @1 "$A/unchanged" # only a quiet file is read through pages
    is same cat "$B/unchanged"
    cache_on_b
    # Keeps the inodes in the kernel. Every child of this shell would wait for the stopped mount to close them.
    { sleep infinity 3>&- & } 7<"$B/file" 8<"$B/unchanged"
    holder=$!
    daemon=$(daemon_of "$B")
    kill -STOP "$daemon"
    chmod 600 "$A/file" # returns when B's leases have expired
    rewrite_on_a
    kill -CONT "$daemon"
    shown=$(cat "$B/file")
    reads=$(
        calls() { sed -n 's/^calls.read: //p' "$1/.kvfs/stats"; }
        cost_of "$B" cat "$B/unchanged"
    )
    kill "$holder"
    wait "$holder" || true
    [ "$shown" = new ]
    [ "$reads" -eq 0 ]
}

@test "a mapping shows another mount's writes" {
    two_mounts
    printf '%8192s' old >"$A/file"
    python3 - "$A/file" "$B/file" <<'PY'
import mmap, os, sys, time
fd = os.open(sys.argv[2], os.O_RDONLY)
shown = mmap.mmap(fd, 8192, prot=mmap.PROT_READ)
assert shown[8189:8192] == b"old"
os.stat(sys.argv[2])
with open(sys.argv[1], "r+b") as file:
    file.seek(8189)
    file.write(b"new")
deadline = time.monotonic() + 20
while shown[8189:8192] != b"new":
    assert time.monotonic() < deadline, shown[8189:8192]
PY
}

@test "a stopped mount delays a writer only until its lease expires, and then shows the new data" {
    two_mounts 2s
    local daemon shown size
    echo old >"$A/file"
    is old cat "$B/file"
    daemon=$(daemon_of "$B")
    wait_until leased
    kill -STOP "$daemon"
    timeout 60 bash -c 'echo new >"$1"' _ "$A/file" || { kill -CONT "$daemon" && return 1; }
    # The keeper has invalidated B's kernel cache, so readers now block instead of getting stale data.
    shown=$(timeout 1 cat "$B/file" || true) size=$(timeout 1 stat -c %s "$B/file" || true)
    kill -CONT "$daemon"
    is new cat "$B/file" # immediately: the daemon has no stale data either
    echo "B showed '$shown' and the size '$size'"
    [ -z "$shown$size" ]
    # Leases are granted again.
    lost_once() { [ "$(sed -n 's/^leases.lost: //p' "$B/.kvfs/stats")" -ge 1 ] && grep -q '^cache.timeout: leased' "$B/.kvfs/stats"; }
    wait_until lost_once
    echo newer >"$A/file"
    is newer cat "$B/file"
}

@test "a rename that races with a remote replacement shows the file that the server renamed" {
    two_mounts 60s
    local daemon mover replacer
    echo old >"$A/file"
    echo new >"$A/other"
    is old cat "$B/file"
    daemon=$(daemon_of "$B")
    kill -STOP "$daemon"
    python3 -c 'import os, sys; os.rename(sys.argv[1] + "/file", sys.argv[1] + "/moved")' "$B" 3>&- &
    mover=$!
    wait_until waits_for_mount "$mover"
    kv mv other file 3>&- &
    replacer=$!
    replaced() { [ "$(kv get file)" = new ]; }
    wait_until replaced
    kill -CONT "$daemon"
    wait "$mover"
    wait "$replacer"
    is new kv get moved
    is new cat "$B/moved"
}

# Blocks an invalidation in A's kernel. Invalidating a dentry needs the directory's lock. A program holds that lock
# while it waits for the server, which waits for the stopped mount B. Then the server is stopped too. Sets PROGRAM.
block_invalidation() {
    two_mounts 60s
    mkdir "$A/dir"
    echo old >"$A/dir/file"
    is old cat "$B/dir/file"
    is old cat "$A/dir/file"
    kill -STOP "$(daemon_of "$B")"
    touch "$A/dir/new" 2>"$T/touched" 3>&- &
    PROGRAM=$!
    wait_until waits_for_mount "$PROGRAM"
    kv del dir/file >/dev/null 2>&1 3>&- &
    invalidation_is_blocked() { grep -q ') D ' "/proc/$1"/task/*/stat; }
    wait_until invalidation_is_blocked "$(daemon_of "$A")"
    kill -STOP "$SERVER_PID"
}

# expect_exit_on SIGNAL: sends the signal to A's keeper. The daemon and the blocked program must both exit.
expect_exit_on() {
    local daemon status=0
    daemon=$(daemon_of "$A")
    kill -"$1" "$(keeper_of "$A")"
    have_exited() { [ ! -e "/proc/$daemon" ] && process_ended "$PROGRAM"; }
    wait_until have_exited || status=1
    kill -CONT "$(daemon_of "$B")" "$SERVER_PID"
    return $status
}

@test "a nested mount survives the loss of leases" {
    needs_root "to mount"
    setup_kvfs
    start_server --lease 1s
    A=$T/a
    mount_kvfs "$KV_STORE" "$A"
    mkdir "$A/dir"
    mount -t tmpfs none "$A/dir"
    : >"$A/dir/inside"
    kill -STOP "$SERVER_PID"
    lost() { grep -q '^leases.lost: [1-9]' "$A/.kvfs/stats"; }
    wait_until lost
    kill -CONT "$SERVER_PID"
    ls "$A/dir" >"$T/listed"
    umount "$A/dir"
    is inside cat "$T/listed"
}

@test "a directory that another mount has moved can be renamed while its old dentry is cached" {
    two_mounts
    /usr/bin/python3 - "$A" "$B" <<'PYTHON'
import itertools, os, subprocess, sys
cases = itertools.product((".", "e"), (False, True), ("absolute", "relative", "descriptors"))
for case, (parent, replaces, form) in enumerate(cases):
    there, here = (f"{mount}/{case}/" for mount in sys.argv[1:])
    for name in "old/sub", "e", "d/new" if replaces else "d":
        os.makedirs(there + name)
        os.stat(here + name)
    os.chdir(here)
    source, target = (os.open(name, os.O_RDONLY) for name in ("d", parent))
    subprocess.run(["kvfs", "--restart", sys.argv[2]], check=True, cwd="/")  # no recall then reports the move
    os.rename(there + "old", there + "d/new")
    if form == "descriptors":
        os.rename("new", "last", src_dir_fd=source, dst_dir_fd=target)
    else:
        start = here if form == "absolute" else ""
        os.rename(f"{start}d/new", f"{start}{parent}/last")
    assert os.listdir(f"{there}{parent}/last") == ["sub"]
PYTHON
}

@test "a nested mount follows a directory that another mount has moved" {
    needs_root "to mount"
    two_mounts
    mount_kvfs "$KV_STORE" "$T/c"
    mkdir -p "$A/old/dir" "$A/d"
    mount -t tmpfs none "$T/c/old/dir"
    : >"$T/c/old/dir/inside"
    mv "$A/old" "$A/d/new"
    mv "$T/c/d/new" "$T/c/last" || { stat "$T/c/d/new" && mv "$T/c/d/new" "$T/c/last"; }
    ls "$T/c/last/dir" >"$T/listed"
    umount "$T/c/last/dir"
    is inside cat "$T/listed"
}

@test "SIGTERM stops a mount whose invalidation is blocked in the kernel" {
    block_invalidation
    expect_exit_on TERM
}

@test "killing a mount whose invalidation is blocked in the kernel releases the waiting programs" {
    block_invalidation
    expect_exit_on KILL
}

@test "O_CREAT never opens a private file that another user creates concurrently on another mount" {
    needs_root "to switch users"
    setup_kvfs
    start_server
    mount_kvfs "$KV_STORE" "$T/a" -o allow_other
    mount_kvfs "$KV_STORE" "$T/b" -o allow_other
    chmod 1777 "$T/a"
    /usr/bin/python3 "$KV_TOP/tests/mount/shared/two_users.py" "$T/a/file" "$T/b/file"
}

# Succeeds if mount B has the file cached, so that a second read causes no request.
leased() {
    cat "$B/file" >/dev/null
    [ "$(cost_of "$B" cat "$B/file")" -eq 0 ]
}

@test "two mounts create, rename and remove the same names concurrently without deadlock" {
    two_mounts 60s
    local pids=() mount pid names
    for mount in "$A" "$A" "$B" "$B"; do
        python3 "${BATS_TEST_FILENAME%/*}/hammer.py" "$mount" "${HAMMER_S:-4}" "$KV_TEST_SEED-${#pids[@]}" \
            >>"$T/hammer.log" 2>&1 3>&- &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do
        wait "$pid" || { cat "$T/hammer.log" && return 1; }
    done
    # A deadlock would have lasted until a session expired.
    [ "$(expired_sessions)" -eq 0 ]
    names=$(kv ls)
    is "$names" ls "$A"
    is "$names" ls "$B"
}

expired_sessions() { kv info leases | sed -n 's/^lapsed://p'; }

@test "readdir and create do not stall while a directory is modified on both mounts" {
    two_mounts
    mkdir "$A/d"
    touch "$A/d/file"
    # Each stall would take a second, during which the kernel holds the directory's own lock.
    python3 - "$A/d" "$B/d" <<'EOF'
import ctypes, os, sys, threading, time

here, elsewhere = sys.argv[1:]
libc, buffer = ctypes.CDLL(None), ctypes.create_string_buffer(4096)
directory = os.open(here, os.O_RDONLY)


def listing():
    os.lseek(directory, 0, os.SEEK_SET)
    while libc.getdents64(directory, buffer, len(buffer)) > 0:
        pass


def change_until(event):
    while not event.is_set():
        os.fchmod(directory, 0o700)
        os.fchmod(directory, 0o755)


start = time.monotonic()
listing()
for number in range(10):
    os.fchmod(directory, 0o700 + number)
    os.mkdir(f"{elsewhere}/{number}")
    listing()
assert time.monotonic() - start < 5, "listing"

start, end = time.monotonic(), threading.Event()
changes = threading.Thread(target=change_until, args=(end,))
changes.start()
for number in range(20):
    os.rmdir(f"{elsewhere}/{number}") if number < 10 else os.mkdir(f"{elsewhere}/{number}")
    os.close(os.open("new", os.O_CREAT | os.O_WRONLY, dir_fd=directory))
    os.unlink("new", dir_fd=directory)
end.set()
changes.join()
assert time.monotonic() - start < 10, "creating"
EOF
}
