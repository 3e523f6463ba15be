#!/usr/bin/env bats
# kill -9 at random moments under load: every acknowledged change survives, and every change is there completely or not
# at all. crash.py has the details; `make crash ROUNDS=200 SEED=7` runs it for longer and with another seed.

load ../lib/common
load crash

@test "kill -9 under requests" { crash rpc no; }

@test "kill -9 under requests, with snapshots back to back" { crash rpc yes; }
