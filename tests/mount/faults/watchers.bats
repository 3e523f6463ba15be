#!/usr/bin/env bats
# With the option notify, inotifywait, lsyncd and entr follow another host's random changes as they follow those of a
# local directory. watchers.py makes the changes; KV_TEST_ROUNDS sets their amount.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/restart
load ../../lib/inotify

setup() {
    local program
    setup_nodes
    needs_mount
    for program in inotifywait lsyncd entr; do
        command -v $program >/dev/null || skip "$program is not installed"
    done
    M=$T/watching WRITING=$T/writing SCRATCH=$T
}

teardown() {
    [ -z "${PAUSED:-}" ] || kill -CONT "$PAUSED" || true
    stop_watchers
    teardown_nodes
}

# A write waits for the paused daemon's cache lease.
SHORT_LEASE=(--cache-lease 500ms)

mount_both() {
    mount_kvfs "$KV_STORE" "$WRITING"
    mount_kvfs "$KV_STORE" "$M" -o notify=tree
}

# compare_watchers ROUNDS [FAULT...]: each FAULT is a function. It runs while the watching daemon is stopped, and has not
# yet received the events of one round.
compare_watchers() {
    local action program
    export KV_TEST_ROUNDS=${KV_TEST_ROUNDS:-$1}
    shift
    mkfifo "$T/actions" "$T/done"
    "${AS_USER[@]}" /usr/bin/python3 "${SCRIPT:-$BATS_TEST_DIRNAME/watchers.py}" "$SCRATCH" "$WRITING" "$M" "$@" \
        >"$T/actions" <"$T/done" 3>&- &
    program=$!
    while read -r -u 5 action; do
        "$action"
        echo >&6
    done 5<"$T/actions" 6>"$T/done"
    wait "$program"
    "${AS_USER[@]}" grep -x 'notify.failures: 0' "$M/.kvfs/stats"
}

pause() { PAUSED=$(daemon_of "$M") && kill -STOP "$PAUSED"; }

resume() { kill -CONT "$PAUSED" && PAUSED=; }

@test "watchers follow another host's changes" {
    start_server
    mount_both
    compare_watchers 4
}

@test "watchers follow the changes across a crash and a restart of the server" {
    start_server --dir "$T/data" "${SHORT_LEASE[@]}"
    mount_both
    crash() { kill_server && start_server --dir "$T/data" "${SHORT_LEASE[@]}" && resume; }
    restart() { stop_server && start_server --dir "$T/data" "${SHORT_LEASE[@]}" && resume; }
    compare_watchers 3 crash restart
}

@test "watchers follow the changes across failovers" {
    local primary=a replica=b
    NODE_ARGUMENTS+=("${SHORT_LEASE[@]}")
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    KV_STORE="kv://$(address_of a),$(address_of b)"
    export KV_STORE
    mount_both
    fail_over() {
        kill_node $primary
        on $replica promote --force
        resume
        start_node $primary --replica-of "$(address_of $replica)"
        wait_until in_sync $replica $primary
        read -r primary replica <<<"$replica $primary"
    }
    compare_watchers 2 fail_over
}

@test "watchers follow the changes across a crash and an upgrade of their mount's daemon" {
    start_server "${SHORT_LEASE[@]}"
    mount_both
    crash() { crash_daemon "$M" && PAUSED=; }
    upgrade() { resume && upgrade_daemon "$M"; }
    compare_watchers 3 crash upgrade
}

@test "watchers follow the changes to an embedded store" {
    mount_kvfs "$T/data" "$M" -o notify=tree
    export KV_STORE=kv+unix://$T/data/kvfs.sock
    mount_kvfs "$KV_STORE" "$WRITING"
    compare_watchers 2
    fusermount3 -u "$WRITING"
}

@test "an ordinary user's watchers follow the changes on that user's mount" {
    local AS_USER=(setpriv --reuid 65534 --regid 65534 --clear-groups) dir=$T
    needs_root 'to switch users'
    [ -n "${KV_OWN_MOUNTS:-}" ] || skip "needs a private mount namespace"
    start_server --listen 127.0.0.1:0
    KV_STORE=$(tcp_address)
    mount_kvfs "$KV_STORE" "$WRITING"
    chown 65534:65534 "$WRITING"
    # The user may have no access to the checkout, or to this machine's /dev/fuse.
    while [ "$dir" != "$KV_TEST_FOLDER" ]; do chmod o+x "$dir" && dir=${dir%/*}; done
    SCRATCH=$T/home M=$T/home/watching WRITING=$T/home/writing SCRIPT=$T/home/watchers.py
    install -d -o 65534 "$SCRATCH" "$T/dev" "$M" "$WRITING"
    install "$KV_BIN"/{kv,kvfs} "$BATS_TEST_DIRNAME/watchers.py" "$SCRATCH"
    mount -t tmpfs tmpfs "$T/dev"
    mknod -m 666 "$T/dev/fuse" c 10 229
    mount --bind "$T/dev/fuse" /dev/fuse
    umount "$T/dev"
    KV_BIN=$SCRATCH KV_MOUNT_PREFIX=${AS_USER[*]} mount_both
    umount --lazy /dev/fuse
    PATH=$SCRATCH:$PATH compare_watchers 2
}
