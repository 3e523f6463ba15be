# Setup for fault-injection rounds on several hosts with mounts. Load it after lib/common and crash/hosts.

# shellcheck source=tests/lib/slow_disk.bash
. "${BASH_SOURCE[0]%/*}/../lib/slow_disk.bash"

# setup_rounds HOST...: creates the hosts and sets LOGS, the directory for their logs.
setup_rounds() {
    setup_kvfs
    needs_mount
    LOGS=${KV_FAILOVER_LOGS:-$T}/$BATS_TEST_NUMBER
    mkdir -p "$LOGS"
    make_slow_disk
    start_network "$@"
}

teardown_rounds() {
    [ -z "${LOGS:-}" ] || tail -n 25 "$LOGS"/*.log || true
    stop_network
    teardown_kvfs
}
