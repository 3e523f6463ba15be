#!/usr/bin/env bats
# TLS and authentication end to end, with the certificates and example clients of docs/advanced/tls.md. The unit
# tests in tests/unit/net cover the messages for each kind of certificate and the limits on unauthenticated clients.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/proxy

# example LANGUAGE N: prints the manual's Nth code block in that language, with the server's port substituted.
example() {
    awk -v fence="\`\`\`$1" -v wanted="$2" '/^```$/ { on = 0 } on; $0 == fence { on = ++seen == wanted }' \
        "$KV_TOP/docs/advanced/tls.md" | sed "s/7400/${PORT:-7400}/"
}

setup() {
    setup_nodes
    cd "$T"
    example sh 1 | sh -e 2>/dev/null
    echo secret >password
    export KV_PASSWORD=secret KV_TLS_CA_CERT_FILE=$T/ca.pem KV_TLS_CERT_FILE=$T/client.pem KV_TLS_KEY_FILE=$T/client.key
    SERVER=(--password-file password --tls-cert-file node.pem --tls-key-file node.key --tls-ca-cert-file ca.pem)
}

teardown() {
    cd /
    teardown_nodes
}

start_secure() {
    start_server --listen 127.0.0.1:0 "${SERVER[@]}" "$@"
    KV_STORE=$(tcp_address)
    PORT=${KV_STORE##*:}
}

# Prints a line for the users file, with a password hash that is cheap to verify.
user_line() { echo "$1 $(openssl passwd -6 -salt 'rounds=1000$salt' "$2") ${*:3}"; }

@test "the manual's openssl s_client and Python examples connect" {
    start_secure
    kv set greeting hello
    exits 0 'Protocol version: TLSv1\.3' bash -c "$(example sh 2)"
    grep 'Verification: OK' last.out
    [ "$(example python 1 | /usr/bin/python3 -)" = "[1, 2, None, b'hello']" ]
}

@test "a client trusts the system's CA bundle where the CA directory has no hashed links" {
    start_secure
    mkdir certs
    cp ca.pem certs/ca-certificates.crt
    unset KV_TLS_CA_CERT_FILE SSL_CERT_FILE SSL_CERT_DIR
    exits 4 'unknown authority' kv ping
    [ "$(readlink /usr/lib/ssl/cert.pem)" = /etc/ssl/certs/ca-certificates.crt ] || skip "the bundle is elsewhere"
    unshare -rm mount --bind certs /etc/ssl/certs || skip "this machine does not let us create a mount namespace"
    unshare -rm sh -c 'mount --bind certs /etc/ssl/certs && kv ping'
}

@test "the manual's Node.js example connects" {
    [ "${KV_WITH_NPM:-}" = yes ] || skip "it fetches a package by npm: set KV_WITH_NPM=yes"
    start_secure
    kv set greeting hello
    (. "$KV_TOP/tests/lib/caller_network.bash" && npm install --silent --prefix "$T" @msgpack/msgpack)
    example js 1 >client.mjs
    [ "$(node client.mjs)" = hello ]
}

@test "kv, kvfs and the node's log report which side rejected which certificate" {
    start_secure
    KV_TLS_CERT_FILE='' KV_TLS_KEY_FILE='' exits 4 'the server refuses a client without a certificate' kv ping
    wait_until grep -q 'client 127.0.0.1:[0-9]*: this server refuses a client without a certificate' server.log
    exits 4 "this client refuses the server's certificate 'node': unknown authority 'test-ca'" \
        kv --tls-ca-cert-file client.pem ping
    mkdir mnt
    exits 1 "^kvfs: kvs://127.0.0.1:$PORT: this client refuses the server's certificate 'node'" \
        kvfs "kv://127.0.0.1:$PORT" mnt -o tls-ca-cert-file=client.pem
    exits 2 '' kv -s "kv+unix://$T/s.sock" --tls ping
}

@test "loopback and the Unix socket accept plaintext by default, and a node without TLS is reported as such" {
    start_secure
    kv -s "kv://127.0.0.1:$PORT" set a 1
    stop_server
    start_secure --tls-plaintext nowhere
    kv -s "kv+unix://$T/s.sock" set a 1
    exits 4 'use kvs:// instead of kv://' kv -s "kv://127.0.0.1:$PORT" get a
    stop_server
    start_server --listen 127.0.0.1:0
    exits 4 'the server does not speak TLS' kv -s "$(tcp_address)" --tls ping
}

@test "a mount and a node use renewed certificates without a restart" {
    start_secure
    mount_kvfs "$KV_STORE" "$T/mnt" -o tls-ca-cert-file=ca.pem,tls-cert-file=client.pem,tls-key-file=client.key
    echo before >mnt/file
    cp ca.pem old-ca.pem
    example sh 1 | sh -e 2>/dev/null
    exits 4 '' kv --tls-ca-cert-file old-ca.pem ping
    kv clients --kill "$(kv clients | awk '$2 == "kvfs" { print $1 }')"
    echo after >mnt/other
    [ "$(kv get other)" = after ]
}

@test "a password from a pipe reaches the helper program that kv executes" {
    start_secure
    unset KV_PASSWORD
    kv --password-file <(echo secret) set a 1
    kv -s "kv://127.0.0.1:$PORT" --password-file <(echo secret) export "" copy
    [ "$(cat copy/a)" = 1 ]
}

@test "kv passwd adds, changes and removes a line, and preserves the other lines" {
    printf '# ours\r\n%s\r\n%s' "$(user_line al x read=a)" "$(user_line alice old read=config '# since May')" >users
    chmod 640 users
    echo new | kv passwd -f users alice
    echo bees | kv passwd -f users bob write=jobs 'read=session:*'
    [ "$(stat -c %a users)" = 640 ]
    [ "$(sed -E 's/\$[^ ]+/H/' users)" = $'# ours\r\nal H read=a\r\nalice H read=config # since May\nbob H write=jobs read=session:*' ]
    start_secure --users-file users
    [ "$(KV_PASSWORD=new kv --user alice whoami | tr -s ' ')" = $'USER RIGHT PREFIX\nalice read config' ]
    [ "$(kv -s "kvs://bob:bees@localhost:$PORT" --json whoami | jq -r '.[1].prefix')" = 'session:*' ]
    KV_PASSWORD=old KV_USER=alice exits 4 'the user or the password is wrong' kv whoami
    [[ $(kv whoami) == 'no user'* ]]
    cp users before
    exits 2 '' sh -c 'echo x | kv passwd -f users bob wirte=jobs'
    exits 4 '' kv passwd -f users bob
    exits 4 '' kv passwd -f users -D carol
    cmp users before
    [ "$(kv passwd -f users -k alice write=jobs)" = 'changed alice' ]
    [ "$(kv passwd -f users -D bob)" = 'removed bob' ]
    [ "$(sed -E 's/\$[^ ]+/H/' users)" = $'# ours\r\nal H read=a\r\nalice H write=jobs' ]
    [ "$(KV_PASSWORD=new kv --user alice --json whoami | jq -r '.[0].right')" = write ]
    [[ $(kv passwd <<<x) == '$y$'* ]]
}

@test "a proxy preserves each user's identity, and a removed user loses access immediately" {
    user_line alice apple write=a >users
    user_line bob birch write=b >>users
    start_secure --users-file users
    cp users proxied
    start_proxy p "${SERVER[@]}" --users-file proxied "$KV_STORE"
    KV_STORE=kvs://$(address_of p)
    for _ in 1 2; do
        [ "$(KV_PASSWORD=apple kv --user alice --json whoami | jq -r '.[0].user')" = alice ]
        [ "$(KV_PASSWORD=birch kv --user bob --json whoami | jq -r '.[0].user')" = bob ]
        [ "$(kv --json whoami | jq -r '.[0].user')" = "" ]
    done
    KV_PASSWORD=apple mount_kvfs "$KV_STORE" "$T/mnt" -o user=alice
    random_file long 5000000
    mkdir mnt/a
    cp long mnt/a/long
    kv get a/long | cmp - long
    [ "$(kv --json clients | jq -r '.[] | select(.client == "kvfs") | .user')" = alice ]
    kv passwd -f proxied -D alice
    exits 1 'Permission denied' cp long mnt/a/more
    KV_PASSWORD=birch kv --user bob set b/c 1
}

@test "settings that would leave a server unprotected are rejected" {
    : >users
    exits 1 'users-file needs a password' kvcored --unix s.sock --users-file users
    exits 1 'refuses to listen on 0.0.0.0:0 without a password' \
        kvcored --listen 0.0.0.0:0 --tls-cert-file node.pem --tls-key-file node.key
    start_server --password-file password
    exits 4 'this node has no users' kv --user alice ping
}

@test "kv cluster check finds a node with different users, and requires admin permission" {
    user_line alice apple read=/ >users
    cp users other
    start_node a --password-file password --users-file users
    start_node b --password-file password --users-file other
    on a cluster create -q "$(address_of a)" "$(address_of b)"
    on a cluster check
    KV_USER=alice KV_PASSWORD=apple exits 4 'which requires monitor or admin=/ \(EACCES\)$' on a cluster check
    is 1 grep -c . last.out
    kv passwd -f other -k alice write=/
    exits 1 'differ in their users \(1 and 1\) or permissions' on a cluster check
    echo 'a slip' >>other
    exits 1 "$(address_of b) still uses its previous users: users file other: line 2" on a cluster check
}
