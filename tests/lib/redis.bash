# Redis clients and a real Redis: `load ../lib/redis`, after common and expect.
#
#     start_server --listen 127.0.0.1:0
#     use_redis_at "$(tcp_address)"         # or "$(address_of NODE)", or the path of a Unix socket
#     is OK rcli set a/b hello
#     start_real_redis                      # for comparison; the file's teardown must call stop_real_redis
#     is OK redis-cli -s "$REAL_REDIS" set a/b hello

# use_redis_at ADDRESS: selects the server for rcli, and exports REDIS_HOST and REDIS_PORT, or REDIS_SOCKET. ADDRESS is
# HOST:PORT, kv://HOST:PORT or a path. rcli is a script, so that `is`, `exits` and `timeout` can run it.
use_redis_at() {
    local address=${1#*://} arguments
    command -v redis-cli >/dev/null || skip "there is no redis-cli: run scripts/install"
    unset REDIS_HOST REDIS_PORT REDIS_SOCKET REDISCLI_AUTH
    if [[ $address == /* ]]; then
        export REDIS_SOCKET=$address
        arguments="-s '$address'"
    else
        export REDIS_HOST=${address%:*} REDIS_PORT=${address##*:}
        arguments="-h '$REDIS_HOST' -p '$REDIS_PORT'"
    fi
    mkdir -p "$T/bin"
    printf '#!/bin/sh\nexec redis-cli %s "$@"\n' "$arguments" >"$T/bin/rcli"
    chmod +x "$T/bin/rcli"
    PATH=$T/bin:$PATH
}

# has_redis_7: succeeds if the server is Redis 7 or later, or Valkey.
has_redis_7() { [[ $("${VALKEY:-redis-server}" --version) != *' v='[1-6].* ]]; }

needs_redis_7() { has_redis_7 || skip "needs Redis 7 or later"; }

# start_real_redis [ARGUMENT...]: starts redis-server without persistence on the Unix socket $REAL_REDIS.
start_real_redis() {
    command -v redis-server >/dev/null || skip "there is no redis-server: run scripts/install"
    needs_redis_7
    export REAL_REDIS=$T/redis.sock
    redis-server --port 0 --unixsocket "$REAL_REDIS" --dir "$T" --save '' "$@" >"$T/redis.log" 2>&1 </dev/null 3>&- &
    REAL_REDIS_PID=$!
    wait_until grep -qsi 'ready to accept connections' "$T/redis.log"
}

stop_real_redis() {
    [ -n "${REAL_REDIS_PID:-}" ] || return 0
    kill -KILL "$REAL_REDIS_PID"
    wait "$REAL_REDIS_PID" 2>/dev/null || true
    unset REAL_REDIS_PID
}

# fetch_clients node|python: makes the libraries of tests/redis/fetch-clients available. A failed download fails the test.
fetch_clients() {
    local directory=$KV_TOP/build/redis-clients/$1 status=0
    "$KV_TOP/tests/redis/fetch-clients" "$1" "$directory" >"$T/fetch.log" 2>&1 3>&- || status=$?
    [ $status -ne 77 ] || skip "$(<"$T/fetch.log")"
    [ $status -eq 0 ] || { echo "cannot download the $1 clients:" && cat "$T/fetch.log" && return 1; }
    if [ "$1" = node ]; then export NODE_PATH=$directory/node_modules; else export PYTHONPATH=$directory/packages; fi
}
