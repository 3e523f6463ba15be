#!/usr/bin/env bats
# Tests that assertions can fail: `fails`, and the lint that rejects ineffective ones.

load ../lib/common
load ../lib/expect

return_status() { return "$1"; }

fails_rejects() {
    run fails "$@"
    [ "$status" -eq 1 ]
}

@test "fails accepts only a command or function that ran and reported a failure" {
    local code
    fails return_status 1
    fails grep word /dev/null
    for code in 0 124 126 127 134 139; do fails_rejects return_status $code; done
    fails_rejects "$T/absent"
    fails_rejects grep word "$T/absent"
    fails_rejects sh -c 'ulimit -c 0; kill -SEGV $$'
}

@test "the lint reports exactly the assertions whose status is ignored" {
    sed 's/^TEST/@test/' >"$T/sample.bats" <<'SAMPLE'
predicate() { ! grep a b; }
branches() {
    if ! a && [ b ]; then ! c; else [ d ] && [ e ]; fi
}
cases() {
    case $1 in
    a | b) ! c ;;
    *) ! d; e ;; # reported
    esac
}
helper() {
    ! grep Traceback out # reported
    ! a || return 1
    [ a ] && return
    for i in 1 2; do ! a; done # reported
}
TEST "it's a test" {
    ! a | grep b # reported
    a || ! b # reported
    [ a ] && [ b ] # reported
    [[ a && b ]] && # reported
        c | grep d
    if a; then ! b; fi # reported
    { a; ! b; } >out # reported
    [ a ] && [ b ] || false
    while ! a; do b; done
    echo "$(a "; ! b")" '
    ! c' ${#d} $((1 << 2))
    cat <<END
! it's text
END
    (! a)
    [ a ] && [ b ]
}
SAMPLE
    exits 1 'use "fails command"' "$KV_TOP/scripts/lint-assertions" "$T/sample.bats"
    is "$(grep -n reported "$T/sample.bats" | cut -d: -f1)" cut -d: -f2 "$T/last.out"
}

@test "the lint reports a jq assertion that accepts empty input" {
    printf 'a | jq %s .b\n' -e -re '--arg c d -e' -en '-e -n' -se -r >"$T/sample.bash"
    exits 1 'empty input' "$KV_TOP/scripts/lint-assertions" "$T/sample.bash"
    is "$(seq 3)" cut -d: -f2 "$T/last.out"
}

@test "the lint reports a file that it cannot parse" {
    echo 'helper() { a' >"$T/sample.bash"
    exits 1 'cannot parse' "$KV_TOP/scripts/lint-assertions" "$T/sample.bash"
}
