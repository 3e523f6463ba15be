#!/usr/bin/env bats
# The warning and the question of kv config before a change that evicts most of the data.
# tests/unit/cli/test_shrink_estimate.c has the cases of the estimate.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

setup() { setup_nodes; }

teardown() { teardown_nodes; }

WARNING='warning: with a maxmemory of 2.0 MiB, this change evicts up to 6\.. MiB of the 8\.. MiB stored'

# fill PREFIX [OPTION...]: stores 8 MiB in eight files.
fill() {
    local i
    for i in {1..8}; do head -c 1M /dev/zero | kv set "${@:2}" "$1$i"; done
}

# start_cache [ARGUMENT...]: starts a single server with 8 MiB of data.
start_cache() {
    printf 'maxmemory = 64mb\nmaxmemory-policy = allkeys-lru\n' >"$T/conf"
    start_server --config "$T/conf" --dir "$T/data" "$@"
    fill k
}

# on_terminal STATUS REPLY ARGUMENTS: kv exits with STATUS on a terminal, and leaves its output in $T/screen.
on_terminal() {
    local status=0
    printf '%b' "$2" | timeout 20 script -qec "'$KV_BIN/kv' $3" /dev/null >"$T/screen" || status=$?
    cat "$T/screen"
    [ "$status" -eq "$1" ]
}

is_silent() { kv "$@" >/dev/null 2>"$T/stderr" </dev/null && is '' cat "$T/stderr"; }
limit_is() { exits 0 " $1 +$2\$" kv config get maxmemory; }
has_evicted() { [ "$(kv ls | wc -l)" -lt 4 ]; }

@test "on a terminal, a limit that evicts most of the data needs confirmation" {
    local save reply
    start_cache
    for save in '' --save --node; do
        for reply in 'n\n' '\n' '\004'; do
            on_terminal 1 "$reply" "config set $save keep-snapshots 7 maxmemory 2mb"
            grep -E "$WARNING" "$T/screen"
            # The terminal may echo the reply before or after the question.
            grep -F 'continue and evict? [y/N] ' "$T/screen"
            grep -F 'kv: config: nothing was changed' "$T/screen"
        done
    done
    limit_is 64mb file
    exits 0 ' 1 +default$' kv config get keep-snapshots
    kv exists k{1..8}

    on_terminal 0 'y\n' 'config set --save maxmemory 2mb'
    grep -F '[y/N] ' "$T/screen"
    grep -F 'Saved.' "$T/screen"
    limit_is 2mb saved
    wait_until has_evicted
}

@test "the time at the question does not count towards the timeout" {
    is_long
    start_cache
    # shellcheck disable=SC2094
    { wait_until grep -qsF '[y/N]' "$T/screen" && sleep 3 && echo y; } |
        timeout 40 script -qec "'$KV_BIN/kv' --timeout 2s config set maxmemory 2mb" /dev/null >"$T/screen"
    grep -F '[y/N]' "$T/screen"
    limit_is 2mb temporary
}

@test "without a terminal, kv warns on stderr and continues" {
    start_cache
    is Saved. kv config set --save maxmemory 2mb <<<n
    grep -E "^kv: config: $WARNING\$" "$T/stderr"
    wait_until has_evicted

    kv config set maxmemory 64mb
    fill k
    kv --json config set maxmemory 2mb 2>"$T/stderr" | is_json 'v[0]["value"] == "2mb"'
    grep -E "$WARNING" "$T/stderr"

    kv config set maxmemory 64mb
    fill k
    on_terminal 0 'n\n' 'config set maxmemory 2mb </dev/null'
    grep -E "$WARNING" "$T/screen"
}

@test "the warning follows the settings that will apply" {
    start_cache
    on_terminal 4 'n\n' 'config set maxmemory 2mb log-level loud'
    on_terminal 4 'n\n' 'config set --save maxmemory 2mb log-level loud'
    is_silent config set maxmemory 2mb maxmemory 64mb

    is_silent config set maxmemory 2mb maxmemory-policy volatile-ttl
    on_terminal 1 'n\n' 'config set maxmemory-policy allkeys-lfu'
    grep -E "$WARNING" "$T/screen"

    is_silent config set maxmemory 64mb maxmemory-policy noeviction
    kv expire k1 1h
    on_terminal 1 'n\n' 'config set maxmemory 2mb maxmemory-policy volatile-ttl'
}

@test "raising the limit of a store with protected files causes no warning" {
    start_cache
    kv mkdir kept
    kv policy --evict never kept
    fill kept/k
    exits 0 'evicts up to' kv config set maxmemory 1mb
    is_silent config set maxmemory 2mb
}

@test "reset and import warn too" {
    start_cache
    kv config set --save maxmemory 32mb
    is_silent config reset maxmemory
    kv config set --save maxmemory 32mb
    sed -i s/64mb/2mb/ "$T/conf"
    kv config reload

    on_terminal 1 'n\n' 'config reset maxmemory'
    grep -E "$WARNING" "$T/screen"
    limit_is 32mb saved

    is 'Saved 1 settings and users.' kv config import <<<'set maxmemory 2mb'
    grep -E "$WARNING" "$T/stderr"
}

@test "a saved limit that the command line overrides causes no question" {
    start_cache --maxmemory 32mb
    on_terminal 0 'n\n' 'config set --save maxmemory 2mb'
    fails grep evicts "$T/screen"
    on_terminal 1 'n\n' 'config set maxmemory 2mb'
}

@test "the warning adds up the shards, and counts no replica" {
    is_long
    local save
    start_cluster 2 1
    kv config set maxmemory 64mb maxmemory-policy allkeys-lru
    fill "$(key_of 1)/k"
    fill "$(key_of 2)/k"
    for save in '' --save; do
        on_terminal 1 'n\n' "config set $save maxmemory 2mb"
        grep -E 'of 2.0 MiB per shard, this change evicts up to 12\.. MiB of the 16\.. MiB stored' "$T/screen"
    done
    limit_is 64mb temporary
    is_silent -s "kv://$(address_of n1b)" config --node set maxmemory 2mb

    kill_node n2b
    on_terminal 3 'y\n' 'config set maxmemory 2mb'
    grep -F 'Set on 3 of 4 members' "$T/screen"
}
