#!/usr/bin/env bats
# Tests `make run` with and without a mount, and the reasons that scripts/fuse-check gives.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts
load demo

needs_redis_cli() { command -v redis-cli >/dev/null || skip "there is no redis-cli: run scripts/install"; }

# Writes the README's first examples to the file `examples`.
extract_examples() {
    sed -n '/^A file is a key/,/^Where mounting/s/^    //p' "$KV_TOP/README.md" >examples
    mkdir build
    ln -s "$KV_BIN" build/bin
}

@test "the README's first examples and the suggested commands work after make run" {
    needs_mount
    needs_redis_cli
    exits 0 '^Mounted at' scripts/run 3>&-
    exits 0 goodbye bash -ec "$(suggested_commands)"
    extract_examples
    is $'hello\nOK\n42OK\nann43' bash -e examples
    exits 0 'already mounted' scripts/run 3>&-
    exits 0 Unmounted scripts/stop
}

@test "make stop ends the store although another mount namespace has a copy of the mount" {
    needs_mount
    unshare --mount true || skip "cannot create a mount namespace"
    exits 0 '^Mounted at' scripts/run 3>&-
    unshare --mount sh -c 'touch copied && exec sleep infinity' 3>&- &
    wait_until test -e copied
    exits 0 Unmounted scripts/stop
    kill $!
    wait $! || true
}

@test "without a mount, make run says why and serves kv, Redis clients and the status page" {
    needs_redis_cli
    deny_mounts
    exits 0 'cannot mount a file system: no device' scripts/run 3>&-
    [ ! -e mnt ]
    page=$(sed -n 's/^Status page: //p' last.out)
    exits 0 goodbye bash -ec "$(suggested_commands)"
    extract_examples
    is $'OK\nOK\n43' bash -ec "$(grep -vE 'mnt/|greeting' examples)"
    exits 0 "Status page: $page" scripts/run 3>&-
    exits 0 '<title>kvfs status' curl -sSf "$page"
    exits 0 'Stopped the store' scripts/stop
    wait_until no_daemon_runs
    exits 0 'Nothing is mounted' scripts/stop
}

@test "make run starts the store if the mount itself fails, also in a deep directory and after a crash" {
    deep=$T/$(printf 'deep %.0s' {1..25})
    mkdir -p "$deep/bin"
    mv scripts "$deep"
    cd "$deep"
    ln -sf /bin/true scripts/fuse-check
    ln -s /bin/false bin/kvfs
    ln -s "$KV_BIN/kvcored" bin
    exits 0 'Cannot mount at' env KV_BIN=bin scripts/run 3>&-
    [ ! -e mnt ]
    kv -s data set key kept
    kill -9 "$(<data/server.pid)"
    flock --wait 30 data/LOCK true
    exits 0 'running without a mount' env KV_BIN=bin scripts/run 3>&-
    is kept kv -s data get key
    exits 0 'Stopped the store' scripts/stop
}

@test "make run mounts the same data once mounting is possible" {
    needs_mount
    deny_mounts
    exits 0 'running without a mount' scripts/run 3>&-
    kv -s data set a/b old
    cp "$KV_TOP/scripts/fuse-check" scripts
    exits 0 '^Mounted at' scripts/run 3>&-
    is old cat mnt/a/b
    echo new | tee mnt/a/b mnt/a/c mnt/d
    exits 0 Unmounted scripts/stop
    wait_until no_daemon_runs
}

# user_check_exits STATUS PATTERN MODE [SETPRIV-OPTION...]: runs fuse-check as an ordinary user, with a plain file of
# that mode as /dev/fuse.
user_check_exits() {
    exits "$1" "$2" unshare --mount sh -ec '
        mount -t tmpfs tmpfs /dev
        mknod -m 666 /dev/null c 1 3
        [ "$0" = none ] || install -m "$0" /dev/null /dev/fuse
        install -m "${HELPER_MODE:-4755}" /dev/null /dev/fusermount3
        PATH=/dev:$PATH exec setpriv --reuid nobody "$@" sh <scripts/fuse-check' "${@:3}"
}

@test "fuse-check names the reason why a user cannot mount" {
    needs_root "to replace /dev"
    unshare --mount mknod null c 1 3 || skip "needs a mount namespace and device nodes"
    grep -q '^NoNewPrivs:.0' /proc/self/status || skip "no_new_privs is already set"
    user_check_exits 0 '' 666
    user_check_exits 1 'does not exist.*--device /dev/fuse' none
    user_check_exits 1 'Permission denied.*0666' 600
    user_check_exits 1 'not allowed to mount.*SYS_ADMIN' 666 --bounding-set -sys_admin
    user_check_exits 1 no_new_privs 666 --no-new-privs
    HELPER_MODE=755 user_check_exits 1 'not setuid' 666
}
