#!/usr/bin/env bats
# Subdirectory mounts, kv://HOST/DIRECTORY. Programs on such a mount see only that subtree, and other mounts and
# key-value clients see their writes.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load ../../lib/restart

setup() {
    setup_kvfs
    start_server --listen "$(private_host):0" --dir "$T/data"
    ADDRESS=$(tcp_address)
    M=$T/part W=$T/whole
    kv mkdir -p jobs/new other
    kv set other/secret v
}

# mount_both: mounts the directory `jobs` at $M, and the whole store at $W.
mount_both() {
    mount_kvfs "$ADDRESS/jobs" "$M"
    mount_kvfs "$KV_STORE" "$W"
}

# The size depends on free disk space, which other processes change too.
same_size() { [ "$(df --output=size "$1")" = "$(df --output=size "$2")" ]; }

@test "a subdirectory mount shows only its subtree, and keys keep their full paths" {
    mount_both
    is new ls "$M"
    is "$ADDRESS/jobs" findmnt -no SOURCE --mountpoint "$M"
    echo v >"$M/new/1"
    is v kv get jobs/new/1
    kv set jobs/2 w
    is w cat "$M/2"
    mkdir "$M/dir"
    mv "$M/2" "$M/dir"
    ln "$M/dir/2" "$M/link"
    is $'dir\nlink\nnew' kv ls jobs
    is '2 directory' stat -c '%h %F' "$M/dir"
    is "$M/dir" sh -c "cd '$M/dir' && /bin/pwd"
    is "$M" sh -c "cd '$M/dir/..' && /bin/pwd"
    is "$(stat -c %i "$M")" stat -c %i "$M/dir/.."
    wait_until same_size "$W" "$M"
    fails cat "$M/../other/secret"
    rm -r "${M:?}"/*
    is '' kv ls jobs
    is $'jobs\nother' kv ls
}

@test "other clients' writes are visible immediately, including those to the mount's root" {
    mount_both
    for i in {1..30}; do
        echo "$i" >"$W/jobs/file"
        file_is "$M/file" "$i"
        mv "$M/file" "$M/$i"
        [ -e "$W/jobs/$i" ]
        kv del "jobs/$i"
        [ ! -e "$M/$i" ]
        touch -d "@$i" "$W/jobs"
        is "$i" stat -c %Y "$M"
        chmod "$((700 + i % 8))" "$M"
        is "$((700 + i % 8))" stat -c %a "$W/jobs"
    done
}

@test "locks on a subdirectory mount exclude locks on other mounts" {
    mount_both
    touch "$M/file"
    exec 9<"$M/file"
    flock 9
    exits 1 '' flock -n "$W/jobs/file" true
    exec 9<&-
    timeout 20 flock "$W/jobs/file" true
}

@test ".kvfs/watch reports only changes in the subtree, with paths relative to the mount" {
    mount_both
    exec 8<"$M/.kvfs/watch/%2F" 7<"$M/.kvfs/watch/new"
    kv set jobs/a v
    mv "$W/jobs/a" "$W/other/a"
    mv "$W/other/a" "$W/jobs/b"
    kv set other/c v
    mv "$W/jobs/b" "$W/jobs/new/d"
    wait_until eval '[ "$(cut -d " " -f 2- <&8 | tee -a "$T/told" | wc -l)" = 0 ] && grep -q "b -> new/d" "$T/told"'
    fails grep -E 'other|secret|jobs' "$T/told"
    is $'create a\nremove a\ncreate b\nrename b -> new/d' grep -v attr "$T/told"
    wait_until is 'rename b -> new/d' cut -d ' ' -f 2- "$M/.kvfs/watch/new" <&7
    exec 8<&- 7<&-
}

@test "the mount survives a rename of its directory and a server restart" {
    mount_both
    echo v >"$M/file"
    mv "$W/jobs" "$W/other/jobs"
    is v cat "$M/file"
    stop_server
    start_server --listen "${ADDRESS#kv://}" --dir "$T/data"
    echo w >"$M/file"
    is w kv get other/jobs/file
}

@test "mounting a file fails, and mounting a missing directory fails with the command that creates it" {
    needs_mount
    mkdir "$M"
    exits 1 "no directory 'no such'; to create it, run: kv -s $ADDRESS mkdir -p 'no such'" kvfs "$ADDRESS/no%20such" "$M"
    bash -c "$(grep -o 'kv -s .*' "$T/last.out")"
    mount_kvfs "$ADDRESS/no%20such/" "$M"
    umount_kvfs "$M"
    exits 1 "'other/secret' is not a directory" kvfs "$ADDRESS/other/secret" "$M"
    [ -z "$(mounts_below "$T")" ]
}

@test "after its directory is removed, the mount rejects creates and can be unmounted" {
    mount_both
    rmdir "$W/jobs/new" "$W/jobs"
    fails touch "$M/file"
    fusermount3 -u "$M"
}

@test "a file handle from outside the subtree cannot be opened" {
    can_open_handles || skip "needs CAP_DAC_READ_SEARCH to open a file handle"
    mount_both
    /usr/bin/python3 - "$W/other/secret" "$W" "$M" <<'PYTHON'
import ctypes, os, sys
libc = ctypes.CDLL(None, use_errno=True)
handle = ctypes.create_string_buffer(8 + 128)
handle[0] = 128
mount = ctypes.c_int()
secret, whole, part = (os.fsencode(name) for name in sys.argv[1:])
assert libc.name_to_handle_at(-100, secret, handle, ctypes.byref(mount), 0) == 0, os.strerror(ctypes.get_errno())
for place, opens in (whole, True), (part, False):
    root = os.open(place, os.O_RDONLY)
    assert (libc.open_by_handle_at(root, handle, os.O_RDONLY) >= 0) == opens, place
PYTHON
}

@test "a subdirectory mounts while the server is down, and its requests wait, also after a restart of the daemon" {
    local writer
    stop_server
    mount_kvfs "$ADDRESS/jobs" "$M"
    upgrade_daemon "$M"
    exits 124 '' timeout 0.2 cat "$M/absent"
    echo v >"$M/file" 3>&- &
    writer=$!
    start_server --listen "${ADDRESS#kv://}" --dir "$T/data"
    wait "$writer"
    is v kv get jobs/file
    kv set jobs/2 w
    is $'2\nfile\nnew' ls "$M"
    kv mv jobs moved
    crash_daemon "$M"
    is w cat "$M/2"
}

@test "a directory that turns out to be missing fails requests until it is created" {
    stop_server
    mount_kvfs "$ADDRESS/later" "$M"
    start_server --listen "${ADDRESS#kv://}" --dir "$T/data"
    exits 1 'Stale file handle' cat "$M/other/secret"
    fails mkdir "$M/dir"
    kv set later/file v
    is file ls "$M"
}
