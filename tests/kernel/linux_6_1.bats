#!/usr/bin/env bats
# Runs the tests that depend most on the kernel in a guest with Debian's Linux 6.1. make check-kernel runs the others.

load ../lib/common

@test "mounts on Linux 6.1 stay coherent, and reply while programs call exec or exit" {
    is_long
    local status=0
    [ -z "${KV_IN_GUEST:-}" ] || skip "this is the guest already"
    KERNELS=6.1 "$KV_TOP/tests/kernel/run" tests/mount/shared/exec.bats tests/kernel/coherence >"$T/out" 2>&1 3>&- ||
        status=$?
    [ "$status" -ne 77 ] || skip "$(cat "$T/out")"
    cat "$T/out"
    [ "$status" -eq 0 ]
    [ "$(tail -n 1 "$T/out")" = "$(($(grep -c ^@test "$KV_TOP/tests/mount/shared/exec.bats") + 1)) passed, 0 failed" ]
    sed 's/^/# /' "$T/out" >&3
    grep '^#' "$KV_TOP/build/kernel/6.1/logs/tests_kernel_coherence.tap" >&3
}
