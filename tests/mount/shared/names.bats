#!/usr/bin/env bats
# Lookups, links and moved directories on a mount.

load ../../lib/common
load ../../lib/expect

@test "lookups in one directory do not wait for each other" {
    local M=$T/mnt slow
    start_server --lease 60s --cache-lease 60s
    mount_kvfs "$KV_STORE" "$M"
    mkdir "$M/dir"
    for _ in 1 2 3 4; do [ ! -e "$M/dir/repeated" ]; done # the mount serves only four lookups of an absent name itself
    kill -STOP "$SERVER_PID"
    stat "$M/dir/repeated" 2>/dev/null 3>&- &
    slow=$!
    wait_until waits_for_mount "$slow"
    { [ -e "$M/dir/other" ] || : >"$T/done"; } 3>&- &
    run wait_until test -e "$T/done"
    kill -CONT "$SERVER_PID"
    fails wait "$slow"
    [ "$status" -eq 0 ]
}

# tests/sim/mount/mount_costs.c checks that the chain takes one request.
@test "a reader gets a chain of only entries under leases" {
    local M=$T/mnt
    start_server
    kv mset top/first 1 top/a/x/y/file old top/b/x/y/file old top/c/x/y/file old
    mount_kvfs "$KV_STORE" "$M"
    read -r -N1 <"$M/top/first"
    read -r -N3 <"$M/top/a/x/y/file"
    [ "$REPLY" = old ]
    [ -d "$M/top/b" ]
    [ -d "$M/top/c" ]
    kv set top/b/x/y/file new
    kv mv top/c/x/y top/c/x/z
    is new cat "$M/top/b/x/y/file"
    [ ! -e "$M/top/c/x/y" ]
}

# link_after_calls DIRECTORY: prints whether another user can link a set-id file after each of several calls.
link_after_calls() {
    mkdir -m 777 "$1"
    /usr/bin/python3 - "$1" <<'PYTHON'
import os, sys
os.chdir(sys.argv[1])
calls = {"write": lambda file: os.write(file, b"x"), "fallocate": lambda file: os.posix_fallocate(file, 0, 9),
         "chown": lambda file: os.fchown(file, -1, -1)}
for name in calls:
    os.mknod(name)
    os.chmod(name, 0o6777)
os.setuid(65534)
for name, call in calls.items():
    try:
        call(os.open(name, os.O_WRONLY))
    except PermissionError:
        pass
    try:
        os.link(name, name + ".link")
    except PermissionError:
        pass
    print(name, os.stat(name).st_nlink, oct(os.stat(name).st_mode))
PYTHON
}

@test "another user can link a set-id file exactly if a call has cleared the bits" {
    is_long
    needs_root "to switch users"
    start_server
    mount_kvfs "$KV_STORE" "$T/remote"
    mount_kvfs "$T/data" "$T/embedded"
    local expected
    expected=$(link_after_calls "$T/local")
    [ "$(link_after_calls "$T/remote/dir")" = "$expected" ]
    [ "$(link_after_calls "$T/embedded/dir")" = "$expected" ]
}

@test "a user who may not write a file cannot hide its set-id bits" {
    needs_root "to switch users"
    mount_kvfs "$T/data" "$T/mnt"
    touch "$T/mnt/file"
    chmod 4775 "$T/mnt/file"
    exec 5<"$T/mnt/file"
    /usr/bin/python3 - "$T/mnt/file" <<'PYTHON'
import os, sys
file = os.open(sys.argv[1], os.O_RDONLY)
os.setgroups([])
os.setgid(65534)
os.setuid(65534)
try:
    os.fchown(file, -1, -1)
except PermissionError:
    pass
PYTHON
    is 4775 stat -L --cached=always -c %a /proc/self/fd/5
    exec 5<&-
}


# expect_cwd_to_follow PREFIX: moves the working directory with kv. $T/mnt shows the keys with this prefix.
expect_cwd_to_follow() (
    kv mkdir -p "$1new/job/sub" "$1run/host" "$1done"
    cd "$T/mnt/new/job/sub"
    cwd_is() { [ "$(readlink /proc/self/cwd)" = "$T/mnt/$1/sub" ]; }
    kv mv "$1new/job" "$1run/host/job"
    wait_until cwd_is run/host/job
    kv mv "$1run/host" "$1run/other"
    wait_until cwd_is run/other/job
    mv "$T/mnt/run/other/job" "$T/mnt/done/job"
    cwd_is done/job
)

@test "a working directory follows a move by another client" {
    start_server
    mount_kvfs "$KV_STORE" "$T/mnt"
    expect_cwd_to_follow ""
}

@test "a working directory follows a move in a mounted subdirectory" {
    start_server --listen 127.0.0.1:0
    kv mkdir top
    mount_kvfs "$(tcp_address)/top" "$T/mnt"
    expect_cwd_to_follow top/
}

@test "a working directory follows a move in an embedded store" {
    mount_kvfs "$T/data" "$T/mnt"
    KV_STORE=kv+unix://$T/data/kvfs.sock expect_cwd_to_follow ""
}

@test "a directory is not followed if it has not moved, or an embedded store's kernel does not use it" {
    expect_no_dirkey() { is 0 awk -F: '/^dirkey:/ { sum += $2 } END { print sum + 0 }' <(kv info calls); }
    start_server
    mount_kvfs "$KV_STORE" "$T/remote"
    mkdir -p "$T/remote/old/sub"
    kv expire old 1h
    expect_no_dirkey
    mount_kvfs "$T/data" "$T/embedded"
    KV_STORE=kv+unix://$T/data/kvfs.sock
    mkdir -p "$T/embedded/old/sub"
    kv expire old 1h
    kv mv old new
    expect_no_dirkey
}

@test "contended names leave working directories and nested mounts alone" {
    is_long
    needs_root "to mount a tmpfs"
    start_server
    kv mkdir -p project/volume spool1 spool3
    mount_kvfs "$KV_STORE" "$T/mnt"
    mount_kvfs "$KV_STORE" "$T/other"
    mount_unseen_tmpfs "$T/mnt/project/volume"
    for writers in 1 3; do
        env -C "$T/mnt/project" /usr/bin/python3 "$BATS_TEST_DIRNAME/contend_names.py" "$writers" \
            "$T"/{mnt,other}/"spool$writers"
        has_unseen_tmpfs
    done
}

@test "a call that loses the race for a name finds that name afterwards" {
    local option rounds=10
    [ -z "${LONG:-}" ] || rounds=60
    start_server --lease 60s --cache-lease 60s
    for option in lazydirtimes rw; do
        kv mkdir "$option"
        mount_kvfs "$KV_STORE" "$T/a$option" -o "$option"
        mount_kvfs "$KV_STORE" "$T/b$option" -o "$option"
        /usr/bin/python3 "$BATS_TEST_DIRNAME/lost_race.py" "$rounds" "$T"/{a,b}"$option/$option"
    done
}
