# Simulated hosts on a private network: `load hosts`, after common. Each host is a network namespace that an idle
# process keeps alive. The host names are in an /etc/hosts that only this test file sees.
#
#     start_network a b c      # also creates the host `clients`, whose bridge connects them all
#     at a kvcored --listen a
#     unplug a; drops b input; heal a; heal b
#     stop_network

# start_network NAME...
start_network() {
    local name number=0
    needs_root "to make network namespaces"
    unshare --net ip link set lo up 2>/dev/null || skip "no network namespace can be made here"
    [ -n "${KV_OWN_MOUNTS:-}" ] || skip "needs an /etc/hosts of its own: make check TESTS=${BATS_TEST_FILENAME#"$KV_TOP/"}"
    command -v nft >/dev/null || skip "needs nft, to lose packets"
    declare -gA HOSTS=()
    echo "127.0.0.1 localhost" >"$T/hosts"
    create_host clients 100
    at clients ip link add name lan type bridge
    at clients ip addr add 10.77.0.100/24 dev lan
    at clients ip link set lan up
    for name; do
        create_host "$name" $((++number))
        at clients ip link add name "$name" type veth peer name cable netns "${HOSTS[$name]}"
        at clients ip link set dev "$name" master lan up
        at "$name" ip addr add "10.77.0.$number/24" dev cable
        at "$name" ip link set cable up
    done
    mount --bind "$T/hosts" /etc/hosts
}

# create_host NAME NUMBER
create_host() {
    local here
    unshare --net sleep infinity 3>&- &
    HOSTS[$1]=$!
    here=$(readlink /proc/self/ns/net)
    has_started() { [ "$(readlink "/proc/$1/ns/net")" != "$here" ]; }
    wait_until has_started "${HOSTS[$1]}"
    at "$1" ip link set lo up
    echo "10.77.0.$2 $1" >>"$T/hosts"
}

stop_network() {
    [ -n "${HOSTS[*]:-}" ] || return 0
    umount /etc/hosts || true
    kill "${HOSTS[@]}"
}

# kill_and_wait [PID...]: for a teardown. A failed setup leaves no ids, and a plain `wait` would wait for the hosts.
kill_and_wait() {
    (($#)) || return 0
    kill -KILL "$@" 2>/dev/null || true
    wait "$@" 2>/dev/null || true
}

# at NAME COMMAND... runs the command on that host. start_at does so in the background, and sets STARTED_PID.
at() { nsenter --net="/proc/${HOSTS[$1]}/ns/net" "${@:2}"; }

start_at() {
    nsenter --net="/proc/${HOSTS[$1]}/ns/net" "${@:2}" 3>&- &
    STARTED_PID=$!
}

unplug() { at clients ip link set dev "$1" down; }

# drops NAME input|output [PERCENT]: drops that share (default 100) of the host's incoming or outgoing packets.
drops() {
    at "$1" nft -f - <<END
add table inet faults
add chain inet faults $2 { type filter hook $2 priority 0; }
add rule inet faults $2 meta $([ "$2" = input ] && echo iif || echo oif)name cable numgen random mod 100 <= $((${3:-100} - 1)) drop
END
}

# heal NAME: restores the host's link and stops dropping packets.
heal() {
    at clients ip link set dev "$1" up
    at "$1" nft flush ruleset
}
