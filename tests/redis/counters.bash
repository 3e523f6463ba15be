# Libraries that rely on Lua scripts, as workers that count: redis-py's Lock, django-redis, phpredis's session locks,
# redlock and rate-limiter-flexible. The applications are tests/redis/clients/counting.*. Load this after ../lib/redis.
#
# Each library has a counter for each route, which three workers increment until the file $T/stop exists. A worker
# prints each new value. No value may appear twice: that would be a lock with two holders, or a lost write. No value may
# be missing either, with one exception that Redis has too. A client of the sentinels loses its connection, and cannot
# know whether its increment was executed. The worker then prints "uncertain", which allows for one missing value.

WORKER_PIDS=()

needs_libraries() {
    php -m | grep -qx redis || skip "there is no PHP with Redis support: run scripts/install long"
    fetch_clients python
    fetch_clients node
}

# start_libraries proxy|sentinel ADDRESSES [WRAPPER...]: a proxy's password is in $PROXY_PASSWORD.
start_libraries() {
    local route=$1 addresses=$2 wrapper=("${@:3}") worker interpreter file library
    local workers=('/usr/bin/python3 py '{lock,django} 'node js '{redlock,limiter})
    # phpredis's session handler cannot use sentinels.
    [ "$route" = sentinel ] || workers+=('php php session'{,,})
    for worker in "${workers[@]}"; do
        read -r interpreter file library <<<"$worker"
        touch "$T/$library-$route".{values,errors}
        "${wrapper[@]}" "$interpreter" "$KV_TOP/tests/redis/clients/counting.$file" "$library" "$route" "$addresses" \
            "$T/stop" >>"$T/$library-$route.values" 2>>"$T/$library-$route.errors" </dev/null 3>&- &
        WORKER_PIDS+=($!)
    done
}

# For the file's teardown.
kill_libraries() {
    kill -KILL "${WORKER_PIDS[@]}" 2>/dev/null || true
    grep -s . "$T"/*.errors /dev/null || true
}

count_values() { grep -c '^[0-9]' "$1" || true; }

counted_or_failed() { [ "$(count_values "$1")" -ge "$2" ] || [ -s "${1%.values}.errors" ]; }

# Waits until each counter has advanced.
counters_advance() {
    local file
    local -A target
    for file in "$T"/*.values; do target[$file]=$(($(count_values "$file") + 10)); done
    for file in "$T"/*.values; do WAIT_S=60 wait_until counted_or_failed "$file" "${target[$file]}"; done
    is '' cat "$T"/*.errors
}

# check_counter FILE
check_counter() {
    local last missing uncertain
    last=$(sort -n "$1" | tail -n 1)
    missing=$((last - $(count_values "$1")))
    uncertain=$(grep -c uncertain "$1" || true)
    echo "${1##*/}: counted to $last, $missing missing, $uncertain uncertain"
    is '' uniq -d < <(grep '^[0-9]' "$1" | sort -n)
    [ "$missing" -le "$uncertain" ]
}

stop_libraries_and_check() {
    local pid file
    touch "$T/stop"
    for pid in "${WORKER_PIDS[@]}"; do
        wait_until process_ended "$pid"
        wait "$pid"
    done
    WORKER_PIDS=()
    for file in "$T"/*.values; do check_counter "$file"; done
}
