#!/usr/bin/env bats
# kv's error messages. A message must name the key concerned, and following its advice must not make things worse.

load ../lib/common
load ../lib/expect

setup() {
    OTHER= # teardown removes this directory, so it must not come from the environment
    setup_kvfs
    start_server
}

teardown() {
    rm -rf "${OTHER:-}"
    teardown_kvfs
}

# output_lacks PATTERN: asserts that no line of the last `exits` command's output matches PATTERN.
output_lacks() {
    if grep -qaE -- "$1" "$T/last.out"; then
        echo "the output should not match: $1"
        cat "$T/last.out"
        return 1
    fi
}

@test "the advice for a value too large for one request names the key and matches the command" {
    local big="truncate -s 200M '$T/big' && kv"
    exits 4 '^kv: write it through a mount: cat > MOUNTPOINT/d/key$' bash -c "$big set d/key <'$T/big'"
    exits 4 "^kv: write it through a mount: cat >> MOUNTPOINT/'a log'\$" bash -c "$big append 'a log' <'$T/big'"
    exits 4 ' of=MOUNTPOINT/key conv=notrunc oflag=seek_bytes seek=4711$' bash -c "$big setrange key 4711 <'$T/big'"
    output_lacks 'cat >'
    # cat would overwrite the value that --nx protects.
    exits 4 EFBIG bash -c "kv set --nx key </dev/zero"
    output_lacks 'mount'
}

# advised COMMAND...: prints the command that kv suggests when stdin is too large, with $T as the mount point.
advised() {
    truncate -s 200M "$T/big"
    kv "$@" 2>&1 <"$T/big" | sed -n "s:^kv. write it through a mount. ::p" | sed "s:MOUNTPOINT:'$T':"
}

@test "the suggested command has the same effect on a file as the failed command" {
    printf 0123456789 >"$T/a key"
    printf XY | eval "$(advised setrange 'a key' 3)"
    [ "$(cat "$T/a key")" = 012XY56789 ]
    printf Z | eval "$(advised append 'a key')"
    [ "$(cat "$T/a key")" = 012XY56789Z ]
    printf all | eval "$(advised set 'a key')"
    [ "$(cat "$T/a key")" = all ]
}

@test "the error for a directory in place of a value names it, with at most one suggestion" {
    kv mkdir d
    kv set f 1
    exits 4 "^kv: get d: 'd' is a directory \(EISDIR\)$" kv get d
    exits 4 '^kv: list it with kv ls; .* append /@value to the key$' kv append d v
    exits 4 "^kv: incr d: 'd' is a directory \(EISDIR\)$" kv incr d
    output_lacks 'rm -r'
    exits 4 "^kv: del d: 'd' is a directory; use rmdir \(EISDIR\)$" kv del d
    output_lacks 'rm -r'
    exits 4 '^kv: kv rm -r removes it' kv rm d
    exits 4 "^kv: mv f -> d: 'd' is a directory \(EISDIR\)$" kv mv f d
    output_lacks 'rm -r'
}

@test "the error for an empty key explains that it is the root directory" {
    exits 4 '^kv: the empty key is the root directory; kv ls lists it$' kv get ''
    output_lacks 'rm -r'
    exits 4 '^kv: the empty key is the root' kv set '' v
}

@test "mset names the key that made it fail" {
    kv mkdir -p d/dir
    kv set d/file v
    exits 4 "^kv: mset d/dir: 'd/dir' is a directory \(EISDIR\)$" kv mset d/a 1 d/dir 2
    exits 4 "^kv: mset d/file/x: 'd/file' is not a directory \(ENOTDIR\)$" kv mset d/a 1 d/file/x 2
    kv ln -s loop d/loop
    exits 4 '^kv: mset d/loop: .*ELOOP' kv mset d/a 1 d/loop 2
}

@test "a key below a file counts as missing, and the error names the file" {
    kv set a v
    exits 1 "^kv: get a/x: 'a' is not a directory \(ENOTDIR\)$" kv get a/x
    exits 1 ENOTDIR kv stat a/x
    exits 1 ENOTDIR kv ttl a/x
    exits 1 ENOTDIR kv rm a/x
    exits 1 ENOTDIR kv ls a/x
    exits 0 '' kv rm -f a/x
    exits 4 ENOTDIR kv set a/x v
    exits 4 "'a' is not a directory" kv rmdir a
}

@test "an error of mv names both keys and the one at fault" {
    kv set aa 1
    kv set file 2
    kv set dir/full 3
    kv mkdir other
    exits 1 "^kv: mv nope -> bb: no such key: 'nope' \(ENOENT\)$" kv mv nope bb
    exits 1 "^kv: mv aa -> nod/x: no such directory: 'nod' \(ENOENT\)$" kv mv aa nod/x
    exits 1 "no such directory: 'dir/no'" kv mv aa dir/no/x
    exits 1 "^kv: mv aa -> bb: no such key: 'bb'" kv mv --exchange aa bb
    exits 1 "^kv: mv aa -> file: 'file' already exists \(EEXIST\)$" kv mv -n aa file
    exits 4 "'file' is not a directory" kv mv aa file/x
    exits 4 "'dir' is a directory, but 'file' is not" kv mv dir file
    exits 4 "^kv: mv other -> dir: the directory 'dir' is not empty" kv mv other dir
    exits 4 '^kv: mv dir -> dir/sub: cannot move a directory into itself \(EINVAL\)$' kv mv dir dir/sub
    exits 4 'EINVAL' kv mv aa a//b
    output_lacks 'into itself'
    is 1 kv get aa
}

@test "ln and readlink explain their errors" {
    kv set file v
    kv mkdir dir
    exits 4 "^kv: ln dir -> second: 'dir' is a directory, and directories cannot have hard links" kv ln dir second
    exits 1 "^kv: ln nope -> second: no such key: 'nope'" kv ln nope second
    exits 1 "no such directory: 'nod'" kv ln file nod/x
    exits 1 "no such directory: 'nod'" kv ln -s nope nod/x
    exits 1 "'dir' already exists" kv ln -s file dir
    exits 4 "^kv: readlink file: 'file' is not a symbolic link \(EINVAL\)$" kv readlink file
    exits 4 "'dir' is not a symbolic link" kv readlink dir
}

@test "tree fails on a file, and newlines in names cannot forge output lines" {
    kv set d/$'new\nline' 1
    kv ln -s $'to\nthere' d/link
    exits 0 "└── .\\\$'new\\\\nline'|── \\\$'new\\\\nline'$" kv tree d
    exits 0 " \\\$'new\\\\nline'$" kv ls -l d
    exits 0 " link -> \\\$'to\\\\nthere'$" kv ls -l d
    [ "$(kv ls -l d | wc -l)" -eq 2 ]
    kv ls -0 d | cmp - <(printf 'link\0new\nline\0')
    kv ls d | cmp - <(printf 'link\nnew\nline\n')
    kv set file v
    exits 4 '^kv: tree: file is not a directory' kv tree file
}

@test "an empty or invalid store address is reported with its source" {
    exits 2 '^kv: ping: -s is empty: it must name a store$' kv -s '' ping
    exits 2 '^kv: ping: .KV_STORE is empty: it must name a store$' env KV_STORE= kv ping
    exits 2 '^kv: ping: .KV_STORE redis://x: ' env KV_STORE=redis://x kv ping
    exits 2 '^kv: ping: -s redis://x: ' kv -s redis://x ping
    exits 3 '^kv: \(.KV_STORE names this store\)$' env KV_STORE="kv+unix://$T/none" kv ping
    exits 3 '' kv -s "kv+unix://$T/none" ping
    output_lacks 'names this store'
}

@test "the error for a data directory without a server explains what is missing" {
    exits 3 "^kv: no such directory: $T/none$" kv -s "$T/none" ping
    exits 3 '^kv: if you mean a server, use kv://none.example$' kv -s none.example ping
    echo v >"$T/file"
    exits 3 "^kv: $T/file is not a directory$" kv -s "$T/file" ping
    exits 3 "is a socket: use -s kv\+unix://$T/s.sock$" kv -s "$T/s.sock" ping
    mkdir "$T/empty"
    exits 3 "no kvfs or kvcored serves $T/empty; start one: .*kvcored --dir $T/empty$" kv -s "$T/empty" ping
    mkdir "$T/strange"
    echo v >"$T/strange/kvfs.sock"
    exits 3 "kvfs.sock is not a socket" kv -s "$T/strange" ping
    exits 3 'has died; start it again: .*kvcored --dir' kv -s "$(dead_store)" ping
    exits 3 'has died; start it again' kv -s "kv+unix://$T/dead/kvfs.sock" ping
    output_lacks 'start a store'
    exits 3 "start a store with kvcored --unix $T/no.sock" kv -s "kv+unix://$T/no.sock" ping
}

@test "beside the setup directory, an unreachable default store gets the advice to become a client" {
    unshare -rn ip link set lo up || skip 'no network namespace can be made here'
    local isolated=(env -u KV_STORE -C "$T" unshare -rn sh -c 'ip link set lo up && exec "$@"' sh "$KV_BIN/kv")
    exits 3 'start a store with kvcored' "${isolated[@]}" ls
    mkdir "$T/kvfs-setup"
    exits 3 'kv setup client .* < kvfs-setup/client$' "${isolated[@]}" ls
    output_lacks 'start a store'
    exits 3 'kv setup client .* < kvfs-setup/client$' "${isolated[@]}" cluster status
}

@test "a mount point names a store only while it is mounted" {
    mount_kvfs "$KV_STORE" "$T/mnt"
    is PONG kv -s "$T/mnt" ping
    umount_kvfs "$T/mnt"
    exits 3 "no kvfs or kvcored serves $T/mnt; start one" kv -s "$T/mnt" ping
}

# Creates a data directory with a stale socket, as a crash leaves it, and prints its path.
dead_store() {
    mkdir -p "$T/dead"
    /usr/bin/python3 -c 'import socket, sys
socket.socket(socket.AF_UNIX).bind(sys.argv[1])' "$T/dead/kvfs.sock"
    echo "$T/dead"
}

@test "another user's store gives a permission error, without advice to start a store" {
    needs_root 'to act as a second user'
    local as_other='setpriv --reuid 65534 --regid 65534 --clear-groups' store
    # Copy kv to a directory that the other user can reach, since the build directory and $T may be inaccessible.
    OTHER=$(mktemp -d /tmp/kvtest-other.XXXXXX)
    chmod 755 "$OTHER"
    install "$KV_BIN/kv" "$OTHER/kv"
    mkdir -m 755 "$OTHER/open"
    mkdir -m 700 "$OTHER/closed"
    /usr/bin/python3 -c 'import socket, sys
for path in sys.argv[1:]:
    socket.socket(socket.AF_UNIX).bind(path)' "$OTHER/open/kvfs.sock" "$OTHER/closed/kvfs.sock"
    chmod 600 "$OTHER/open/kvfs.sock"
    for store in "$OTHER/open" "$OTHER/closed" "kv+unix://$OTHER/open/kvfs.sock"; do
        # shellcheck disable=SC2086
        exits 3 'permission denied: this store belongs to the user root$' $as_other "$OTHER/kv" -s "$store" ping
        output_lacks 'start|serves'
    done
    # shellcheck disable=SC2086
    exits 3 'permission denied: .*this store' $as_other "$OTHER/kv" -s "kv+unix://$OTHER/closed/kvfs.sock" ping
    output_lacks 'start|serves'
}

@test "an invalid argument is named in the error" {
    exits 2 "^kv: --timeout: 'abc' is not a duration" kv --timeout abc ping
    exits 2 "'soon' is not a duration" kv expire key soon
    exits 2 '^kv: get: unknown option -dash ' kv get --json -dash
    exits 2 '^kv: unknown option -xs$' kv --json -xs
    exits 4 "password file $T/none: No such file" kv --password-file "$T/none" ping
    exits 2 'kv -s kv://localhost bench' kv bench -h localhost -n 5
    exits 2 'kv -s kv://HOST:6379 bench' kv bench -p 6379
    exits 0 '^usage: kv .* bench' kv bench -h
}

@test "a node address that other nodes could not use is rejected with the reason" {
    exits 2 '^kv: replicaof: give host and port as one argument, 127.0.0.1:7400$' kv replicaof 127.0.0.1 7400
    exits 2 '^kv: replicaof: use `none` instead$' kv replicaof no one
    exits 2 "^kv: replicaof: a:0: '0' is not a port" kv replicaof a:0
    exits 2 'all members of a shard have the same one$' kv replicaof kv://:secret@a:7400
    exits 2 'by TCP: HOST:PORT$' kv replicaof "$KV_STORE"
    exits 2 'the host is missing: HOST:PORT$' kv failover :7400
    exits 2 'too many arguments' kv promote a:7400
    exits 2 'kv://a,b names several nodes: name a single node' kv -s kv://a,b promote
}

@test "bidirectional controls are escaped for people, and kept for programs" {
    local escaped='a\330\234\342\200\217\342\200\256\342\201\246z' key
    # shellcheck disable=SC2059
    printf -v key "$escaped"
    kv set "$key" value
    [[ $(kv ls -l) == *"\$'$escaped'" ]]
    [[ $(kv get "$key/missing" 2>&1) == *"$escaped"* ]]
    [[ $(kv help "$key" 2>&1) == *"$escaped"* ]]
    is "$key" kv ls
    is "$key"$'\tvalue' kv export --lines
    [[ $(kv --json ls) == *"$key"* ]]
    [[ $(script -qec 'kv --json ls' /dev/null </dev/null) == *'"a\u061C\u200F\u202E\u2066z"'* ]]
}
