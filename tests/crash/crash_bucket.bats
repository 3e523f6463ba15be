#!/usr/bin/env bats
# Like crash.bats, but the files move to a bucket that is slow and fails.

load ../lib/common
load crash

export ROUNDS=${ROUNDS:-5}

@test "acknowledged requests survive kill -9 during uploads, deletions and snapshots" {
    is_long
    crash rpc yes bucket
}

@test "a mount survives kill -9 of its server during uploads and deletions" {
    is_long
    crash mounted no bucket
}
