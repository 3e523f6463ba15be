#!/usr/bin/env bats
# kill -9 at random moments under load: every acknowledged write survives, and every write is atomic. See crash.py for
# details. `make crash ROUNDS=200 SEED=7` runs more rounds with another seed.

load ../lib/common
load crash

@test "acknowledged requests survive kill -9" { crash rpc no; }

@test "acknowledged requests survive kill -9 during continuous snapshots" { crash rpc yes; }
