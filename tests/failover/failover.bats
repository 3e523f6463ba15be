#!/usr/bin/env bats
# Three hosts with a node and a sentinel each, and faults of every kind under load: see rounds.py.
# `make failover ROUNDS=n SEED=n` runs it for longer.

load ../lib/common
load ../crash/hosts
load rounds

setup() { setup_rounds a b c; }

teardown() { teardown_rounds; }

# play ROUNDS [OPTION...]
play() {
    local faults
    read -ra faults <<<"${KV_FAILOVER_FAULTS:+--faults $KV_FAILOVER_FAULTS}"
    PYTHONDONTWRITEBYTECODE=1 at clients /usr/bin/python3 "$KV_TOP/tests/failover/rounds.py" --folder "$T" --logs "$LOGS" \
        --hosts "a=${HOSTS[a]}" "b=${HOSTS[b]}" "c=${HOSTS[c]}" ${KV_TEST_SEED:+--seed "$KV_TEST_SEED"} "${faults[@]}" \
        ${KV_FAILOVER_TLS:+--tls} --rounds "$@" >"$LOGS/said" 2>&1 3>&- || { cat "$LOGS/said" && return 1; }
    sed 's/^/# /' "$LOGS/said" >&3
}

# Of the rounds of a long run, a quarter are for the second test.
@test "a shard heals by itself after each fault, loses nothing, and its clients keep what they hold" {
    local rounds=${KV_FAILOVER_ROUNDS:-4}
    play $((rounds - (rounds + 3) / 4))
}

@test "... also with the sentinels inside the nodes" {
    play $(((${KV_FAILOVER_ROUNDS:-4} + 3) / 4)) --inside
}
