# The timeouts with which a test's nodes and sentinels detect failures. common.bash loads this file.
#
# A busy machine may not run a process for a second. With the product's defaults, that causes a failover or takes a
# replica out of sync, so setup_kvfs calls tolerate_stalls. A test of failure detection calls use_product_timeouts
# first. So does a test which asserts that no failover happens, because it could not fail otherwise.

# tolerate_stalls [REPLICA_TIMEOUT [DOWN_AFTER]]: applies to the nodes and sentinels that start from now on.
#
# A replica that exits is still removed at once, and the short lease keeps promotions fast. A new primary may wait
# replica-timeout for an absent member. The sum of both defaults must stay below the 15 s for which kv waits.
tolerate_stalls() { export KV_TEST_REPLICA_TIMEOUT=${1:-5s} KV_TEST_DOWN_AFTER=${2:-2s}; }

use_product_timeouts() { unset KV_TEST_REPLICA_TIMEOUT KV_TEST_DOWN_AFTER; }

# set_timeout_options: sets the array TIMEOUT_OPTIONS for the kvcored in KV_BIN.
set_timeout_options() {
    read -ra TIMEOUT_OPTIONS < <(BUILT_BIN=${BUILT_BIN:-} "$KV_TOP/tests/lib/timeout-options" "$KV_BIN/kvcored")
}

# down_after_line: prints the setting for a sentinel's monitor section. A later line overrides it.
down_after_line() { echo "${KV_TEST_DOWN_AFTER:+down-after = $KV_TEST_DOWN_AFTER}"; }
