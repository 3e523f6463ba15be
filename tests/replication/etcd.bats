# Sentinels with a real etcd: the login, and what `kv sentinel check` reports when etcd cannot store a failover.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel

PASSWORD='hunter "2'

setup() {
    setup_sentinels
    is_long
    hash etcd etcdctl 2>/dev/null || skip "etcd or etcdctl is missing: run scripts/install long"
    # etcd uses the ports that are reserved for the fourth and fifth sentinel.
    ETCD=http://$(address_of s4)
    ETCD_PEER=http://$(address_of s5)
    SENTINELS=$(address_of s1)
    export KV_STORE=kv+sentinel://$SENTINELS/cache
}

teardown() {
    kill_node etcd
    teardown_sentinels
}

# start_etcd [LINE...]: the lines go into its configuration file.
start_etcd() {
    printf '%s\n' "name: e" "data-dir: $T/etcd" "listen-client-urls: $ETCD" "advertise-client-urls: $ETCD" \
        "listen-peer-urls: $ETCD_PEER" "initial-advertise-peer-urls: $ETCD_PEER" "initial-cluster: e=$ETCD_PEER" \
        "heartbeat-interval: 20" "election-timeout: 100" "bcrypt-cost: 4" "${@:-enable-grpc-gateway: true}" >"$T/etcd.yml"
    etcd --config-file "$T/etcd.yml" >>"$T/etcd.log" 2>&1 </dev/null 3>&- &
    NODE_PID[etcd]=$!
    wait_until control member list
}

control() { ETCDCTL_API=3 no_proxy='*' etcdctl --endpoints "$ETCD" ${ROOT:+--user root:root} "$@"; }

add_users() {
    control user add root:root
    control user add "kvfs:$PASSWORD"
    control role add kvfs
    control role grant-permission kvfs --prefix readwrite /kvfs/
    control user grant-role kvfs kvfs
    echo "$PASSWORD" >"$T/password"
}

enable_auth() {
    control auth enable
    ROOT=yes
}

# start_etcd_sentinel [LINE...]
start_etcd_sentinel() {
    printf '%s\n' "listen = {$SENTINELS}" "sentinels = {$SENTINELS}" "etcd = {\"$ETCD\"}" "log-level = debug" "$@" >"$T/s1.conf"
    start_sentinel s1
}

check_reports() { kv -s "kv://$SENTINELS" sentinel check | grep -E -- "$1"; }

etcd_works() { sentinels_are_healthy s1 && kv -s "kv://$SENTINELS" sentinel status | grep -q ' this'; }

has_rejected_token() { curl -s --noproxy '*' "$ETCD/metrics" | grep '^grpc_server_handled_total.*"Unauthenticated".*"Txn".* [1-9]'; }

etcd_has_watch() { [ "$(curl -s --noproxy '*' "$ETCD/metrics" | sed -n 's/^etcd_debugging_mvcc_watcher_total //p')" -ge 1 ]; }

@test "a sentinel logs in when etcd demands it and after etcd has restarted, and then fails over" {
    start_etcd
    add_users
    start_node a
    start_node b --replica-of "$(address_of a)"
    start_etcd_sentinel 'etcd-user = kvfs' "etcd-password-file = \"$T/password\"" \
        "monitor cache { nodes = {$(address_of a)} $(down_after_line) }"
    wait_until shard_is_healthy 2 s1
    enable_auth
    kv -s "kv://$SENTINELS" sentinel add "$(address_of s2)"
    kv -s "kv://$SENTINELS" sentinel remove "$(address_of s2)"

    kill_node etcd
    wait_until check_reports '^danger .*etcd does not reply'
    start_etcd
    wait_until etcd_works
    wait_until etcd_has_watch
    wait_until shard_is_healthy 2 s1
    kv set key value
    kill_node a
    is value kv --timeout 30 get key
    fails grep hunter "$T/s1.log"
}

@test "a sentinel renews a token that has expired" {
    echo 0123456789abcdef0123456789abcdef >"$T/jwt.key"
    start_etcd 'enable-grpc-gateway: true' "auth-token: jwt,priv-key=$T/jwt.key,sign-method=HS256,ttl=3s"
    add_users
    enable_auth
    start_etcd_sentinel 'etcd-user = kvfs' "etcd-password-file = \"$T/password\""
    wait_until etcd_works
    wait_until has_rejected_token
    wait_until kv -s "kv://$SENTINELS" sentinel add "$(address_of s2)"
    wait_until etcd_has_watch
}

@test "a wrong login and a missing permission are reported without the password" {
    start_etcd
    add_users
    enable_auth
    start_etcd_sentinel
    wait_until check_reports '^danger .*requires a login: set etcd-user'
    stop_node s1
    start_etcd_sentinel 'etcd-user = kvfs' 'etcd-password = hunter3'
    wait_until check_reports '^danger .*rejects the login .*correct etcd-user'
    sed -i "s,^etcd-password .*,etcd-password-file = \"$T/password\"," "$T/s1.conf"
    kv -s "kv://$SENTINELS" config reload
    wait_until etcd_works
    control role grant-permission kvfs --prefix read /kvfs/
    wait_until check_reports '^danger .*rejects writes .*permission readwrite'
    control role grant-permission kvfs --prefix readwrite /kvfs/
    wait_until etcd_works
    kv -s "kv://$SENTINELS" config get >>"$T/s1.log"
    fails grep hunter "$T/s1.log"
}

@test "a reload adds, replaces and removes the login" {
    start_etcd
    add_users
    control user add second:other
    control user grant-role second kvfs
    enable_auth
    start_etcd_sentinel
    wait_until check_reports '^danger .*requires a login'
    reload_with() {
        sed -i '/^etcd-/d' "$T/s1.conf"
        echo "$1" >>"$T/s1.conf"
        kv -s "kv://$SENTINELS" config reload --node
    }
    reload_with "etcd-user = kvfs  etcd-password-file = \"$T/password\""
    wait_until etcd_works
    reload_with 'etcd-user = second  etcd-password = other'
    control user delete kvfs
    wait_until kv -s "kv://$SENTINELS" sentinel add "$(address_of s2)"
    reload_with ''
    sed -i 's,http://,https://,' "$T/s1.conf"
    echo 'etcd-user = second  etcd-password = other' >>"$T/s1.conf"
    exits 4 'etcd and its login have both changed' kv -s "kv://$SENTINELS" config reload --node
    wait_until check_reports '^danger .*requires a login'
}

@test "a full etcd is a fault of the cluster, and so is one that is corrupt or has no leader" {
    start_etcd 'enable-grpc-gateway: true' 'quota-backend-bytes: 1000000'
    start_etcd_sentinel
    start_node a
    kv cluster create --quiet --sentinels "$SENTINELS" "$(address_of a)"
    cluster_reports() { on a cluster check | grep -E -- "$1"; }
    fill() { head -c 400000 /dev/zero | tr '\0' x | control put large 2>&1 | grep 'space exceeded'; }
    wait_until on a cluster check
    wait_until fill
    wait_until cluster_reports '^fault .*space exceeded.*alarm disarm'
    exits 1 'no shard can fail over now' on a cluster check

    control del large
    control compact --physical "$(control get none -w json | jq .header.revision)"
    control defrag
    control alarm disarm
    wait_until on a cluster check

    curl -sf --noproxy '*' "$ETCD/v3/maintenance/alarm" -d '{"action": "ACTIVATE", "memberID": "1", "alarm": "CORRUPT"}'
    wait_until cluster_reports '^fault .*corrupt cluster.*etcdctl alarm list'
    control alarm disarm

    # A second member that never starts leaves the first without a majority.
    control member add second --peer-urls "http://$(address_of s3)"
    wait_until check_reports '^danger .*no leader.*start a majority'
}

@test "an etcd without its JSON gateway is reported as such" {
    start_etcd 'enable-grpc-gateway: false'
    start_etcd_sentinel
    wait_until check_reports 'enable-grpc-gateway: true'
}

@test "a sentinel that finds another running group in etcd neither votes nor sends clients to that group's shard" {
    start_etcd
    start_node a
    start_node b --replica-of "$(address_of a)"
    start_etcd_sentinel "monitor cache { nodes = {$(address_of a)} }"
    wait_until shard_is_healthy 2 s1
    kv set key original
    sed "/^listen/s/{$SENTINELS}/{$(address_of s2)}/; s/{$SENTINELS}/{$(address_of s3)}/" "$T/s1.conf" >"$T/s2.conf"
    start_sentinel s2
    clone=kv+sentinel://$(address_of s2)/cache
    wait_until exits 3 'is a clone' kv -s "$clone" --timeout 1 set key clone
    is original kv get key
    vote_request=$'\x01\x01\x05cache' # the codec version, the epoch, and the shard's name with its length
    rejects_vote() { [[ $(sentinel_request s2 opinion "$vote_request" 2>&1) == EBUSY*'is a clone'* ]]; }
    wait_until rejects_vote
    kv sentinel add "$(address_of s2)"
    wait_until is original kv -s "$clone" --timeout 1 get key
    sentinel_request s2 opinion "$vote_request"
}
