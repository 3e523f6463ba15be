#!/usr/bin/env bats
# The test runner prints a daemon's sanitizer report, and counts it as a failure.

load ../lib/common
load ../lib/expect

# run_crashing_test TEARDOWN: runs a file whose only test crashes a server without noticing.
run_crashing_test() {
    [[ ${SAN:-} == *address* ]] || skip "needs programs that are built with SAN=address"
    printf '%s\n' "load $KV_TOP/tests/lib/common" "teardown() { $1; }" '@test "crash" {' start_server \
        'kill -ABRT "$SERVER_PID"' 'wait_until process_ended "$SERVER_PID"' '}' >"$T/crash.bats"
    # Use a separate build directory, because tests/run empties the log directory.
    mkdir "$T/build"
    ln -s "$KV_BIN" "$T/build/bin"
    KV_BUILD=$(realpath --relative-to "$KV_TOP" "$T/build") exits 1 'ERROR: AddressSanitizer: ABRT' \
        "$KV_TOP/tests/run" "$T/crash.bats" 3>&-
}

@test "a report fails the test during which it was written" {
    run_crashing_test teardown_kvfs
    grep -q '^not ok 1 crash' "$T/last.out"
}

@test "a report fails the file if the test's teardown ignores it" {
    run_crashing_test 'teardown_kvfs; true'
    grep -q '^not ok 2 - this file .* sanitizer report' "$T/last.out"
}
