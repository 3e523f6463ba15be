#!/usr/bin/env bats
# Runs the commands of docs/tutorial.md as they are written there, and compares their output.

load ../lib/common
load hosts

@test "every step of the tutorial prints the documented output" {
    follow tutorial.md
}
