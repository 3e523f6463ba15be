#!/usr/bin/env bats
# A successor's environment must not lead into its own mount; see fsd/keeper/keeper_environment.h.
# tests/unit/fsd/test_keeper_environment.c has the cases of the filter.

load ../../lib/common
load ../../lib/expect
load ../../lib/restart

setup() {
    setup_kvfs
    needs_mount
    skip_in sidecar "the tests start kvfs themselves"
    M=$T/mnt
    start_server
    kv set file value
}

# mount_with NAME=VALUE...: mounts the default store at $M.
mount_with() {
    mkdir -p "$M"
    env "$@" kvfs -o nonempty "$M" >>"$T/kvfs.log" 2>&1 </dev/null 3>&-
}

# daemon_has NAME=VALUE...
daemon_has() {
    local variable
    tr '\0' '\n' <"/proc/$(daemon_of "$M")/environ" >"$T/environment"
    for variable; do is "$variable" grep "^${variable%%=*}=" "$T/environment"; done
}

# restarts_with NAME=VALUE...: asserts that the mount works after a crash and after an upgrade, with these variables.
restarts_with() {
    local restart
    for restart in kill_daemon upgrade_daemon; do
        $restart "$M"
        timeout -s KILL 20 stat --file-system "$M" >/dev/null
        is value cat "$M/file"
        daemon_has "$@"
    done
}

@test "a successor loses the paths into its mount, also through a symlink that is newer than the mount" {
    local names=(HOME TMPDIR TZ TZDIR NLSPATH GCONV_PATH OPENSSL_CONF SSL_CERT_FILE GNUTLS_SYSTEM_PRIORITY_FILE)
    M="$T/a b:c"
    mkdir "$M"
    # The successor works in the root directory, so "." does not lead into the mount.
    (cd "$M" && mount_with "${names[@]/%/=$M/path}" "LD_LIBRARY_PATH=.:$T/link/lib:" "KV_ADDRESS_CACHE=$M/addresses")
    ln -s 'a b:c/software' "$T/link"
    restarts_with "${names[@]/%/=}" LD_LIBRARY_PATH=.: "KV_ADDRESS_CACHE=$M/addresses"
}

@test "a library outside the mount is still loaded" {
    [ -z "${SAN:-}" ] || skip "a sanitizer's runtime must be the first library"
    mkdir "$T/lib"
    gcc -shared -x c -o "$T/lib/libextra.so" - <<<'int extra;'
    mount_with "LD_LIBRARY_PATH=$M:$T/lib" "LD_PRELOAD=$M/a.so libextra.so $M/b.so" "LD_AUDIT=$M/audit.so" \
        GLIBC_TUNABLES=glibc.rtld.optional_static_tls=65536 # with LD_AUDIT, jemalloc needs that
    cp "$T/lib/libextra.so" "$M"
    restarts_with LD_PRELOAD=libextra.so LD_AUDIT=
    grep -F "$T/lib/libextra.so" "/proc/$(daemon_of "$M")/maps"
}

@test "a bind mount of a directory in the mount counts" {
    needs_root "to make a bind mount"
    mount_with "LD_LIBRARY_PATH=$T/bound/lib"
    mkdir "$M/software" "$T/bound"
    mount --bind "$M/software" "$T/bound"
    restarts_with LD_LIBRARY_PATH=
}

@test "a path into another mount that does not reply delays no restart" {
    mount_kvfs "$KV_STORE" "$T/other"
    mount_with "SOFTWARE=$T/other/bin"
    kill -STOP "$(daemon_of "$T/other")"
    restarts_with "SOFTWARE=$T/other/bin"
    kill -CONT "$(daemon_of "$T/other")"
}

@test "a path into an overlay of the mount delays no restart" {
    local status=0
    needs_root "to mount an overlay"
    mount_with "SOFTWARE=$T/merged/bin"
    mkdir "$T"/{merged,lower}
    mount -t overlay overlay -o "lowerdir=$M:$T/lower" "$T/merged" || skip "cannot mount an overlay here"
    kill_daemon "$M"
    timeout -s KILL 20 stat --file-system "$M" || status=$?
    umount -cl "$T/merged"
    [ $status -eq 0 ]
}

@test "the default store is upgraded although the mount hides HOME" {
    unset KV_STORE
    mount_with "HOME=$M"
    echo value >"$M/file"
    upgrade_daemon "$M"
    is value cat "$M/file"
    daemon_has HOME=
}
