#!/usr/bin/env bats
# A store in a container, or in a systemd unit with MemoryMax=. Writes that do not fit are rejected, and the OOM killer
# never runs.

load ../../lib/common
load ../../lib/expect
load ../../lib/cgroup

teardown() {
    local status=0
    teardown_kvfs || status=1
    [ -z "${GROUP:-}" ] || wait_until rmdir "$GROUP" || status=1
    return $status
}

memory() { kv info memory | sed -n "s/^$1://p"; }

# limit_is_at_least MIB: checks the store's memory limit.
limit_is_at_least() { [ "$(memory max_bytes)" -ge $(($1 << 20)) ]; }

@test "in a container of 150 MiB, writes fail with ENOSPC and the mount survives" {
    local i message
    [[ ! ${SAN:-} =~ address|thread ]] || skip "a sanitizer has an allocator of its own"
    needs_mount
    [ "$(stat -f -c %T "$T")" != tmpfs ] || skip "a data directory on tmpfs counts against the memory limit"
    make_group 150
    mkdir "$T/mnt"
    (inside "$KV_BIN/kvfs" "$T/data" "$T/mnt" >"$T/kvfs.log" 2>&1 </dev/null 3>&-)
    export KV_STORE=$T/data
    [ "$(df -BM --output=size "$T/mnt" | tail -n 1 | tr -d ' M')" -lt 110 ]
    [ "$(memory limit_source)" = "$LIMIT" ]
    for i in 1 2 3 4 5 6 7; do
        message=$(head -c 25M /dev/urandom 2>&1 >"$T/mnt/$i") || break
    done
    [[ $message == *'No space left'* ]]
    # Replace the files with files of other sizes, during a snapshot.
    rm "$T/mnt"/*
    kv snapshot
    /usr/bin/python3 - "$T/mnt" <<'EOF'
import errno, sys
for i in range(6000):
    try:
        with open(f"{sys.argv[1]}/{i % 3000}", "wb") as file:
            file.write(b"x" * (i * 7919 % 50000))
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
EOF
    ls "$T/mnt" >"$T/names"
    # The store follows when the cgroup's limit is raised.
    [ "$(memory max_bytes)" -lt $((150 << 20)) ]
    echo 300M >"$LIMIT"
    wait_until limit_is_at_least 150
}

@test "a maxmemory above the container's limit causes a warning" {
    make_group 64
    inside "$KV_BIN/kvcored" --unix "$T/s.sock" --maxmemory 1gb >"$T/server.out" 2>"$T/server.log" </dev/null 3>&- &
    SERVER_PID=$!
    wait_until server_is_ready
    grep -q "maxmemory is 1024 MiB, but only 64 MiB are available.*$LIMIT" "$T/server.log"
    export KV_STORE=kv+unix://$T/s.sock
    [ "$(memory max_source)" = maxmemory ]
    kv config set maxmemory 5mb
    fails grep 'after a host has failed' "$T/server.log"
    kv config set maxmemory 50mb
    wait_until grep -q 'with maxmemory 50 MiB, .* after a host has failed, but only 64 MiB' "$T/server.log"
}

@test "a container that is too small for the default maxmemory causes a warning" {
    make_group 64
    inside "$KV_BIN/kvcored" --unix "$T/s.sock" >"$T/server.out" 2>"$T/server.log" </dev/null 3>&- &
    SERVER_PID=$!
    wait_until server_is_ready
    grep -q 'after a host has failed, but only 64 MiB' "$T/server.log"
}

@test "the kernel's name cache in a container does not shrink the store" {
    local usage
    [[ ! ${SAN:-} =~ address|thread ]] || skip "a sanitizer has an allocator of its own"
    make_group 128
    # Each failed lookup leaves a negative dentry, which is charged to the cgroup.
    (inside /usr/bin/python3 -c 'import os
for i in range(70000): os.access(f"/usr/bin/{os.getpid()}-{i:0220}", os.F_OK)')
    usage=$(cat "$GROUP"/memory.{current,usage_in_bytes} 2>/dev/null || true)
    ((usage > 24 << 20)) || skip "this kernel or file system keeps no negative dentries for a cgroup"

    inside "$KV_BIN/kvcored" --unix "$T/s.sock" >"$T/server.out" 2>"$T/server.log" </dev/null 3>&- &
    SERVER_PID=$!
    wait_until server_is_ready
    export KV_STORE=kv+unix://$T/s.sock
    limit_is_at_least 60 # of the 69 MiB that an empty container gives; the dentries would take more than 16
}
