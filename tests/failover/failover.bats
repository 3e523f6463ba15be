#!/usr/bin/env bats
# Injects faults of every kind under load, on three hosts with a node and a sentinel each. See rounds.py. `make failover
# ROUNDS=n SEED=n` runs it for longer.

load ../lib/common
load ../crash/hosts
load rounds

setup() { setup_rounds a b c; }

teardown() { teardown_rounds; }

# run_rounds ROUNDS [OPTION...]
run_rounds() {
    local faults
    read -ra faults <<<"${KV_FAILOVER_FAULTS:+--faults $KV_FAILOVER_FAULTS}"
    [ -n "${KV_FAILOVER_ROUNDS:-}${KV_FAILOVER_FAULTS:-}" ] || faults=(--quick)
    PYTHONDONTWRITEBYTECODE=1 at clients /usr/bin/python3 "$KV_TOP/tests/failover/rounds.py" --workdir "$T" --logs "$LOGS" \
        --hosts "a=${HOSTS[a]}" "b=${HOSTS[b]}" "c=${HOSTS[c]}" --seed "$KV_TEST_SEED" "${faults[@]}" \
        ${KV_FAILOVER_TLS:+--tls} ${KV_FAILOVER_ETCD:+--etcd} --rounds "$@" >"$LOGS/output" 2>&1 3>&- ||
        { cat "$LOGS/output" && return 1; }
    sed 's/^/# /' "$LOGS/output" >&3
    no_loop_has_synced
}

# A quarter of the rounds go to the second test.
@test "a shard recovers from each fault without losing writes, locks or open files" {
    local rounds=${KV_FAILOVER_ROUNDS:-4}
    run_rounds $((rounds - (rounds + 3) / 4))
}

@test "a shard whose nodes host the sentinels recovers from each fault without loss" {
    run_rounds $(((${KV_FAILOVER_ROUNDS:-4} + 3) / 4)) --inside
}

@test "a shard recovers from slow and hung disks without loss" {
    [ -z "${KV_FAILOVER_ROUNDS:-}" ] || skip "the other tests include these faults"
    is_long
    KV_FAILOVER_FAULTS="hang slow" run_rounds 2
}

@test "a shard serves while one host's network fails in part" {
    [ -z "${KV_FAILOVER_ROUNDS:-}" ] || skip "the other tests include these faults"
    is_long
    KV_FAILOVER_FAULTS="inbound large lossy" run_rounds 3
}
