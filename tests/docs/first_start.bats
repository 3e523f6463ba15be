#!/usr/bin/env bats
# The tutorial's `kv setup apply` on hosts from one machine image, and behind firewalls.

load ../lib/common
load store_hosts

start_hosts() {
    local host
    for host in admin "$@"; do start_store_host "$host"; done
    run_on admin 'kv setup init a,b,c'
}

# clone_hosts HOST...: gives each host the data directory of a default store that has had a key. A disk image preserves
# the birth time of node.conf, which a hard link imitates. Each host replaces that file when it writes it.
clone_hosts() {
    local host
    run_on admin 'systemctl start kvcored && kv -s kv://127.0.0.1 ready --wait 30s && kv -s kv://127.0.0.1 set key old &&
        kv -s kv://127.0.0.1 rm key && systemctl stop kvcored && cp -a /var/lib/kvfs/ $T/image'
    # The copy gets its own node.conf at its first start.
    run_on admin 'systemd-run --quiet --unit image kvcored --dir $T/image && kv -s kv://127.0.0.1 ready --wait 30s &&
        systemctl stop image'
    for host; do
        cp -a "$T/image" "$T/$host/data"
        ln -f "$T/image/node.conf" "$T/$host/data/node.conf"
        run_on "$host" "mkdir -p /var/lib/private/kvfs && mount --bind \$T/$host/data /var/lib/private/kvfs"
    done
}

# block HOST RULE: adds a rule for packets from other hosts.
block() {
    run_on "$1" "nft 'table inet kvfs { chain in { type filter hook input priority 0; iif eth0 $2; }; }'"
}

unblock() {
    local host
    for host; do run_on "$host" 'nft flush ruleset'; done
}

# apply_exits_4 [HOSTS]: a server that cannot become ready is not awaited for a minute.
apply_exits_4() {
    run_on admin 'cp /run/bin/ssh ssh && sed -i "1a set -- \"\${@/--wait 1m/--wait 5s}\"" /run/bin/ssh'
    run_on admin "kv setup apply $*; [ \$? = 4 ] && cp ssh /run/bin/ssh"
}

# apply_fails EXPECTED [HOSTS]: the lines about ports are EXPECTED.
apply_fails() {
    apply_exits_4 "${@:2}"
    grep 'some cannot reach the ports above' "$T/output"
    [ "$(grep '^. cannot reach' "$T/output")" = "$1" ]
}

# apply_succeeds [HOST]
apply_succeeds() {
    run_on admin "kv setup apply $*"
    [ "$(grep . "$T/output" | tail -n 1)" = 'The store serves.' ]
    run_on a 'kv set key value'
}

# apply_advises_add HOSTS
apply_advises_add() {
    run_on admin "kv setup apply $1"
    [ "$(grep . "$T/output" | tail -n 1)" = 'Next, as root on a server, run: kv cluster add d,e,f' ]
}

@test "servers from one image form a store, and a further one joins it" {
    start_hosts a b c d
    clone_hosts a b c d
    apply_succeeds
    run_on admin 'kv setup add d'
    apply_succeeds d
    wait_until run_on a 'kv sentinel check && [ $(kv replicas | grep -cE " (serving|following) +yes ") = 4 ]'
}

@test "a server from the image of a single server becomes its replica, and the keys remain" {
    start_store_host admin
    start_store_host a
    start_store_host b
    clone_hosts a b
    run_on admin 'kv setup init a && kv setup apply && ssh root@a kv set kept yes && kv setup add b'
    apply_succeeds
    run_on b 'kv get kept | grep -x yes'
}

@test "apply names the hosts that cannot reach a node's port" {
    start_hosts a b c
    block c 'tcp dport 7400 reject with tcp reset'
    apply_fails $'a cannot reach c:7400\nb cannot reach c:7400'
    unblock c
    apply_succeeds
}

@test "apply names the sentinels' port, also in a store that serves" {
    local host
    start_hosts a b c
    for host in a b c; do block $host 'tcp dport 27400 drop'; done
    run_on admin 'kv setup apply --no-start'
    for host in a b c; do run_on $host 'systemctl start kvcored'; done
    for host in a b c; do wait_until run_on $host 'ss -Hltn sport 27400 | grep .'; done
    apply_fails $'a cannot reach b:27400 c:27400\nb cannot reach a:27400 c:27400\nc cannot reach a:27400 b:27400'
    unblock a b c
    apply_succeeds

    block c 'ip saddr 192.0.2.3 tcp dport 27400 reject'
    run_on admin 'kv setup apply'
    [ "$(grep '^. cannot reach' "$T/output")" = 'b cannot reach c:27400' ]
    grep '^The store serves, but a failover may fail' "$T/output"
}

@test "apply takes one host at a time, and a further shard before the first" {
    local host
    start_hosts a b c d e f
    run_on admin 'kv setup add --shard d,e,f'
    for host in d e f; do apply_advises_add $host; done
    apply_exits_4 a
    grep '^Waiting up to a minute' "$T/output"
    apply_exits_4 b
    run_on admin 'kv setup apply c'
}

@test "apply fails if a closed port keeps a further shard from forming" {
    local host
    start_hosts a b c d e f
    run_on admin 'kv setup apply a,b,c && kv setup add --shard d,e,f'
    for host in d e f; do block $host 'ip saddr 192.0.2.5-192.0.2.7 tcp dport 7400 reject with tcp reset'; done
    apply_fails $'d cannot reach e:7400 f:7400\ne cannot reach d:7400 f:7400\nf cannot reach d:7400 e:7400' d,e,f
    unblock d e f
    apply_advises_add d,e,f
}

@test "apply waits for a further shard's own node once that shard is in the cluster" {
    local host
    start_hosts a b c d e f
    run_on admin 'kv setup add --shard d,e,f && kv setup apply && ssh root@a kv cluster add d,e,f'
    run_on admin 'kv setup apply d'
    cp "$T/output" "$T/joined"
    for host in d e f; do run_on $host 'systemctl stop kvcored'; done
    apply_exits_4 d
    grep 'd is installed, but not ready' "$T/output"
    [ "$(grep . "$T/joined" | tail -n 2)" = $'d: ready\nThese servers are ready.' ]
}

@test "apply fails for a new member of a shard that is in the cluster, but down" {
    local host
    start_hosts a b c d e f
    run_on admin 'kv setup add --shard d,e && kv setup apply a,b,c,d,e'
    run_on d 'systemctl stop kvcored'
    run_on admin 'kv setup apply e'
    grep 'kv cluster add d,e$' "$T/output"

    run_on d 'systemctl start kvcored'
    run_on admin 'ssh root@a kv cluster add d,e && kv setup add --shard-of d f'
    for host in d e; do run_on $host 'systemctl stop kvcored'; done
    apply_exits_4 f
    grep 'f is installed, but not ready' "$T/output"

    touch "$T/d/absent" "$T/e/absent"
    apply_exits_4 f
    grep 'f is installed, but not ready' "$T/output"
}
