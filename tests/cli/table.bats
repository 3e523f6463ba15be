#!/usr/bin/env bats
# kv import and kv export with --lines, --json and --csv: keys and values as text. A unit test in tests/unit/cli covers
# the formats themselves.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    start_server
}

# Sets keys and values that need quoting or encoding in a text format.
fill() {
    kv set jobs/1 plain
    printf 'line\nline\n' | kv set 'jobs/two words'
    printf 'a\0b\377' | kv set jobs/binary
    kv set jobs/empty ''
    kv set -- 'jobs/deep/er/"quoted", key' "\$'x'"
    kv set -- $'jobs/caf\351' ' blank '
    kv ln jobs/1 jobs/again
}

@test "each format round-trips every key and value byte for byte" {
    local format
    fill
    for format in lines json csv; do
        kv export --$format jobs - >"$T/table"
        iconv -f utf-8 "$T/table" >"$T/copy"
        kv import --$format - "$format" <"$T/table" | grep '7 copied\|"copied": 7'
        kv import --$format "$T/copy" "$format" | grep '7 copied\|"copied": 7'
        kv export "$format" "$T/$format" >/dev/null
    done
    kv export jobs "$T/jobs" >/dev/null
    diff -r "$T/jobs" "$T/lines"
    diff -r "$T/jobs" "$T/json"
    diff -r "$T/jobs" "$T/csv"
    is_json 'v["1"] == v["again"] == "plain" and v["binary"] == {"base64": "YQBi/w=="}' < <(kv export --json jobs -)
}

@test "a CSV export contains no formula, and numbers stay as they are" {
    local value number=0
    for value in =1+1 +A1 -1+1 '@SUM(1)' $' \t=1' $'\n=1' $'\xef\xbc\x9d1' -0x1 -inf - -12 +1.5e-3 a=b; do
        kv set -- "cells/$((++number + 10))" "$value"
    done
    kv set cells/=key $'\xc2\x9b'
    kv export --csv cells - >"$T/table"
    [ "$(grep -c "^[12][0-9],\\$'" "$T/table")" -eq 10 ]
    [ "$(tail -n 4 "$T/table")" = "$(printf '%s\n' 21,-12 22,+1.5e-3 23,a=b "\$'=key',\$'\\302\\233'")" ]
    kv import -q --csv "$T/table" back
    kv export --lines cells - >"$T/cells"
    kv export --lines back - | cmp - "$T/cells"
}

@test "control characters in a key reach the terminal neither in messages nor in JSON" {
    local key=$'a\e[2J\xc2\x9b\x7f\nkv: ok'
    kv mkdir "$key"
    kv ln -s /outside "$key/link"
    {
        kv del "$key" || true
        kv get "$key/link" || true
        kv set "$key//b" x || true
        kv ls "--$key" || true
        kv --json ls
        kv --json stat "$key"
    } >"$T/said" 2>&1
    grep -qF 'a\033[2J\302\233\177\012kv: ok' "$T/said"
    [ "$(LC_ALL=C grep -c $'\e\\|\x9b\\|\x7f\\|^kv: ok' "$T/said")" -eq 0 ]
    [ "$(kv --json ls | jq -r '.[0]' | tr -d /)" = "$key" ]
}

@test "an invalid line is reported by number, and nothing is imported" {
    kv mkdir dir
    kv set file x
    printf 'a 1\nb 2\nc\n' >"$T/table"
    exits 4 "$T/table: line 3: there is no value.*nothing was changed" kv import --lines "$T/table"
    printf 'a 1\ndir 2\n' >"$T/table"
    exits 4 "line 2: 'dir' is a directory in the store; nothing was changed" kv import --lines "$T/table"
    printf 'a 1\nfile/b 2\n' >"$T/table"
    exits 4 "line 2: 'file/b' cannot be created" kv import --lines "$T/table"
    exits 4 'No such file' kv import --csv "$T/nowhere"
    is $'dir\nfile' kv ls
}

@test "keys of one slot are imported atomically, also when the store is full" {
    stop_server
    start_server --maxmemory 2mb
    /usr/bin/python3 -c 'for i in range(200): print(f"jobs/{i}\t" + "x" * 20000)' >"$T/table"
    exits 4 ENOSPC kv import --lines "$T/table"
    [ "$(wc -l <"$T/last.out")" -eq 1 ] # the server's message already contains the advice
    is '' kv ls
    # With several slots, some of them fit.
    /usr/bin/python3 -c 'for i in range(200): print(f"{i}\t" + "x" * 20000)' >"$T/table"
    exits 4 '^kv: import: [0-9]+ of 200 keys were set' kv import --lines "$T/table"
    is "$(kv ls | wc -l)" sed -nE 's/.*import: ([0-9]+) of.*/\1/p' "$T/last.out"
}

@test "a slow producer or consumer does not trigger the request timeout" {
    (echo 'a 1' && sleep 1.5 && echo 'b 2') | kv --timeout 1s import --lines
    /usr/bin/python3 -c 'for i in range(3000): print(f"jobs/{i}\t" + "x" * 200)' | kv import --lines
    kv --timeout 1s export --lines jobs - | (sleep 1.5 && cat) >"$T/table"
    is 3000 wc -l <"$T/table"
}

@test "import and export handle thousands of keys, in one directory and in the root" {
    /usr/bin/python3 -c 'for i in range(70000): print(f"jobs/{i}\t{i}\n{i}\t{i}")' >"$T/table"
    kv import --lines <"$T/table" | grep '^140000 copied'
    kv export --lines | sort | cmp - <(sort "$T/table")
}

@test "with a directory, --json selects the format of the summary" {
    mkdir "$T/dir"
    echo hello >"$T/dir/greeting"
    kv import --json "$T/dir" | is_json 'v["copied"] == 2'
    kv export --json "$T/out" | is_json 'v["copied"] >= 1'
    cmp "$T/dir/greeting" "$T/out/greeting"
    exits 2 'standard output' kv export --csv "$T/file"
    exits 2 'mutually exclusive' kv import --csv --lines
    exits 2 'too few' kv import
}

@test "a text export skips entries without a value, and reports them" {
    kv ln -s there link
    kv set key v
    kv export --lines >"$T/table" 2>"$T/notes"
    is $'key\tv' cat "$T/table"
    grep '^kv: export: 1 symbolic links' "$T/notes"
    exits 4 'ENOENT' kv export --json nowhere -
    fails grep -q '{' "$T/last.out"
}

@test "a value that is overwritten during an export is never torn" {
    local writers=() bytes
    for bytes in 10 3000; do
        kv bench -q -t set -c 1 -n 100000000 -d $bytes -k jobs/ >/dev/null 3>&- &
        writers+=($!)
    done
    has_size() { [ "$(kv --json ls -l jobs | jq '.[0].size')" = "$1" ]; }
    for bytes in 10 3000; do wait_until has_size $bytes; done
    for _ in {1..60}; do
        kv export --lines jobs -
    done >"$T/table"
    kill "${writers[@]}"
    is 60 wc -l <"$T/table"
    is '' awk -F '\t' 'length($2) != 10 && length($2) != 3000 { print length($2) }' "$T/table"
}
