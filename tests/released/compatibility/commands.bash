# The scenarios' helper commands, for the shell of each simulated host.

set -o pipefail
export WAIT_S=90
# Both releases must accept these options. With them, replicas stay in sync and mounts keep their sessions on a busy
# machine, and the slow log does not depend on the machine's speed.
export KVCORED_OPTIONS='--replica-timeout 20s --primary-lease 1s --lease 30s --slowlog-threshold 1h'

# start NAME COMMAND...: starts a daemon, and waits until it is ready.
start() { systemd-run --quiet --unit "$@"; }

# crash NAME...
crash() {
    local name
    for name; do systemctl kill -s KILL "$name" || return; done
}

# start_node PORT [OPTION...]: starts a node on loopback, named by its port. It serves HTTP at PORT + 2000.
start_node() {
    # shellcheck disable=SC2086 # a list of options
    start "$1" kvcored --dir "/var/lib/$1" --listen "127.0.0.1:$1" --http "127.0.0.1:$(($1 + 2000))" \
        $KVCORED_OPTIONS "${@:2}"
}

# start_sentinel PORT: the same for a sentinel, which monitors the node at port 7401.
start_sentinel() {
    cat >"$1.conf" <<CONF
listen = {127.0.0.1:$1}
http = {127.0.0.1:$(($1 + 2000))}
dir = /var/lib/$1
sentinels = {127.0.0.1:27401, 127.0.0.1:27402, 127.0.0.1:27403}
monitor cache {
    nodes = {127.0.0.1:7401}
    down-after = 10s
}
CONF
    start "$1" kvsentinel -c "$1.conf"
}

# start_reader PORT: keeps reading a key, because an idle store reports null for its latencies and its hit ratio.
start_reader() { redis-cli -p "$1" -r -1 -i 0.05 get app/color >/dev/null 2>&1 & }

# on PORT ARGUMENT...: runs kv against one daemon on loopback.
on() { kv -s "kv://127.0.0.1:$1" "${@:2}"; }

# scrape PORT/PATH [CURL_OPTION...]
scrape() { curl -fsS "http://127.0.0.1:$1" "${@:2}"; }

# require CONDITION: copies JSON from standard input, and fails unless the jq expression is true of it. jq's own output
# would turn 1.0 into 1.
require() {
    local json
    json=$(cat)
    printf '%s\n' "$json"
    jq -en "input | $1" <<<"$json" >/dev/null || return 1
}

# with_lease: copies .kvfs/stats from standard input, and fails unless the mount holds its lease.
with_lease() {
    local stats
    stats=$(cat)
    printf '%s\n' "$stats"
    grep -qx 'cache.timeout: leased, names not' <<<"$stats"
}

# add_titles: replaces each row of a table without a header by "C1  C2 ...", so that its number of columns is compared.
add_titles() { awk -v OFS='  ' '{ for (i = 1; i <= NF; i++) $i = "C" i; print }'; }

# address_of STATE: prints the address of a member in that state. Any member may be the primary after a stall.
address_of() { kv replicas --json | jq -enr "first(input[] | select(.state == \"$1\")).address"; }

# ssh_to STATE COMMAND...: runs the command on the host of such a member, and sets `host` to its name.
ssh_to() {
    host=$(address_of "$1" | cut -d: -f1) || return 1
    ssh "root@$host" "${@:2}"
}

# select_events EVENT...: prints one event of each kind from the array on standard input. Fails if a kind is missing.
select_events() {
    local event all
    all=$(cat)
    for event; do jq -en "first(input[] | select(.event == \"$event\"))" <<<"$all" || return 1; done
}

# in_sync COUNT
in_sync() { kv replicas --json | require "map(select(.in_sync == 1)) | length == $1" >/dev/null; }
