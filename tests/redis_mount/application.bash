# Runs application.py: `load application`, after ../lib/redis_servers. A teardown must call stop_applications.

APPLICATIONS=()

# Kills the primary a, and lets the sentinels notice that.
fail_over_by_sentinels() {
    local name
    kill_redis a
    for name in s1 s2 s3; do is OK redis_at $name sentinel set cache down-after-milliseconds 1000; done
}

# Kills the cluster's primary a, and promotes its replica.
fail_over_in_cluster() {
    kill_redis a
    is OK redis_at a2 cluster failover takeover
}

# start_application write|read SERVER...
start_application() {
    /usr/bin/python3 -c 'import redis' 2>/dev/null || skip "there is no python3-redis: run scripts/install"
    rm -f "$T/stop"
    : >"$T/$1"
    "$BATS_TEST_DIRNAME/application.py" "$1" "$T" "${@:2}" 3>&- &
    APPLICATIONS+=($!)
    application_proceeds "$1"
}

has_grown() { [ "$(stat -c %s "$1")" -gt "$2" ]; }

# application_proceeds write|read: waits until the application has sent some hundred more commands.
application_proceeds() { wait_until has_grown "$T/$1" $(($(stat -c %s "$T/$1") + 4)); }

# Fails if an application has failed.
stop_applications() {
    local pid status=0
    touch "$T/stop"
    for pid in "${APPLICATIONS[@]}"; do wait "$pid" || status=1; done
    APPLICATIONS=()
    return $status
}

# fill_redis SERVER COUNT [PREFIX [BYTES]]: sets the keys PREFIX1 to PREFIXCOUNT on a server outside a cluster.
fill_redis() {
    awk -v count="$2" -v prefix="${3:-k}" -v bytes="${4:-1}" \
        'BEGIN { for (i = 1; i <= count; i++) printf "SET %s%d %0" bytes "d\r\n", prefix, i, i }' |
        redis_at "$1" --pipe >/dev/null
}

# move_keys FROM TO KEY...: migrates the slots of those keys that FROM has to TO.
move_keys() {
    local key
    for key in "${@:3}"; do
        [ "$(redis_at "$1" exists "$key")" != 1 ] || migrate_slot "$(redis_at "$1" cluster keyslot "$key")" "$1" "$2"
    done
}

# sends_only_safe_commands SERVER...: asserts that no server has received KEYS, CONFIG or a script.
# Send CONFIG RESETSTAT first, because Valkey runs CONFIG GET at its start. CONFIG REWRITE comes from the sentinels.
sends_only_safe_commands() {
    local name
    for name; do
        redis_at "$name" info commandstats | grep -vE 'config.(resetstat|rewrite)' >"$T/commandstats"
        grep -q cmdstat_scan "$T/commandstats"
        fails grep -E 'cmdstat_(keys|config|eval|script|function|fcall|debug|monitor)' "$T/commandstats"
    done
}
