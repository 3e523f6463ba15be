#!/usr/bin/env bats
# kv lock.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# start_holder: runs a command under the lock `job`. Sets HOLDER to kv's pid, and CHILD to that of a descendant that has
# left the process group and ignores SIGTERM. The command exits with 7 on SIGUSR1.
start_holder() {
    "$KV_BIN/kv" lock job -- bash -c 'trap "kill -9 \$!; exit 7" USR1
        setsid sh -c "trap \"\" TERM; echo \$\$ >$1; exec sleep 300" & wait' - "$T/child" 2>"$T/holder.log" 3>&- &
    HOLDER=$!
    wait_until test -s "$T/child"
    CHILD=$(<"$T/child")
}

holder_exits() {
    local status=0
    wait "$HOLDER" || status=$?
    cat "$T/holder.log"
    [ "$status" -eq "$1" ]
}

@test "the lock conflicts with flock on a mount, and the command's signals and status are passed on" {
    start_server
    mount_kvfs "$KV_STORE" "$T/mnt"
    start_holder
    exits 1 '' flock -n "$T/mnt/job" true
    exits 9 '' kv lock -w 0.01 -E 9 "$T/mnt/job" -- true
    kill -USR1 "$HOLDER"
    holder_exits 7
    exits 1 '' flock -s "$T/mnt/job" kv lock -n job -- true
    is shared flock -s "$T/mnt/job" kv lock -sn job -c 'echo shared'
    exits 127 'cannot run' kv lock job -- "$T/missing"
    exits 2 'put --' kv lock job ls -n
}

@test "the command's descendants are killed when the session is killed" {
    is_long
    start_server
    start_holder
    kv clients --kill "$(kv locks --json | jq '.[0].session')"
    holder_exits 4
    process_ended "$CHILD"
}

@test "the command has ended when the next client gets the lock of a suspended kv" {
    is_long
    start_server --lease 2s
    start_holder
    kill -STOP "$HOLDER"
    kv lock -w 20 job -- test ! -e "/proc/$CHILD" || echo overlap >"$T/overlap"
    kill -CONT "$HOLDER"
    holder_exits 4
    [ ! -e "$T/overlap" ]
}

@test "the lock survives a change of the primary" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    KV_STORE=kv://$(address_of a),$(address_of b)
    export KV_STORE
    start_holder
    kv failover
    exits 1 '' kv lock -n job -- true
    kill -USR1 "$HOLDER"
    holder_exits 7
}

@test "the lock works on an embedded store" {
    mount_kvfs "$T/data" "$T/mnt"
    exits 7 '' kv lock "$T/mnt/job" -- flock -n -E 7 "$T/mnt/job" true
    exits 1 '' flock "$T/mnt/job" kv -s "$T/data" lock -w 0.01 job -- true
    exits 4 'not a regular file' kv lock "$T/mnt" -- true
}
