# Memory limits for a test's processes: `load ../lib/cgroup`. The file's teardown must remove each GROUP.

# make_group MIB [NAME]: creates a cgroup with this memory limit. Sets GROUP and LIMIT.
make_group() {
    local own limit
    own=$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)
    if [ -d /sys/fs/cgroup/memory ]; then
        GROUP=/sys/fs/cgroup/memory$own/kvfs-test-$$${2:-} limit=memory.limit_in_bytes
    else
        GROUP=/sys/fs/cgroup/kvfs-test-$$${2:-} limit=memory.max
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
