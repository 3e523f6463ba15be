#!/usr/bin/env bats
# Tests of tests/run, in a copy that has its own test files and logs.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    cd "$T"
    mkdir tests
    cp "$KV_TOP"/tests/{run,run-one} tests
    ln -s "$KV_TOP/tests/lib" tests
    ln -s "$KV_TOP/scripts" .
    printf 'check:\n\t@tests/run $(TESTS)\n' >Makefile
    # The inner bats must not inherit the state of the outer one.
    CLEAN=(env -i "PATH=${PATH//"$BATS_LIBEXEC:"/}" "TMPDIR=$T")
}

# bats would take a sample's "@test" for one of this file, even in a here-document. tests/run-one does so with is_long.
write_sample() { sed 's/^TEST/@test/; s/^LONG$/    is_long/' >tests/sample.bats; }

@test "a failure ends with a command that repeats only that test" {
    write_sample <<'SAMPLE'
TEST "it's \"a\" (b|c) [d]* \$e \\ ^.+?" { [ "$KV_TEST_SEED$LONG" != 7yes ]; }
TEST "it's \"a\" (b|c) [d]* \$e \\ ^.+? too" { true; }
SAMPLE
    exits 1 "^  tests/sample.bats: it's" "${CLEAN[@]}" KV_TEST_SEED=7 LONG=yes tests/run tests/sample.bats
    is '1 passed, 1 failed' tail -n 1 last.out
    exits 2 '^0 passed, 1 failed$' "${CLEAN[@]}" sh -c "$(grep ' make check ' last.out)"
    grep "^not ok 1 it's" last.out
    grep -E '^# wall time: [0-9.]+ s$' build/test-logs/tests_sample.bats.tap
}

@test "a failure in a test, a helper or a teardown is counted and located" {
    write_sample <<'SAMPLE'
load lib/common
teardown() { [ "$BATS_TEST_DESCRIPTION" != three ]; }
helper() {
    false
    true
}
TEST "one" {
    [ a = b ]
    true
}
TEST "two" { helper; }
TEST "three" { true; }
TEST "four" {
    true
    (false)
}
TEST "five" {
    true
    [[ a == b ]]
}
TEST "six" {
    false || return 1
    true
}
leave() { exit 1; }
TEST "seven" {
    true
    leave
}
TEST "eight" {
    true
    exit 1
}
SAMPLE
    exits 1 '^0 passed, 8 failed$' "${CLEAN[@]}" tests/run tests/sample.bats
    grep 'helper.*sample.bats, line 4,' last.out
    is '8 4 11 2 15 19 22 28 32' sh -c "sed -n 's/.*sample.bats, line \([0-9]*\).*/\1/p' last.out | xargs"
}

@test "without LONG, a long test is reported as skipped and does not start" {
    write_sample <<'SAMPLE'
setup() { echo "$BATS_TEST_DESCRIPTION" >>started; }
TEST "it's \"a\" (b|c) [d]* \$e \\ ^.+?" { true; }
TEST "it's" {
    local unused
LONG
}
is_long() { :; }
TEST "last" { true; }
SAMPLE
    exits 0 '^2 passed, 0 failed$' "${CLEAN[@]}" tests/run tests/sample.bats
    grep -E '^ +1 +takes seconds' last.out
    is 2 grep -c '' started
    exits 0 '^3 passed, 0 failed$' "${CLEAN[@]}" LONG=yes tests/run tests/sample.bats
}

@test "without LONG, a file whose setup is long does not start" {
    write_sample <<<$'touch started\nsetup() {\n    is_long\n}\nTEST "one" { true; }\nTEST "two" { true; }'
    exits 1 '^0 passed, 0 failed$' "${CLEAN[@]}" tests/run tests/sample.bats
    grep -E '^ +2 +takes seconds' last.out
    [ ! -e started ]
}

@test "a file fails if the selection of its short tests misses one" {
    write_sample <<<$'TEST "long" {\n    is_long\n}\nTEST "short" { true; }\nTEST \'single quotes\' { true; }'
    exits 1 'ended after 2 of 3 tests' "${CLEAN[@]}" tests/run tests/sample.bats
}

@test "without LONG, the files and programs in tests/long-files are omitted" {
    write_sample <<<'TEST "one" { true; }'
    cp tests/sample.bats tests/slow.bats
    touch tests/test_slow.c
    printf '%s\n' 'slow.bats kernel' test_slow.c >tests/long-files
    exits 0 '^1 passed, 0 failed$' "${CLEAN[@]}" tests/run
    grep '^2 slow files were not run' last.out
    exits 1 '^2 passed, 1 failed$' "${CLEAN[@]}" LONG=yes tests/run
    grep '^  build/tests/test_slow: ' last.out
}

@test "a file that is marked as first runs before the others, and counts in the total" {
    write_sample <<<'TEST "one" { echo first >>order && false; }'
    mv tests/sample.bats tests/store.bats
    write_sample <<<'TEST "one" { echo other >>order; }'
    echo 'store.bats first' >tests/long-files
    exits 0 '^1 passed, 0 failed$' "${CLEAN[@]}" tests/run
    rm order
    exits 1 '^  tests/store.bats: one' "${CLEAN[@]}" LONG=yes KV_TEST_JOBS=1 tests/run
    is '1 passed, 1 failed' tail -n 1 last.out
    is $'first\nother' cat order
}

@test "a failure outside the tests repeats the whole file" {
    write_sample <<<$'setup_file() { false; }\nTEST "one" { true; }'
    exits 1 '^ +make check SAN=address OPTIONS=ro,soft TESTS=tests/sample.bats$' \
        "${CLEAN[@]}" SAN=address KV_MOUNT_OPTIONS=ro,soft tests/run tests/sample.bats
    fails grep ONLY last.out
}

@test "the failures and all skip reasons of a C program are listed" {
    cat >program <<'SAMPLE'
#!/bin/sh
echo 1..15
for i in $(seq 12); do printf 'skipped: reason %s\nnot ok %s # SKIP name\n' $i $i; done
echo 'not ok 13 - first'
echo 'not ok 14 - second Could not run test: Test setup failed'
SAMPLE
    chmod +x program
    exits 1 '^0 passed, 3 failed$' "${CLEAN[@]}" tests/run program
    is 12 grep -cE '^ +1 +reason' last.out
    is "$(printf '      %smake check TESTS=program\n' 'ONLY=first ' 'ONLY=second ' '')" grep 'make check' last.out
}

@test "ONLY selects one test of a C program, and an unknown name fails" {
    ln -s "$KV_BIN/../tests/unit/net/test_busy_poll" program
    exits 0 '^1 passed, 0 failed$' "${CLEAN[@]}" SAN="${SAN:-}" ONLY=backoff_lasts_at_most_a_second tests/run program
    exits 1 'ran no test named "backoff"' "${CLEAN[@]}" SAN="${SAN:-}" ONLY=backoff tests/run program
    exits 2 "needs the test's file" "${CLEAN[@]}" ONLY=backoff tests/run
}

@test "a test ignores the caller's settings, and a download restores those for the network" {
    write_sample <<'SAMPLE'
TEST "environment" {
    [ "$(umask) $LANG $PYTHONHASHSEED $no_proxy" = '0022 C.UTF-8 0 *' ]
    [ -z "$LC_ALL$KV_PASSWORD$GIT_DIR$PYTHONOPTIMIZE$(git config --global user.name)" ]
    [ "$OPENSSL_CONF" -ef tests/lib/openssl.cnf ]

    . tests/lib/caller_network.bash
    [ "$no_proxy $OPENSSL_CONF" = 'mirror caller.cnf' ]
}
SAMPLE
    git config --file .gitconfig user.name Caller
    umask 077
    exits 0 '^1 passed' "${CLEAN[@]}" HOME="$T" LC_ALL=C KV_PASSWORD=x GIT_DIR=x PYTHONOPTIMIZE=1 \
        no_proxy=mirror OPENSSL_CONF=caller.cnf tests/run tests/sample.bats
}

@test "a fuzzer runs on each file of its corpus, and fails without a corpus" {
    mkdir -p tests/fuzz/corpus/sample
    cp "$KV_TOP/tests/fuzz/replay" tests/fuzz
    ln -s /bin/sh tests/fuzz_sample
    exits 1 'ran no test' "${CLEAN[@]}" tests/run tests/fuzz_sample
    echo true >tests/fuzz/corpus/sample/good
    echo false >tests/fuzz/corpus/sample/bad
    exits 1 'ONLY=bad make check CC=clang TESTS' "${CLEAN[@]}" CC=clang tests/run tests/fuzz_sample
    is '1 passed, 1 failed' tail -n 1 last.out
}
