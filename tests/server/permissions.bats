#!/usr/bin/env bats
# User permissions through kv: on a single node, on a replica, and in a cluster (docs/reference/permissions.md).

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

setup() {
    setup_nodes
    export KV_STORE=kv+unix://$T/none KV_PASSWORD=secret
    echo secret >"$T/password"
    echo "alice $(openssl passwd -6 secret) read=config write=jobs write=k*" >"$T/users"
    ACCESS=(--password-file "$T/password" --users-file "$T/users")
}

teardown() { teardown_nodes; }

alice() { kv --user alice "$@"; }

denied() { exits 4 'user alice lacks the permission|needs the permission (monitor or )?admin=/' kv --user alice "$@"; }

@test "kv's commands work within a user's prefixes and are denied outside them, also on a replica" {
    start_node a "${ACCESS[@]}"
    start_node b "${ACCESS[@]}" --replica-of "$(address_of a)"
    KV_STORE=kv://$(address_of a)
    kv mset config/a 1 hidden/key v
    alice set jobs/d/1 one
    [ "$(alice ls | tr -d /)" = $'config\njobs' ]
    denied get hidden/key
    denied get hidden/missing
    denied mset jobs/2 v config/a 2
    exits 1 '' kv get jobs/2
    denied clients
    alice info | grep -q version
    alice export -q "" "$T/out"
    [ "$(find "$T/out" -type f -printf '%P\n' | sort)" = $'config/a\njobs/d/1' ]
    alice import -q "$T/out/jobs" jobs/copy
    alice dump -q "$T/dump"
    alice rm -r jobs/copy
    wait_until node_has b jobs/d/1 one
    KV_STORE=kv://$(address_of b)
    is one kv --user alice --replica get jobs/d/1
    denied --replica get hidden/key
}

@test "the target shard checks the permissions of a cross-shard rename" {
    start_cluster 2 0 "${ACCESS[@]}"
    there=$(shard_of hidden)
    from=$(key_of $((3 - there))) to=$(key_of "$there")
    kv set hidden/key v
    alice set "$from" v
    alice mkdir "$to"
    alice ln -s ../hidden "$to/link"
    denied mv "$from" "$to/link/key2"
    exits 1 '' kv get hidden/key2
    alice mv "$from" "$to/file"
    is v kv --user alice get "$to/file"
    [ "$(alice ls | tr -d /)" = "$to" ]
}
