#!/usr/bin/env bats
# Tests the file that scripts/bench writes with --json. No test runs a benchmark.

load ../lib/common
load ../lib/expect

# In a new user namespace the caller is not root, so the benchmark skips the part `mount`.
BENCH=(unshare --user "$KV_TOP/scripts/bench" mount)

setup() {
    is_long
    setup_kvfs
    unshare --user test -x "$KV_TOP/scripts/bench" 2>/dev/null || skip "needs a user namespace that can read the checkout"
    cd "$T"
}

@test "a file that cannot be written is an error" {
    exits 2 'cannot write .*: Is a directory' "${BENCH[@]}" --json "$T"
    exits 1 'cannot write /dev/full: No space left' "${BENCH[@]}" --json /dev/full
    grep -x '0 of 0 reached' last.out
}

@test "a FIFO that cannot be written is an error at the start" {
    mkfifo -m 400 results
    exits 2 'cannot write results: Permission denied' "${BENCH[@]}" --json results
}

@test "a run that skips every part leaves no earlier results" {
    echo earlier >run.json
    exits 0 'Skipping the parts that need root: mount' "${BENCH[@]}" --json run.json
    is '[]' cat run.json
}

@test "the reader of a FIFO gets the results once" {
    mkfifo results
    timeout 20 cat results >received 3>&- &
    exits 0 '' "${BENCH[@]}" --json results
    wait $!
    is '[]' cat received
}

@test "a pipe gets the results once, after a part whose server does not start" {
    mkdir bin
    ln -s /bin/false bin/kvcored
    KV_BIN=$T/bin exits 1 'The part store failed: .* status 1 before it was ready' \
        bash -o pipefail -c '"$@" 4>&1 >&2 | cat >received' bash "$KV_TOP/scripts/bench" store --json /dev/fd/4
    is '[]' cat received
}
