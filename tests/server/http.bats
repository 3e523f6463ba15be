#!/usr/bin/env bats
# The HTTP server: access, TLS and limits (docs/reference/http.md). tests/replication/ready.bats covers readiness.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy
load ../lib/network
load ../lib/http

REMOTE=192.0.2.1 # exists only in the test's own network

setup() {
    setup_nodes
    cd "$T"
    echo secret >password
}

teardown() {
    cd /
    stop_network
    teardown_nodes
}

start_http() {
    start_server --http 127.0.0.1:0 "$@"
    URL=$(url_of server)
}

# Gives the test a network with an address that is not loopback.
start_remote_network() {
    start_network
    inside ip address add $REMOTE/32 dev lo
    CURL='inside curl'
}

client() { /usr/bin/python3 "$BATS_TEST_DIRNAME/http_client.py" "$1" "$URL" "${@:2}"; }

make_ca() { openssl req -x509 -newkey ed25519 -noenc -keyout "$1.key" -out "$1.pem" -subj "/CN=$1" 2>/dev/null; }

# make_certificate NAME CA
make_certificate() {
    openssl req -x509 -newkey ed25519 -noenc -keyout "$1.key" -out "$1.pem" -subj "/CN=$1" -CA "$2.pem" -CAkey "$2.key" \
        -addext basicConstraints=CA:false -addext "subjectAltName=IP:127.0.0.1,IP:$REMOTE" 2>/dev/null
}

user_line() { echo "$1 $(openssl passwd -6 -salt 'rounds=1000$salt' "$2") ${*:3}"; }

@test "a node serves metrics and probes to GET and HEAD, and only under a loopback name" {
    start_http
    kv set key value
    replies 200 '^ok$' "$URL/healthz"
    replies 200 '^ready$' "$URL/readyz"
    replies 200 '^kvfs_calls_total\{op="set"\} 1$' "$URL/metrics"
    replies 200 '^X-Content-Type-Options: nosniff' "$URL/metrics" --head
    replies 405 'only GET and HEAD' "$URL/metrics" -d x
    replies 404 'not found' "$URL/missing"
    replies 403 'Host header' "$URL/metrics" -H 'Host: rebound.test'
    replies 200 '^ok$' "$URL/healthz" -H 'Host: rebound.test'
    is "\"$URL\"" jq .http.url < <(kv --json info http)
}

@test "kv does not load libmicrohttpd, and HTTP is off by default" {
    ldd "$KV_BIN/kvcored" | grep -q libmicrohttpd
    fails grep -E 'libmicrohttpd|libgnutls' < <(ldd "$KV_BIN/kv")
    start_server
    fails kv info http
}

@test "a bad or exposed HTTP address is rejected at startup" {
    is_long
    exits 2 'http takes HOST:PORT' kvcored --http 127.0.0.1
    exits 2 'http takes HOST:PORT' kvsentinel --http http://127.0.0.1:1 none.conf
    exits 1 'refuses to serve HTTP on 0.0.0.0:0 without a password' kvcored --unix s --http 0.0.0.0:0
    exits 1 'refuses to serve HTTP on 0.0.0.0:0 without a password' kvproxy kv+unix://none --unix p --http 0.0.0.0:0
    start_http
    exits 1 'http: cannot listen on .*already in use' kvcored --unix other.sock --http "${URL#*//}"
}

@test "bad, oversized, pipelined and half-closed requests do no harm" {
    start_http
    client bad
    client unusual
}

@test "idle connections lock out no probe" {
    is_long
    start_http
    client crowd
}

@test "slow requests are cut off while the store and the probes keep working" {
    is_long
    start_http
    client slow
}

@test "a node that is out of descriptors keeps serving its clients" {
    is_long
    start_http
    client descriptors "$SERVER_PID" "$T/s.sock"
}

@test "beyond loopback, all but the probes needs the password or a user who may monitor" {
    is_long
    start_remote_network
    { user_line eye sight monitor && user_line root all admin=/ && user_line alice jobs write=jobs; } >users
    start_http --http $REMOTE:9400 --password-file password --users-file users
    local remote=http://$REMOTE:9400
    replies 200 '^ready$' $remote/readyz
    replies 200 kvfs_ "$URL/metrics"
    replies 401 'a login is required' "$URL/metrics" -H 'Host: rebound.test'
    replies 401 '^WWW-Authenticate: Basic' $remote/metrics --head -H 'Host: localhost'
    replies 401 'a login is required' $remote/metrics -H 'Authorization: Basic ???'
    for login in :secret default:secret eye:sight root:all; do replies 200 kvfs_ $remote/metrics -u $login; done
    replies 403 'may not monitor' $remote/metrics -u alice:jobs
    for login in default: eye:secret nobody:sight; do replies 401 'is wrong' $remote/metrics -u $login; done
    { user_line eye new monitor && user_line alice jobs monitor; } >users.new
    mv users.new users
    replies 401 'is wrong' $remote/metrics -u eye:sight
    replies 200 kvfs_ $remote/metrics -u eye:new
    replies 200 kvfs_ $remote/metrics -u alice:jobs
    is 4 jq .clients.wrong_passwords < <(KV_PASSWORD=secret kv --json info clients)
    echo changed >password
    KV_PASSWORD='secret' kv config reload
    replies 401 'is wrong' $remote/metrics -u default:secret
    replies 200 kvfs_ $remote/metrics -u default:changed
}

@test "password guesses are throttled, and may be in progress at shutdown" {
    is_long
    user_line eye sight monitor >users
    start_http --password-file password --users-file users
    guess() { curl --noproxy '*' -s -m 30 -o /dev/null -w '%{http_code}\n' -H 'Host: a.test' -u "eye:$1" "$URL/metrics"; }
    local i pids=()
    for i in {1..20}; do guess "wrong$i" >>statuses 3>&- & pids+=($!); done
    wait_until grep -qx 429 statuses
    replies 200 '^ready$' "$URL/readyz"
    for i in {1..5}; do guess "late$i" >>statuses 3>&- & pids+=($!); done
    stop_server
    wait "${pids[@]}" || true
    fails grep -x 200 statuses
    grep -q 'info: stopped$' server.log
}

@test "with TLS, probes need neither TLS nor a certificate, and the rest needs both" {
    is_long
    start_remote_network
    for name in ca other; do make_ca $name; done
    for name in node client; do make_certificate $name ca; done
    make_certificate stranger other
    start_http --http $REMOTE:9400 --tls-cert-file node.pem --tls-key-file node.key --tls-ca-cert-file ca.pem
    local metrics=("https://$REMOTE:9400/metrics" --cacert ca.pem)
    replies 200 '^ready$' http://$REMOTE:9400/readyz
    replies 200 '^ready$' https://$REMOTE:9400/readyz --insecure
    replies 403 'use https' http://$REMOTE:9400/metrics
    replies 403 'client certificate' "${metrics[@]}"
    replies 000 '' "${metrics[@]}" --cert stranger.pem --key stranger.key
    replies 200 kvfs_ "${metrics[@]}" --cert client.pem --key client.key
    replies 200 kvfs_ "${URL/https/http}/metrics"
    make_certificate node other
    replies 200 '^ok$' https://$REMOTE:9400/healthz --cacert other.pem
}

@test "bad and pipelined requests do no harm over TLS, and tls-plaintext applies" {
    is_long
    make_ca ca
    make_certificate node ca
    start_http --tls-cert-file node.pem --tls-key-file node.key --tls-plaintext nowhere
    client unusual
    client bad
    replies 403 'use https' "${URL/https/http}/metrics"
    replies 200 '^ok$' "${URL/https/http}/healthz"
}

@test "an embedded mount serves its own metrics and its store's after daemonizing" {
    is_long
    mount_kvfs "$T/data" "$T/mnt" -o http=127.0.0.1:0
    URL=$(sed -n 's/^http: //p' mnt/.kvfs/config)
    echo value >mnt/key
    replies 200 '^ready$' "$URL/readyz"
    replies 200 '^kvfs_keyspace_inodes 2$' "$URL/metrics"
    grep -q '^kvfs_mount_calls_total{op=' body
    exits 1 'http: cannot listen on' kvfs "$T/other" "$T/bin" -o "nonempty,http=${URL#*//}"
    umount_kvfs "$T/mnt"
    replies 000 '' "$URL/healthz"
}

@test "beyond loopback, a mount demands its own credentials" {
    is_long
    needs_mount
    start_remote_network
    make_ca ca
    make_certificate node ca
    user_line alice jobs write=/ >users
    echo jobs >alice
    start_node a --password-file password --users-file users --tls-cert-file node.pem --tls-key-file node.key
    local options=user=alice,password-file=alice,tls-ca-cert-file=ca.pem,http=$REMOTE:9400
    local metrics=("https://$REMOTE:9400/metrics" --cacert ca.pem --cert node.pem --key node.key)
    mkdir mnt
    exits 1 'refuses to serve HTTP on .* without a password' kvfs "$T/data" mnt -o http=$REMOTE:9400
    exits 1 'refuses to serve HTTP on .* without TLS' kvfs "kvs://$(address_of a)" mnt -o $options
    kvfs -f "kvs://$(address_of a)" "$T/mnt" -o $options,tls-cert-file=node.pem,tls-key-file=node.key 2>m.log 3>&- &
    NODE_PID[m]=$!
    wait_until replies 200 '^ready$' http://$REMOTE:9400/readyz
    replies 401 'a login is required' "${metrics[@]}"
    replies 401 'is wrong' "${metrics[@]}" -u default:secret
    replies 200 kvfs_mount_ "${metrics[@]}" -u alice:jobs
    stop_node m
}
