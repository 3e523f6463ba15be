#!/usr/bin/env bats
# Runs the commands of the guides for a single server as they are written, and compares their output.

load ../lib/common
load hosts

@test "every step of the setup by hand prints the documented output" {
    follow advanced/manual-setup.md
}

@test "a running server gains and removes a bucket as documented" {
    follow operating/bucket.md
}
