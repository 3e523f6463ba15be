#!/usr/bin/env bats
# kvcore/redis_client against real servers, through client_shell.c.

load ../lib/common
load ../lib/expect
load ../lib/redis_servers

teardown() {
    local status=0
    close_shell || status=1
    cat "$T/events" 2>/dev/null || true
    teardown_redis && return $status
}

# open_shell URL [PATTERN]: starts a client, and waits until on_start has reported PATTERN (default: success).
open_shell() {
    close_shell
    rm -f "$T/requests" "$T/replies"
    mkfifo "$T/requests" "$T/replies"
    : >"$T/events"
    "$KV_BIN/../tests/redis_mount/client_shell" "$1" <"$T/requests" >"$T/replies" 2>>"$T/events" 3>&- &
    SHELL_PID=$!
    exec {REQUESTS}>"$T/requests" {REPLIES}<"$T/replies"
    wait_until has_event '^start '
    has_event "^start ${2:-OK}"
}

# Servers that started after the client have inherited the pipe, so an empty line ends the input.
close_shell() {
    [ -n "${SHELL_PID:-}" ] || return 0
    local pid=$SHELL_PID
    unset SHELL_PID
    (send '') || true
    wait_until process_ended "$pid"
    exec {REQUESTS}>&- {REPLIES}<&-
    wait "$pid"
}

has_event() { grep -qE -- "$1" "$T/events"; }

send() { printf '%s\n' "$@" >&"$REQUESTS"; }

# receive PATTERN: asserts that the next line of replies matches the glob.
receive() {
    local line
    read -r -t 60 line <&"$REPLIES" || line='(no reply)'
    # shellcheck disable=SC2053
    [[ $line == $1 ]] || { echo "expected '$1', got '$line'" && return 1; }
}

request() { send "$1" && receive "$2"; }

has_primary() { send primaries && receive "* $(redis_address "$1")@(| *)" >/dev/null; }

start_scripted_server() {
    /usr/bin/python3 -S "$BATS_TEST_DIRNAME/scripted_server.py" "$T/fake.sock" >"$T/fake.log" 2>&1 3>&- &
    REDIS_PID[fake]=$!
    wait_until grep -q ready "$T/fake.log"
}

hex() { printf %b "$1" | od -An -v -tx1 | tr -d ' \n'; }

@test "requests, transactions, error replies and pushes work on a single server" {
    start_redis a --requirepass 'p@ss'
    open_shell "redis://:p%40ss@$(redis_address a)/3"
    [[ $(tr '\0' ' ' <"/proc/$SHELL_PID/cmdline") == *"redis://*******@"* ]]
    request 'SET k v ; GET k ; GET none' 'OK; v; nil'
    is v redis_at a -a 'p@ss' -n 3 get k
    request '@atomic INCR n ; LPUSH k x ; INCR n' '1; ESTALE: *WRONGTYPE*; 2'
    request '@atomic INCR n ; NOSUCH' 'E*NOTSUP*; E*NOTSUP*'
    request 'GET n' 2
    request 'RENAME none other' 'ENOENT: *'
    request 'connect 0' 'ready with RESP3'
    request '@link CLIENT TRACKING ON BCAST' OK
    request '@link SUBSCRIBE channel' '?3] subscribe channel 1'
    request 'SET k w' OK
    request '@link PING' PONG
    has_event '^push .2. invalidate .1. k$'
    request 'CONFIG SET maxmemory 1' OK
    request '@atomic SET k v' 'ENOSPC: *OOM*maxmemory'
}

@test "a failure to connect says what is wrong, without the password" {
    is_long
    start_redis a --requirepass secret
    reserve_redis_port none
    open_shell "redis://$(redis_address none)" "ECONNREFUSED cannot connect to $(redis_address none)"
    request '@timeout=50 GET k' 'ETIMEDOUT: *connection refused'
    open_shell "redis+unix://$T/none.sock" 'ECONNREFUSED .*no such file'
    open_shell "$REDIS_URL" 'NOAUTH .*requires a password'
    open_shell "redis://:wrong@$(redis_address a)" 'NOAUTH .*rejected the user name or the password'
    request 'GET k' 'NOAUTH: *rejected*'
    export REDISCLI_AUTH=secret
    open_shell "$REDIS_URL/99" 'EINVAL .*cannot select database 99'
    open_shell "$REDIS_URL,$(redis_address none)" '.*'
    request 'GET k' 'EINVAL: *not a node of a cluster*'
    open_shell "redis+sentinel://$(redis_address a)/cache?sentinel_password=secret" '.* is not a sentinel'
    start_scripted_server
    open_shell "redis+unix://:secret@$T/fake.sock" NOAUTH
    fails grep secret "$T/events"
}

@test "a user who may only read and set strings can connect" {
    is_long
    start_redis a
    is OK redis_at a acl setuser narrow on '>pw' '~ok*' +get +set
    open_shell "redis+unix://narrow:pw@$T/a.sock"
    request '@atomic SET ok 1 ; GET ok' 'OK; 1'
    has_event 'does not allow MULTI'
    request 'GET secret' 'EACCES: *NOPERM*'
}

@test "a server without HELLO works, and an invalid reply closes the connection" {
    is_long
    start_scripted_server
    open_shell "redis+unix://$T/fake.sock"
    request 'connect 0' 'ready with RESP2'
    request "RAW $(hex '*2\r\n:1\r\n+a\r\n') ; RAW $(hex '>1\r\n+push\r\n:2\r\n')" '?2] 1 a; 2'
    request 'SLOW 3' OK
    request "@idempotent RAW $(hex 'HTTP/1.1 400\r\n')" 'EPROTO: *malformed reply'
    request "@idempotent RAW $(hex '$99999999999\r\n')" '*more than 1 GiB'
    request "@idempotent RAW $(hex '*999999999999\r\n')" '*more than 1 GiB'
    request "RAW $(hex '-ERR \x1b[2J\r\n')" 'EIO: *"ERR \?\[2J"'
    request DROP 'UNCERTAIN: *may or may not*'
    request '@idempotent DROP' 'ECONNRESET: the request failed 6 times*'
    request PING PONG
}

@test "requests wait for a frozen or restarting server, time out, and can be cancelled" {
    is_long
    start_redis a
    open_shell "$REDIS_URL"
    request 'connect 0' 'ready*'
    freeze_redis a
    request '@timeout=50 @idempotent GET k' 'ETIMEDOUT: *'
    request '@timeout=50 INCR n' 'UNCERTAIN: *'
    send 'INCR n'
    request cancel 'cancelled after sending'
    resume_redis a
    request 'GET n' 2

    freeze_redis a
    send '@idempotent SET k again' 'INCR n'
    request primaries '1 *'
    kill_redis a
    receive 'UNCERTAIN: *'
    wait_until has_event '^close '
    send 'INCR cancelled'
    request cancel cancelled
    start_redis a
    receive OK
    request 'GET k ; GET n ; GET cancelled' 'again; nil; nil'

    freeze_redis a
    send 'GET k' ''
    receive 'ECANCELED: *'
}

@test "a busy server is waited for, and a replica is read-only" {
    is_long
    needs_redis_7
    start_redis a --busy-reply-threshold 1
    open_shell "$REDIS_URL"
    redis_at a eval 'while true do end' 0 >/dev/null 2>&1 3>&- &
    wait_until redis_replies a BUSY ping
    send '@atomic INCR n'
    request '@timeout=300 @idempotent GET n' 'ETIMEDOUT: *'
    is OK redis_at a script kill
    receive 1
    reserve_redis_port none
    is OK redis_at a replicaof "$REDIS_IP" "${REDIS_PORTS[none]}"
    wait_until has_event 'it has become a replica'
    request 'GET n ; SET n 5' '1; READONLY: *'
}

@test "a large value arrives whole, and one that the server would reject is not sent" {
    is_long
    start_redis a
    open_shell "$REDIS_URL"
    request 'SET k *64000000 ; GET k ; STRLEN k' 'OK; (64000000 bytes); 64000000'
    request 'SET k *536870913' 'rejected: EFBIG'
}

@test "TLS verifies the certificate, also of a node that announces only its address" {
    is_long
    needs_redis_7
    cd "$T"
    openssl req -x509 -newkey ed25519 -noenc -keyout key.pem -out cert.pem -subj /CN=localhost \
        -addext subjectAltName=DNS:localhost 2>/dev/null
    REDIS_IP=127.0.0.1
    reserve_redis_port a
    reserve_redis_port bus
    local port=${REDIS_PORTS[a]}
    start_redis a --port 0 --tls-port "$port" --tls-cert-file "$T/cert.pem" \
        --tls-key-file "$T/key.pem" --tls-auth-clients no --tls-ca-cert-file "$T/cert.pem" --tls-cluster yes \
        --cluster-enabled yes --cluster-port "${REDIS_PORTS[bus]}" --cluster-announce-ip 127.0.0.1
    open_shell "redis://localhost:$port" '.*rediss://'
    open_shell "rediss://localhost:$port" 'TLS .*certificate'
    export KV_TLS_CA_CERT_FILE=$T/cert.pem
    open_shell "rediss://127.0.0.1:$port" 'TLS .*certificate'
    open_shell "rediss://localhost:$port" '.*belongs to no cluster with slots'
    is OK redis_at a cluster addslotsrange 0 16383
    request 'SET k *3000000 ; GET k' 'OK; (3000000 bytes)'
    request primaries "1 primaries: 127.0.0.1:$port"
}

@test "under Sentinel the client leaves a deposed primary that still replies, and a frozen one" {
    is_long
    start_redis_sentinels 'requirepass watch'
    open_shell "$REDIS_URL" 'NOAUTH .*sentinel_password'
    export KV_SENTINEL_PASSWORD=watch
    open_shell "${REDIS_URL%cache}other" "ENXIO .*no primary named 'other'"
    open_shell "redis://:watch@$(redis_address s1)" '.*it is a sentinel'
    kill_redis s3
    open_shell "$REDIS_URL"
    request 'SET k 1' OK
    request 'connect 0' 'ready*'

    wait_until redis_replies s1 OK -a watch sentinel failover cache
    wait_until has_primary b
    wait_until has_event '^close '
    request '@idempotent SET k 2' OK
    is 2 redis_at b get k

    # Sentinels that are set up again start from epoch 0.
    freeze_redis b
    send '@idempotent SET k 3'
    kill_redis s1
    kill_redis s2
    start_redis c
    printf '%s\n' "sentinel monitor cache $REDIS_IP ${REDIS_PORTS[c]} 1" 'requirepass watch' >"$T/s3/redis.conf"
    start_redis s3
    receive OK
    is 3 redis_at c get k
}

@test "in a cluster the client follows a slot's migration and a failover" {
    is_long
    start_redis_cluster --cluster-preferred-endpoint-type unknown-endpoint
    is OK redis_at b acl setuser narrow on '>pw' '~*' +@all -cluster
    open_shell "redis://narrow:pw@$(redis_address b)" 'EACCES .*cluster.slots'
    open_shell "redis://$(redis_address b2)"
    request primaries '3 primaries: *'
    request '@primary=0 DBSIZE' 0
    request 'SET foo 1 ; SET {foo}2 2' 'OK; OK' # slot 12182, on c
    request 'SET bar 3' OK                      # slot 5061, on a
    request 'RENAME foo bar' 'CROSSSLOT: *'

    begin_slot_migration 12182 c b
    is OK redis_at c migrate "$REDIS_IP" "${REDIS_PORTS[b]}" foo 0 10000
    request '@atomic INCR foo ; GET foo' '2; 2'
    request '@idempotent GET foo ; STRLEN foo' '2; 1'
    request '@idempotent @timeout=300 GET foo ; GET {foo}2' 'ETIMEDOUT: *'
    send 'RENAME {foo}2 foo'
    migrate_slot_keys 12182 c b
    end_slot_migration 12182 c b
    receive OK
    request 'GET foo ; EXISTS {foo}2' '2; 0'

    wait_until redis_replies a2 ^1 dbsize
    freeze_redis a
    send '@idempotent GET bar'
    is OK redis_at a2 cluster failover takeover
    receive 3
    has_primary a2
    has_event "$(redis_address a) is no longer a primary"
}

@test "a write waits for a server that is loading, and runs once" {
    is_long
    needs_redis_7
    start_redis a --key-load-delay 50000 --loading-process-events-interval-bytes 1024 --rdbcompression no \
        --enable-debug-command yes
    redis_at a debug populate 5000 key 1024
    open_shell "$REDIS_URL"
    redis_at a debug reload >/dev/null 3>&- &
    wait_until redis_replies a loading:1 info persistence
    send 'INCR n'
    wait_until redis_replies a 'cmdstat_incr:calls=0' info commandstats # rejected
    is OK redis_at a config set key-load-delay 0
    receive 1
    request '@atomic INCR n ; GET n' '2; 2'
}

@test "a write waits while a cluster is down, and runs once after the automatic failover" {
    is_long
    start_redis_cluster
    open_shell "$REDIS_URL"
    is OK redis_at c cluster delslots 12182
    wait_until redis_replies c CLUSTERDOWN get '{foo}'
    send '@atomic INCR {a}n' # slot 15495, on c
    wait_until redis_replies c 'errorstat_CLUSTERDOWN:count=([3-9]|[0-9]{2})' info errorstats
    is OK redis_at c cluster addslots 12182
    receive 1
    kill_redis a
    wait_until has_event "to $(redis_address a):"
    send 'INCR bar' # slot 5061, on a
    local name
    for name in a2 b c; do is OK redis_at $name config set cluster-node-timeout 2000; done
    receive 1
    wait_until redis_replies a2 '^1$' get bar
}
