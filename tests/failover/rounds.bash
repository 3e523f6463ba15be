# For rounds of faults on several hosts with mounts: `load rounds`, after lib and hosts.

# setup_rounds HOST...: sets LOGS, the folder of their logs.
setup_rounds() {
    local missing
    setup_kvfs
    missing=${KV_NO_MOUNT-$("$KV_TOP/scripts/fuse-check" 2>&1)} || true
    [ -z "$missing" ] || skip "$missing"
    LOGS=${KV_FAILOVER_LOGS:-$T}/$BATS_TEST_NUMBER
    mkdir -p "$LOGS"
    start_network "$@"
}

teardown_rounds() {
    tail -n 25 "$LOGS"/*.log || true
    stop_network
    teardown_kvfs
}
