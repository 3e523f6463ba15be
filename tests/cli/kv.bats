#!/usr/bin/env bats
# kv: the output and exit status of every command. The statuses are 0 for success, 1 for a negative result, 2 for a
# usage error, 3 for an unreachable store, and 4 for any other error.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    start_server
}

# json_is EXPRESSION COMMAND...: runs `kv --json COMMAND` and checks its output with is_json.
json_is() {
    local program=$1
    shift
    kv --json "$@" >"$T/json"
    is_json "$program" <"$T/json"
}

@test "set takes the value from the command line or from stdin, and get returns it" {
    is OK kv set key 'two words'
    is 'two words' kv get key
    echo from stdin | kv set key
    is 'from stdin' kv get key
    printf 'a\0b' | kv set key -
    kv get key | cmp - <(printf 'a\0b')
    kv set key ''
    is '' kv get key
    kv set -- --key --value
    is --value kv get -- --key
    kv set -- key -
    is - kv get key
    is 2 kv append -- key -
    is 3 kv setrange -- key 2 -
    is --- kv get key
    echo from stdin | kv set -- key
    is 'from stdin' kv get key
    kv set key -5
    is -5 kv get key
}

@test "get prints the exact bytes of the value" {
    printf 'no newline' | kv set key
    kv get key | cmp - <(printf 'no newline')
    printf 'one newline\n' | kv set key
    kv get key | cmp - <(printf 'one newline\n')
}

@test "get fails for a missing key and for a directory" {
    exits 1 'kv: get nope: .*ENOENT' kv get nope
    kv mkdir dir
    exits 4 'EISDIR' kv get dir
    exits 1 'ENOTDIR' bash -c 'kv set file v && kv get file/below'
}

@test "set --nx writes only a missing key, and --xx only an existing key" {
    kv set --nx key one
    exits 1 EEXIST kv set --nx key two
    is one kv get key
    kv set --xx key two
    is two kv get key
    exits 1 ENOENT kv set --xx nope v
    exits 1 ENOENT kv get nope
    exits 2 nx kv set --nx --xx key v
}

@test "set --if-version writes only if the version matches" {
    local version
    kv --json set key one >"$T/json"
    version=$(/usr/bin/python3 -c 'import json, sys; print(json.load(sys.stdin)["version"])' <"$T/json")
    kv set --if-version "$version" key two
    exits 1 VERSION kv set --if-version "$version" key three
    is two kv get key
}

@test "set --ttl makes a key expire, and a plain set clears the TTL" {
    kv set --ttl 10000s key v
    json_is '9500 < v <= 10000' ttl key
    kv set key w
    is -1 kv ttl key
    kv set --ttl 100ms key v
    wait_until gone key
    kv set --ttl 1d2h key v
    [ "$(kv ttl key)" -gt 93000 ]
    exits 2 'duration' kv set --ttl soon key v
    exits 2 'expire the key immediately' kv set --ttl 0 key v
}

gone() { [ "$(kv exists "$1")" = 0 ]; }

@test "del and exists print a count, and exit with status 1 if it is 0" {
    kv set a 1
    kv set b 2
    is 2 kv exists a b nope
    is 2 kv del a b nope
    exits 1 '^0$' kv del a
    exits 1 '^0$' kv exists a b
    kv mkdir dir
    exits 4 EISDIR kv del dir
    is 1 kv exists dir
}

@test "in the manual's loop, a value of '-' does not consume the remaining input" {
    printf '%s\n' 'a 1' 'b -' 'c -x' 'd 4' >"$T/list"
    example_of_manual 'while read -r key value' >"$T/loop"
    (cd "$T" && bash loop) >/dev/null
    is $'1\n-\n-x\n4' bash -c 'for key in a b c d; do kv get $key; echo; done'
}

@test "del --if-version deletes only if the version matches" {
    local version
    kv set lock one
    version=$(kv stat --json lock | tr -d ' ' | grep -oE '"version":[0-9]+' | tr -cd 0-9)
    exits 2 'one key' kv del --if-version "$version" lock other
    kv set lock two
    exits 1 VERSION kv del --if-version "$version" lock
    is two kv get lock
    is 1 kv del lock --if-version $((version + 1))
    exits 1 '^0$' kv del --if-version 1 lock
}

@test "the manual's lock example releases the lock only if it still owns it" {
    mkdir "$T/bin"
    example_of_manual '#!/bin/bash' >"$T/script"
    PATH=$T/bin:$PATH
    printf '#!/bin/bash\nkv get lock/backup >%q\n' "$T/owner" >"$T/bin/run-backup"
    chmod +x "$T/bin/run-backup"
    is 1 env HOSTNAME=here bash "$T/script"
    is here cat "$T/owner"
    exits 1 '^0$' kv exists lock/backup
    # The backup outlasts the lock, and another host acquires it.
    printf '#!/bin/bash\nkv del lock/backup\nkv set --nx lock/backup there\n' >"$T/bin/run-backup"
    exits 0 VERSION env HOSTNAME=here bash "$T/script"
    is there kv get lock/backup
    printf '#!/bin/bash\necho never\n' >"$T/bin/run-backup"
    exits 1 EEXIST env HOSTNAME=here bash "$T/script"
    fails grep -q never "$T/last.out"
}

# example_of_manual TEXT: prints the example in kv(1) that has a line starting with TEXT.
example_of_manual() {
    sed 's/^ *//' "$KV_TOP/docs/man/kv.1.md" |
        awk -v line="$1" '/^```/ && found { printf "%s", block }
            /^```/ { block = ""; found = 0; next }
            { found = found || index($0, line) == 1; block = block $0 "\n" }'
}

@test "append creates a key or extends its value" {
    is 3 kv append log one
    is 6 kv append log two
    echo three | kv append log
    is onetwothree kv get log
}

@test "incr and decr change a counter, and reject non-numbers and overflow" {
    is 1 kv incr n
    is 11 kv incr n 10
    is 6 kv incr n -5
    is 4 kv decr n 2
    is 4 kv get n
    kv set n 9223372036854775807
    exits 4 ERANGE kv incr n
    is 9223372036854775807 kv get n
    kv set n abc
    exits 4 EINVAL kv incr n
    is abc kv get n
    exits 2 'not an integer' kv incr n many
}

@test "getrange accepts negative offsets, and setrange pads with zeros" {
    kv set key 0123456789
    is 234 kv getrange key 2 4
    is 789 kv getrange key -3 -1
    is '' kv getrange key 20 30
    is 0123456789 kv getrange key 0 -1
    is 10 kv setrange key 3 xyz
    is 012xyz6789 kv get key
    is 15 kv setrange new 10 hello
    kv get new | cmp - <(printf '\0\0\0\0\0\0\0\0\0\0hello')
    exits 2 'out of range' kv setrange new -1 v
}

@test "mset and mget take several keys of one slot" {
    is OK kv mset d/a 1 d/b 2 d/c 3
    is $'1\n2\n3' kv mget d/a d/b d/c
    exits 1 '\(nil\)' kv mget d/a d/nope
    kv mset '{tag}one' 1 '{tag}two' 2
    is $'1\n2' kv mget '{tag}one' '{tag}two'
    exits 2 'no value' kv mset d/a 1 d/b
}

@test "mset and mget take keys of different slots on a single node" {
    kv mset user:1 Ada user:2 Grace
    [ "$(kv mget user:1 user:2)" = $'Ada\nGrace' ]
}

@test "mset is atomic" {
    kv mkdir -p d/dir
    exits 4 EISDIR kv mset d/a 1 d/dir 2
    exits 1 ENOENT kv get d/a
}

@test "ls sorts names bytewise" {
    kv set d/b 1
    kv set d/B 1
    kv set d/a/below 1
    kv set d/é 1
    kv set d/a0 1
    is $'B\na\na0\nb\né' kv ls d
    is $'B\na\na0\nb\né' kv ls d/
    is d kv ls
    is $'B\na' kv ls --limit 2 d
    is $'b\né' kv ls --after a0 d
    is d/b kv ls d/b
    exits 1 ENOENT kv ls nope
    kv ls -0 d | cmp - <(printf 'B\0a\0a0\0b\0é\0')
}

@test "ls -l uses the format of ls(1)" {
    kv set d/file 12345
    kv mkdir d/dir
    kv ln -s file d/link
    exits 0 '^-rw-r--r-- +1 .* 5 .* file$' kv ls -l d
    exits 0 '^drwxr-xr-x +2 .* dir$' kv ls -l d
    exits 0 '^lrwxrwxrwx +1 .* link -> file$' kv ls -l d
}

@test "ls pages through thousands of names" {
    seq -f 'k-%05g' 12345 >"$T/expected"
    sed 's:.*:d/& v:' "$T/expected" | xargs -n 6000 kv mset
    kv ls d | cmp - "$T/expected"
    [ "$(kv ls --after k-10000 d | wc -l)" -eq 2345 ]
    [ "$(kv ls -l d | wc -l)" -eq 12345 ]
    json_is 'len(v) == 12345 and v == sorted(v)' ls d
}

@test "tree prints the directory hierarchy" {
    kv set a/b/one 1
    kv set a/two 2
    kv set three 3
    is "/
├── a
│   ├── b
│   │   └── one
│   └── two
└── three

2 directories, 3 files" kv tree
    exits 0 '1 directory, 1 file' kv tree --depth 1 a
    exits 1 ENOENT kv tree nope
}

@test "stat prints a key's attributes, and follows a symlink only with -L" {
    kv set key 12345
    exits 0 'Size: 5 ' kv stat key
    exits 0 'Type: regular file' kv stat key
    exits 0 'Expires: never' kv stat key
    kv ln -s key link
    exits 0 'symbolic link' kv stat link
    exits 0 'regular file' kv stat -L link
    exits 0 'Type: directory' kv stat /
    exits 1 ENOENT kv stat nope
}

@test "mkdir and rmdir create and remove directories" {
    kv mkdir one two
    exits 1 EEXIST kv mkdir one
    kv mkdir -p one a/b/c
    exits 1 ENOENT kv mkdir x/y
    grep -q 'kv mkdir -p also creates' "$T/last.out"
    kv mkdir -m 700 private
    json_is "v['mode'] == '0700'" stat private
    exits 4 ENOTEMPTY kv rmdir a
    kv rmdir one two
    is $'a\nprivate' kv ls
    exits 2 octal kv mkdir -m 9 bad
}

@test "rm removes keys, and with -r whole trees" {
    kv set a/b/c 1
    kv set a/d 2
    kv set e 3
    exits 4 'EISDIR' kv rm a
    kv rm -r a
    kv rm e
    is '' kv ls
    exits 1 ENOENT kv rm e
    kv rm -f e
    exits 2 'root' kv rm -r /
}

@test "mv renames and replaces, and supports --no-replace and --exchange" {
    kv set from 1
    kv mv from to
    is 1 kv get to
    exits 1 ENOENT kv mv from to
    kv set other 2
    exits 1 EEXIST kv mv --no-replace other to
    kv mv --exchange other to
    is 2 kv get to
    kv mv other to
    is 1 kv get to
    kv set dir/a 1
    kv mv dir moved
    is 1 kv get moved/a
    exits 4 EINVAL kv mv moved moved/below
}

@test "ln creates hard links and symlinks, and readlink prints the target" {
    kv set file v
    kv ln file second
    json_is "v['nlink'] == 2" stat file
    kv ln -s file link
    is file kv readlink link
    is v kv get link
    exits 4 EINVAL kv readlink file
    exits 1 EEXIST kv ln file second
}

@test "expire, ttl and persist set, show and clear a TTL" {
    kv set key v
    is -1 kv ttl key
    is 1 kv expire key 100m
    [ "$(kv ttl key)" -gt 5500 ]
    [ "$(kv ttl --ms key)" -gt 5500000 ]
    is 1 kv persist key
    exits 1 '^0$' kv persist key
    is -1 kv ttl key
    kv expire key 100ms
    wait_until gone key
    exits 1 ENOENT kv ttl key
    exits 1 ENOENT kv expire key 1m
    kv set dir/sub/key v
    kv expire dir 1m
    kv expire dir/sub 1h
    [ "$(kv ttl dir/sub/key)" -le 60 ]
    kv expire dir 100ms
    wait_until gone dir/sub/key
    fails kv ls dir
}

@test "info prints all sections or a single one" {
    exits 0 "^pid:$SERVER_PID\$" kv info
    exits 0 '^# Memory' kv info
    is 1 grep -c '^# Memory' "$T/last.out"
    exits 0 '^used_bytes:[0-9]+$' kv info memory
    fails grep -q Server "$T/last.out"
    json_is "v['server']['pid'] == $SERVER_PID" info
    exits 4 EINVAL kv info nosuch
}

@test "ping sends one request, or several with -c" {
    is PONG kv ping
    exits 0 '3 sent, 3 answered' kv ping -c 3 -i 1ms
    json_is "v['sent'] == 3 and v['answered'] == 3 and v['min_us'] > 0" ping -c 3 -i 1ms
}

@test "bench runs the requested tests" {
    exits 0 'set' kv bench -q -n 500 -c 5
    json_is "[t['test'].lower() for t in v] == ['set', 'get', 'incr', 'append', 'mset', 'ls', 'ping']
        and all(t['ops_per_s'] > 0 and 0 < t['p50_us'] <= t['p99_us'] for t in v)" \
        bench -n 200 -c 3 -P 4 -r 100 -t set,get,incr,append,mset,ls,ping
    exits 2 'bogus' kv bench -t bogus
}

@test "--json works for every command that has output" {
    json_is "v['version'] > 0" set d/key value
    json_is "v == 'value'" get d/key
    printf '\377' | kv set d/binary
    json_is "v == {'base64': '/w=='}" get d/binary
    json_is 'v == 6' append d/key X
    json_is 'v == 1' exists d/key
    json_is 'v == 1' incr d/n
    json_is 'v == 0' decr d/n
    json_is "v == 'val'" getrange d/key 0 2
    json_is 'v == 6' setrange d/key 0 V
    json_is 'v is True' mset d/x 1 d/y 2
    exits 1 '^\["1", ?null\]$' kv --json mget d/x d/nope
    json_is 'v is True' expire d/key 1m
    json_is '0 < v <= 60' ttl d/key
    json_is 'v is True' persist d/key
    json_is "v == ['binary', 'key', 'n', 'x', 'y']" ls d
    json_is "[e['name'] for e in v] == ['binary', 'key', 'n', 'x', 'y'] and v[1]['size'] == 6" ls -l d
    json_is 'v == []' ls --after z d
    json_is "v['type'] == 'regular file' and v['key'] == 'd/key'" stat d/key
    json_is 'v is True' mkdir d/dir
    json_is 'v is True' rmdir d/dir
    json_is 'v is True' mv d/x d/z
    json_is 'v is True' ln -s key d/link
    json_is "v == 'key'" readlink d/link
    json_is "v == 'PONG'" ping
    json_is 'v == 2' del d/y d/z
    json_is "v['removed'] == 5" rm -r d
}

@test "JSON output preserves names with invalid UTF-8 or control characters" {
    kv set $'d/new\nline' 1
    kv set $'d/\377' 1
    json_is "v == ['new\\nline', {'base64': '/w=='}]" ls d
}

@test "help describes every command, on stdout" {
    local command commands
    kv help >"$T/help"
    grep -q 'for each reply (default 15s' "$T/help"
    kv --help | cmp - "$T/help"
    mapfile -t commands < <(sed -n 's/^  \([a-z]\+\) .*/\1/p' "$T/help")
    [ ${#commands[@]} -gt 20 ]
    for command in "${commands[@]}"; do
        kv help "$command" | grep -q "^usage: kv \[OPTIONS\] $command"
        kv "$command" --help | cmp - <(kv help "$command")
    done
    exits 0 '^kv .*[0-9]' kv --version
    exits 0 '^kv .*[0-9]' kv -V
}

@test "an invalid command line exits with status 2 and an explanation" {
    exits 2 'usage' kv
    exits 2 'unknown command frobnicate' kv frobnicate
    exits 2 'usage: kv get KEY' kv get
    exits 2 'too many' kv get one two
    exits 2 'unknown option' kv get --bogus key
    exits 2 'unknown option' kv --bogus get key
    exits 2 'redis' kv -s redis://localhost get key
    exits 2 'timeout' kv --timeout never get key
    exits 2 'bogus' kv help bogus
}

@test "a write error on stdout fails the command" {
    kv set key v
    kv mkdir dir
    kv set dir/file v
    for command in 'get key' 'ls' 'ls -l' 'tree' 'stat key' 'info' 'ping' 'help' '--version' '--json ls' 'incr n'; do
        exits 4 'No space left' bash -c "kv $command >/dev/full"
    done
}

@test "kv dies silently of SIGPIPE when its reader exits" {
    # The output must exceed the pipe buffer, so that the reader exits before kv has written everything.
    seq -f "d/$(printf 'n%.0s' {1..100})-%g v" 2000 | xargs kv mset
    head -c 3000000 /dev/zero | kv set big
    for command in 'ls d' '--json ls -l d' 'get big'; do
        # Status 141 means killed by signal 13. The reader exits after the first byte.
        exits 0 '^141 ' env --default-signal=PIPE \
            bash -c "kv $command 2>'$T/stderr' | head -c 1 >/dev/null; echo \${PIPESTATUS[*]}"
        [ ! -s "$T/stderr" ]
    done
}

@test "a closed stdout fails the command, and the output does not go to the server" {
    exits 4 '' bash -c 'kv ping >&-'
    is PONG kv ping
}

@test "-s takes precedence over KV_STORE" {
    is PONG env KV_STORE="kv+unix://$T/other.sock" kv -s "$KV_STORE" ping
    exits 3 'other.sock' env KV_STORE="kv+unix://$T/other.sock" kv ping
    exits 3 'nowhere.sock' kv -s "kv+unix://$T/nowhere.sock" ping
}

# completed LINE: prints bash's completions for the last word of LINE.
completed() {
    COMP_LINE=$1 COMP_POINT=${#1} COMPREPLY=()
    _kv
    printf '%s\n' "${COMPREPLY[@]}"
}

@test "help groups the commands by task, and bash completes those of every group" {
    kv help | sed '/^Options:/,$d' >"$T/help"
    [ "$(grep -m 1 -A 2 ':$' "$T/help" | awk '{ print $1 }' | xargs)" = 'Read get set' ]
    # Each group has a heading, and from 1 to 12 commands.
    awk -v RS= -F '\n' 'NR > 1 && ($1 !~ /^[A-Z].*:$/ || NF < 2 || NF > 13) { exit 1 }' "$T/help"
    source "$KV_TOP/scripts/completion/kv.bash"
    [ "$(completed 'kv ' | xargs)" = "$(awk '/^ / { print $1 }' "$T/help" | xargs)" ]
}

@test "bash completes the mount options of kv setup client" {
    source "$KV_TOP/scripts/completion/kv.bash"
    compopt() { :; }
    [ "$(completed 'kv setup client --un')" = --unset ]
    [ "$(completed 'kv setup client -o soft,wr')" = soft,writeback ]
}

@test "bash completion handles keys with special characters" {
    source "$KV_TOP/scripts/completion/kv.bash"
    compopt() { :; } # the real compopt works only under readline
    kv mset 'd/a space' 1 "d/it's" 2 d/plain 3
    [ "$(completed 'kv get d/')" = "$(printf '%s\n' 'd/a space' "d/it's" d/plain)" ]
    [ "$(completed 'kv get d/a\ ')" = 'd/a space' ]
    kv set 'e/a $b' 1
    [ "$(completed 'kv get e/')" = 'e/a\ \$b' ] # readline does not quote a dollar sign
    [ "$(completed 'kv get e/a\ \$')" = 'e/a\ \$b' ]
}

@test "an option that has no effect is reported" {
    exits 0 'no effect without --count' kv ping -i 1s
    exits 0 'no effect with --index' kv watch --index --since 0
    exits 0 'no effect with reset' kv slowlog -n 1 reset
    exits 0 'no effect with --json' kv ls -0 --json
    exits 0 'durability has no effect' kv --durability synced bench -t set -c 1 -n 1
    exits 0 'timeout has no effect' kv --timeout 15s top --help
    exits 1 'kill 998 has no effect' kv clients --kill 998 --kill 999
}
