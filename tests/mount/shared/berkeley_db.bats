#!/usr/bin/env bats
# Hosts take turns at a Berkeley DB environment. The checks are in berkeley_db.py.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts

setup() {
    setup_kvfs
    /usr/bin/python3 -c 'import bsddb3' 2>/dev/null || skip "needs python3-bsddb3"
    start_server --dir "$T/data"
    A=$T/a B=$T/b
}

mount_both() {
    local place
    for place in "$A" "$B"; do
        mkdir "$place"
        kvfs -f "$@" "$KV_STORE" "$place" 2>"$place.log" </dev/null 3>&- &
        [ "$place" = "$B" ] || KEEPER=$!
        wait_until is_mounted "$place"
    done
}

check() {
    timeout 150 /usr/bin/python3 "$BATS_TEST_DIRNAME/berkeley_db.py" "$1" "$A" "$B" "${@:2}" 3>&- && return
    tail -n 20 "$A.log" "$B.log"
    false
}

@test "a second host waits until the first has closed the environment" {
    mount_both
    check turns
}

@test "a second host waits for an environment with writeback" {
    is_long
    mount_both -o writeback
    check turns
}

@test "busy programs on two hosts lose no commit" {
    is_long
    mount_both
    check busy
}

@test "an environment that no mount has marked is recognized" {
    mount_both
    check unmarked
}

@test "a program that has missed the mark is fenced" {
    mount_both
    check missed_mark
    grep -q 'lock of process .* is lost' "$B.log"
}

@test "a failed open cannot remove the environment of another host" {
    mount_both
    check refused
    grep -q 'cannot open .*one host at a time can use a Berkeley DB environment' "$B.log"
}

@test "the wait for an environment fails after a minute" {
    [ -n "${KV_SOAK:-}" ] || skip "takes over a minute: set KV_SOAK=1"
    mount_both
    check limit
}

@test "the environment of a dead host needs recovery" {
    is_long
    mount_both
    check dead_host "$KEEPER"
    grep -q 'a host has failed while it used the Berkeley DB environment' "$B.log"
}

@test "a host keeps its environment when its daemon restarts" {
    is_long
    mount_both
    check restart "$KEEPER"
}

@test "an open that has waited gets the region that has replaced the old one" {
    mount_both
    check replaced
}

@test "hosts share a marked file that is no region any more" {
    mount_both
    check overwritten
}
