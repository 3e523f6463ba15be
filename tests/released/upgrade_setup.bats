#!/usr/bin/env bats
# The rolling upgrade of a store that an earlier `kv setup` has created, as docs/operating/upgrading.md describes it.

load ../lib/common
load ../docs/store_hosts
load release

# runs_new_program HOST PID_COMMAND PROGRAM
runs_new_program() { run_on "$1" "[ /proc/\$($2)/exe -ef $NEW_BIN/$3 ]"; }

# upgrade_server HOST: does what the Debian package does. A primary switches over when it is stopped.
upgrade_server() {
    run_on "$1" "ln -sfn $NEW_BIN /run/programs && systemctl restart kvcored"
    runs_new_program "$1" 'cat /run/kvcored.pid' kvcored
    wait_until store_is_healthy
    load_continues
}

upgrade_client() {
    run_on admin "ln -sfn $NEW_BIN /run/programs && kvfs --restart /mnt/kv"
    runs_new_program admin "sed -n 's/^pid: //p' /mnt/kv/.kvfs/stats" kvfs
}

upgrade_store() {
    local host primary
    start_store f
    start_load data
    store_status '.shards[0].primary | split(":")[0]'
    primary=$(<"$T/output")
    for host in a b c; do
        [ $host = "$primary" ] || upgrade_server $host
    done
    upgrade_server "$primary"
    upgrade_client
    survives_primary_kill
    run_on f "ln -sfn $NEW_BIN /run/programs"
    follow operating/members.md 'Replace a host'
    survives_primary_kill
    stop_load
}

@test "a store from kv setup of the previous release is upgraded host by host under load, and can then replace a host" {
    use_release "$PREVIOUS_RELEASE" --mount
    upgrade_store
}

@test "a store from kv setup of 93b7c9a9 is upgraded host by host under load, and can then replace a host" {
    use_release 93b7c9a9 --mount
    upgrade_store
}

@test "a store from kv setup of 5eb34997 is upgraded host by host under load, and can then replace a host" {
    use_release 5eb34997 --mount
    upgrade_store
}
