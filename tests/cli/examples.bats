#!/usr/bin/env bats
# Runs the examples of `kv help COMMAND` and of the daemons' --help. Nodes on loopback replace host1 to host4.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

# These commands have their own tests below.
SPECIAL='watch setup user replicas replicaof failover forget promote member sentinel cluster'

setup() {
    setup_nodes
    cd "$T"
}

teardown() { teardown_nodes; }

# examples COMMAND [PATTERN]: prints the command's examples that match, with the addresses of the running nodes.
examples() {
    local text name
    text=$(kv help "$1" | sed '1,/^Examples:$/d; s/^  //' | grep -E -- "${2:-.}") || return
    for name in "${!NODE_PORT[@]}"; do
        text=${text//"$name:27400"/${SENTINEL:-}}
        text=${text//"$name"/127.0.0.1:${NODE_PORT[$name]}}
    done
    echo "${text//\/var\/lib\/kvfs/stopped}"
}

# run_examples COMMAND [PATTERN]
run_examples() {
    local script
    script=$(examples "$@") || return
    timeout 60 bash -exo pipefail -c "${script//$'\n'/ || exit$'\n'}" 3>&-
}

commands() { kv help | sed -n 's/^  \([a-z]\+\) .*/\1/p'; }

@test "every subcommand has an example" {
    local command subcommand
    for command in setup config user sentinel cluster; do
        kv help $command >page
        for subcommand in $(sed -n '/^Examples:/q; s/^  \([a-z]\+\) .*/\1/p' page); do
            grep -E "^  .*kv .*$command $subcommand\\b" page
        done
    done
}

@test "the examples for a single store work" {
    local command
    start_server --dir stopped
    stop_server
    echo secret >password
    echo other >new-password
    export KV_PASSWORD=secret
    start_server --dir data --password-file password
    kv mset app/color blue app/size 1 jobs/1 x session/42 x cache/a x tmp/a x tmp/b x
    mkdir site
    echo hello >site/index.html
    echo apple,3 >prices.csv
    for command in $(commands); do
        [[ " $SPECIAL " == *" $command "* ]] || run_examples "$command" <password
    done
    run_examples user <password
    run_examples watch &
    has_ended() { kv incr jobs/count && process_ended "$1"; }
    wait_until has_ended $!
    wait $!
}

# Prints the indented lines of a daemon's help from the heading $2 on, with loopback addresses and paths below $T.
daemon_help() {
    $1 --help | sed -E "1,/^$2/d; /^\$/,\$d; s/ +#.*//; s/host([1-4])/127.0.0.\\1/g; s, /(etc/kvfs|var/lib|mnt)/, $T/,"
}

@test "the examples of the daemons pass the check of their settings" {
    local program line
    mkdir kv logs redis
    echo secret >password
    echo 'dir = data' >kvcored.conf
    echo 'store = kv://127.0.0.1' >kvproxy.conf
    daemon_help kvsentinel 'A minimal FILE' >kvsentinel.conf
    for program in kvcored kvproxy kvsentinel kvfs; do
        daemon_help $program Examples: | grep "^  $program " >lines
        while read -ra line; do
            if [ $program = kvfs ]; then
                exits 0 '' mount.kvfs "${line[@]:1}" -f
            else
                exits 0 'is valid' "${line[@]}" --check-config
            fi
        done <lines
    done
}

# The commands that need other hosts stop at the missing directory, after they have checked their arguments. Those that
# ssh would run on another host only print their help.
@test "the examples of setup work, as far as they need no other host" {
    local line
    while read -r line; do
        exits 4 'use --dir to name the directory' bash -c "$line"
    done < <(examples setup 'apply|remove|rotate|team')
    run_examples setup 'init|add|renew'
    printf '#!/bin/sh\nshift\nexec "$@" --help\n' >bin/ssh
    chmod +x bin/ssh
    run_examples setup '^ssh'
    run_examples setup reset
    [ ! -e kvfs-setup ]
}

@test "the examples for replicas work" {
    is_long
    NODE_ARGUMENTS+=(--min-in-sync 2)
    start_node host1
    start_node host2
    start_node host3 --replica-of "$(address_of host1)"
    KV_STORE=kv://$(address_of host1),$(address_of host2)
    export KV_STORE
    run_examples replicaof
    wait_until in_sync host1 host2 host3
    run_examples replicas
    run_examples failover
    wait_until in_sync host2 host1 host3
    kill_node host2
    wait_until run_examples promote
    wait_until run_examples forget
}

@test "the examples for clusters and sentinels work" {
    is_long
    local name
    for name in host{1..4}; do start_node "$name"; done
    KV_STORE=kv://$(address_of host1)
    export KV_STORE
    kv mset app/color blue cache/a x
    run_examples cluster 'create|add'
    wait_until cluster_check_passes
    run_examples cluster 'status|check|locate|move|rebalance|spread|cancel|dissolve'
    run_examples sentinel 'status|events'
    exits 1 'run on one machine' bash -c "$(examples sentinel check)"
    wait_until run_examples sentinel failover
    # These need a lost shard or another kind of store, and must at least get past the check of their arguments.
    SENTINEL=$(address_of host4)
    { examples sentinel 'add|remove|adopt|release' && examples member; } >rejected
    while read -r name; do
        bash -c "$name" </dev/null || [ $? != 2 ]
    done <rejected
}
