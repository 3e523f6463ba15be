#!/usr/bin/env bats
# kv setup after an interruption, a removal or a loss.

load ../lib/common
load ../lib/expect
load ../lib/network
load setup_hosts

@test "a directory that is recovered during --finish serves a client that has missed the rotation" {
    kv setup init a
    start_server_host a
    start_host x
    installs 0 '^mounted' x client setup client /run/kv
    simulate_ssh
    cp kvfs-setup/password old-password
    kv setup rotate
    mkdir kvfs-setup/password.kv-setup.tmp
    exits 4 'cannot write' kv setup rotate --finish --force
    rm -r kvfs-setup
    exits 0 'First run: kv setup rotate --finish' kv setup init --from a
    installs 0 'kept the mount' x client setup client /run/kv
    kv setup rotate --finish
    fails cmp old-password a/kvfs/password
    on-x kv set key value
}

@test "a host gets both passwords of a rotation after a stop at either file" {
    kv setup init a
    start_server_host a
    simulate_ssh
    kv setup rotate
    start_host x
    for file in password password.second; do
        rm -f x/kvfs/password.second
        cp kvfs-setup/password x/kvfs
        mkdir x/kvfs/$file.kv-setup.tmp
        installs 4 "cannot write /etc/kvfs/$file:" x client setup client /run/kv
        rmdir x/kvfs/$file.kv-setup.tmp
        installs 0 ' at /run/kv' x client setup client /run/kv
        cmp x/kvfs/password a/kvfs/password.second
        cmp x/kvfs/password.second a/kvfs/password
    done
}

@test "a team's host takes a new password from its file, but not a withdrawn one" {
    kv setup init a
    start_server_host a
    start_host x
    local team=(on-a kv setup team web --dir "$T/kvfs-setup")
    "${team[@]}"
    installs 0 '^mounted' x web.client setup client --private /run/kv
    on-x touch /run/kv/web/before
    on-a kv user remove web
    fails on-x touch /run/kv/web/between
    mv kvfs-setup/{web.client,outdated}
    "${team[@]}"
    installs 0 'wrote /etc/kvfs/password' x web.client setup client --private /run/kv
    installs 4 'use the current web.client' x outdated setup client --private /run/kv
    jq '.servers = "a:1"' kvfs-setup/outdated >kvfs-setup/unreachable
    installs 4 'has not confirmed it, so no file was changed' x unreachable setup client --private /run/kv
    is "$(jq -r .password kvfs-setup/web.client)" cat x/kvfs/password
    wait_until on-x touch /run/kv/web/after
    is $'after\nbefore' on-x ls /run/kv/web
}

@test "a team's accounts share links and locks, and a repetition clears only the directory's sticky bit" {
    kv setup init a
    start_server_host a
    local team=(on-a kv setup team web --dir "$T/kvfs-setup")
    installs 0 'can now create' a client setup client --private /run/kv
    "${team[@]}"
    is 777 on-a stat -c %a /run/kv/web
    as_user a 1000 'cd /run/kv/web; umask 0; echo one >log; ln -s log current'
    on-a sh -ec 'cd /run/kv/web; flock log echo two >>current'
    on-a chmod 1777 /run/kv/web
    exits 0 'removed the sticky bit' "${team[@]}"
    is 777 on-a stat -c %a /run/kv/web
    on-a chmod 3770 /run/kv/web
    "${team[@]}"
    is 3770 on-a stat -c %a /run/kv/web
    on-a sh -ec 'cd /run/kv; mkdir -m 1777 other; rm -r web; ln -s other web'
    "${team[@]}"
    is 1777 on-a stat -c %a /run/kv/other
}

@test "a team's host that has missed a new CA takes a new password" {
    kv setup init a
    start_server_host a
    start_host x
    simulate_ssh
    on-a kv setup team web --dir "$T/kvfs-setup"
    installs 0 '^mounted' x web.client setup client --private /run/kv
    kv setup rotate --ca
    kv setup rotate --finish --force
    on-a kv user remove web
    rm kvfs-setup/web.client
    on-a kv setup team web --dir "$T/kvfs-setup"
    installs 0 'wrote /etc/kvfs/password' x web.client setup client --private /run/kv
    on-x kv set web/key value
}

@test "a server keeps the new password if --finish stops before it has written the first file" {
    kv setup init a
    start_server_host a
    simulate_ssh
    kv setup rotate
    cp a/kvfs/password.second new
    mkdir a/kvfs/password.kv-setup.tmp
    exits 4 'cannot write /etc/kvfs/password:' kv setup rotate --finish
    cmp new a/kvfs/password.second
    rmdir a/kvfs/password.kv-setup.tmp
    kv setup rotate --finish
    cmp new a/kvfs/password
}

@test "a client leaves another command's temporary fstab alone" {
    kv setup init a
    start_server_host a
    echo other >a/fstab.kv-setup.tmp
    installs 0 'wrote /etc/fstab' a client setup client --as more /run/kv
    is other sh -c 'cat a/fstab.*'
}

# Installs the files of the members a and b:7401. No server runs, so ssh replies in place of the store.
install_stopped_members() {
    local host
    kv setup init a,b:7401
    for host in a b; do
        start_host $host
        installs 0 wrote $host $host.server setup server --no-start
    done
    simulate_ssh
    echo '{"shards": [{"members": [{"address": "b:7401"}, {"address": "a:7400"}]}]}' >status
    sed -i "1a case \$3 in *'status --json') exec cat $T/status ;; esac" network/ssh
}

@test "a recovered directory gives all members the same list" {
    install_stopped_members
    rm -r kvfs-setup
    kv setup init --from a
    kv setup apply --no-start
    is 'members = "b:7401,a"' sh -c 'grep -h ^members ?/kvfs/kvcored.conf | uniq'
}

@test "a directory is not recovered from servers whose CAs differ" {
    install_stopped_members
    kv setup init --dir other b
    cp other/ca.pem b/kvfs
    exits 4 'a and b:7401 have different CAs, so nothing was changed' kv setup init --from a --dir new
    is '' ls -A new
}

@test "a recovery does not take a failure of ssh for a lost configuration" {
    install_stopped_members
    # shellcheck disable=SC2016
    sed -i '1a case $2$3 in root@b*kvcored.conf*) exit 255 ;; esac' network/ssh
    exits 4 'lacks the current file of b:7401' kv setup init --from a --dir new
}

@test "a recovered directory finishes a rotation while a server still sends the old password" {
    install_stopped_members
    # shellcheck disable=SC2016
    sed -i '1a case $3 in *"setup server") set -- "$1" "$2" "$3 --no-start" ;; *--reconnect) exit ;; esac' network/ssh
    kv setup rotate
    cp -a b/kvfs unswitched
    # This stop leaves the new password in both files of a.
    mkdir a/kvfs/password.second.kv-setup.tmp
    exits 4 'cannot write /etc/kvfs/password.second:' kv setup rotate --finish
    rm -r a/kvfs/password.second.kv-setup.tmp kvfs-setup
    exits 0 'First run: kv setup rotate --finish' kv setup init --from a
    is "$(<unswitched/password)" jq -r .second_password kvfs-setup/a.server
    kv setup rotate --finish
    cmp unswitched/password.second b/kvfs/password
    # b returns with its earlier files, after a has withdrawn the old password.
    cp -a unswitched/. b/kvfs
    exits 0 'First run: kv setup rotate --finish' kv setup init --from a --dir new
    kv setup rotate --finish --dir new
    cmp unswitched/password.second b/kvfs/password
    [ ! -e b/kvfs/password.second ]
}

@test "a recovered directory continues a rotation that has not reached every server" {
    install_stopped_members
    # shellcheck disable=SC2016
    sed -i '1a case $3 in *"setup server") set -- "$1" "$2" "$3 --no-start" ;; *--reconnect) exit ;; esac' network/ssh
    cp -a b/kvfs unrotated
    kv setup rotate
    rm -r kvfs-setup b/kvfs/*
    cp -a unrotated/. b/kvfs

    exits 4 'a is at a later stage of a rotation than b' kv setup init --from b
    exits 0 'continues an unfinished rotation' kv setup init --from a
    cmp unrotated/password kvfs-setup/password
    kv setup apply --no-start
    cmp {a,b}/kvfs/password.second
}

@test "a directory is not updated from a host that was removed while it was down" {
    kv setup init a,b,c
    for host in a b c; do
        start_host $host
        installs 0 wrote $host $host.server setup server --no-start
    done
    simulate_ssh
    echo '{"shards": [{"members": [{"address": "a:7400"}, {"address": "b:7400"}, {"address": "c:7400"}]}]}' >status
    sed -i "1a case \$3 in *'status --json') exec cat $T/status ;; esac" network/ssh
    cp network/ssh working-ssh
    # shellcheck disable=SC2016
    sed -i '1a [ "$2" != root@c ] || exit 255; exit 0' network/ssh
    exits 0 'c is unreachable' kv setup remove c
    cp working-ssh network/ssh

    before=$(grep -r '' kvfs-setup)
    exits 4 'c was removed from the store, so nothing was changed' kv setup init --from c
    is "$before" grep -r '' kvfs-setup
}

@test "a removed member is not installed again with its data" {
    kv setup init a,b,c
    start_host c
    installs 0 wrote c c.server setup server --no-start
    on-c sh -c 'mkdir /var/lib/kvfs; touch /var/lib/kvfs/node.conf'
    simulate_ssh
    sed -i '1a [ "$2" = root@c ] || exit 0' network/ssh
    exits 0 "kept the node's data" kv setup remove c
    kv setup add --shard c,d
    exits 4 'cannot rejoin with its data' kv setup apply --no-start c
    on-c kv setup reset --server --delete-data
    kv setup apply --no-start c
    # The host has rejoined, so its data is valid after another reset.
    on-c touch /var/lib/kvfs/node.conf
    on-c kv setup reset --server
    kv setup apply --no-start c
}

@test "--finish names the clients that lack a new password or CA, and --force disconnects them" {
    kv setup init a
    start_server_host a
    simulate_ssh
    on-a kv setup team web --dir "$T/kvfs-setup"
    for host in updated stolen team; do start_host $host; done
    for host in a updated stolen; do installs 0 '^mounted' $host client setup client /run/kv; done
    installs 0 '^mounted' team web.client setup client /run/kv
    mkfifo updated/go
    # shellcheck disable=SC2016
    on-updated sh -c 'exec 5>/run/kv/lock; flock 5; touch /etc/locked; read -r _ </etc/go; echo held >&5' 3>&- &
    local holder=$!
    wait_until test -e updated/locked
    on-stolen redis-cli --tls --cacert /etc/kvfs/ca.pem -p 7400 -a "$(<kvfs-setup/password)" -r -1 -i 0.1 \
        incr visits >/dev/null 3>&- &
    local writer=$!
    wait_until on-a kv get visits
    kv setup rotate --ca
    installs 0 'kept the mount' updated client setup client /run/kv
    run kv setup rotate --finish
    [ "$status" = 4 ]
    is 3 grep -c 'lacks the new credentials' <<<"$output"
    is 1 grep -c 'lacks the new credentials: .*/run/kv at .*, of the user web' <<<"$output"
    on-stolen touch /run/kv/before
    on-team touch /run/kv/web/before

    installs 0 'kept the mount' team web.client setup client /run/kv
    output=$(kv setup rotate --finish --force)
    is 2 grep -c '^disconnected' <<<"$output"
    wait_until process_ended $writer
    fails on-stolen timeout -s KILL 1 touch /run/kv/after
    fails on-a kv get after
    on-team touch /run/kv/web/after
    echo >updated/go
    wait $holder
    is held on-a cat /run/kv/lock
}

@test "an outdated directory changes nothing, and is updated in place" {
    kv setup init a
    start_server_host a
    simulate_ssh
    sed -i '1a echo "Welcome, $2"' network/ssh
    cp -r kvfs-setup 'old copy'
    kv setup rotate
    kv setup rotate --finish
    before=$(grep -r '' a/kvfs)
    for command in apply rotate; do
        exits 4 "is outdated.*init --from a --dir 'old copy'" kv setup $command --dir 'old copy'
    done
    exits 4 'older than a rotation' on-a kv setup team web --dir "$T/old copy"
    installs 4 'older than a rotation. Use the current' a '../old copy/a.server' setup server
    is "$before" grep -r '' a/kvfs
    kv setup init --from a --dir 'old copy'
    cmp {kvfs-setup,'old copy'}/password
    is "$(tail -n 1 kvfs-setup/revisions)" grep . a/kvfs/revision
    kv setup renew --dir 'old copy'
    kv setup apply --dir 'old copy'
    exits 4 'kvfs-setup is outdated' kv setup apply
    kv setup init --dir other b
    exits 4 'has another CA' kv setup init --from a --dir other
    kv setup init --dir foreign a
    exits 4 'their CAs differ' kv setup apply --dir foreign
}

@test "a recovery reads the servers' settings in any spelling" {
    install_stopped_members
    sed -i 's/^\([a-z-]*\) = /\t\1=/' ?/kvfs/{kvcored,client}.conf
    printf 'maxmemory=64mb maxmemory-policy = noeviction\n maxmemory-policy = allkeys-lru\n' >>a/kvfs/kvcored.conf
    kv setup init --from a --dir new
    is '64mb b:7401,a' jq -r '"\(.cache) \(.servers)"' new/store.json
    kv setup apply --no-start --dir new
    is 'members = "b:7401,a"' sh -c 'grep -ho "members.*" ?/kvfs/kvcored.conf | uniq'
}
