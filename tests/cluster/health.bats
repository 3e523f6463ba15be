# What `kv cluster check` and `kv sentinel check` report about certificates, memory limits and an interrupted `create`.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/cluster

setup() {
    setup_nodes
    export KV_STORE
}

teardown() { teardown_nodes; }

# reports cluster|sentinel PATTERN
reports() { kv "$1" check | grep -E -- "$2"; }

is_silent_about() { kv cluster check >"$T/check.out" && ! grep "$1" "$T/check.out"; }

# issue NAME ISSUER SECONDS: writes NAME.crt, which expires after SECONDS, and NAME.key unless it exists. All but `node`
# can issue others.
issue() {
    local signer=(-cert "$2.crt" -keyfile "$2.key") extension=basicConstraints=CA:TRUE
    [ "$1" != "$2" ] || signer=(-selfsign -keyfile "$1.key")
    [ "$1" != node ] || extension=subjectAltName=IP:127.0.0.1
    printf '%s\n' '[ca]' default_ca=c '[c]' database=index rand_serial=yes new_certs_dir=. policy=p default_md=sha256 \
        copy_extensions=copy '[p]' commonName=supplied >ca.cnf
    : >index
    [ -e "$1.key" ] || openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out "$1.key"
    openssl req -new -key "$1.key" -subj "/CN=$1" -addext "$extension" -out request
    openssl ca -batch -notext -config ca.cnf "${signer[@]}" -in request -out "$1.crt" -startdate 200101000000Z \
        -enddate "$(date -u -d "$3 seconds" +%y%m%d%H%M%SZ)" 2>/dev/null
}

# install_certificates: the authorities always include an unrelated one that has expired.
install_certificates() {
    cat node.key node.crt middle.crt >new && mv new chain.pem
    cat old.crt root.crt >new && mv new authorities.pem
}

@test "a node's log warns only late in a certificate's life, and names kv setup only for its own CA" {
    cd "$T"
    for days in 90 13; do
        openssl req -x509 -newkey ed25519 -noenc -days $days -keyout $days.key -out $days.pem -subj /CN=node 2>/dev/null
        start_node n$days --tls-cert-file $days.pem --tls-key-file $days.key
    done
    wait_until grep 'certificate expires on .*get a new one from its CA' n13.log
    stop_node n90
    fails grep 'expires on' n90.log
}

@test "the first certificate of the chain to expire is reported, until it is renewed" {
    is_long
    local day=86400 year=31536000
    cd "$T"
    issue old old -$day
    issue root root $year
    issue middle root $year
    issue node middle $((15 * day))
    install_certificates
    local tls=(--tls-cert-file "$T/chain.pem" --tls-ca-cert-file "$T/authorities.pem")
    start_shard 1 1 "${tls[@]}"
    start_shard 2 0 "${tls[@]}"
    kv cluster create --quiet --empty "$(members_of 1)" "$(members_of 2)"
    KV_STORE=kv://$(address_of n1a)
    wait_until is_silent_about certificate

    issue middle root $((13 * day))
    install_certificates
    wait_until reports cluster "^warning .*intermediate certificate of the node $(address_of n1b) expires on"
    wait_until reports cluster "^warning .*intermediate certificate of the node $(address_of n2a) expires on"
    wait_until reports sentinel '^warning .*intermediate certificate of the sentinel'
    wait_until kv cluster check

    issue root root -60
    install_certificates
    wait_until reports cluster "^fault .*authority's certificate of the node $(address_of n1a) expired on"
    wait_until reports sentinel "^danger .*authority's certificate of the sentinel .* expired on"
    exits 1 expired kv cluster check

    issue root root $year
    issue middle root $year
    install_certificates
    wait_until is_silent_about certificate

    # A replica that restarts with an expired certificate cannot be asked for its dates.
    stop_node n1b
    issue node middle -60
    cat node.key node.crt middle.crt >expired.pem
    start_node n1b --tls-cert-file "$T/expired.pem" --tls-ca-cert-file "$T/authorities.pem"
    wait_until reports cluster "^fault .*the replica $(address_of n1b) .*expired"
}

@test "a replica with less memory than its primary is a warning, and with less than the data a fault" {
    is_long
    start_node n1a --maxmemory 64M
    start_node n1b --maxmemory 8M
    kv cluster create --quiet "$(members_of 1)"
    KV_STORE=kv://$(address_of n1a)
    wait_until reports cluster "^warning .*$(address_of n1b) has a memory limit of 8.0 MiB, less than the primary's 64"
    wait_until kv cluster check
    random_file "$T/large" 10000000
    kv set large <"$T/large"
    wait_until reports cluster '^fault .*less than the .* of data.*raise its maxmemory'
    exits 1 'danger .*of data' kv sentinel check
}

# kill_after_lines COUNT COMMAND...: the command's stdout is a pipe that takes one write less than COUNT, so the command
# blocks when it prints that line, however fast it is.
kill_after_lines() {
    /usr/bin/python3 -c 'import fcntl, os, subprocess, sys, time
reader, writer = os.pipe2(os.O_DIRECT)  # each write takes one of the 16 pages
fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 16 * os.sysconf("SC_PAGESIZE"))
for _ in range(17 - int(sys.argv[1])):
    os.write(writer, b".")
command = subprocess.Popen(sys.argv[2:], stdout=writer)
while "pipe_write" not in open(f"/proc/{command.pid}/wchan").read():
    assert command.poll() is None
    time.sleep(0.01)
command.kill()
command.wait()' "$@"
}

@test "a create that is killed after any step is reported, with the command that completes it" {
    is_long
    local steps node command
    for steps in 1 2 3 4 5 6 7 8; do
        start_shard 1 1
        start_shard 2
        start_shard 3
        KV_STORE=kv://$(address_of n1a)
        command="kv cluster create $(members_of 1) $(members_of 2) $(members_of 3)"
        # shellcheck disable=SC2086
        kill_after_lines "$steps" $command
        if [ "$steps" = 1 ]; then # no sentinel could store the command yet
            exits 1 'if that command was interrupted, repeat it' kv cluster check
        else
            wait_until reports cluster "^fault .*has not finished.*complete it with .$command.\$"
            exits 1 'has not finished' kv cluster check
        fi
        $command
        wait_until is_silent_about 'not finished'
        fails reports sentinel 'not finished'
        for node in n1a n1b n2a n3a; do
            kill_node $node
            rm -r "${T:?}/$node"
            NODE_PORT[$node]=0
        done
    done
}

@test "a node at a new address fails the checks until the slot map lists it there" {
    is_long
    start_cluster 4
    key=$(key_of 4)
    kv set "$key" value
    old=$(address_of n4a)
    stop_node n4a
    unset 'NODE_PORT[n4a]'
    start_node n4a --announce "$old"
    for command in cluster sentinel; do
        wait_until exits 1 "unreachable at $old" kv -s "kv://$(address_of n1a),$(address_of n4a)" $command check
    done
    stop_node n4a
    start_node n4a
    on n1a cluster add --quiet "$(address_of n4a)"
    wait_until is value on n1a --timeout 1 get "$key"
    wait_until cluster_check_passes
}
