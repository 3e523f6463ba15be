# Mounts a Redis for a test: `load mount`, after ../lib/redis_servers.

# mount_redis [OPTIONS]: mounts the server `a` at $M, and changes to that directory.
mount_redis() {
    M=$T/mnt
    [ -n "${REDIS_URL:-}" ] || start_redis a
    mount_kvfs "$REDIS_URL" "$M" -o "${1:-rw}"
    cd "$M" || return
}

# mount_with_log [OPTIONS [WRAPPER...]]: mounts in the foreground, so that the log is in $T/mount.log. Sets MOUNT_PID.
mount_with_log() {
    mount_redis rw
    cd / && umount_kvfs "$M"
    TMPDIR=$T "${@:2}" "$KV_BIN/kvfs" -f "$REDIS_URL" "$M" -o "${1:-rw}" >"$T/mount.log" 2>&1 3>&- &
    # shellcheck disable=SC2034
    MOUNT_PID=$!
    wait_until is_mounted "$M"
    ls "$M"
}

# Runs the commands on standard input.
seed() { redis_at a >"$T/seed.out"; }

# Runs the Python program on standard input. redis(...) returns the output of redis-cli, and error_of(...) the name of
# the errno with which a function fails.
python_here() {
    timeout 60 /usr/bin/python3 -S -c "import errno, os, subprocess, sys
def redis(*args):
    return subprocess.check_output(['redis_at', 'a', *args]).decode().removesuffix('\n')
def error_of(function, *args):
    try:
        function(*args)
    except OSError as error:
        return errno.errorcode[error.errno]
exec(sys.stdin.read())"
}

# Like mount_with_log, but kvfs runs in its own PID namespace, as in a sidecar container, and sees no caller.
mount_as_sidecar() {
    unshare --pid --fork true 2>/dev/null || skip "cannot create a PID namespace here"
    mount_with_log "${1:-rw}" unshare --pid --fork
    cd "$M" || return
}
