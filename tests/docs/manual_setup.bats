#!/usr/bin/env bats
# Runs the commands of docs/advanced/manual-setup.md as they are written, and compares their output.

load ../lib/common
load hosts

@test "every step of the setup by hand prints the documented output" {
    follow advanced/manual-setup.md
}
