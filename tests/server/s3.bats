#!/usr/bin/env bats
# A cache with its bucket in a real S3 server. tests/unit/bucket/test_s3_replies.c has a server that misbehaves.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/bucket
load ../lib/s3

# The tests share one server with TLS, which the first of them starts.
setup() {
    setup_nodes
    cd "$T"
    export S3_DIR=$BATS_FILE_TMPDIR/s3
    CA=$BATS_FILE_TMPDIR/server.pem
    PREFIX=test$BATS_TEST_NUMBER
}

teardown() { teardown_nodes; }

teardown_file() { S3_DIR=$BATS_FILE_TMPDIR/s3 stop_s3; }

make_certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 2 -subj /CN=s3 \
        -addext subjectAltName=IP:127.0.0.1 -keyout "$1.key" -out "$1.pem" 2>/dev/null
}

# Sets OPTIONS, for a cache whose key is in $T/key. The server lacks KV_TEST_ONE, so that it outlives the test.
use_s3() {
    needs_s3
    if [ ! -e "$S3_DIR.endpoint" ]; then
        make_certificate "${CA%.pem}"
        KV_TEST_ONE='' start_s3 "$CA" "${CA%.pem}.key" "$CA"
        echo "$S3_ENDPOINT" >"$S3_DIR.endpoint"
    fi
    S3_ENDPOINT=$(<"$S3_DIR.endpoint")
    cp "$S3_DIR/credentials" key
    OPTIONS=(--bucket "s3://cache/$PREFIX" --max-size 256mb --s3-endpoint "$S3_ENDPOINT" --s3-ca-file "$CA"
        --s3-credentials "$T/key")
    head -c 2500000 /dev/urandom >big
}

bucket_objects() { s3_objects "$PREFIX/"; }

error_has() { bucket_field error | grep -qE -- "$1"; }

has_big() { kv get big | cmp - big; }

# The node repeats a failure for a moment, without another request.
read_fails_with() { wait_until exits 4 "$1" kv get big; }

@test "the settings are checked without contacting a server" {
    local node=(kvcored --check-config --unix s.sock --dir data --maxmemory-policy allkeys-lru --max-size 1gb
        --s3-endpoint http://127.0.0.1:1 --bucket s3://cache)
    exits 1 'set s3-credentials' "${node[@]}"
    exits 1 "cannot use s3-credentials 'key': No such file" "${node[@]}" --s3-credentials key
    exits 1 'not a regular file' "${node[@]}" --s3-credentials .
    echo 'aws_access_key_id = id' >key
    exits 1 'needs the line .aws_secret_access_key' "${node[@]}" --s3-credentials key
    echo 'aws_secret_access_key = secret' >>key
    exits 1 'cannot read s3-ca-file' "${node[@]}" --s3-credentials key --s3-ca-file missing
    exits 1 'needs a host name' "${node[@]}" --s3-credentials key --s3-addressing host

    for option in --s3-endpoint=http://id:hidden@127.0.0.1:1 --bucket=s3://id:hidden@cache --s3-credentials=id:hidden; do
        exits 2 s3-credentials "${node[@]}" "$option"
        fails grep hidden "$T/last.out"
    done
}

@test "a node loads libcurl only for a bucket in S3, and reports if it cannot" {
    start_bucket_server
    wait_until bucket_field_is state ok
    fails grep libcurl "/proc/$SERVER_PID/maps"
    stop_server

    mkdir lib
    touch lib/libcurl.so.4
    printf 'aws_access_key_id = id\naws_secret_access_key = secret\n' >key
    LD_LIBRARY_PATH=$T/lib start_bucket_server --bucket s3://cache --s3-endpoint http://127.0.0.1:1 --s3-credentials key
    wait_until error_has 'S3 needs libcurl.*install'
}

@test "cold files survive a restart and an outage, with a prefix that needs escaping" {
    is_long
    PREFIX=$'a b+%41?#&<\'">=/é'
    use_s3
    start_cache_server "${OPTIONS[@]}"
    kv set big <big
    make_cold
    bucket_field_reaches objects 3

    # The listing after the restart must find the live objects and this garbage.
    kill_server
    echo garbage | s3 put "$(bucket_objects | sed -n '1s,/../[^/]*$,,p')/01/0000000000000401"
    stop_s3
    start_cache_server "${OPTIONS[@]}"
    read_fails_with 'cannot connect to https://127.0.0.1.*refused'
    KV_TEST_ONE='' start_s3
    wait_until has_big
    wait_until bucket_has_no_garbage
    bucket_field_reaches objects 3

    s3 delete "$(bucket_objects | head -n 1)"
    stop_server
    start_cache_server "${OPTIONS[@]}"
    wait_until bucket_field_is objects 0
}

@test "two stores share a bucket, and a store that is loaded from a dump gets its own objects" {
    is_long
    use_s3
    start_cache_server "${OPTIONS[@]}"
    kv set big <big
    make_cold
    kv dump dump
    stop_server
    s3 list "$PREFIX/" | grep -v /probe- >original

    for prefix in "$PREFIX" "$PREFIX-other"; do
        start_cache_server "${OPTIONS[@]}" --dir "$T/$prefix" --bucket "s3://cache/$prefix"
        kv load dump
        PREFIX=$(bucket_field location | cut -d / -f 4-) make_cold
        bucket_field_reaches objects 3
        has_big
        kv rm big
        PREFIX=$(bucket_field location | cut -d / -f 4-) wait_until bucket_has_no_garbage
        stop_server
    done

    s3 list "$PREFIX/" >all
    fails grep -vxFf all original
    start_cache_server "${OPTIONS[@]}"
    has_big
}

@test "a wrong key, CA, region or bucket is named, and loses no file" {
    is_long
    use_s3
    start_cache_server "${OPTIONS[@]}" --bucket s3://missing
    wait_until error_has "has no bucket 'missing'"
    kv config set bucket "s3://cache/$PREFIX"
    kv set big <big
    make_cold

    sed -i 's/^aws_secret_access_key = /&x/' key
    read_fails_with 'rejects the key .403 SignatureDoesNotMatch'
    s3 add-key key writeonly
    read_fails_with 'access is denied.*s3:GetObject'
    cp "$S3_DIR/credentials" key

    make_certificate other
    kv config set s3-ca-file "$T/other.pem"
    read_fails_with 'cannot verify.*s3-ca-file'
    kv config set s3-ca-file "$CA" s3-endpoint "${S3_ENDPOINT/127.0.0.1/localhost}"
    read_fails_with 'cannot verify.*localhost'
    kv config set s3-endpoint "$S3_ENDPOINT" s3-region eu-west-3
    read_fails_with 'region us-east-1, not eu-west-3'
    stop_server

    start_cache_server "${OPTIONS[@]:0:6}" --s3-credentials "$T/key"
    read_fails_with 'cannot verify.*s3-ca-file'
    kv config set s3-ca-file "$CA"
    has_big
}

@test "a key is rotated without a restart, and reaches no log, setting, dump or replica" {
    is_long
    use_s3
    s3 add-key key
    cp key old
    local cache=(--maxmemory 16mb --maxmemory-policy allkeys-lru --log-level debug "${OPTIONS[@]}")
    start_node a "${cache[@]}"
    start_node b "${cache[@]}" --replica-of "$(address_of a)" --s3-credentials "$S3_DIR/credentials"
    wait_until in_sync a b
    KV_STORE=kv://$(address_of a)
    export KV_STORE
    kv set big <big
    make_cold

    s3 remove-key old
    read_fails_with 'rejects the key .403 InvalidAccessKeyId'
    kv info >shown
    s3 add-session key
    wait_until has_big
    kv info >>shown
    kv config get >>shown
    grep -q s3-credentials shown
    kv dump dump
    wait_until in_sync a b

    # The replica stores all that it receives.
    sed -n 's/^aws_.* = //p' old key >secrets
    is 5 grep -c . secrets
    fails grep -rlFf secrets shown last.out dump a a.log b b.log
}
