#!/usr/bin/env bats
# kv+hash://: the client spreads keys over independent nodes.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy

setup() {
    setup_nodes
    start_node a
    start_node b
    start_node c
    KV_STORE=$(hash_of a b c)
    export KV_STORE
    KEYS=(k{01..40})
}

teardown() { teardown_nodes; }

fill() {
    local key pairs=()
    for key in "${KEYS[@]}"; do pairs+=("$key" "v$key"); done
    kv mset --split "${pairs[@]}"
}

first_on() { on "$1" ls | sed -n 1p; }

@test "each key is stored on one node, regardless of the order of nodes in the address" {
    fill
    is "$(printf '%s\n' "${KEYS[@]}")" sort <(on a ls) <(on b ls) <(on c ls)
    [[ -n $(first_on a) && -n $(first_on b) && -n $(first_on c) ]]
    is "$(printf 'v%s\n' "${KEYS[@]}")" kv -s "$(hash_of c a b)" mget "${KEYS[@]}"
    is "$(printf '%s\n' "${KEYS[@]}")" kv ls
    kv del "${KEYS[@]:1}"
    is k01 kv ls
}

@test "mset and mv need their keys on one node" {
    fill
    exits 4 'different shards.*--split' kv mset "$(first_on a)" 1 "$(first_on b)" 2
    exits 4 'different nodes' kv mv "$(first_on a)" "$(first_on b)"
    kv mset '{t}1' 1 '{t}2' 2
    kv mv '{t}1' '{t}3'
    is 1 kv get '{t}3'
}

@test "the root listing omits a name that is stored on the wrong node" {
    local key
    fill
    key=$(first_on a)
    on b set "$key" stray
    is "$(printf '%s\n' "${KEYS[@]}")" kv ls
    is "v$key" kv get "$key"
}

@test "a dead node affects only its own keys, and the listing's error names it" {
    local lost kept
    fill
    lost=$(first_on b) kept=$(first_on c)
    kill_node b
    is "v$kept" kv get "$kept"
    exits 3 "$(address_of b)" kv get "$lost"
    exits 3 "$(address_of b)" kv ls
}

@test "kv bench spreads its keys" {
    kv bench -t set,get,mset,ls -c 3 -P 4 -n 600 -r 100
    [[ $(on a ls) == *key:* && $(on b ls) == *key:* && $(on c ls) == *key:* ]]
}
