# The steps and assertions that the Compose and Kubernetes tests share. Each test defines writer_log, in_writer,
# in_node and diagnose.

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
    in_node kv get appended | tr ' ' '\n' >stored
    [ -z "$(sed -n 's/^acknowledged //p' writer.log | grep -vxFf stored)" ]
    in_writer writer check <writer.log
    eventually in_node kv cluster check
    eventually has_all_members
}

# expect_protected HOST: the application cannot log in at that node, which demands TLS if it is enabled.
expect_protected() {
    local reason=password
    [ "$tls" = no ] || reason=TLS
    fails_with $reason in_writer kv -s "kv://$1" get appended
}

# expect_proxy HOST OPTION...: the proxy for Redis clients is protected like a node, and serves `kv` with these options.
expect_proxy() {
    local scheme=kv
    [ "$tls" = no ] || scheme=kvs
    eventually in_node kv -s "$scheme://$1:6379" "${@:2}" get appended
    expect_protected "$1:6379"
}
