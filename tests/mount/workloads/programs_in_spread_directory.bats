#!/usr/bin/env bats
# Real programs in and below a directory while it is spread, and while that is undone. They must not fail.
# KV_SPREAD_ROUNDS=n sets the number of rounds.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/cluster
load ../../lib/workers

setup() {
    export RUSTUP_HOME=${RUSTUP_HOME:-$HOME/.rustup} # setup_workers changes HOME
    setup_nodes
    setup_workers
}

teardown() {
    local status=0
    teardown_workers || status=1
    teardown_nodes && return $status
}

# Each step function works in its own directory, which gets spread. So does the directory above them.

# The cache's subdirectories are on different shards. The second compilation must be a hit.
ccache_compile() {
    local -x CCACHE_DIR=$PWD CCACHE_STATSLOG=$T/ccache.stats CCACHE_LOGFILE=$T/ccache.log
    echo "int step(void) { return $1; }" >"$T/step.c"
    ccache gcc -c -o "$T/first.o" "$T/step.c"
    : >"$CCACHE_STATSLOG"
    ccache gcc -c -o "$T/second.o" "$T/step.c"
    grep -q cache_hit "$CCACHE_STATSLOG"
    cmp "$T/first.o" "$T/second.o"
}

# cargo creates its target directory under a temporary name, and renames it.
cargo_build() {
    [ "$1" != 1 ] ||
        printf '[package]\nname = "step"\nversion = "1.0.0"\n[[bin]]\nname = "step"\npath = "main.rs"\n' >Cargo.toml
    echo "fn main() { print!(\"$1\") }" >main.rs
    [ "$(CARGO_HOME=$T/cargo cargo run --quiet --offline --target-dir "target-$1")" = "$1" ]
    rm -rf "target-$(($1 - 1))"
}

# The current directory is node_modules. To replace a package, npm renames the old one to a temporary name.
node_modules() {
    local name
    for name in one two three; do
        mkdir -p "$T/package/lib"
        echo "{\"name\": \"$name\", \"version\": \"$1.0.0\", \"main\": \"lib/index.js\"}" >"$T/package/package.json"
        echo "module.exports = $1" >"$T/package/lib/index.js"
        tar -czf "$T/$name-$1.tgz" -C "$T" package
    done
    [ "$1" != 1 ] || echo '{}' >../package.json
    npm install --prefix .. --cache ../npm-cache --offline --loglevel warn --no-audit --no-fund --no-update-notifier \
        "$T"/{one,two,three}"-$1.tgz" >/dev/null
    for name in one two three; do [ "$(<$name/lib/index.js)" = "module.exports = $1" ]; done
}

@test "ccache, cargo, git and npm work in and below directories that are being spread" {
    local names=(commit) name round
    is_long
    ! command -v ccache >/dev/null || names+=(ccache_compile)
    ! cargo --version >/dev/null 2>&1 || names+=(cargo_build)
    ! command -v npm >/dev/null || names+=(node_modules)
    echo "# workers: ${names[*]}" >&3
    CLUSTER_OPTIONS=--empty start_cluster 3
    kv mkdir work
    mount_kvfs "$KV_STORE" "$M"
    M=$M/work
    for name in "${names[@]}"; do start_worker "$name"; done
    for ((round = 1; round <= ${KV_SPREAD_ROUNDS:-1}; round++)); do
        [ $round -eq 1 ] || kv cluster spread -q --undo work "${names[@]/#/work/}"
        kv cluster spread -q work "${names[@]/#/work/}"
        workers_make_progress
    done
    kv cluster spread -q --undo "${names[@]/#/work/}"
    stop_workers

    # A new mount has nothing cached.
    umount_kvfs "$T/mnt"
    mount_kvfs "$KV_STORE" "$T/mnt"
    git -C "$M/commit" fsck --strict --full
    is '' git -C "$M/commit" status --porcelain
    git -C "$M/commit" log --reverse --format=%s | cmp - "$T/commit"
    fails grep -sE 'cross-device|Stale file|Input/output|resource busy' "$T/ccache.log"
    wait_until cluster_check_passes
}
