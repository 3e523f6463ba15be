#!/usr/bin/env bats
# The program `wal` of `make soak ON=databases`, with each fault at least once. This file lets it run in a guest.

load ../lib/common

@test "two versions of SQLite share a database in WAL mode on three hosts during faults" {
    [ -n "${KV_SOAK_SECONDS:-}" ] || skip "a part of make soak ON=databases: set KV_SOAK_SECONDS"
    needs_mount
    local options=(--seconds "$KV_SOAK_SECONDS" --programs wal --seed "$KV_TEST_SEED" --logs "$T/logs")
    "$KV_TOP/scripts/install" sqlite
    # An emulated guest needs a lighter load, and a lease that outlasts its stalls.
    if [ -n "${KV_IN_GUEST:-}" ]; then options+=(--slowdown 15 --lease 20); else options+=(--lease 5); fi
    /usr/bin/python3 -B "$KV_TOP/tests/soak/databases.py" "${options[@]}" >"$T/out" 2>&1 3>&- ||
        { tail -n 60 "$T/out" "$T/logs/events.log" "$T/logs/daemons.log" && return 1; }
    sed 's/^/# /' "$T/out" >&3
}
