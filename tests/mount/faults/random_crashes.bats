#!/usr/bin/env bats
# Daemons crash at random moments while two hosts append to one log. CRASHES sets their number.

load ../../lib/common
load ../../lib/expect

@test "crashes at random moments hang no mount, and lose or repeat no acknowledged append" {
    needs_mount
    [ -z "${SAN:-}" ] || skip "a sanitizer reports each crash"
    start_server --dir "$T/data"
    kv set dir/log ''
    mount_kvfs "$KV_STORE" "$T/a" -o notify=/
    mount_kvfs "$KV_STORE" "$T/b" -o notify=/
    /usr/bin/python3 "$BATS_TEST_DIRNAME/random_crashes.py" "${CRASHES:-12}" "$T/a" "$T/b" 3>&-
}
