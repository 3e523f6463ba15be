#!/usr/bin/env bats
# The setting `members`: forming a store, rejoining it, and the errors. tests/sim/models/test_formation.c covers the
# orders of steps and faults.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

setup() {
    local name
    setup_nodes
    declare -gA NODE_PORT=() SENTINEL_PORT=()
    for name in a b c d e f; do
        NODE_PORT[$name]=$(reserve_ports 127.0.0.1)
        SENTINEL_PORT[$name]=$(reserve_ports 127.0.0.1)
        : >"$T/$name.log"
    done
    WAIT_S=60 # on a busy machine, needless failovers delay the forming of a store
    MEMBERS=$(list_of a b c)
    export KV_STORE=kv://$MEMBERS
}

teardown() {
    local name
    for name in "${!NODE_PID[@]}"; do kill_node "$name"; done
    teardown_nodes
}

list_of() {
    local name
    for name; do echo "localhost:${NODE_PORT[$name]}"; done | paste -sd,
}

start_members() {
    local name
    for name; do start_node "$name" --members "$MEMBERS" --sentinel-port "${SENTINEL_PORT[$name]}" || return 1; done
}

# remove_disks NAME...: kills the nodes, and keeps their directories as $T/NAME.old.
remove_disks() {
    local name
    for name; do kill_node "$name"; done
    for name; do mv "$T/$name" "$T/$name.old"; done
}

restore_disk() {
    kill_node "$1"
    rm -r "${T:?}/$1"
    mv "$T/$1.old" "$T/$1"
    start_members "$1"
}

rejects_with() { [[ $(on "$1" --timeout 1 get key 2>&1) == *"$2"* ]]; }

has_in_sync() { [ "$(kv replicas | grep -Ec ' localhost:.* (serving|following) +yes ')" = "$1" ]; }

# is_healthy [COUNT]: succeeds if COUNT members are in sync under their names, and three sentinels work.
is_healthy() {
    local name
    for name in a b c; do
        kv -s "$T/$name" --replica info sentinel | grep -Eq 'ready\W+1' || return 1
    done
    cluster_check_passes && [ "$(cluster_status '.sentinels | length')" = 3 ] && has_in_sync "${1:-3}"
}

form_store() {
    start_members c a b
    wait_until is_healthy
    wait_until kv set key value
    kv info replication | grep -E 'monitor\W+shard-1'
}

@test "members rejects settings that contradict it" {
    local check=(kvcored --check-config --dir "$T/a" --listen 127.0.0.1:7400)
    exits 1 'at least two nodes' "${check[@]}" --members a
    exits 1 'remove replica-of' "${check[@]}" --members a,b,c --replica-of a
    exits 1 'lists a:7400 twice' "${check[@]}" --members a,b,a:7400
    exits 1 'second primary' "${check[@]}" --members a,b,c --restored=yes
    exits 1 'members does not list' "${check[@]}" --members a,b,c --announce d
    exits 1 'members needs a data directory' kvcored --check-config --listen 127.0.0.1:7400 --members a,b,c
    exits 1 'set listen' kvcored --check-config --members a:1,b:2
    exits 1 'set sentinel-port' kvcored --check-config --listen 127.0.0.1:50000 --members a,b
    exits 1 '0\.0\.0\.0' kvcored --check-config --dir "$T/a" --members a,b,c
}

@test "members that cannot form a store report the reason, and keep their data" {
    start_members a b
    wait_until rejects_with a "waiting for $(list_of c)"
    fails on a replicaof none
    MEMBERS=$(list_of a c d) start_members c
    wait_until rejects_with a "must be the same on all nodes, but $(list_of c) has"
    start_members d
    wait_until rejects_with d 'leads to this node'
    kill_node c
    start_node c --shard-member no
    on c set key foreign
    wait_until rejects_with a 'runs without the setting'
    stop_node c
    start_members c
    wait_until rejects_with a "$(list_of c) has the data of another store"
    wait_until rejects_with c 'this node has the data of another store'
    stop_node c
    start_node c
    is foreign on c get key
}

@test "with TLS and a password, members replace their lost disks one after the other" {
    is_long
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -days 365 \
        -addext subjectAltName=DNS:localhost -keyout "$T/key.pem" -out "$T/cert.pem" 2>/dev/null
    echo secret >"$T/password"
    # On a busy machine, the default timeouts break connections, and the new handshakes add to the load.
    NODE_ARGUMENTS=(--password-file "$T/password" --tls-cert-file "$T/cert.pem" --tls-key-file "$T/key.pem"
        --tls-ca-cert-file "$T/cert.pem" --tls-auth-clients no --primary-lease 1s)
    export KV_STORE=kvs://$MEMBERS KV_PASSWORD=secret KV_TLS_CA_CERT_FILE=$T/cert.pem
    form_store
    kv info replication | grep -E 'min_in_sync\W+2'
    for name in a b; do
        remove_disks $name
        start_members $name
        wait_until kv -s "$T/$name" ready
        grep 'the sentinel listens' <(tac "$T/$name.log" | sed '/joining the primary/q')
        wait_until is_healthy
    done
    kill_node c
    wait_until kv set other value
    is value kv get key
}

@test "a store that empty members have formed does not replace data that returns" {
    is_long
    form_store
    remove_disks a b c
    start_members a b c
    wait_until is_healthy
    restore_disk c
    wait_until grep -q 'belong to different stores' "$T/c.log"
    restore_disk a
    restore_disk b
    wait_until is_healthy
    is value kv get key
}

@test "members finish forming after crashes, and the store takes another member and another shard" {
    is_long
    start_members a b c
    for file in a/shard.conf a/sentinel/duty b/sentinel/duty a/sentinel/register-cluster; do
        wait_until test -e "$T/$file"
        for name in a b c; do kill_node $name; done
        start_members b c a
    done
    wait_until is_healthy
    wait_until kv set key value
    MEMBERS=$(list_of a b c d) start_members d
    wait_until is_healthy 4
    start_node g
    kv cluster add --empty "$(address_of g)"
    move_key key 2
    is value kv get key
    wait_until cluster_check_passes
}

@test "a member cannot become a second primary by leaving its shard, or by losing shard.conf" {
    is_long
    form_store
    exits 4 'cannot be standalone' on a replicaof none
    stop_node b
    rm "$T/b/shard.conf"
    fails start_members b
    grep 'second primary' "$T/b.log"
}

@test "a member warns when each sentinel fails its enrollment with another error" {
    is_long
    form_store
    remove_disks b c
    : >"$T/b.log"
    start_members b
    wait_until grep 'warning: members: ' "$T/b.log"
}

# has_sentinels NAME...: succeeds if exactly these nodes' sentinels are listed.
has_sentinels() {
    local name
    [ "$(cluster_status '.sentinels[].address' | sort)" = "$(for name; do echo "localhost:${SENTINEL_PORT[$name]}"; done | sort)" ]
}

has_sentinel_count() { [ "$(cluster_status '.sentinels | length')" = "$1" ]; }

make_primary() { kv failover "$(list_of "$1")" || kv replicas | grep -E "$(list_of "$1") +primary"; }

is_removed() { [[ $(kv -s "$T/$1" ready 2>&1) == *'was removed from its store'* ]]; }

@test "the sentinels follow the members through growth, forget, removal and renaming" {
    is_long
    NODE_ARGUMENTS=(--primary-lease 5s) # the primary and the in-sync set must not change on a busy machine
    form_store
    MEMBERS=$(list_of a b c d e)
    export KV_STORE=kv://$MEMBERS
    start_members d e
    wait_until has_sentinels a b c d e
    kv cluster rebalance
    has_sentinels a b c d e
    kill_node e
    advises_member_remove() {
        kv cluster check >"$T/check.out" 2>&1
        kv --json cluster check >>"$T/check.out" 2>&1
        grep '^warning .*is lost, add a new host.*kv setup remove localhost.*kv member remove' "$T/check.out" &&
            grep 'the sentinel .* does not reply.*kv setup remove.*kv member remove' "$T/check.out"
    }
    wait_until advises_member_remove
    fails grep -E 'kv (forget|sentinel remove)' "$T/check.out"
    wait_until kv forget "$(list_of e)"
    wait_until exits 1 "run .kv sentinel remove localhost:${SENTINEL_PORT[e]}" kv cluster check
    start_members e
    wait_until has_sentinels a b c d
    wait_until is_removed e
    fails grep 'kv sentinel add' "$T/e.log"
    wait_until cluster_check_passes
    wait_until make_primary a
    exits 0 'no longer the primary' kv member remove "$(list_of a)"
    has_sentinels b c d
    wait_until is_removed a
    kv member remove "$(list_of a)"
    exits 1 'is not a member' kv member remove "$(list_of f)"
    stop_node d
    MEMBERS=$(list_of b c),$(address_of d) start_members d
    wait_until exits 0 "127.0.0.1:${SENTINEL_PORT[d]} " kv cluster status
    wait_until exits 0 "$(address_of d) +replica +following +yes" kv replicas
    kill_node d
    wait_until exits 0 'away +no' kv replicas
    exits 4 'min-in-sync is 2' kv member remove "$(list_of b)"
}

find_second_primary() { primary=$(cluster_status '.shards[1].primary') && [[ $primary == *:* ]]; }

@test "a further shard forms and heals like the first, and a lost member's sentinel moves" {
    is_long
    form_store
    start_node other
    kv cluster create --quiet "$(address_of other)"
    wait_until exits 4 'need .first-shard = no' kv -s "kv://$(address_of other)" cluster add "$MEMBERS"
    kill_node other
    MEMBERS=$(list_of d e f)
    NODE_ARGUMENTS=(--first-shard no)
    start_members d e
    wait_until exits 3 "has not formed: .*$(list_of f)" kv --timeout 100ms cluster add --empty "$MEMBERS"
    start_members f
    kv cluster add --empty "$MEMBERS"
    move_key key 2
    has_sentinel_count 5
    remove_disks d
    MEMBERS=$(list_of a b c d e f) start_members d
    wait_until kv -s "$T/d" ready
    wait_until cluster_check_passes
    has_sentinel_count 5
    kill_node c
    kv member remove "$(list_of c)"
    has_sentinels a b d e f
    wait_until find_second_primary
    kill_node "$(basename "$(grep -l ":${primary#*:}\$" "$T"/*.address)" .address)"
    wait_until kv set key other
}

@test "a shard with separate sentinels serves with members, and moves to them" {
    is_long
    local name port list
    list=$(for name in a b c; do reserve_ports 127.0.0.1; done | sed 's/^/127.0.0.1:/' | paste -sd,)
    start_node a --shard-member no --sentinel-port "${SENTINEL_PORT[a]}"
    for name in b c; do start_node $name --replica-of "$(address_of a)" --sentinel-port "${SENTINEL_PORT[$name]}"; done
    wait_until in_sync a b c
    for port in ${list//,/ }; do
        printf 'listen = {"%s"}\ndir = "%s"\nsentinels = {"%s"}\nmonitor cache {\nnodes = {"%s"}\n}\n' \
            "$port" "$T/s${port#*:}" "${list//,/\", \"}" "$(address_of a)" >"$T/$port.conf"
        kvsentinel --config "$T/$port.conf" >>"$T/sentinels.log" 2>&1 3>&- &
        NODE_PID[s${port#*:}]=$!
    done
    wait_until exits 0 'cache +ok' kv -s "kv+sentinel://$list" sentinel status
    kv set key value
    stop_node c
    start_members c
    wait_until make_primary c
    is value kv get key
    wait_until grep -q 'kv cluster create' "$T/c.log"
    stop_node a
    stop_node b
    wait_until kv set alone value
    for name in a b; do start_node $name --sentinel-port "${SENTINEL_PORT[$name]}"; done
    wait_until in_sync c a b
    remove_disks c
    start_members c
    wait_until is value on c --replica get alone
    wait_until make_primary c

    for port in ${list//,/ }; do stop_node "s${port#*:}"; done
    wait_until on c sentinel release
    kv cluster create "$MEMBERS"
    wait_until exits 0 'min_in_sync\W+2' on c info replication
    for name in a b; do
        stop_node $name
        start_members $name
        wait_until kv -s "$T/$name" ready
    done
    wait_until is_healthy
    kill_node c
    wait_until kv set other value
    is value kv get key
}

# configure_sentinel NAME LINE: writes $T/NAME.conf for a sentinel at that member's port.
configure_sentinel() {
    local name list=
    for name in a b c; do list+=${list:+, }\"localhost:${SENTINEL_PORT[$name]}\"; done
    printf 'listen = {"127.0.0.1:%s"}\nsentinels = {%s}\n%s\n' "${SENTINEL_PORT[$1]}" "$list" "$2" >"$T/$1.conf"
}

# move_to_members: the last step of the move in manual-setup.md, followed by a failure.
move_to_members() {
    local name
    for name in a b c; do
        stop_node $name
        start_members $name
        if [ -n "${NODE_PID[s$name]:-}" ]; then stop_node s$name; fi
        wait_until kv -s "$T/$name" ready
        wait_until cluster_check_passes
    done
    wait_until is_healthy
    kill_node a
    wait_until kv set other value
    is value kv get key
}

@test "a shard with sentinels inside its nodes moves to members" {
    is_long
    local name
    for name in a b c; do
        configure_sentinel $name "monitor cache { nodes = {\"$(list_of a)\"} }"
        start_node $name --sentinel "$T/$name.conf" --announce "$(list_of $name)" --replica-of "$MEMBERS"
    done
    wait_until exits 0 'cache +ok' kv -s "kv+sentinel://localhost:${SENTINEL_PORT[a]}" sentinel status
    wait_until has_in_sync 3
    kv set key value
    for name in c b a; do
        stop_node $name
        rm -r "$T/$name/sentinel"
        start_node $name --announce "$(list_of $name)" --sentinel-port "${SENTINEL_PORT[$name]}"
    done
    wait_until on a sentinel release
    kv cluster create "$MEMBERS"
    move_to_members
}

@test "the members of a cluster replace the separate sentinels on their hosts" {
    is_long
    local name
    for name in a b c; do
        configure_sentinel $name "dir = \"$T/s$name\""
        kvsentinel --config "$T/$name.conf" >>"$T/sentinels.log" 2>&1 3>&- &
        NODE_PID[s$name]=$!
        start_node $name --announce "$(list_of $name)" --replica-of "$MEMBERS"
    done
    wait_until has_in_sync 3
    kv cluster create --sentinels "localhost:${SENTINEL_PORT[a]}" "$MEMBERS"
    kv set key value
    move_to_members
}

@test "a removal keeps the sentinels that reply while another member is down, and the host can return" {
    is_long
    # On one host, the sentinels of all lost members would be removed together.
    local other=127.0.0.2:${NODE_PORT[d]}
    form_store
    start_node d --listen "$other" --members "$MEMBERS,$other" --sentinel-port "${SENTINEL_PORT[d]}"
    MEMBERS=$(list_of a b c e) start_members e
    wait_until has_sentinel_count 5
    wait_until cluster_check_passes
    kill_node d
    remove_disks c
    kv member remove "$(list_of c)"
    has_sentinel_count 4
    kv member remove "$other"
    has_sentinels a b e
    MEMBERS=$(list_of a c) start_members c
    wait_until is value on c --replica get key
}
