#!/usr/bin/env bats
# Settings that change at run time on one daemon: kv config, SIGUSR1 and --check-config.

load ../lib/common
load ../lib/expect

value_of() { kv --json config get "$1" | jq -r '.[0].value'; }
value_is() { [ "$(value_of "$1")" = "$2" ]; }
field() { kv --json info "$1" | jq -r ".$1.$2"; }
field_at_most() { [ "$(field "$1" "$2")" -le "$3" ]; }
logged() { grep -qE -- "$1" "$T/server.log"; }

# fill COUNT: writes the keys big/1 to big/COUNT, of 1 MiB each.
fill() {
    local i
    head -c 1048576 /dev/zero >"$T/value"
    for ((i = 1; i <= $1; i++)); do kv set "big/$i" <"$T/value" >/dev/null; done
}

@test "get shows values and whether they can change, but no secret" {
    echo sesame-one >"$T/password"
    echo sesame-two >"$T/second"
    start_server --password-file "$T/password" --second-password-file "$T/second" --maxmemory 64mb
    export KV_PASSWORD=sesame-two
    exits 0 '^maxmemory +live +64mb +command-line$' kv config get
    grep -qE '^unix +restart +/' "$T/last.out"
    grep -qE '^password-file +live +hidden +command-line$' "$T/last.out"
    fails grep -E 'sesame|not shown' "$T/last.out"
    kv --json config get 'maxmem*' | is_json '[(r["name"], r["live"]) for r in v] == [("maxmemory", True), ("maxmemory-policy", True)]'
    exits 1 'no setting matches' kv config get nothing
}

@test "set changes all settings or none" {
    start_server --maxmemory 64mb
    exits 4 'log-level takes' kv config set maxmemory 32mb log-level loud
    exits 4 'priority needs a restart' kv config set maxmemory 32mb priority 5
    exits 4 'lease cannot change temporarily' kv config set maxmemory 32mb lease 5s
    exits 4 "unknown setting 'nothing'" kv config set maxmemory 32mb nothing 1
    exits 4 'min-in-sync needs a data directory' kv config set maxmemory 32mb min-in-sync 2
    echo sesame >"$T/password"
    exits 4 'adding the password needs a restart' kv config set maxmemory 32mb password-file "$T/password"
    mkfifo "$T/pipe"
    exits 4 'not a regular file' kv config set password-file "$T/pipe"
    exits 2 'pairs of NAME and VALUE' kv config set maxmemory
    [ "$(field memory max_bytes)" = $((64 << 20)) ]
    exits 0 'only, until the next restart' kv config set maxmemory 32mb snapshot-at-exit true
    [ "$(field memory max_bytes)" = $((32 << 20)) ]
}

@test "a lower maxmemory loses nothing under noeviction, and evicts once the policy allows it" {
    start_server --maxmemory 64mb
    fill 12
    kv config set maxmemory 6mb
    wait_until logged 'can evict nothing under noeviction'
    [ "$(kv ls big | wc -l)" = 12 ]
    exits 4 ENOSPC kv set more value
    kv config set maxmemory-policy allkeys-lru
    wait_until field_at_most memory used_bytes $((6 << 20))
    [ "$(kv ls big | wc -l)" -ge 4 ]
    kv set more value
}

@test "a reload keeps the command line, restores defaults, and names what needs a restart" {
    printf '%s\n' 'maxmemory = 64mb' 'max-connections = 50' 'keep-snapshots = 5' >"$T/conf"
    start_server --config "$T/conf" --max-connections 70
    printf '%s\n' 'maxmemory = 32mb' 'max-connections = 60' 'lease = 3s' >"$T/conf"
    kill -USR1 "$SERVER_PID"
    wait_until logged 'reloaded the configuration: 2 changed, 1 need a restart'
    logged "maxmemory changed from '64mb' to '32mb'"
    logged "keep-snapshots changed from '5' to '2'"
    logged "lease needs a restart to change from '10s' to '3s'"
    [ "$(field memory max_bytes)" = $((32 << 20)) ]
    [ "$(field clients connections_max)" = 70 ]
    printf '%s\n' 'maxmemory = 16mb' 'nothing = 1' >"$T/conf"
    exits 4 "conf:2: unknown setting 'nothing'" kv config reload
    value_is maxmemory 32mb
}

@test "a reload does not read a pipe again" {
    is_long
    start_server --password-file <(echo sesame)
    export KV_PASSWORD=sesame
    exits 0 'nothing has changed' kv config reload
    stop_server
    start_server --config <(echo 'maxmemory = 64mb')
    exits 4 'not a regular file' kv config reload
    value_is maxmemory 64mb
}

@test "a reload fails if the service's copy of a root-only file is outdated" {
    is_long
    needs_root 'to start a node as another user'
    chmod a+x "$BATS_RUN_TMPDIR" "$T"
    install -d -o 65534 "$T/run"
    cp "$KV_BIN/kvcored" "$T/kvcored"
    install -m 600 <(echo 'maxmemory = 64mb') "$T/conf"
    install -D -m 444 "$T/conf" "$T/copies/$T/conf"
    KVFS_COPIES=$T/copies setpriv --reuid 65534 --regid 65534 --clear-groups "$T/kvcored" -c "$T/conf" \
        --unix "$T/run/s.sock" >"$T/server.out" 2>"$T/server.log" </dev/null 3>&- &
    SERVER_PID=$!
    export KV_STORE=kv+unix://$T/run/s.sock
    wait_until kv ping
    edit() { echo 'maxmemory = 32mb' >"$T/conf" && [ "$T/conf" -nt "$T/copies/$T/conf" ]; }
    wait_until edit
    exits 4 'run `systemctl reload`' kv config reload
    install -m 444 "$T/conf" "$T/copies/$T/conf"
    kv config reload
    value_is maxmemory 32mb
}

@test "the default of save follows the running persistence" {
    echo 'persistence = snapshots' >"$T/conf"
    start_server --dir "$T/data" --config "$T/conf"
    exits 0 "^save +live +'3600 1 300 100 60 10000' +default$" kv config get save
    echo 'persistence = log+snapshots' >"$T/conf"
    kv config reload
    exits 0 "^save +live +'3600 1 300 100 60 10000' +default$" kv config get save
    stop_server
    start_server --dir "$T/data" --config "$T/conf"
    exits 0 "^save +live +'86400 1' +default$" kv config get save
}

has_snapshots() { [ "$(find "$T/data" -name 'snapshot-*.rdb' | wc -l)" -eq "$1" ]; }

# keeps_snapshots COUNT SOURCE: checks the reported setting, and its effect.
keeps_snapshots() {
    exits 0 "^keep-snapshots +live +$1 +$2\$" kv config get keep-snapshots
    for _ in 1 2 3; do
        kv incr writes
        kv snapshot --wait
    done
    wait_until has_snapshots "$1"
}

@test "the default of keep-snapshots follows the eviction policy" {
    start_server --dir "$T/data" --keep-history 0 --maxmemory-policy allkeys-lru
    keeps_snapshots 1 default
    kv config set maxmemory-policy noeviction
    keeps_snapshots 2 default
    kv config reload
    keeps_snapshots 1 default
}

@test "an explicit keep-snapshots applies with every eviction policy, until it is reset" {
    start_server --dir "$T/data" --keep-history 0
    kv config set --save keep-snapshots 2
    kv config set --save maxmemory-policy allkeys-lru save '900 1'
    keeps_snapshots 2 saved
    stop_server
    start_server --dir "$T/data"
    keeps_snapshots 2 saved
    kv config reset keep-snapshots
    keeps_snapshots 1 default
    kv config set keep-snapshots 2
    kv config reset save
    keeps_snapshots 2 temporary
}

@test "explicit save rules apply with every persistence, until they are reset" {
    start_server --dir "$T/data" --save '' --persistence snapshots
    value_is save ''
    stop_server
    start_server --dir "$T/data"
    kv config set --save save '86400 1'
    stop_server
    start_server --dir "$T/data" --persistence snapshots
    exits 0 "^save +live +'86400 1' +saved$" kv config get save
    kv config reset save
    wait_until value_is save '3600 1 300 100 60 10000'
}

@test "snapshot rules, the log level and the connection limit take effect" {
    is_long
    start_server --dir "$T/data" --save '' --log-level error
    kv config set save '1 1'
    kv set key value
    wait_until compgen -G "$T/data/*.rdb"
    fails grep info: "$T/server.log"
    kv config set log-level info
    kv watch >"$T/events" 2>&1 3>&- &
    local watcher=$!
    is_watched() { kv set key value && [ -s "$T/events" ]; }
    wait_until is_watched
    kv config set max-connections 1
    logged 'info: max-connections changed'
    fails kv get key
    kv config set max-connections 10
    is value kv get key
    kill "$watcher"
}

@test "the slow log and the number of snapshots follow their settings" {
    is_long
    start_server --dir "$T/data" --slowlog-threshold 1h
    kv set quiet value
    kv --json slowlog | is_json 'v == []'
    kv config set slowlog-threshold 0ms slowlog-max-len 2 keep-snapshots 1 snapshot-at-exit true
    local i
    for i in 1 2 3; do
        kv set "key$i" value
        kv snapshot --wait
    done
    kv --json slowlog | is_json 'len(v) == 2'
    kv set last value
    stop_server
    is "$T/data/snapshot-$(printf %020d 5).rdb" find "$T/data" -name '*.rdb'
}

@test "a mount does not read a password file that it hides" {
    is_long
    mkdir "$T/mnt"
    echo sesame | tee "$T/password" >"$T/mnt/password"
    start_server --dir "$T/data" --password-file "$T/password"
    mount_kvfs "$KV_STORE" "$T/mnt" -o "nonempty,password-file=$T/mnt/password"
    stop_server
    start_server --dir "$T/data" --password-file "$T/password"
    timeout 20 touch "$T/mnt/file"
}

@test "the settings of an embedded store change, and its mount sees the evictions" {
    is_long
    mount_kvfs "$T/data" "$T/mnt" -o maxmemory=64mb,maxmemory-policy=allkeys-lru
    export KV_STORE=$T/data
    local i
    for i in {1..80}; do head -c 500000 /dev/zero >"$T/mnt/$i"; done
    kv config set maxmemory 8mb
    wait_until field_at_most memory used_bytes $((8 << 20))
    i=$(find "$T/mnt" -maxdepth 1 -type f | wc -l)
    ((i >= 10 && i <= 17))
    exits 4 'no configuration file' kv config reload
}

@test "a line of redis.conf is rejected with the setting that replaces it" {
    echo 'port 7401' >"$T/conf"
    exits 1 "unknown setting 'port': write listen = " kvcored --check-config --config "$T/conf"
    echo 'appendonly yes' >"$T/conf"
    exits 1 "unknown setting 'appendonly': .* persistence" kvcored --check-config --config "$T/conf"
}

@test "--check-config finds what a start would, and disturbs no running node" {
    start_server --dir "$T/data"
    exits 0 'configuration is valid' kvcored --check-config --dir "$T/data" --unix "$T/s.sock"
    is PONG kv ping
    exits 0 'configuration is valid' kvcored --check-config --dir "$T/new/data"
    [ ! -e "$T/new" ]
    echo sesame >"$T/password"
    echo 'not valid' >"$T/bad"
    exits 1 'line 1' kvcored --check-config --password-file "$T/password" --users-file "$T/bad"
    exits 1 "$T/bad" kvcored --check-config --tls-cert-file "$T/bad"
    exits 1 "$T/bad:1" kvcored --check-config --dir "$T/data" --sentinel "$T/bad"
    exits 1 'Not a directory' kvcored --check-config --dir "$T/bad/data"
    exits 1 'cannot listen' kvcored --check-config --unix "$T/missing/s.sock"
    exits 0 'configuration is valid' kvproxy --check-config "$KV_STORE"
    exits 1 "$T/bad" kvproxy --check-config --tls-cert-file "$T/bad" "$KV_STORE"
    printf '%s\n' "dir = \"$T/votes\"" 'sentinels = {127.0.0.1}' >"$T/conf"
    exits 0 'configuration is valid' kvsentinel --check-config "$T/conf"
    [ ! -e "$T/votes" ]
    echo "tls-cert-file = \"$T/bad\"" >>"$T/conf"
    exits 1 "$T/bad" kvsentinel --check-config "$T/conf"
}

@test "settings without an effect cause a warning, not an error" {
    is_long
    start_server --durability synced --persistence log --sub-replica true --cache-lease 1000
    logged 'warning: cache-lease 1000s has no effect beyond lease, which is 10s'
    logged 'warning: durability synced has no effect without a data directory'
    logged 'warning: persistence log has no effect without a data directory'
    logged 'warning: sub-replica has no effect without replica-of'
    is 'kvcored: the configuration is valid' kvcored --check-config --lease 500ms
    [ ! -s "$T/stderr" ]
}

@test "all programs and info report the same version" {
    is_long
    start_server
    local release commit program
    release=$(sed -n 's/^#define KVFS_VERSION "\(.*\)"$/\1/p' "$KV_TOP/kvcore/base/version.h")
    commit=$(kvcored --version | sed -n 's/^commit //p')
    [ "$(field server version)" = "$release${commit:++$commit}" ]
    for program in kvcored kvsentinel kvproxy; do is "$program $release${commit:+$'\n'commit $commit}" $program --version; done
    for program in kv kvfs; do exits 0 "${commit:-$release}" $program --version; done
}

@test "a log that is full or closed stops no node, and the dropped lines are reported" {
    is_long
    local kind
    for kind in pipe socket terminal; do /usr/bin/python3 -B "$BATS_TEST_DIRNAME/blocked_log.py" $kind "$T"; done
}
