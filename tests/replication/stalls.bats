#!/usr/bin/env bats
# What the operator sees while writes wait for one replica.

load ../lib/common
load ../lib/expect
load ../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

# has_stalled NAME PERCENT
has_stalled() {
    on a replicas --json |
        jq -en --arg node "$(address_of "$1")" "input | any(.address == \$node and .stalled_percent >= $2)" >/dev/null
}

@test "a finding names the replica for which writes have waited" {
    is_long
    local name writer
    start_node a --replica-timeout 1m
    for name in b c; do start_node $name --replica-of "$(address_of a)" --replica-timeout 1m; done
    wait_until in_sync a b c
    kill -STOP "${NODE_PID[c]}"
    on a --timeout 1m set key value 3>&- &
    writer=$!
    WAIT_S=40 wait_until has_stalled c 50
    kill -CONT "${NODE_PID[c]}"
    wait $writer
    on a --json top -n 1 >"$T/status"
    is "$(address_of c)" jq -r '.findings[] | select(.kind == "replica-stalls") | .subject' "$T/status"
}
