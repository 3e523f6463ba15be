#!/usr/bin/env bats
# Saved settings and users on a single server. tests/cluster/saved_members.bats has a store with sentinels.

load ../lib/common
load ../lib/expect
load ../lib/ports

setup_store() {
    echo sesame >"$T/password"
    echo 'maxmemory = 8mb' >"$T/conf"
    export KV_PASSWORD=sesame
    start_store "$@"
}

start_store() { start_server --config "$T/conf" --dir "$T/data" --password-file "$T/password" "$@"; }
setting_is() { exits 0 "^$1 +[a-z]+ +$2 +$3\$" kv config get "$1"; }

@test "a saved setting outlasts reloads and restarts, and yields to the command line" {
    setup_store
    kv config set maxmemory 64mb keep-snapshots 7
    setting_is maxmemory 64mb temporary
    kv config set --save maxmemory 64mb save '60 5'
    setting_is keep-snapshots 7 temporary
    kv config reload
    setting_is maxmemory 64mb saved
    setting_is keep-snapshots 2 default
    kv config set maxmemory 32mb
    kv config set --save maxmemory 64mb
    setting_is maxmemory 64mb saved
    exits 4 'log-level takes' kv config set --save maxmemory 16mb log-level loud
    exits 4 'needs a restart' kv config set --save priority 5
    exits 4 'is a secret' kv config set --save password-file "$T/password"
    exits 4 'unknown setting' kv config reset nothing
    kill_server
    start_store --save '30 1'
    setting_is maxmemory 64mb saved
    setting_is save "'30 1'" command-line
    exits 0 'remove that option' kv config set --save save '90 5'
    kv config reset maxmemory
    setting_is maxmemory 8mb file
    exits 0 'warning: .*maxmemory exceeds' kv config set maxmemory 2000tb
    exits 0 'warning: .*maxmemory exceeds' kv config set --save maxmemory 2000tb
    printf 'set maxmemory 16mb \r\n\r\nset save \r\n' | kv config import
    setting_is maxmemory 16mb saved
}

@test "a saved durability rises at once, and falls at the next start like other settings that are not live" {
    setup_store
    is Saved. kv config set --save durability synced
    [ ! -s "$T/stderr" ]
    exits 0 'durability\W+synced' kv info persistence
    exits 0 'durability changes only when this node restarts' kv config set --save durability memory
    exits 0 'lease changes only when this node restarts' kv config set --save lease 5s
    kv config reload
    exits 0 'durability\W+synced' kv info persistence
    setting_is durability synced pending
    kill_server
    start_store
    exits 0 'durability\W+memory' kv info persistence
    setting_is lease 5s saved
    echo 'cache-lease = 2s' >>"$T/conf"
    kv config reload
    exits 0 ' default$' kv config get cache-lease
    kill_server
    start_store --persistence snapshots
    exits 0 'warning: .*has no log' kv config set --save durability synced
}

@test "a saved http opens at once, and a port in use does not prevent a start" {
    local port used
    port=$(reserve_ports 127.0.0.1)
    used=$(reserve_ports 127.0.0.1)
    setup_store --listen "127.0.0.1:$used"
    exits 4 'takes an IP address' kv config set --save http "localhost:$port"
    kv config set --save http 127.0.0.1:0
    kv config set --save http "127.0.0.1:$port"
    curl --noproxy '*' -fsS "http://127.0.0.1:$port/healthz"
    exits 4 'in use' kv config set --save http "127.0.0.1:$used"
    curl --noproxy '*' -fsS "http://127.0.0.1:$port/healthz"
    kv config reset http
    fails curl --noproxy '*' -fsS "http://127.0.0.1:$port/healthz"
    kv config set --save http "127.0.0.1:$port"
    kill_server
    start_store --listen "127.0.0.1:$port"
    grep 'cannot apply a saved setting: http: .*in use' "$T/server.log"
    kv top --json -n 1 -i 100ms | grep 'cannot open the saved http'
}

@test "users change without a restart, and an export restores them" {
    setup_store
    echo first | kv user add app write=app
    KV_PASSWORD=first kv --user app set app/key 1
    KV_PASSWORD=first exits 4 EACCES kv --user app set other 1
    KV_PASSWORD=first exits 4 EACCES kv --user app config export
    kv user permit app read=app monitor
    echo second | kv user passwd app
    KV_PASSWORD=first exits 4 NOAUTH kv --user app ping
    KV_PASSWORD=second exits 4 EACCES kv --user app set app/key 2
    KV_PASSWORD=second exits 4 EACCES kv --user app config export
    exits 0 "^app +'read=app monitor'$" kv user list
    echo third | is 'saved boss' kv user add boss admin=/
    KV_PASSWORD=third exits 4 'its own login' kv --user boss user remove boss
    kv user remove boss
    kv config export >"$T/export"
    echo second | is 'replaced the existing user app' kv user add app read=app monitor
    kv config export | cmp - "$T/export" # the same hash, so no connection closes
    kv user remove app
    KV_PASSWORD=second exits 4 NOAUTH kv --user app ping
    exits 1 'no such user' kv user remove app
    exits 4 'invalid user' sh -c 'echo user app plain read=/ | kv config import'
    kv config import <"$T/export"
    kv config import <"$T/data/saved.conf"
    mkdir "$T/dumps" && touch "$T"/dumps/kvfs-20010101T030000Z.{dump,saved}
    KEEP=1 DIRECTORY=$T/dumps "$KV_TOP/scripts/nightly-dump"
    cat "$T"/dumps/*.saved | cmp - "$T/export"
    [ "$(ls -A "$T/dumps" | wc -l)" = 2 ]
    kill_server
    start_store
    KV_PASSWORD=second is 1 kv --user app get app/key
    [ "$(stat -c %a "$T/data/saved.conf")" = 600 ]
}

@test "a node starts with a damaged copy, and with more data than the saved limit" {
    setup_store
    head -c 6M /dev/zero | kv set large
    echo first | kv user add app write=app
    kv config set --save maxmemory 4mb
    stop_server
    printf '%s\n' 'set log-level loud' 'set priority 1' 'user broken' >>"$T/data/saved.conf"
    sed -n 's|^user app \([^ ]*\) .*|user cut \1 read=/|p' "$T/data/saved.conf" | tr -d '\n' >"$T/line"
    cat "$T/line" >>"$T/data/saved.conf"
    start_store
    setting_is maxmemory 4mb saved
    setting_is priority 100 default
    KV_PASSWORD=first kv --user app ping
    KV_PASSWORD=first exits 4 NOAUTH kv --user cut ping
    kv config reset priority log-level maxmemory
    kv user remove broken
    [ "$(kv get large | wc -c)" = $((6 << 20)) ]
}

@test "kv user fails where saved users would have no effect" {
    echo first | kv passwd -f "$T/users" app read=/
    setup_store --users-file "$T/users"
    exits 4 'kv passwd -f' kv user remove app
    stop_server
    unset KV_PASSWORD
    start_server
    exits 4 'has no password' sh -c 'echo first | kv user add app read=/'
    exits 4 'needs a data directory' kv config set --save maxmemory 16mb
}

@test "a rejected reload does not change what reset restores" {
    echo sesame >"$T/password"
    printf '%s\n' 'maxmemory = 8mb' 'persistence = none' >"$T/conf"
    export KV_PASSWORD=sesame
    start_store
    printf '%s\n' 'maxmemory = 16mb' 'persistence = none' >"$T/conf"
    kv config reload
    printf '%s\n' 'maxmemory = 32mb' 'min-in-sync = 2' >"$T/conf"
    exits 4 'needs a log' kv config reload
    setting_is maxmemory 16mb file
    kv config reset maxmemory
    setting_is maxmemory 16mb file
}

@test "a user loses access although the copy cannot be written, and the command reports that" {
    setup_store
    echo first | kv user add app write=app
    kv config set --save maxmemory 64mb
    mkdir "$T/data/saved.conf.tmp"
    exits 4 'a restart would undo it' kv config reset maxmemory
    exits 4 'a restart would undo it' kv config reset maxmemory
    exits 4 'a restart would undo it' kv user remove app
    exits 4 'a restart would undo it' kv user remove app
    KV_PASSWORD=first exits 4 NOAUTH kv --user app ping
    rmdir "$T/data/saved.conf.tmp"
    wait_until fails grep -q '^user' "$T/data/saved.conf"
}
