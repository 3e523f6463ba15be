#!/usr/bin/env bats
# What an outage looks like: the mount point can still be listed, and the mount reports why its requests wait.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard
load ../../lib/cluster
load ../../lib/http
load ../../lib/restart

setup() {
    setup_nodes
    needs_mount
    M=$T/home/mnt
    mkdir -p "$M"
}

teardown() {
    kill -CONT "${NODE_PID[@]}" 2>/dev/null || true
    cat "$T/mount.log" || true
    teardown_nodes
}

await_mount() {
    wait_until is_mounted "$M"
    READYZ=$(sed -n 's/^http: //p' "$M/.kvfs/config")/readyz
}

# mount_logged STORE [ARGUMENT...]
mount_logged() {
    kvfs -f "$1" "$M" -o http=127.0.0.1:0 "${@:2}" 2>"$T/mount.log" 3>&- &
    await_mount
}

stats_field() { timeout 20 sed -n "s/^$1: //p" "$M/.kvfs/stats"; }

# logs PATTERN: succeeds if .kvfs/stats has such a reason, and the log has the same text. Sets REASON.
logs() { REASON=$(stats_field outage) && [[ $REASON =~ $1 ]] && grep -qF -- "$REASON" "$T/mount.log"; }

# reports PATTERN: likewise, and the mount is neither connected nor ready.
reports() {
    logs "$1" && [ "$(stats_field connected)" = no ] && replies 503 '^not ready' "$READYZ" &&
        curl -s "$READYZ" | grep -qF -- "$REASON"
}

is_healthy() { [ "$(stats_field outage) $(stats_field connected)" = 'none yes' ] && replies 200 '^ready$' "$READYZ"; }

# in_parent UID COMMAND...: runs the command beside the mount point.
in_parent() { timeout 20 env -C "$T/home" setpriv --reuid "$1" --regid "$1" --clear-groups "${@:2}"; }

is_denied() { [[ $(in_parent "$1" env -C mnt true 2>&1) == *'Permission denied' ]]; }

needs_users() {
    needs_root "to switch users"
    in_parent 65534 true || skip "cannot switch users"
}

# lists MODE [UID]: succeeds if ls shows this mode for the mount point, and prints no error.
lists() {
    local output
    if [ -n "${2:-}" ]; then output=$(in_parent "$2" ls -lZ 2>&1); else output=$(timeout 20 ls -lZ "$T/home" 2>&1); fi
    echo "$output"
    [[ $output == total*$'\n'"$1 "*mnt && $output != *ls:* ]]
}

# Like `lists` for the mounting user, but ls may warn that it cannot read the ACL.
lists_without_acl() { timeout 20 ls -lZ "$T/home" >"$T/listing" && grep "^$1 .*mnt$" "$T/listing"; }

@test "ls -l of the parent returns while the server is stopped or down, and the mount does not look empty" {
    start_node a
    mount_logged "kv://$(address_of a)"
    kill -STOP "${NODE_PID[a]}"
    wait_until reports 'stopped replying'
    lists drwxr-xr-x
    is '' timeout 20 getfattr -m - "$M"
    kill_node a
    lists drwxr-xr-x
    exits 124 '' timeout 0.5 ls "$M"
}

@test "ls -l of the parent returns before the first connection, and after a restart of the daemon" {
    mount_logged "kv+unix://$T/absent.sock"
    lists_without_acl drwxr-xr-x
    upgrade_daemon "$M"
    lists_without_acl drwxr-xr-x
}

@test "another user can list the parent of a private mount point after a restart during an outage" {
    needs_users
    start_node a
    mount_logged "kv://$(address_of a)"
    chmod 700 "$M"
    stat "$M"
    kill_node a
    upgrade_daemon "$M"
    lists drwx------ 60001
    is_denied 60001
}

@test "the mount point keeps its ACL during an outage, although no program has read it" {
    local options
    needs_users
    start_node a
    mount_kvfs "kv://$(address_of a)" "$T/other"
    setfacl -m u:60001:---,d:u:60002:rwx "$T/other"
    fusermount3 -u "$T/other"
    for options in rw replica; do
        mount_logged "kv://$(address_of a)" -o $options
        stat "$M"
        fails cat "$M"/absent{1..3} # as many round trips as the mount needs for the list and the two ACLs
        kill_node a
        lists drwxr-xr-x+ 60001
        is_denied 60001
        in_parent 60002 test -x mnt
        in_parent 60002 getfacl mnt | grep default:user:60002:rwx
        in_parent 60002 getfattr -m - mnt | grep posix_acl_default
        fusermount3 -u "$M"
        start_node a
    done
}

@test "another user waits for an ACL that the daemon does not know, and is then denied" {
    local waiter
    needs_users
    start_node a
    mount_logged "kv://$(address_of a)"
    setfacl -m u:60001:--- "$M"
    stat "$M"
    kill_node a
    upgrade_daemon "$M"
    lists_without_acl drwxr-xr-x
    env -C "$T/home" setpriv --reuid 60001 --regid 60001 --clear-groups test -x mnt 3>&- &
    waiter=$!
    wait_until waits_for_mount $waiter
    start_node a
    fails wait $waiter
}

# A kernel may cache "no ACL" for all users. The reads are bare getxattr calls, because a stat would drop that cache.
@test "root gets an error for an unknown ACL, and another user then still waits for the real one" {
    local waiter read_acl='import os, sys; os.setuid(int(sys.argv[1])); os.getxattr("mnt", "system.posix_acl_access")'
    needs_users
    start_node a
    mount_logged "kv://$(address_of a)"
    setfacl -m u:60001:--- "$M"
    stat "$M"
    kill_node a
    upgrade_daemon "$M"
    wait_until logs 'connection refused'
    exits 1 PermissionError env -C "$T/home" python3 -c "$read_acl" 0
    env -C "$T/home" python3 -c "$read_acl" 60001 3>&- &
    waiter=$!
    wait_until waits_for_mount $waiter
    start_node a
    wait $waiter
}

@test "root reads the stats while the ACL of another user's mount point is unknown" {
    needs_users
    start_node a
    mount_logged "kv://$(address_of a)"
    setfacl -m u:60001:--- "$M"
    chown 60002 "$M"
    stat "$M"
    kill_node a
    upgrade_daemon "$M"
    wait_until reports 'connection refused'
}

@test "the reason changes with the outage, and omits the mounted directory" {
    echo sesame >"$T/password"
    echo other >"$T/other-password"
    export KV_PASSWORD=sesame
    start_node a --password-file "$T/password"
    on a set secret/file v
    mount_logged "kv://$(address_of a)/secret"
    wait_until is_healthy
    kill -STOP "${NODE_PID[a]}"
    wait_until grep -q 'has stopped replying; requests wait for it; check' "$T/mount.log" # without a reader of stats
    reports "^kv://$(address_of a) has stopped replying"
    kill -CONT "${NODE_PID[a]}"
    wait_until is_healthy
    grep -q 'replies again' "$T/mount.log"
    kill_node a
    wait_until reports "^cannot reach kv://$(address_of a): connection refused; requests wait"
    start_node a --password-file "$T/other-password"
    wait_until reports '^rejected by .*requests fail .*password-file'
    is 1 grep -c 'connection refused' "$T/mount.log"
}

@test "the first read of the stats succeeds while a waiting call has locked the root" {
    start_node a
    mount_kvfs "kv://$(address_of a)" "$M"
    kill_node a
    mkdir "$M/dir" 3>&- &
    local waiter=$!
    wait_until waits_for_mount $waiter
    exits 0 'outage: .*requests wait' timeout -s KILL 20 cat "$M/.kvfs/stats"
    start_node a
    wait $waiter
}

@test "a mount without leases reports a stopped server once a call waits" {
    start_node a
    mount_logged "kv://$(address_of a)" -o replica
    kill -STOP "${NODE_PID[a]}"
    cat "$M/absent" 2>/dev/null 3>&- &
    wait_until grep -q 'has stopped replying' "$T/mount.log"
}

@test "a new call does not make a mount ready while its server is stopped" {
    start_node a
    mount_logged "kv://$(address_of a)" -o replica
    kill -STOP "${NODE_PID[a]}"
    wait_until replies 503 'stopped replying' "$READYZ"
    cat "$M/absent" 2>/dev/null 3>&- &
    wait_until waits_for_mount $!
    reports 'stopped replying'
    fails grep 'replies again' "$T/mount.log"
}

@test "a mount advises to mount again only when no member of its shard replies" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    mount_logged "kv://$(address_of a),$(address_of b)"
    kill_node a
    rm -r "${T:?}/a"
    start_node a
    wait_until reports 'belongs to no shard.*; if this lasts, start the members'
    fails grep 'unmount and mount again' "$T/mount.log"
    kill_node b
    wait_until reports 'belongs to no shard.*; if this lasts, .*unmount and mount again'
}

@test "a mount reports a shard without a primary, and then another store at the same addresses" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    mount_logged "kv://$(address_of a),$(address_of b)"
    kill_node a
    wait_until reports 'start the members'
    kill_node b
    rm -r "${T:?}/a" "${T:?}/b"
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until reports 'belongs to another shard.*mount again'
}

@test "a mount of an embedded store reports why the store is not ready" {
    local daemon
    trap '' XFSZ
    # The size limit must not apply to the mount's own log.
    kvfs -f "$T/store" "$M" -o http=127.0.0.1:0 2> >(exec cat >"$T/mount.log" 3>&-) 3>&- &
    await_mount
    daemon=$(daemon_of "$M")
    touch "$M/file"
    prlimit --pid "$daemon" --fsize=1:unlimited
    fails dd if=/dev/zero of="$M/file" count=1 conv=fsync
    wait_until logs 'the log cannot be written'
    replies 503 "^not ready: $REASON$" "$READYZ"
    prlimit --pid "$daemon" --fsize=unlimited
    wait_until is_healthy
}

@test "a mount names the shard that is down, and stays ready" {
    start_cluster 2
    mount_logged "$KV_STORE"
    ls "$M"
    kill_node n2a
    wait_until logs '^cannot reach shard 2 .*connection refused'
    [ "$(stats_field connected)" = yes ]
    replies 200 '^ready$' "$READYZ"
    lists drwxr-xr-x
    start_node n2a
    wait_until is_healthy
}
