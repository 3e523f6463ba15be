#!/usr/bin/env bats
# What `kv top` and the health checks report about the tutorial's store.

load ../lib/common
load store_hosts

@test "a blocked port and a lost host are one finding each in every view" {
    local host command
    for host in admin a b c; do start_store_host $host; done
    block='table inet kvfs { chain in { type filter hook input priority 0; iif eth0 tcp dport 27400 drop; }; }'
    run_on c "nft '$block'"
    follow tutorial.md '2. Prepare the store'
    run_on admin 'kv setup apply --no-start'
    for host in a b c; do run_on $host 'systemctl start kvcored'; done
    # reports COMMAND PATTERN: the command prints one problem on a.
    reports() {
        run_on a "kv $1 2>&1 | grep -E '^ *(warning|danger|fault|kv:)' | grep -v 'soon be unable'" || true
        { [ "$(wc -l <"$T/output")" = 1 ] && grep -E "$2" "$T/output"; } || pause_and_fail
    }
    for command in 'top -n 1 -i 100ms' 'sentinel check' 'cluster check'; do
        wait_until reports "$command" 'serves no clients: a:7400 cannot reach c:27400'
    done
    is_waiting='.health == "danger" and .shards[0].members[0].state == "waiting"'
    run_on a "kv top --json -n 1 | jq -en 'input | $is_waiting'"

    run_on c 'nft delete table inet kvfs'
    is_healthy() { run_on a 'kv sentinel check' || pause_and_fail; }
    wait_until is_healthy
    run_on c 'systemctl kill -s KILL kvcored'
    wait_until reports 'top -n 1 -i 100ms' '^warning .* c does not reply.*kv setup remove c'
    wait_until reports 'sentinel check' '^danger .* c does not reply.*kv setup remove c'
    wait_until reports 'cluster check' '^warning .* c does not reply.*kv setup remove c'
    run_on a 'kv sentinel check; [ $? = 1 ]'
    run_on a "kv --json sentinel check | jq -en 'input | length > 1 and all(.text | contains(\"lower\") | not)'"
}
