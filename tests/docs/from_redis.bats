#!/usr/bin/env bats
# Runs the commands of docs/reference/redis.md as they are written there, and compares their output.

load ../lib/common
load hosts

@test "the examples for Redis users work" {
    follow advanced/manual-setup.md
    # redis-cli then formats its replies as it does on a terminal.
    run_on server 'export FAKETTY=1 REDISCLI_AUTH=$KV_PASSWORD'
    follow reference/redis.md
}
