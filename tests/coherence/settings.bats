#!/usr/bin/env bats
# A short run of the coherence checker with kvfs confined as in tests/in-setting. tests/each-setting runs longer.

load ../lib/common

# The setting user changes the owner of every file in the checkout, so the tests use a small copy.
setup() {
    setup_kvfs
    is_long
    needs_mount
    needs_root "to create a mount namespace"
    [ -z "${KV_SETTING:-}" ] || skip "the settings do not nest"
    mkdir -p "$T"/copy/{tests,build/bin}
    cp -r "$KV_TOP"/tests/{in-setting,coherence,lib} "$T/copy/tests"
    cp "$KV_BIN"/{kv,kvcored,kvfs} "$T/copy/build/bin"
}

in_setting() { env -u KV_BIN "$T/copy/tests/in-setting" "$@" 3>&-; }

# check_in SETTING: checks that kvfs cannot inspect its callers there, and then runs the checker.
check_in() {
    local reason
    reason=$(in_setting "$1" sh <"$KV_TOP/scripts/fuse-check" 2>&1) || skip "no setting $1: ${reason%%$'\n'*}"
    in_setting "$1" sh -c '$KV_MOUNT_PREFIX test ! -e /proc/$$/fd/1'
    in_setting "$1" /usr/bin/python3 -B tests/coherence/run.py --seconds 2 --lease 5 \
        --records flock journal fcntl disjoint --variants fresh quiet
}

@test "the history is consistent on the mounts of an ordinary user without ptrace access" {
    check_in user,no-ptrace,tmpfs
}

@test "the history is consistent when kvfs has only CAP_SYS_ADMIN" { check_in only-admin; }

@test "the history is consistent when kvfs runs in another PID namespace" { check_in sidecar; }
