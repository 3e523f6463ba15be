#!/usr/bin/env bats
# kv check: its report on valid, torn and corrupt data directories, and the copy that --repair writes.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    start_server --dir "$T/data"
    for i in 1 2 3 4 5 6 7 8; do kv set "key$i" "value$i" >/dev/null; done
}

teardown() { teardown_kvfs; }

log_file() { ls "$T"/data/log-*.aof; }

# Corrupts the first byte of the value in record 5 of the log.
corrupt_log() {
    local log at
    log=$(log_file)
    at=$(grep -abo value5 "$log" | head -n 1 | cut -d: -f1)
    printf X | dd of="$log" bs=1 seek="$at" conv=notrunc status=none
}

@test "a directory passes the check after a clean shutdown" {
    stop_server
    exits 0 'log-.*: log, records 1 to 8, .*: sound' kv check "$T/data"
    exits 0 'node.conf: node [0-9a-f]{16}, promised epoch [0-9]+: sound' kv check "$T/data"
    exits 0 'data: a store can start from it: up to record 8, 9 inodes' kv check "$T/data"
    exits 0 'records 1 to 8' kv check "$(log_file)"
    kv --json check "$T/data" | python3 -c 'import json, sys; assert json.load(sys.stdin)["starts"] is True'
}

@test "a torn tail is reported, but does not count as corruption" {
    kill_server
    printf 'the beginning of something' >>"$(log_file)"
    exits 0 'log-.*: torn at byte [0-9]+' kv check "$T/data"
    exits 0 'a store can start from it: up to record 8, 9 inodes; the log was torn' kv check "$T/data"
    start_server --dir "$T/data"
    exits 0 '^value8' kv get key8
}

@test "corruption is reported and prevents a start, and a repaired copy starts with the records before it" {
    stop_server
    cp -r "$T/data" "$T/sound"
    corrupt_log
    cp -r "$T/data" "$T/before"
    exits 1 'log-.*records 1 to 4.*: damaged at byte [0-9]+: .*; 3 valid records follow' kv check "$T/data"
    exits 1 'a store cannot start from it: log-.* is damaged at byte' kv check "$T/data"
    run start_server --dir "$T/data"
    [ "$status" -ne 0 ]
    [[ $output == *"kv check --repair"* ]]
    exits 0 'repaired: written; a store can start from it: up to record 4, 5 inodes' kv check "$T/data" --repair "$T/repaired"
    diff -r --exclude LOCK "$T/data" "$T/before"
    start_server --dir "$T/repaired"
    exits 0 '^value4' kv get key4
    exits 1 '' kv get key5
}

@test "corruption of the only snapshot is reported without suggesting --repair" {
    kv snapshot -w
    stop_server
    rm -f "$T"/data/log-*1.aof
    truncate -s 100 "$T"/data/snapshot-*
    exits 1 'a store cannot start from it: snapshot-.* is damaged at byte .*from a backup' kv check "$T/data"
    exits 1 '^kvcored: snapshot-.* is damaged at byte' kvcored --unix "$T/s.sock" --dir "$T/data"
    [ -z "$(grep -e --repair "$T/last.out")" ]
}

@test "repairing a single log file copies the records before the corruption" {
    stop_server
    corrupt_log
    exits 0 'written, up to record 4' kv check "$(log_file)" --repair "$T/cut.aof"
    [ -s "$T/cut.aof" ]
    exits 4 'cannot write the copy' kv check "$(log_file)" --repair "$T/cut.aof"
}

# A cut-*.aof file has the same format as the log, so a copy of the log can stand in for one.
@test "records that were truncated from the log are listed by key" {
    kv mkdir dir >/dev/null
    kv set dir/x 1 >/dev/null
    kv append dir/x 2 >/dev/null
    kv mv dir/x dir/y
    kv append dir/y 3 >/dev/null
    kv mv key2 key9
    kv append key9 x >/dev/null
    kv rm key1
    kv set $'new\nline' 1 >/dev/null
    stop_server
    cp "$(log_file)" "$T/data/cut-00000000000000000001.aof"
    exits 0 '^cut-.*: truncated from the log, records 1 to 17, .*: sound' kv check "$T/data"
    exits 0 '^  made +key1$' kv check "$T/data"
    exits 0 '^  made +dir/x$' kv check "$T/data"
    exits 0 '^  written +dir/x$' kv check "$T/data"
    exits 0 '^  renamed +dir/x -> dir/y$' kv check "$T/data"
    exits 0 '^  written +dir/y$' kv check "$T/data"
    exits 0 '^  written +key9$' kv check "$T/data"
    exits 0 '^  removed +key1$' kv check "$T/data"
    exits 0 "new.nline'\$" kv check "$T/data"
    exits 0 '^  renamed +dir/x -> dir/y$' kv check "$T/data/cut-00000000000000000001.aof"
    kv --json check "$T/data" | python3 -c '
import json, sys
files = {file["file"]: file for file in json.load(sys.stdin)["files"]}
changes = files["cut-00000000000000000001.aof"]["changes"]
assert {"change": "renamed", "key": "dir/x", "to": "dir/y"} in changes, changes'
    start_server --dir "$T/data" # a store neither reads nor removes the file
    [ -e "$T/data/cut-00000000000000000001.aof" ]
    exits 0 '^value3' kv get key3
}

@test "a full sync that is not installed yet is checked as the store that the next start loads" {
    kv snapshot -w
    kv set later 1 >/dev/null
    stop_server
    mv "$T"/data/snapshot-*.rdb "$T/data/copy-00000000000000000008.rdb"
    exits 0 '^copy-.*: replaces the store at the next start, snapshot of record 8, .*: sound' kv check "$T/data"
    exits 0 'data: a store can start from it: up to record 8, 9 inodes; copy-.* replaces all' kv check "$T/data"
    exits 0 'repaired: written; a store can start from it: up to record 8' kv check "$T/data" --repair "$T/repaired"
    start_server --dir "$T/data"
    exits 0 '^value8' kv get key8
    exits 1 '' kv get later
}

@test "a corrupt node.conf prevents a start, and is recreated in a repaired copy" {
    stop_server
    printf corrupt | dd of="$T/data/node.conf" bs=1 seek=20 conv=notrunc status=none
    exits 1 'a store cannot start from it: .*node.conf' kv check "$T/data"
    exits 0 'written; a store can start from it' kv check "$T/data" --repair "$T/repaired"
    start_server --dir "$T/repaired"
}

@test "a path that cannot be checked fails with the reason" {
    exits 4 'in use by a running store' kv check "$T/data"
    exits 4 'No such file' kv check "$T/nothing"
    touch "$T/other"
    exits 4 'not the name of a log' kv check "$T/other"
    exits 2 '' kv check
    stop_server
    mkdir "$T/empty"
    exits 4 'there is no store' kv check "$T/empty"
    exits 4 'nothing can be recovered' kv check "$T/empty" --repair "$T/saved"
}

@test "a truncated replacing set is listed as a write to its key" {
    kv set --ttl 1h conf/web old
    kv set --replace conf/web new
    stop_server
    cp "$(log_file)" "$T/data/cut-00000000000000000001.aof"
    exits 0 '^  written +conf/web$' kv check "$T/data"
    [[ $(kv check "$T/data") != *@moving* ]]
}
