#!/usr/bin/env bats
# kv setup init, add and renew. setup_hosts.bats installs their files.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    cd "$T"
}

identity() { jq -r .identity "kvfs-setup/$1.server"; }

verifies() { identity "$1" | openssl verify -x509_strict -CAfile kvfs-setup/ca.pem "${@:2}"; }

@test "each server gets its own key, clients get none, and no host gets the CA's" {
    (umask 0 && kv setup init 'a.test,192.0.2.1:7401,[2001:db8::1]' >out)
    diff <(sed -n 's/^wrote //p' out | sort) <(find kvfs-setup -type f | sort)
    is kvfs-setup/ca.pem find kvfs-setup -perm /077
    verifies a.test -verify_hostname a.test -purpose sslserver
    verifies 192.0.2.1 -verify_ip 192.0.2.1 -purpose sslclient
    verifies 2001:db8::1 -verify_ip 2001:db8::1
    fails verifies 192.0.2.1 -verify_hostname a.test
    is kvfs-setup/ca.key grep -rlFe "$(tail -n 3 kvfs-setup/ca.key | head -n 1)" kvfs-setup out
    is kvfs-setup/a.test.server grep -rlFe "$(identity a.test | tail -n 4 | head -n 1)" kvfs-setup out
    fails grep PRIVATE kvfs-setup/client
    fails grep -Ff kvfs-setup/password out
}

@test "a repeated init writes only what is missing, but never a second CA" {
    kv setup init a,b,c
    rm kvfs-setup/b.server
    kv setup init a,b,c --json >out
    is 'wrote kvfs-setup/b.server' jq -r '.done[] | select(startswith("wrote"))' out
    exits 4 'already describes a store on a,b,c' kv setup init a,b,d
    exits 4 'already describes' kv setup init --cache 1gb a,b,c
    rm kvfs-setup/ca.key
    exits 4 'ca.key is missing' kv setup init a,b,c
}

@test "init writes nothing if a file of the user is in the way" {
    for name in password ca.key ca.pem a.server client store.json; do
        mkdir "with-$name"
        echo mine >"with-$name/$name"
        exits 4 "/$name " kv setup init --dir "with-$name" a
        is "with-$name/$name:mine" grep -r '' "with-$name"
    done
}

@test "add keeps the certificates, and renew replaces only them" {
    kv setup init --days 1 a,b,c
    identity a >old.pem
    kv setup add d
    exits 0 'kept kvfs-setup/d.server' kv setup add d
    verifies d -verify_hostname d
    is a,b,c,d jq -r .servers kvfs-setup/a.server
    identity a | cmp - old.pem
    fails verifies a -attime $((EPOCHSECONDS + 2 * 86400))
    exits 0 'kept kvfs-setup/client' kv setup renew
    verifies a -attime $((EPOCHSECONDS + 700 * 86400))
}

@test "files may have a byte order mark, CRLF and no final newline" {
    kv setup init a,b,c
    cp kvfs-setup/client before
    sed -i '1s/^/\xef\xbb\xbf/; s/$/\r/' kvfs-setup/*
    truncate -s -2 kvfs-setup/*
    exits 0 'kept kvfs-setup/ca.pem' kv setup renew
    cmp kvfs-setup/client before
}

@test "invalid arguments are rejected before anything is written" {
    for servers in '' 'a,' ../a 'a"b' root@a kv://a :7400 a:0 0.0.0.0 a,A a:50000,b "h$(seq -s ,h 17)"; do
        exits 2 'kv: setup: ' kv setup init "$servers"
    done
    exits 2 'with commas' kv setup init a b c
    exits 2 'cache size' kv setup init --cache 8 a
    exits 2 'does not accept --cache' kv setup renew --cache 1gb
    exits 2 'only with --redis' kv setup client --no-start mnt
    exits 4 'use --dir' kv setup renew
    [ ! -e kvfs-setup ]
}
