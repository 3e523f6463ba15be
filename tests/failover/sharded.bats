#!/usr/bin/env bats
# A cluster on six hosts, whose slots migrate while hosts fail and nodes are killed. See sharded.py. `make
# cluster-faults ROUNDS=n SEED=n` runs it for longer. `make check` runs it with TLS (links.py).

load ../lib/common
load ../crash/hosts
load rounds

setup() { setup_rounds a b c d e f; }

teardown() { teardown_rounds; }

run_rounds() {
    local faults name hosts=() tls=${KV_FAILOVER_TLS-yes}
    read -ra faults <<<"${KV_FAILOVER_FAULTS:-source host move target sentinel}"
    for name in a b c d e f; do hosts+=("$name=${HOSTS[$name]}"); done
    PYTHONDONTWRITEBYTECODE=1 at clients /usr/bin/python3 "$KV_TOP/tests/failover/sharded.py" --workdir "$T" --logs "$LOGS" \
        --hosts "${hosts[@]}" --seed "$KV_TEST_SEED" --faults "${faults[@]}" \
        ${tls:+--tls} --rounds "${KV_FAILOVER_ROUNDS:-2}" >"$LOGS/output" 2>&1 3>&- || { cat "$LOGS/output" && return 1; }
    sed 's/^/# /' "$LOGS/output" >&3
}

@test "a cluster survives a host failure and kills during migrations without losing writes, locks or open files" {
    run_rounds
}

@test "a cluster replaces a primary that cannot open connections" {
    [ -z "${KV_FAILOVER_ROUNDS:-}" ] || skip "FAULTS selects the faults of this run"
    is_long
    KV_FAILOVER_FAULTS=outbound KV_FAILOVER_ROUNDS=1 KV_FAILOVER_TLS='' run_rounds
}
