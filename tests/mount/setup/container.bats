#!/usr/bin/env bats
# A store in a container, or in a systemd unit with MemoryMax=. Writes that do not fit are rejected, and the OOM killer
# never runs.

load ../../lib/common
load ../../lib/expect

teardown() {
    local status=0
    teardown_kvfs || status=1
    [ -z "${GROUP:-}" ] || wait_until rmdir "$GROUP" || status=1
    return $status
}

# make_group MIB: creates a cgroup with this memory limit. Sets GROUP and LIMIT.
make_group() {
    local own limit
    own=$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)
    if [ -d /sys/fs/cgroup/memory ]; then
        GROUP=/sys/fs/cgroup/memory$own/kvfs-test-$$ limit=memory.limit_in_bytes
    else
        GROUP=/sys/fs/cgroup/kvfs-test-$$ limit=memory.max
        echo +memory >/sys/fs/cgroup/cgroup.subtree_control 2>/dev/null || true
    fi
    if ! mkdir "$GROUP" 2>/dev/null || ! echo "$1M" >"$GROUP/$limit" 2>/dev/null; then
        rmdir "$GROUP" 2>/dev/null || true
        GROUP=
        skip "no control group with a memory limit can be made here"
    fi
    LIMIT=$GROUP/$limit
}

# inside COMMAND...: moves the calling shell into the cgroup and replaces it with the command.
inside() { echo "$BASHPID" >"$GROUP/cgroup.procs" && exec "$@"; }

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
}
