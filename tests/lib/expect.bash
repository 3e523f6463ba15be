# Assertions on the outcome of a command: `load ../lib/expect`, after `load ../lib/common`. Use these instead of `!
# command`, whose failure bats ignores in the middle of a test.

# fails COMMAND...: asserts that the command runs and reports a failure. A timeout, a crash or a missing program does
# not count, and neither does a grep that cannot read its file, unless its first option is -s. A function or builtin
# runs in this shell, without a timeout; as in an `if`, only the status that it returns counts.
fails() {
    local fails_status=0
    case $(type -t "$1") in
    function | builtin) "$@" || fails_status=$? ;;
    *) timeout 20 "$@" || fails_status=$? ;;
    esac
    case $fails_status:$* in
    0:*) echo "this should have failed: $*" ;;
    124:*) echo "this timed out: $*" ;;
    '2:grep -s'*) return 0 ;;
    12[5-7]:* | '2:grep '*) echo "this could not run (status $fails_status): $*" ;;
    13[2-69]:*) echo "this crashed with SIG$(kill -l $fails_status): $*" ;;
    *) return 0 ;;
    esac
    return 1
}

# exits STATUS PATTERN COMMAND...: asserts that the command exits with STATUS, and that a line of its stdout or stderr
# matches the extended regular expression PATTERN. An empty PATTERN accepts any output. Leaves the output in
# $T/last.out.
exits() {
    local wanted=$1 pattern=$2 status=0
    shift 2
    timeout 20 "$@" >"$T/last.out" 2>&1 </dev/null || status=$?
    if [ "$status" -eq "$wanted" ]; then
        [ -n "$pattern" ] || return 0
        grep -qaE -- "$pattern" "$T/last.out" && return 0
    fi
    echo "expected status $wanted and /$pattern/ of: ${*:1:12}"
    echo "got status $status and:"
    head -c 2000 "$T/last.out"
    return 1
}

# is EXPECTED COMMAND...: asserts that the command succeeds and prints exactly EXPECTED, ignoring trailing newlines.
is() {
    local expected=$1 status=0 got
    shift
    got=$(timeout 20 "$@" 2>"$T/stderr") || status=$?
    if [ "$status" -eq 0 ] && [ "$got" = "$expected" ]; then
        return 0
    fi
    echo "expected '$expected' of: ${*:1:12}"
    echo "got status $status and '${got:0:2000}'"
    head -c 2000 "$T/stderr"
    return 1
}

# file_is FILE EXPECTED: like `is EXPECTED cat FILE`, but starts no process, which matters in loops.
file_is() {
    local got
    mapfile -d '' got <"$1" || return
    [ "${got[0]%$'\n'}" = "$2" ] && [ ${#got[@]} -le 1 ] && return 0
    echo "expected '$2' in $1, got '${got[0]}'"
    return 1
}

# is_json EXPRESSION: asserts that stdin is JSON, and that the Python expression is true of the parsed value v.
is_json() {
    /usr/bin/python3 -c 'import json, sys
text = sys.stdin.read()
v = json.loads(text)
assert eval("(" + sys.argv[1] + ")"), text[:2000]' "$1"
}

# random_file PATH BYTES: writes pseudo-random bytes that are the same in every run, so that failures are reproducible.
random_file() {
    /usr/bin/python3 -c 'import random, sys
sys.stdout.buffer.write(random.Random(int(sys.argv[1])).randbytes(int(sys.argv[1])))' "$2" >"$1"
}
