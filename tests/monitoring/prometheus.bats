#!/usr/bin/env bats
# /metrics, the alert rules and the dashboard, with promtool and a real Prometheus (docs/operating/monitoring.md).

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/cluster
load ../lib/proxy

SHIPPED=$KV_TOP/scripts/monitoring
MANUAL=$KV_TOP/docs/operating/monitoring.md

setup() {
    is_long
    command -v promtool >/dev/null || skip "there is no Prometheus: run scripts/install long"
    setup_sentinels
    cd "$T"
}

teardown() {
    cd /
    [ -z "${T:-}" ] || teardown_sentinels
}

# example FILE LANGUAGE: prints the first code block in that language.
example() { awk -v fence="\`\`\`$2" '/^```$/ { on = 0 } on; $0 == fence { on = !seen++ }' "$1"; }

# Follows the manual: test certificates, a password, and the user `metrics`. Sets SERVER to the settings of a node.
secure_store() {
    example "$KV_TOP/docs/advanced/tls.md" sh | sh -e 2>/dev/null
    openssl rand -base64 24 >password
    openssl rand -base64 24 >kvfs-password
    kv passwd -f users metrics monitor <kvfs-password
    KV_PASSWORD=$(cat password)
    export KV_PASSWORD
    SERVER=(--password-file password --users-file users --http 127.0.0.1:0
        --tls-cert-file node.pem --tls-key-file node.key --tls-ca-cert-file ca.pem)
}

# http_of NAME: prints the HOST:PORT of its HTTP server.
http_of() { sed -nE 's!.*serving HTTP at https?://([0-9.:]+).*!\1!p' "$1.log" | tail -n 1 | grep .; }

# scrape NAME: saves its metrics in NAME.metrics. promtool must accept them, and no series may appear twice.
scrape() {
    curl -sSf --noproxy '*' -u "default:${KV_PASSWORD:-}" "http://$(http_of "$1")/metrics" >"$1.metrics" &&
        promtool check metrics <"$1.metrics" &&
        is '' uniq -d < <(sed '/^#/!s/ [^ ]*$//' "$1.metrics" | sort)
}

exports() { scrape "$1" && grep -qE "^$2" "$1.metrics"; }

# start_prometheus NAME...: runs Prometheus with the manual's configuration, and these processes as targets.
start_prometheus() {
    local name targets=
    for name; do targets+="\"$(http_of "$name")\","; done
    example "$MANUAL" yaml | sed "s|/etc/prometheus|$T|; s|/usr/share/kvfs|$SHIPPED|; s|15s|1s|
        s|# \([a-z]*_file\)|\1|
        s|targets: .*|targets: [${targets%,}]|" >prometheus.yml
    prometheus --config.file=prometheus.yml --storage.tsdb.path=tsdb --web.listen-address=127.0.0.1:0 \
        >prometheus.log 2>&1 </dev/null 3>&- &
    NODE_PID[prometheus]=$!
    wait_until grep -q 'Listening on.* address=127.0.0.1:[1-9]' prometheus.log
    PROMETHEUS=http://$(sed -nE 's/.*Listening on.* address=([0-9.:]+).*/\1/p' prometheus.log)
}

# query EXPRESSION [FILTER]: prints the result through a jq filter; by default, the values.
query() {
    curl -sSf --noproxy '*' "$PROMETHEUS/api/v1/query" --data-urlencode "query=$1" |
        jq -enr "input | .data.result | ${2:-.[].value[1]}"
}

holds() { query "$1" 'length > 0' >/dev/null; }

@test "every alert fires in its test, and the manual lists it" {
    promtool check rules --lint-fatal "$SHIPPED/alerts.yml"
    promtool test rules "$BATS_TEST_DIRNAME/alerts_test.yml"
    for file in "$BATS_TEST_DIRNAME/alerts_test.yml" "$MANUAL"; do
        diff <(sed -n 's/.*- alert: //p' "$SHIPPED/alerts.yml" | sort) <(grep -oE 'Kvfs[A-Za-z]+' "$file" | sort -u)
    done
}

@test "every kind of process passes promtool, and together they export each metric that we refer to" {
    needs_mount
    secure_store
    start_cluster 2 1 "${SERVER[@]}"
    start_node a --password-file password --http 127.0.0.1:0
    start_node cache --password-file password --http 127.0.0.1:0 --maxmemory 16mb --maxmemory-policy allkeys-lru \
        --bucket "$T/bucket" --max-size 1gb
    start_node b --password-file password --http 127.0.0.1:0
    start_node c --password-file password --http 127.0.0.1:0 --replica-of "$(address_of b)"
    printf '%s\n' "listen = {$(address_of s1)}" "dir = \"$T/s1\"" "sentinels = {$(address_of s1)}" \
        "password-file = \"$T/password\"" 'http = {"127.0.0.1:0"}' \
        "monitor cache {" "nodes = {$(address_of b)}" "}" >s1.conf
    start_sentinel s1
    start_proxy p --http 127.0.0.1:0 --password-file password --eject "$(hash_of a b)"
    mkdir mount embedded
    kvfs -f -o http=127.0.0.1:0,writeback "kv://$(address_of a)" mount 2>mount.log 3>&- &
    kvfs -f -o http=127.0.0.1:0 "$T/data" embedded 2>embedded.log 3>&- &
    for name in mount embedded; do
        wait_until is_mounted "$T/$name"
        echo value >$name/key
        wait_until exports $name 'kvfs_mount_calls_total\{op="create"\} 1'
    done
    grep '^kvfs_keyspace_inodes 2' embedded.metrics
    on a mkdir limited
    on a policy --limit 1mb limited
    on p set text value
    fails on p incr text

    wait_until exports s1 'kvfs_sentinel_shard_up\{shard="cache"\} 1'
    wait_until exports n1a 'kvfs_sentinel_shards 2'
    wait_until exports b "kvfs_replicas_behind_seconds\{replica=\"$(address_of c)\"\}"
    exports a 'kvfs_replication_role\{role="alone"\} 1'
    exports c 'kvfs_replication_role\{role="replica"\} 1'
    exports cache 'kvfs_bucket_state\{state="ok"\} 1'
    exports p 'kvfs_server_mode_info\{mode="proxy"\} 1'
    is '' comm -13 <(sed -E 's/^# TYPE //; s/[{ ].*//' ./*.metrics | sort -u) \
        <(grep -ohE '\<kvfs_[a-z_]*[a-z]\>' "$SHIPPED"/* "$MANUAL" "$KV_TOP/docs/reference/info.md" | sort -u)
}

@test "Prometheus scrapes a cluster over TLS, and sees the role, the epoch and the count change in a failover" {
    secure_store
    start_cluster 3 1 "${SERVER[@]}"
    start_prometheus n{1,2,3}{a,b}
    wait_until holds 'sum(up) == 6 and sum(kvfs_replicas_in_sync) == 3 and sum(kvfs_sentinel_shard_up) == 9'
    old=$(primary_of 1)
    new=$(http_of "$(tr ab ba <<<"$old")")
    wait_until holds "kvfs_replication_role{instance=\"$new\",role=\"replica\"} == 1"
    epoch=$(query "kvfs_replication_epoch{instance=\"$new\"}")
    failovers=$(query "kvfs_replication_failovers_total{instance=\"$new\"}")

    kill_node "$old"
    wait_until holds "kvfs_replication_role{instance=\"$new\",role=\"primary\"} == 1"
    wait_until holds "kvfs_replication_epoch{instance=\"$new\"} > $epoch"
    wait_until holds "kvfs_replication_failovers_total{instance=\"$new\"} > $failovers"
    wait_until holds "count(kvfs_sentinel_shard_failovers_total > 0 and kvfs_sentinel_shard_epoch > $epoch) >= 2"
    wait_until holds "ALERTS{alertname=\"KvfsFailover\",alertstate=\"firing\",instance=\"$new\"}"
    wait_until holds "ALERTS{alertname=\"KvfsTargetDown\",instance=\"$(http_of "$old")\"}"
    wait_until holds "ALERTS{alertname=\"KvfsReplicaOutOfSync\",replica=\"$(address_of "$old")\"}"

    # Prometheus must accept each query of the dashboard. Those that a quiet cluster can answer must have a result.
    jq -r '.panels[].targets[]?.expr' "$SHIPPED/dashboard.json" |
        sed 's/\$job/kvfs/g; s/\$instance/.*/g; s/\$__rate_interval/1m/g; s/\$__range/1h/g' >queries
    [ -s queries ]
    kv set limited/key value
    kv policy --limit 1mb limited
    while read -r expression; do
        if [[ $expression =~ kvfs_mount_|\>=?\ 0$ ]]; then
            query "$expression" length
        else
            wait_until holds "$expression"
        fi
    done <queries
}
