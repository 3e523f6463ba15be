# Functions that check the outcome of a command: `load ../expect` in the .bats file, behind `load ../lib`.
# (In the middle of a test bats overlooks a `! command` that fails. It does not overlook these functions.)

# fails COMMAND...: any failure will do, but it must end by itself.
fails() {
    if timeout 20 "$@"; then
        echo "this should have failed: $*"
        return 1
    fi
    [ $? -ne 124 ]
}

# says STATUS PATTERN COMMAND...: it ends with this status, and what it prints, on stdout or stderr, has a line that the
# extended regular expression PATTERN describes; with an empty PATTERN that does not matter.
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

# is EXPECTED COMMAND...: it succeeds, and prints exactly this, give or take newlines at the end.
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

# holds FILE EXPECTED: as `is EXPECTED cat FILE`, without a process, for where that is done a hundred times.
file_is() {
    local got
    mapfile -d '' got <"$1" || return
    [ "${got[0]%$'\n'}" = "$2" ] && [ ${#got[@]} -le 1 ] && return 0
    echo "expected '$2' in $1, got '${got[0]}'"
    return 1
}

# is_json PROGRAM: stdin is JSON of which the Python expression PROGRAM, over the parsed value v, is true.
is_json() {
    /usr/bin/python3 -c 'import json, sys
text = sys.stdin.read()
v = json.loads(text)
assert eval("(" + sys.argv[1] + ")"), text[:2000]' "$1"
}

# random_file PATH BYTES: bytes that look random and are the same each time, so that a failure can be repeated.
random_file() {
    /usr/bin/python3 -c 'import random, sys
sys.stdout.buffer.write(random.Random(int(sys.argv[1])).randbytes(int(sys.argv[1])))' "$2" >"$1"
}
