#!/usr/bin/env bats
# The client configuration file, kvfs-client.conf(5), with kv and with mounts.

load ../lib/common
load ../lib/expect
load ../lib/restart

setup() {
    setup_kvfs
    echo secret >"$T/password"
    "$KV_TOP/tests/failover/certify" "$T" 127.0.0.1
    start_server --listen 127.0.0.1:0 --password-file "$T/password" --tls-cert-file "$T/127.0.0.1.pem" \
        --tls-ca-cert-file "$T/ca.crt"
    ADDRESS=$(tcp_address)
    unset KV_STORE
    export KV_CONFIG=$T/client.conf
    printf '%s = "%s"\n' store "$ADDRESS" password-file "$T/password" tls-ca-cert-file "$T/ca.crt" \
        tls-cert-file "$T/127.0.0.1.pem" >"$KV_CONFIG"
}

# rejected PATTERN COMMAND...: the command fails with this message.
rejected() {
    if "${@:2}" 2>"$T/error"; then return 1; fi
    cat "$T/error"
    grep -qE "$1" "$T/error"
}

@test "kv uses the configuration file after options and the environment" {
    kv set key value
    is value kv -s "$ADDRESS" get key
    echo wrong >"$T/wrong"
    rejected password kv --password-file "$T/wrong" get key
    KV_PASSWORD=wrong rejected 'with --password-file' kv get key
    KV_TLS_CA_CERT_FILE=$T/wrong rejected "$T/wrong" kv get key
    KV_STORE=kv+unix://$T/absent rejected "$T/absent" kv get key
    install -D "$KV_CONFIG" "$T/.config/kvfs/client.conf"
    is value env -u KV_CONFIG HOME="$T" kv get key
    is value env -u KV_CONFIG XDG_CONFIG_HOME="$T/.config" kv get key
    rejected certificate env KV_CONFIG= HOME="$T" kv -s "$ADDRESS" get key
}

@test "the credentials go only to the configured store" {
    rejected password kv -s "kv://localhost:${ADDRESS##*:}" ls
    rejected password kv -s "kv+unix://$T/s.sock" ls
    printf '%s = "%s"\n' store "${ADDRESS/kvs/kv}" password-file "$T/password" >"$KV_CONFIG"
    kv ls
    rejected password kv -s "kv://localhost:${ADDRESS##*:}" ls
    rejected password kv -s "${ADDRESS/kvs/kv},localhost:${ADDRESS##*:}" ls
    rejected "give the nodes' password" kv cluster create "localhost:${ADDRESS##*:}"
}

@test "kv says why a node that the file does not list gets no credentials" {
    sed -i 's,^store = .*,store = "kvs://other",' "$KV_CONFIG"
    exits 4 'apply only to kvs://other\. For another node' kv -s "$ADDRESS" ready
    read -ra options < <(sed -n 's/.*of that store, add //p' "$T/last.out")
    is ready kv -s "$ADDRESS" "${options[@]}" ready
    exits 4 'dump: not written$' kv -s "$ADDRESS" dump "$T/dump"
    grep 'apply only to' "$T/last.out"
    [ ! -e "$T/dump.part" ]
}

@test "kv advises kv setup client if the configured password is outdated" {
    echo old >"$T/old"
    sed "s,$T/password,$T/old," "$KV_CONFIG" >"$T/old.conf"
    KV_CONFIG=$T/old.conf exits 4 "come from $T/old.conf; .*kv setup client" kv ls
    fails grep -e --password-file "$T/last.out"
    KV_CONFIG=$T/old.conf rejected 'come from .*kv setup client' kv cluster status
    needs_mount
    mkdir "$T/first"
    KV_CONFIG=$T/old.conf rejected 'kv setup client' kvfs "$T/first"
}

@test "kv uses TLS for kv:// with the configured hosts, unless the command has its own password" {
    kv -s "${ADDRESS/kvs/kv}" ls
    # Only a connection with TLS needs the CA.
    export KV_TLS_CA_CERT_FILE=$T/absent
    rejected "$T/absent" kv -s "${ADDRESS/kvs/kv}" ls
    kv -s "${ADDRESS/kvs/kv}" --password-file "$T/password" ls
    KV_PASSWORD=secret kv -s "${ADDRESS/kvs/kv}" ls
}

@test "a mistake in the configuration file is reported with its path" {
    local line
    for line in 'stor = x' 'store = data' "store = \"$ADDRESS/dir\"" 'password-file = relative' 'user = alice' \
        "store = \"kv://:secret@${ADDRESS#*//}\"" "store = \"${ADDRESS/kvs/kv}\" tls-ca-cert-file = /ca"; do
        echo "$line" >"$KV_CONFIG"
        exits 2 "$KV_CONFIG" kv -s "$ADDRESS" ls
        fails grep secret "$T/last.out"
        exits 2 "$KV_CONFIG" kvfs "$T/absent"
    done
}

@test "the configured store does not replace an existing embedded default store" {
    needs_mount
    install -D "$KV_CONFIG" "$T/config/kvfs/client.conf"
    unset KV_CONFIG
    export XDG_CONFIG_HOME=$T/config XDG_DATA_HOME=$T/share
    mkdir -p "$T"/{shared,first,private} "$T/share/kvfs"
    kv set key shared
    kvfs "$T/shared" >"$T/kvfs.log" 2>&1 </dev/null 3>&-
    is shared cat "$T/shared/key"
    KV_CONFIG='' kvfs "$T/first" >"$T/kvfs.log" 2>&1 </dev/null 3>&-
    echo private >"$T/first/key"
    fusermount3 -u "$T/first"
    wait_until kvfs "$T/private" >"$T/kvfs.log" 2>&1 </dev/null 3>&-
    is private cat "$T/private/key"
    grep 'using the existing store' "$T/kvfs.log"
}

@test "a restarted mount daemon keeps the configuration that it was mounted with" {
    needs_mount
    mkdir "$T/mnt"
    kvfs "$T/mnt" >"$T/kvfs.log" 2>&1 </dev/null 3>&-
    mv "$KV_CONFIG" "$T/moved.conf"
    echo invalid >"$KV_CONFIG"
    upgrade_daemon "$T/mnt"
    crash_daemon "$T/mnt"
    echo value >"$T/mnt/key"
    KV_CONFIG=$T/moved.conf is value kv get key
}
