#!/usr/bin/env bats
# A set that replaces the inode, as seen by readers on a mount and by watchers.

load ../../lib/common
load ../../lib/expect

# keeps_old_value COMMAND...: the command sets conf/web to 10 while a reader has the file open.
keeps_old_value() {
    kv set conf/web 9
    {
        "$@"
        is 10 cat "$T/mnt/conf/web"
        is 9 cat <&5
    } 5<"$T/mnt/conf/web"
    is web ls -A "$T/mnt/conf"
}

# check_readers SOCKET
check_readers() {
    local redis=(redis-cli -s "$1")
    keeps_old_value kv set --replace conf/web 10
    kv policy --set replace conf
    kv set source 10
    keeps_old_value kv set conf/web 10
    keeps_old_value kv mset conf/web 5 conf/web 10
    keeps_old_value is 9 "${redis[@]}" getset conf/web 10
    keeps_old_value "${redis[@]}" mset conf/web 5 other 1 conf/web 10
    keeps_old_value "${redis[@]}" copy source conf/web replace
    keeps_old_value "${redis[@]}" <<<$'watch conf/web\nmulti\nset conf/web 8 ex 9000\nincrby conf/web 2\nexec'
    exits 0 '^[0-9]{4}$' kv ttl conf/web
}

@test "an open reader keeps the old value on a mount of a server" {
    is_long
    command -v redis-cli >/dev/null || skip "redis-cli is not installed"
    start_server
    mount_kvfs "$KV_STORE" "$T/mnt"
    check_readers "$T/s.sock"
}

@test "an open reader keeps the old value on an embedded store" {
    is_long
    command -v redis-cli >/dev/null || skip "redis-cli is not installed"
    export KV_STORE=$T/data
    mount_kvfs "$KV_STORE" "$T/mnt"
    check_readers "$T/data/kvfs.sock"
}

@test "a replacement is one change for watchers, also after recovery from the log" {
    start_server --dir "$T/data"
    kv set --ttl 1h conf/web old
    index=$(kv watch --index conf)
    random_file "$T/value" 2000000
    kv set --replace conf/web <"$T/value"
    kv set conf/last 1
    kv watch --since "$index" --count 2 conf >"$T/events"
    is $'change conf/web\ncreate conf/last' cut -d ' ' -f 2- "$T/events"
    kill_server
    start_server --dir "$T/data"
    is "$(<"$T/events")" kv watch --since "$index" --count 2 conf
    kv get conf/web | cmp - "$T/value"
}
