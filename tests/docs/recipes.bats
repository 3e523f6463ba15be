#!/usr/bin/env bats
# Runs the commands of docs/recipes.md as they are written there, and compares their output.

load ../lib/common
load ../lib/expect
load hosts

declare -gA HOST_OF_PROMPT=([a]=server [b]=client)

# follow_recipe HEADING: tests/systemd/run follows the recipes on the tutorial's hosts too.
follow_recipe() {
    follow advanced/manual-setup.md
    run_on client 'cp /etc/fstab "$T/fstab"'
    run_on server 'cp "$T/fstab" /etc/fstab'
    # Unlike the tutorial's host b, the client runs no server.
    run_on client 'systemctl() { [ "${2:-}" = kvcored ] || command systemctl "$@"; }'
    follow recipes.md "$1"
}

@test "every recipe has a test" {
    local heading headings
    headings=$(sed -n 's/^## //p' "$KV_TOP/docs/recipes.md")
    [ -n "$headings" ]
    while read -r heading; do
        grep -qF "follow_recipe '$heading'" "$BATS_TEST_FILENAME"
    done <<<"$headings"
}

# as_builder HOST SCRIPT: runs the script as that host's user, with the recipe's variables.
as_builder() {
    run_on "$1" "setpriv --reuid kv-$1 --regid ${USER_ID[$1]} --init-groups env -i -C /mnt/$1 HOME=/mnt/$1 \
        PATH=/usr/bin:/bin \$(env | grep ^CCACHE_REMOTE) sh -ec $(printf %q "$2")"
}

# shares_result WRITER READER NAME [PREPARATION]
shares_result() {
    local compile="echo 'int $3;' >$3.c; ccache --zero-stats; ccache cc -c $3.c; ccache --print-stats"
    as_builder "$1" "${4:-umask 022}; $compile | grep -x 'cache_miss.1'"
    as_builder "$2" "$compile | grep -x 'direct_cache_hit.1'"
}

@test "a second host and a second user get hits from the build cache, and can clear it" {
    command -v ccache >/dev/null || skip "ccache is not installed"
    follow_recipe 'Share a build cache'
    declare -gA USER_ID=([server]=52000 [client]=52001)
    add_users
    fails as_builder client 'touch /mnt/kv/cache/ccache/file'
    for host in server client; do run_on $host "usermod -aG builders kv-$host"; done
    shares_result server client first
    as_builder client 'rm -r /mnt/kv/cache/ccache'
    shares_result client server second
    shares_result server client third 'umask 077; export CCACHE_UMASK=002'
    as_builder server 'rm -r /mnt/kv/cache/ccache'
    run_on server 'kv policy cache | grep 500'
}

@test "sessions get a time to live and expire" {
    follow_recipe 'Store sessions with a time to live'
}

@test "configuration is shared, watched and updated conditionally" {
    follow_recipe 'Share configuration'
}

@test "inotify reports a change by another host" {
    command -v inotifywait >/dev/null || skip "inotify-tools is not installed"
    follow_recipe 'Reload configuration with inotify'
}

@test "a hot folder processes old and new files" {
    command -v inotifywait >/dev/null || skip "inotify-tools is not installed"
    section recipes.md 'Process the files of a hot folder' | blocks sh >"$T/client/home/hot-folder.sh"
    follow_recipe 'Process the files of a hot folder'
}

@test "a lock excludes the other host" {
    follow_recipe 'Run a job on one host at a time'
}

@test "a worker processes a queued job" {
    section recipes.md 'Run a job queue' | blocks sh | tee "$T/server/home/worker.sh" >"$T/client/home/worker.sh"
    follow_recipe 'Run a job queue'
}

@test "a container writes to the store through a bind mount" {
    command -v bwrap >/dev/null || skip "bubblewrap is not installed"
    follow_recipe 'Use the store in containers'
}

@test "ordinary users with their own mounts can follow the recipes that configure no service" {
    local host heading
    declare -gA USER_ID=([server]=52000 [client]=52001)
    follow advanced/manual-setup.md
    add_users
    for host in server client; do
        section recipes.md 'Run a job queue' | blocks sh >"$T/worker.sh"
        run_on $host "install -m 644 \"\$T/worker.sh\" /mnt/$host && umount /mnt/kv && chown ${USER_ID[$host]} /mnt/kv"
        become_user $host
        run_on $host '[ $UID != 0 ] && kvfs kv://server /mnt/kv -o uid=$UID'
        run_on $host 'sudo() { "$@"; }' # in this setup, every user can read the password
    done
    for heading in 'Store sessions with a time to live' 'Share configuration' 'Run a job on one host at a time' \
        'Run a job queue'; do
        follow recipes.md "$heading"
    done
    run_on client 'mkdir /mnt/kv/own && setfattr -n user.kv.limit -v 1mb /mnt/kv/own && rmdir /mnt/kv/own'
}
