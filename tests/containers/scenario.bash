# The steps and assertions that the Compose and Kubernetes tests share. Each test defines writer_log, in_writer,
# in_node and diagnose, and the proxy's host REDIS_HOST, with the files PASSWORD_FILE and CA_FILE of a node.
# writer_directory is the prefix of the application's keys, if its volume is not the whole store.

# step FUNCTION: ends the run if the function fails, because each step depends on the previous ones.
step() {
    local started=$SECONDS name="${0##*/}, TLS $tls: ${1//_/ }" status
    set +e
    (
        set -Ee
        trap 'echo "${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND" >&2' ERR
        "$1"
    ) >step.log 2>&1 </dev/null
    status=$?
    if [ $status -ne 0 ]; then
        echo "not ok - $name"
        { tail -n 30 step.log && diagnose; } 2>&1 | sed 's/^/# /'
        exit 1
    fi
    set -e
    echo "ok - $name ($((SECONDS - started)) s)"
}

# prints PATTERN COMMAND...
prints() { "${@:2}" 2>&1 | grep -E -- "$1"; }

# fails_with PATTERN COMMAND...
fails_with() {
    local output
    if output=$("${@:2}" 2>&1); then return 1; fi
    echo "$output"
    [[ $output =~ $1 ]]
}

count_writes() { writer_log | grep -c "^$1" || true; }
has_more_writes_than() { [ "$(count_writes acknowledged)" -gt "$1" ]; }
is_unmounted() { ! grep fuse.kvfs /proc/mounts; }
has_no_process() { ! pgrep -a '^(kvfs|kvcored|kvproxy|writer)$'; }
daemon_pid() { pgrep -f '^kvfs -f'; }

# `kv cluster check` only warns of a member that is down, and `kv sentinel check` always fails on a single machine.
has_all_members() { [ "$(in_node kv cluster status | grep -cE ' (serving|following) +yes *$|:27400 +up *$')" = 6 ]; }

# expect_writer [MAX_FAILED]: the application still writes to its open file, and no acknowledged write is lost.
expect_writer() {
    eventually has_more_writes_than $(($(count_writes acknowledged) + 3))
    writer_log >writer.log
    [ "$(head -n 1 writer.log)" = 'acknowledged 1' ]
    [ "$(count_writes 'acknowledged 1$')" -eq 1 ]
    [ "$(count_writes failed)" -le "${1:-0}" ]
    # The mount's cache could hide a loss, so also read from the store.
    in_node kv get "${writer_directory-}appended" | tr ' ' '\n' >stored
    [ -z "$(sed -n 's/^acknowledged //p' writer.log | grep -vxFf stored)" ]
    in_writer writer check <writer.log
    eventually in_node kv cluster check
    eventually has_all_members
    eventually prints '^[0-9]+$' redis incr counter
}

# redis COMMAND...: sends the command to the address for Redis clients.
redis() {
    local options=(-h "$REDIS_HOST" -n 1 --no-auth-warning -a "$(in_node cat "$PASSWORD_FILE")")
    [ "$tls" = no ] || options+=(--tls --cacert "$CA_FILE")
    in_node redis-cli "${options[@]}" "$@"
}

# expect_protected HOST: the application cannot log in at that node, which demands TLS if it is enabled.
expect_protected() {
    local reason=password
    [ "$tls" = no ] || reason=TLS
    fails_with $reason in_writer kv -s "kv://$1" get appended
}

# The proxy is protected like a node. Unlike redis-cli, kv checks that the certificate has the proxy's name.
expect_proxy() {
    local options=(-s "kv://$REDIS_HOST:6379")
    [ "$tls" = no ] || options=(-s "kvs://$REDIS_HOST:6379" --tls-ca-cert-file "$CA_FILE")
    eventually in_node kv "${options[@]}" --password-file "$PASSWORD_FILE" get appended
    expect_protected "$REDIS_HOST:6379"
}

# The dump is a point-in-time copy, and the application sees the restored files in the mount that it already has.
restore_under_the_application() {
    in_writer sh -c 'echo old >/data/saved'
    in_node kv dump - >kvfs.dump 2>dump.log
    [ -z "$(grep warning dump.log)" ]
    in_node sh -c 'TMPDIR=/ kv dump - >/dev/null' 2>&1 | grep 'warning: this dump is not a point-in-time copy'
    in_writer sh -c 'echo new >/data/saved && echo new >/data/later'
    in_node kv load --replace - <kvfs.dump
    prints '^old$' in_writer cat /data/saved
    in_writer sh -c 'test ! -e /data/later && echo new >/data/saved'
}

# expect_restored: the application and Redis clients use a new store with the data of restore_under_the_application.
expect_restored() {
    eventually prints '^old$' in_writer cat /data/saved
    eventually has_all_members
    eventually prints '^[0-9]+$' redis incr counter
}
