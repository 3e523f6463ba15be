#!/usr/bin/env bats
# kv lock.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# start_holder: runs a command under the lock `job`. Sets HOLDER to kv's pid and process group, and CHILD to a
# descendant that has left the group and ignores SIGTERM. The command exits with 7 on SIGUSR1.
start_holder() {
    setsid "$KV_BIN/kv" lock job -- bash -c 'trap "kill -9 \$!; exit 7" USR1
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
    exits 0 "the file of that name is the key 'job'" env -C "$T" "$KV_BIN/kv" lock mnt/job -- true
    mkdir "$T/mnt/dir"
    is '' env -C "$T/mnt/dir" sh -c "'$KV_BIN/kv' lock job -- true 2>&1"
}

@test "the command's descendants are killed when the session is killed" {
    is_long
    start_server
    start_holder
    kv clients --kill "$(kv locks --json | jq '.[0].session')"
    holder_exits 4
    process_ended "$CHILD"
}

@test "the command's descendants are killed while kv's process group is suspended" {
    is_long
    start_server --lease 2s
    start_holder
    kill -STOP -- "-$HOLDER"
    wait_until process_ended "$CHILD" || touch "$T/survived"
    kill -CONT -- "-$HOLDER"
    holder_exits 4
    [ ! -e "$T/survived" ]
}

@test "after a signal, kv stops the command's descendants before it unlocks" {
    local ending
    start_server
    for ending in 'kill -9 $$:137' 'trap "exit 7" TERM; kill "$(cut -d " " -f 4 /proc/$PPID/stat)"; wait:7'; do
        exits "${ending##*:}" '' kv lock job -c "sleep 300 3>&- & echo \$! >$T/child; ${ending%:*}"
        process_ended "$(<"$T/child")"
    done
}

@test "kv stops the descendants if a signal to the process group has ended the command first" {
    start_server
    setsid "$KV_BIN/kv" lock job -- bash -c 'trap "exit 7" TERM
        setsid sh -c "echo $$ \$\$ >$1; exec sleep 300" & wait' - "$T/pids" 2>"$T/holder.log" 3>&- &
    HOLDER=$!
    wait_until test -s "$T/pids"
    read -r COMMAND CHILD <"$T/pids"
    kill -STOP "$HOLDER"
    kill -TERM -- "-$HOLDER"
    wait_until test ! -e "/proc/$COMMAND"
    kill -CONT "$HOLDER"
    holder_exits 7
    process_ended "$CHILD" || { kill "$CHILD" && false; }
}

@test "kv does not stop a child that it has inherited" {
    is_long
    start_server
    bash -c 'exec "$1" lock job -- sh -c "trap \"exit 7\" TERM; echo line; touch $2/started; sleep 300 & wait" \
        > >(gzip >"$2/log.gz")' - "$KV_BIN/kv" "$T" 2>"$T/holder.log" 3>&- &
    HOLDER=$!
    wait_until test -e "$T/started"
    kill -TERM "$HOLDER"
    holder_exits 7
    wait_until gzip -t "$T/log.gz"
    is line gzip -dc "$T/log.gz"
}

@test "a signal to the process group reaches the command once" {
    start_server
    # kv is stopped until the command has handled the first signal, so that a second one cannot merge with it.
    setsid "$KV_BIN/kv" lock job -- bash -c 'trap "echo >>$1" USR1; trap "kill -9 \$!; exit 7" USR2
        setsid sh -c "touch $1; exec sleep 300" & while :; do wait; done' - "$T/signals" 2>"$T/holder.log" 3>&- &
    HOLDER=$!
    wait_until test -e "$T/signals"
    kill -STOP "$HOLDER"
    kill -USR1 -- "-$HOLDER"
    wait_until test -s "$T/signals"
    kill -CONT "$HOLDER"
    wait_until grep -qE '^ShdPnd:\s0+$' "/proc/$HOLDER/status"
    kill -USR2 "$HOLDER"
    holder_exits 7
    is 1 grep -c '' "$T/signals"
}

@test "on an embedded store, the lock outlives a killed kv until the command has ended" {
    local supervisor
    mount_kvfs "$T/data" "$T/mnt"
    KV_STORE=$T/data start_holder
    supervisor=$(cut -d ' ' -f 4 "/proc/$(cut -d ' ' -f 4 "/proc/$CHILD/stat")/stat")
    kill -STOP "$supervisor" # so that the command runs for as long as the test takes
    kill -KILL "$HOLDER"
    holder_exits 137
    flock -n "$T/mnt/job" touch "$T/overlap" || true
    kill -KILL "$CHILD"
    kill -CONT "$supervisor"
    wait_until process_ended "$supervisor"
    flock -n "$T/mnt/job" true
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
