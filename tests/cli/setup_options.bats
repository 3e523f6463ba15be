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
    changes 4 'standard input.*kvfs-setup/client' -o writeback
    diff -r fresh x
    on-x test ! -e '/run/a b'
    installs 0 '^mounted' x client setup client --private -o soft '/run/a b'
    cp -a x installed
    for option in uid=unknown timeo=x submounts maxmemory=1gb $'ro\nx'; do
        changes 4 'nothing was changed: .*option' -o "$option"
        grep 'kvfs: .*option' last.out
    done
    for option in umask=0 password-file=/x remount '"ro' ''; do changes 2 option -o "$option"; done
    changes 2 'kv setup chooses it' --unset _netdev
    changes 4 'standard input.*kvfs-setup/client' --group team -o writeback
    exits 4 'as root' on-x setpriv --reuid 1000 kv setup client -o writeback '/run/a b'
    exits 4 'stop the programs' on-x env -C '/run/a b' kv setup client -o writeback .
    diff -r installed x
    changes 4 'with its previous options' -o http=127.0.0.1:7400 # the port of the node
    changes 4 'use notify=dir' -o 'notify=/run/a b/dir'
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

start_installed_hosts() {
    start_hosts
    installs 0 '^mounted' x client setup client '/run/a b'
}

@test "a change of options reads a clients' file, but no pipe or script" {
    start_installed_hosts
    printf '%s\n' 'kv setup client -o soft "/run/a b"' 'echo next line' >script
    exits 0 '^next line' sh -c 'cat script | on-x bash -e'
    exits 0 '^next line' sh -c 'on-x bash -e <script'
    mkfifo pipe
    exits 0 'input was not read' sh -c 'on-x kv setup client -o hard "/run/a b" <>pipe'
    rm x/kvfs/ca.pem
    installs 0 '^mounted' x client setup client -o soft '/run/a b'
    rm x/kvfs/ca.pem
    exits 0 '^mounted' sh -c 'cat kvfs-setup/client | on-x kv setup client -o soft /run/kv'
}

@test "a command that changes no option says so" {
    start_installed_hosts
    changes 4 'has no option writebak' --unset writebak
    installs 0 'warning: .* has no option writebak' x client setup client --unset writebak '/run/a b'
    sed -i 's/_netdev/&,writeback/' x/fstab
    changes 0 'unmount and repeat' -o writeback
    fails grep writeback last.out
}

@test "a mount with a bind mount is busy" {
    start_installed_hosts
    on-x mkdir '/run/a b/dir' /run/kv
    on-x mount --bind '/run/a b/dir' /run/kv
    changes 4 'unmount its bind mount /run/kv' -o ro
    has_options umask=000
    on-x umount /run/kv
    changes 0 '^mounted' -o ro
}
