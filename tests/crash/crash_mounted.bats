#!/usr/bin/env bats
# Like crash.bats, but the load runs on a mount: either with an embedded store, or of a server.

load ../lib/common
load crash

@test "completed file operations survive kill -9 of an embedded store" { crash embedded no; }

@test "completed file operations survive kill -9 of an embedded store during continuous snapshots" { crash embedded yes; }

@test "a mount survives kill -9 of its server" { crash mounted no; }

@test "a mount survives kill -9 of its server during continuous snapshots" { crash mounted yes; }
