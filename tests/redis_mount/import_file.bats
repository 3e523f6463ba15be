#!/usr/bin/env bats
# kv import of RDB files, append-only files and append-only directories.
# tests/unit/cli/test_redis_file.c has the damage that kv finds without a server.

load ../lib/common
load ../lib/expect
load ../lib/redis_servers

setup() {
    setup_kvfs
    is_long
    prepare_redis
    needs_redis_7
    start_server
    cd "$T"
    mkdir tmp servers
    # kv sees only the server that writes the files.
    REAL_SERVER=$(command -v "${VALKEY:-redis-server}")
    ln -s "$REAL_SERVER" servers/redis-server
    IMPORT=(env "TMPDIR=$T/tmp" "PATH=$T/servers" "$KV_BIN/kv" import)
}

teardown() {
    [ -z "${IMPORTER:-}" ] || kill -KILL "$IMPORTER" 2>/dev/null || true
    teardown_redis
}

has_no_temporary_files() { [ -z "$(ls -A "$T/tmp")" ]; }

# rejects PATTERN ARGUMENT...: asserts that the import fails without a trace.
rejects() {
    exits 4 "$1" "${IMPORT[@]}" "${@:2}"
    is '' kv ls
    has_no_temporary_files
}

# install_server NAME LINE: puts a shell script of that name in kv's PATH.
install_server() {
    rm -f "servers/$1"
    printf '#!/bin/sh\n%s\n' "$2" >"servers/$1"
    chmod +x "servers/$1"
}

# resp ARGUMENT...: prints a command as in an AOF.
resp() {
    local argument
    printf '*%d\r\n' $#
    for argument; do printf '$%d\r\n%s\r\n' ${#argument} "$argument"; done
}

save_one_key() {
    start_redis a
    is OK redis_at a set k value
    is OK redis_at a save
}

# The base file has the key `old`, and only the incremental file has `new`.
write_aof_directory() {
    start_redis a --appendfsync always "$@"
    is OK redis_at a mset old 1 gone 1
    is OK redis_at a config set appendonly yes
    wait_until redis_replies a 'aof_rewrite_in_progress:0.*aof_rewrite_scheduled:0' info persistence
    is 1 redis_at a del gone
    is OK redis_at a set new 2
    kill_redis a
}

# rejects_damage PATTERN SCRIPT: runs the script in `broken`, a new copy of the append-only directory, and imports that.
rejects_damage() {
    rm -rf broken
    cp -r a/appendonlydir broken
    (cd broken && eval "$2")
    rejects "$1" broken
}

fingerprint() { find "$1" -printf '%p %i %s %T@ %C@\n' | sort; }

@test "an RDB file is imported with all databases and expiry times, and stays untouched" {
    start_redis a --enable-debug-command yes
    is OK redis_at a debug set-active-expire 0
    is OK redis_at a set k zero ex 10000
    is OK redis_at a set expired x px 1
    is 1 redis_at a hset h field value
    is OK redis_at a -n 3 set k three
    is OK redis_at a save
    kill_redis a
    mv a/dump.rdb 'a/any name'
    local before
    before=$(fingerprint a)
    REDISCLI_AUTH=other KV_TLS_CA_CERT_FILE=none exits 0 '^3 copied' "${IMPORT[@]}" 'a/any name'
    grep -q '1 key has expired' last.out
    fails grep 'also has keys' last.out
    exits 0 '' "${IMPORT[@]}" --verify 'a/any name'
    is zero kv get k
    is value kv get h/field
    is three kv get @db3/k
    (($(kv ttl k) > 9000))
    fails kv get expired
    [ "$(fingerprint a)" = "$before" ]
    has_no_temporary_files
    "${IMPORT[@]}" --json --prefix h 'a/any name' | is_json 'v["copied"] == 1'
    exits 4 'use kv import' kv load 'a/any name'
}

@test "databases are never merged or dropped, and a key of another type fails the import" {
    start_redis a --databases 100
    is OK redis_at a -n 1 set k one
    is 1 redis_at a -n 1 rpush list x
    is OK redis_at a -n 2 set k two
    is OK redis_at a save
    cp a/dump.rdb low.rdb
    is OK redis_at a -n 99 set k high
    is OK redis_at a save
    rejects 'only the databases 0 to 15.* 1, 2, 99' a/dump.rdb
    rejects 'databases 1, 2, 99 have keys.*--db' a/dump.rdb target
    rejects 'database 5 has no keys' --db 5 a/dump.rdb
    exits 0 '^1 copied' "${IMPORT[@]}" --db 99 a/dump.rdb target
    is high kv get target/k
    exits 1 '^2 copied.*1 failed' "${IMPORT[@]}" low.rdb
    is two kv get @db2/k
    exits 2 'need a source' "${IMPORT[@]}" --follow low.rdb
    exits 2 '--db needs' "${IMPORT[@]}" --db 1 "$REDIS_URL"
}

@test "--verify also compares the databases that are empty in the file" {
    start_redis a
    is OK redis_at a save
    exits 0 '' "${IMPORT[@]}" --verify a/dump.rdb
    kv mset k 1 @db3/k 1 target/k 1
    exits 1 "'@db3/k' differs" "${IMPORT[@]}" --verify a/dump.rdb
    grep "'k' differs" last.out
    exits 1 "'target/k' differs" "${IMPORT[@]}" --verify a/dump.rdb target
    is OK redis_at a -n 2 set k 1
    is OK redis_at a save
    exits 1 '^0 unchanged, 1 failed' "${IMPORT[@]}" --verify --db 3 a/dump.rdb
    exits 0 '^1 unchanged' "${IMPORT[@]}" --verify a/dump.rdb target
    exits 4 'has no keys' "${IMPORT[@]}" --verify --db 999999 a/dump.rdb target
}

@test "a directory that contains Redis data is copied as files, with a hint" {
    save_one_key
    exits 0 'to import its keys, name a/dump.rdb' "${IMPORT[@]}" a
    kv stat dump.rdb
    exits 0 '' "${IMPORT[@]}" --files a
    fails grep 'its keys' last.out
}

@test "an append-only directory is imported whole, or not at all" {
    write_aof_directory
    local before
    before=$(fingerprint a)
    rejects 'only one part' a/appendonlydir/*.base.rdb
    rejects_damage 'truncated; copy it.* on the copy' 'truncate -s -3 ./*.incr.aof'
    rejects_damage 'damaged or incomplete' 'rm ./*.base.rdb'
    rejects_damage 'damaged or incomplete' 'rm ./*.incr.aof'
    rejects_damage 'manifest does not list .*incr' 'sed -i /incr/d ./*.manifest'

    exits 0 '^2 copied' "${IMPORT[@]}" a/appendonlydir
    is $'new\nold' kv ls
    exits 0 '^2 copied' "${IMPORT[@]}" a/appendonlydir/*.manifest again
    exits 0 '' "${IMPORT[@]}" --files a/appendonlydir files
    kv stat files/appendonly.aof.manifest
    cp a/appendonlydir/*.base.rdb .
    exits 0 '^2 copied' "${IMPORT[@]}" ./*.base.rdb base
    [ "$(fingerprint a)" = "$before" ]
    has_no_temporary_files
}

@test "a manifest without an incremental file, as written with appendonly no, gets a warning" {
    save_one_key
    redis_at a bgrewriteaof
    wait_until redis_replies a 'aof_rewrite_in_progress:0.*aof_rewrite_scheduled:0' info persistence
    exits 0 'warning: .*lists no incremental file' "${IMPORT[@]}" a/appendonlydir
    is value kv get k
}

@test "the names in a manifest may be quoted" {
    write_aof_directory --appendfilename 'les "données".aof'
    exits 0 '^2 copied' "${IMPORT[@]}" a/appendonlydir
    is $'new\nold' kv ls
}

@test "a missing file is reported before --db" {
    rejects 'nosuch.rdb: No such file' --db 0 nosuch.rdb
}

@test "a server that does not count failed commands is too old for an AOF" {
    save_one_key
    rm servers/redis-server
    LC_ALL=C sed s/unexpected_error_replies:/unexpected_error_renamed:/ "$REAL_SERVER" >servers/redis-server
    chmod +x servers/redis-server
    resp SET k 1 >plain.aof
    rejects 'too old' plain.aof
    exits 0 '^1 copied' "${IMPORT[@]}" a/dump.rdb
}

@test "a crash of the server is reported without a line of its crash report" {
    resp SET k 1 >plain.aof
    install_server redis-server "echo '=== REDIS BUG REPORT START ==='; echo 'aof_enabled:1'; exit 1"
    rejects 'redis-server crashed[^(]*$' plain.aof
}

private_info() { redis-cli -s "$T"/tmp/*/redis.sock info "$1"; }
has_loaded() { [[ $(private_info commandstats 2>&1) == *cmdstat_quit* ]]; }

@test "the import fails if its server dies after loading" {
    save_one_key
    # The stopped store keeps the import from finishing.
    install_server redis-server "kill -STOP $SERVER_PID; exec '$REAL_SERVER' \"\$@\""
    timeout 20 "${IMPORT[@]:0:4}" --timeout 0 import a/dump.rdb >import.out 2>&1 3>&- &
    local importer=$! status=0 pid
    wait_until has_loaded
    pid=$(private_info server | sed -n 's/^process_id:\([0-9]*\).*/\1/p')
    kill -KILL "$pid"
    wait_until process_ended "$pid"
    kill -CONT "$SERVER_PID"
    wait "$importer" || status=$?
    grep 'incomplete: .*redis-server was killed' import.out
    [ $status -eq 4 ]
    has_no_temporary_files
}

@test "a single append-only file is imported with the commands after its preamble" {
    write_aof_directory
    { resp SET k 1 && resp HSET k field 1; } >failing.aof
    rejects 'failed to execute a command' failing.aof
    { resp SET k 1 && resp JSON.SET j . 1; } >module.aof
    rejects 'lacks a command.*JSON.SET' module.aof
    { resp SET k 1 && resp CONFIG SET maxmemory 0; } >config.aof
    rejects 'lacks a command.*CONFIG' config.aof
    { resp SET k 1 && resp MULTI && resp SET l 1; } >open.aof
    rejects 'truncated' open.aof

    cat a/appendonlydir/*.base.rdb a/appendonlydir/*.incr.aof >preamble.aof
    exits 0 '^2 copied' "${IMPORT[@]}" preamble.aof
    is $'new\nold' kv ls
    { resp SET k 1 && resp SET expired 1 && resp PEXPIREAT expired 1000; } >plain.aof
    cp plain.aof original
    exits 0 '^1 copied' "${IMPORT[@]}" plain.aof plain
    is k kv ls plain
    cmp plain.aof original
}

@test "a damaged RDB file, a module's data, and a missing or old server are reported" {
    save_one_key
    head -c -12 a/dump.rdb >short.rdb
    rejects 'damaged or truncated' short.rdb
    LC_ALL=C sed s/value/VALUE/ a/dump.rdb >flipped.rdb
    rejects 'damaged.*checksum' flipped.rdb
    gzip -k a/dump.rdb
    rejects 'decompress' a/dump.rdb.gz
    printf 'REDIS0009\xfe\x00\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x00\xff\0\0\0\0\0\0\0\0' >module.rdb
    rejects 'lacks a module.*ReJSON-RL' module.rdb
    { printf REDIS0999 && tail -c +10 a/dump.rdb; } >new.rdb
    rejects 'too old for this file' new.rdb
    rm servers/redis-server
    rejects 'needs valkey-server or redis-server' a/dump.rdb
    install_server valkey-server 'echo "no such library"; exit 1'
    rejects 'valkey-server ended before.*no such library' a/dump.rdb
    ln -s "$REAL_SERVER" servers/redis-server
    exits 0 '^1 copied' "${IMPORT[@]}" a/dump.rdb
}

@test "the file of a cluster node is imported with a warning" {
    reserve_redis_port bus
    start_redis a --cluster-enabled yes --cluster-port "${REDIS_PORTS[bus]}"
    is OK redis_at a cluster addslotsrange 0 16383
    wait_until redis_replies a OK set k value
    is OK redis_at a save
    exits 0 "only the keys of that node's slots" "${IMPORT[@]}" a/dump.rdb
    is value kv get k
}

is_loading() { [[ $(redis-cli -s "$T"/tmp/*/redis.sock info persistence 2>&1) == *loading:1* ]]; }

@test "no signal leaves the server or its directory behind" {
    start_redis a --enable-debug-command yes --rdbcompression no
    is OK redis_at a debug populate 5000 key 1024
    is OK redis_at a save
    # The script stays the parent of the server, which takes minutes to load.
    install_server redis-server "'$REAL_SERVER' \"\$@\" --key-load-delay 50000 \
        --loading-process-events-interval-bytes 1024 & echo \$! >'$T/server.pid'; wait"
    local signal status
    for signal in TERM HUP KILL; do
        rm -f server.pid
        env --default-signal "${IMPORT[@]}" a/dump.rdb 3>&- &
        IMPORTER=$!
        wait_until is_loading
        wait_until test -s server.pid
        is 700 stat -c %a tmp/*
        kill "-$signal" "$IMPORTER"
        status=0
        wait "$IMPORTER" || status=$?
        IMPORTER=
        [ "$status" -eq $((128 + $(kill -l $signal))) ]
        [ $signal != KILL ] || wait_until has_no_temporary_files
        has_no_temporary_files
        wait_until process_ended "$(<server.pid)"
    done
}
