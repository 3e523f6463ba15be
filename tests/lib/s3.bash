# A real S3 server on loopback: `load ../lib/s3`, after `load ../lib/common`.
#
#     teardown() { stop_s3; teardown_kvfs; }
#
#     start_s3
#     start_server --bucket s3://cache/prefix "${S3_OPTIONS[@]}" ...
#     s3 list prefix/
#
# The server's files are in S3_DIR, by default $T/s3. To share a server among a file's tests, export that variable in
# setup_file. s3_server.py lists the commands of `s3`.

s3() { /usr/bin/python3 "$KV_TOP/tests/lib/s3_server.py" "${S3_DIR:-$T/s3}" "$@" 3>&-; }

# needs_s3: skips the test if the server is not installed. .ci/run installs it.
needs_s3() { [ -x "${KV_MINIO:-$KV_TOP/build/s3/bin/minio}" ] || skip "needs an S3 server: run scripts/install s3"; }

# start_s3 [CERT KEY CA]: starts the server, with TLS if it gets a certificate. After stop_s3, it keeps its port, objects
# and keys. Sets S3_ENDPOINT, S3_CREDENTIALS (a file), and S3_OPTIONS, which gives both to kvcored.
start_s3() {
    needs_s3
    S3_ENDPOINT=$(s3 "start${1:+-tls}" "$@") || return
    export S3_ENDPOINT S3_CREDENTIALS=${S3_DIR:-$T/s3}/credentials
    S3_OPTIONS=(--s3-endpoint "$S3_ENDPOINT" --s3-credentials "$S3_CREDENTIALS")
}

stop_s3() { [ ! -e "${S3_DIR:-$T/s3}/state.json" ] || s3 stop; }

# s3_objects [PREFIX]: prints the key of each object that has a file's bytes.
s3_objects() { s3 list "$@" | sed -nE '\|kvfs-[0-9a-f]{16}/../[0-9a-f]{16}$|p'; }
