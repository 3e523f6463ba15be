# Shared by crash.bats, crash_mounted.bats and crash_bucket.bats.

# crash KIND SNAPSHOTS [bucket]: runs crash.py. ROUNDS sets the number of kills, and KV_TEST_SEED sets the seed.
crash() {
    [ "$1" = rpc ] || needs_mount
    mkdir -p "$T/store"
    /usr/bin/python3 "$KV_TOP/tests/crash/crash.py" "$1" "$2" "${ROUNDS:-10}" "$KV_TEST_SEED" "$T/store" "${@:3}"
}
