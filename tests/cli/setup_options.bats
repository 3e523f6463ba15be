#!/usr/bin/env bats
# kv setup client -o and --unset.

load ../lib/common
load ../lib/expect
load ../lib/network
load setup_hosts

# changes STATUS PATTERN ARGUMENT...: runs the command on x, without the clients' file.
changes() { exits "$1" "$2" on-x kv setup client "${@:3}" '/run/a b/'; }

has_options() { is "$1" sed -n 's/^kvs.*ca\.pem,\(.*\) 0 0$/\1/p' x/fstab; }

has_setting() { on-x grep -x "$1" '/run/a b/.kvfs/config'; }

start_hosts() {
    kv setup init a
    start_server_host a
    start_host x
}

@test "options are added, replaced and removed, and outlast a rotation" {
    start_hosts
    installs 0 read-only x client setup client --private -o ro,soft -o timeo=30,notify=one '/run/a b'
    has_setting 'timeo: 30'
    printf '\n#kvs://a /run/a\\040b kvfs ro\nnone\t/other  tmpfs soft' >>x/fstab
    grep -v ^kvs x/fstab >other-lines
    changes 0 '^mounted' -o 'rw,timeo=40,notify=t wo,writeback'
    has_options 'rw,soft,timeo=40,notify=one,notify=t\040wo,writeback'
    has_setting 'notify: /one,/t wo'
    changes 0 '^kept the mount' -o notify=one,soft
    installs 0 '^mounted' x client setup client --private -o hard --unset 'timeo,notify=t wo' '/run/a b'
    has_setting 'server_away: hard'
    simulate_ssh
    inside kv setup rotate
    installs 0 '^kept the mount' x client setup client --private -o writeback '/run/a b'
    inside kv setup rotate --finish
    installs 0 '^kept the mount' x client setup client --private '/run/a b'
    has_options rw,hard,notify=one,writeback
    on-x umount '/run/a b'
    changes 0 '^mounted' -o writeback
    on-x touch '/run/a b/file'
    on-x kv setup reset
    grep '' x/fstab | cmp - other-lines
}

@test "bad options, a busy mount and a failed mount leave the host as it was" {
    start_hosts
    cp -a x fresh
    installs 4 'did you mean writeback' x client setup client -o writebak '/run/a b'
    installs 4 'nothing was changed' x client setup client -o =x --unset soft '/run/a b'
    changes 4 'has no kvfs at' -o writeback
    diff -r fresh x
    on-x test ! -e '/run/a b'
    installs 0 '^mounted' x client setup client --private -o soft '/run/a b'
    cp -a x installed
    for option in uid=unknown timeo=x submounts maxmemory=1gb 'notify=/run/a b/dir' $'ro\nx'; do
        changes 4 'nothing was changed: .*option' -o "$option"
    done
    for option in umask=0 password-file=/x remount '"ro' ''; do changes 2 option -o "$option"; done
    changes 2 'kv setup chooses it' --unset _netdev
    changes 4 'give only -o' --group team -o writeback
    exits 4 'as root' on-x setpriv --reuid 1000 kv setup client -o writeback '/run/a b'
    exits 4 'stop the programs' on-x env -C '/run/a b' kv setup client -o writeback .
    diff -r installed x
    changes 4 'with its previous options' -o http=127.0.0.1:7400 # the port of the node
    cmp installed/fstab x/fstab
    has_setting 'server_away: soft'
}

@test "options can be changed while the store is down" {
    start_hosts
    installs 0 '^mounted' x client setup client '/run/a b'
    kill "$(<a/kvcored.pid)"
    wait_until process_ended "$(<a/kvcored.pid)"
    changes 0 '^mounted' -o soft
    has_setting 'server_away: soft'
}
