#!/usr/bin/env bats
# kv watch prints every change once and in order, across restarts of the watcher and of the server.

load ../lib/common
load ../lib/expect

# events_are SINCE PREFIX LINE...: asserts that these are the next events below PREFIX, ignoring their indexes.
events_are() {
    local since=$1 prefix=$2
    shift 2
    kv watch --since "$since" --count $# --timeout 20s "$prefix" | cut -d ' ' -f 2- | diff <(printf '%s\n' "$@") -
}

# last_line_is FILE INDEX: succeeds if the last event in FILE has this index.
last_line_is() { [[ $(tail -n 1 "$1") == "$2 "* ]]; }

@test "each change prints one line, in order, with the key at the time of the change" {
    start_server
    kv set a/b 1
    kv set a/b 2
    kv mkdir dir
    kv mv a/b 'dir/two words'
    kv mv a dir/a
    kv ln 'dir/two words' dir/also
    kv mv --exchange dir/a dir/also
    kv del dir/a
    kv rmdir dir/also
    events_are 0 / 'create a' 'create a/b' 'change a/b' 'create dir' "rename a/b -> 'dir/two words'" 'rename a -> dir/a' \
        'create dir/also' 'exchange dir/a -> dir/also' 'remove dir/a' 'remove dir/also'
    kv watch --since 0 --count 5 --json >"$T/json"
    tail -n 1 "$T/json" | is_json 'v["index"] == 4 and v["event"] == "rename" and v["key"] == "a/b"
        and v["to"] == "dir/two words" and v["time_ns"] > 1e18 and "dir" not in v'
    head -n 1 "$T/json" | is_json 'v["dir"] is True'
}

@test "--raw prints keys so that a shell loop can read them unchanged" {
    start_server
    local keys=(plain 'two words' "it's" 'ca$h*' 'café' $'tab\tinside' $'\xff') odd=($'line\nend' ' first' 'last ' "\$'a'") key
    for key in "${keys[@]}" "${odd[@]}"; do
        kv set -- "$key" x
    done
    kv watch --raw --since 0 --count 11 | while read -r _ event key; do
        [ "$event" = create ] && printf '%s\0' "$key"
    done >"$T/keys"
    printf '%s\0' "${keys[@]}" "\$'line\\nend'" "\$' first'" "\$'last '" "\$'\$\\'a\\''" | cmp - "$T/keys"
    kv mv plain 'a -> b'
    kv watch --raw --since 11 --count 1 | grep -q "rename plain -> \$'a -> b'\$"
    kv watch --since 1 --count 1 | grep -q "create 'two words'\$"
}

@test "watch filters by prefix, reports expiry and eviction, and stops at --count or --timeout" {
    start_server --maxmemory 3mb --maxmemory-policy allkeys-lru
    kv set jobs/1 x
    kv set jobsite x
    kv set jobs/1 y
    events_are 0 jobs/1 'create jobs/1' 'change jobs/1'
    events_are 0 jobs/ 'create jobs' 'create jobs/1' 'change jobs/1'

    local now watcher i
    now=$(kv watch --index)
    kv watch --count 1 --timeout 20s jobs >"$T/line" &
    watcher=$!
    wait_until watchers_are 1
    kv set jobsite y
    kv set --ttl 50ms other x
    kv set jobs/2 x
    wait $watcher
    [[ $(cat "$T/line") == *' create jobs/2' ]]
    events_are "$now" other 'create other' 'expire other'
    exits 1 '' kv watch --timeout 100ms nothing

    head -c 1000000 /dev/zero >"$T/large"
    for i in 1 2 3 4; do kv set large/$i <"$T/large"; done
    events_are "$now" large 'create large' 'create large/1' 'create large/2' 'create large/3' 'evict large/1'
    wait_until watchers_are 0
}

watchers_are() { kv info watch | grep -qx "waiting:$1"; }

@test "a repeatedly resumed watcher prints the same events as a continuous one, across kill -9 of the server" {
    start_server --dir "$T/data"
    kv set start x
    env --default-signal=INT kv watch --since 0 >"$T/steady" 2>"$T/steady.log" 3>&- &
    local steady=$! last=0 index round
    wait_until watchers_are 1
    : >"$T/often"
    for round in 1 2 3 4 5 6; do
        kv bench -q -t set,mset -c 4 -P 4 -n 400 -r 100 -k "burst/$round/" >/dev/null &
        timeout -s INT 0.1 kv watch --since "${last:-0}" >>"$T/often" || [ $? -eq 124 ]
        last=$(tail -n 1 "$T/often" | cut -d ' ' -f 1)
        wait $!
        if [ $round = 3 ]; then
            kill_server
            start_server --dir "$T/data"
        fi
    done
    index=$(kv watch --index)
    until last_line_is "$T/often" "$index"; do
        last=$(tail -n 1 "$T/often" | cut -d ' ' -f 1)
        kv watch --since "${last:-0}" --timeout 300ms >>"$T/often" || [ $? -eq 1 ]
    done
    wait_until last_line_is "$T/steady" "$index"
    kill -INT $steady
    wait $steady
    cmp "$T/steady" "$T/often"
    grep -q 'will resume when the server is back' "$T/steady.log"
    # No event is missing: every index has a line.
    [ "$(cut -d ' ' -f 1 "$T/steady" | uniq | wc -l)" -eq "$index" ]
}

@test "a watcher waits for a server that is down for longer than the request timeout" {
    start_server --dir "$T/data"
    kv --timeout 1s watch --count 1 >"$T/line" 2>"$T/log" 3>&- &
    local watcher=$!
    wait_until watchers_are 1
    kill_server
    wait_until grep -q 'will resume when the server is back' "$T/log"
    sleep 1.3
    start_server --dir "$T/data"
    kv set key v
    wait $watcher
    grep -q ' create key$' "$T/line"
}

@test "a watcher that falls behind the history gets an error, and the server's memory stays bounded" {
    start_server --watch-history 64kb
    kv watch >"$T/lines" 2>"$T/stderr" &
    local watcher=$! status=0
    wait_until watchers_are 1
    kill -STOP $watcher
    kv bench -q -t set -c 2 -P 50 -n 20000 -r 1000 >/dev/null
    [ "$(kv info watch | sed -n 's/^memory_bytes://p')" -lt 200000 ]
    kill -CONT $watcher
    wait $watcher || status=$?
    [ $status -eq 5 ]
    grep -q 'read the keys again.*ERANGE' "$T/stderr"
    exits 5 'no index 99999999 yet' kv watch --since 99999999
    exits 5 'are gone' kv watch --since 0

    # Without a log, indexes restart from zero, so the same index now means another change.
    kv watch >"$T/lines" 2>"$T/stderr" &
    watcher=$!
    wait_until watchers_are 1
    kill -STOP $watcher
    stop_server
    start_server
    kv bench -q -t set -c 2 -P 50 -n 20100 -r 1000 >/dev/null
    kill -CONT $watcher
    status=0
    wait $watcher || status=$?
    [ $status -eq 5 ]
    grep -q 'started a new history' "$T/stderr"
    stop_server
    start_server --watch-history 0
    exits 4 'watch-history' kv watch
}
