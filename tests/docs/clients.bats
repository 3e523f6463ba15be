#!/usr/bin/env bats
# Runs docs/operating/clients.md and the guides' commands on the tutorial's store, and checks what `kv setup reset` keeps.

load ../lib/common
load store_hosts

# start_server_on_a: a single server that is also a client, with the directory kvfs-setup on admin.
start_server_on_a() {
    start_store_host admin
    start_store_host a
    run_on admin 'kv setup init a && ssh root@a kv setup server <kvfs-setup/a.server &&
        ssh root@a kv setup client --private /mnt/kv <kvfs-setup/client'
}

# refuses HOST PATTERN COMMAND
refuses() {
    run_on "$1" "! { $3; }"
    grep -E -- "$2" "$T/output"
}

@test "a reset keeps the data, and the same files bring the host back" {
    start_server_on_a
    run_on a 'echo hello >/mnt/kv/greeting && echo "other:/ /mnt/other nfs defaults" >>/etc/fstab && exec 5</mnt/kv/greeting'
    refuses a 'stop the programs that use it' 'kv setup reset'
    run_on a 'exec 5<&- && kv get greeting && systemctl stop kvcored && kv setup reset && kv setup reset'
    run_on a '! mountpoint /mnt/kv && [ "$(cat /etc/fstab)" = "other:/ /mnt/other nfs defaults" ] &&
        [ "$(echo /etc/kvfs/*)" = "/etc/kvfs/kvcored.conf /etc/kvfs/kvcored.conf.orig" ]'
    run_on admin 'ssh root@a kv setup server <kvfs-setup/a.server && ssh root@a kv setup client --private /mnt/kv <kvfs-setup/client'
    run_on a 'grep -x hello /mnt/kv/greeting'
}

@test "a reset deletes only the node's own files, and follows no link" {
    start_server_on_a
    run_on a 'kv set key value && kv snapshot --wait && mkdir -p /mnt/other && cp -r /var/lib/kvfs/. /mnt/other &&
        touch /mnt/other/acceptor && find /mnt/other | sort >/mnt/before'
    run_on a 'ln -sfn /mnt/other /var/lib/kvfs'
    refuses a 'leads to /mnt/other' 'kv setup reset --delete-data'
    run_on a 'mountpoint /mnt/kv && ln -sfn private/kvfs /var/lib/kvfs && rm -r /run/systemd'
    refuses a 'a node still uses' 'kv setup reset --server --delete-data'
    run_on a 'mkdir -p /run/systemd/system && cd /var/lib/kvfs && ln -s /mnt/other sentinel'
    refuses a 'cannot open the directory' 'kv setup reset --server --delete-data'
    run_on a 'rm sentinel && mkdir sentinel && mount --bind /mnt/other sentinel'
    refuses a 'is a mount point' 'kv setup reset --server --delete-data'
    run_on a 'umount sentinel && touch snapshot-old.rdb && ln -s /mnt/other/node.conf cut-1.aof &&
        kv setup reset --server --delete-data && [ "$(echo *)" = "cut-1.aof snapshot-old.rdb" ] &&
        find /mnt/other | sort | diff /mnt/before - && cmp /etc/kvfs/kvcored.conf "$KV_TOP/scripts/kvcored.conf" &&
        grep " /mnt/kv " /proc/self/mounts && [ -e /etc/kvfs/password ] && [ ! -e /etc/kvfs/node.pem ]'
}

@test "a reset keeps what the user has configured" {
    start_server_on_a
    run_on a 'echo "kvs://a/jobs /mnt/jobs kvfs password-file=/etc/kvfs/password" | tee /mnt/line >>/etc/fstab &&
        sed -i 1d /etc/kvfs/kvcored.conf && kv setup reset --delete-data && cmp /etc/fstab /mnt/line && kv ping'
    run_on a ': >/etc/fstab && kv setup reset && kv ping && [ -e /etc/kvfs/node.pem ] && [ -e /var/lib/kvfs/node.conf ]'
    run_on admin 'kv setup init b --dir other && cp other/b.server kvfs-setup && touch kvfs-setup/notes.client &&
        kv setup reset --dir kvfs-setup && [ "$(echo kvfs-setup/*)" = "kvfs-setup/b.server kvfs-setup/notes.client" ] &&
        mkdir mine && touch mine/password'
    refuses admin 'has no store.json' 'kv setup reset --dir mine'
    run_on admin '[ -e mine/password ]'
}

@test "a host mounts a second store, and a store with a mistake is set up again" {
    start_server_on_a
    start_store_host e
    run_on admin 'kv setup init e,typo --dir cache-setup && ssh root@e kv setup server <cache-setup/e.server'
    refuses admin 'another store.*client --as NAME' 'ssh root@a kv setup client /mnt/cache <cache-setup/client'
    run_on admin 'ssh root@e kv setup reset --delete-data && kv setup reset --dir cache-setup'
    follow operating/clients.md 'A second store'
    # After a restart of its server, a mount reads its credentials again.
    run_on a 'systemctl restart kvcored && echo first >/mnt/kv/greeting && grep -x hello /mnt/cache/greeting'
    follow operating/clients.md 'Starting again, or uninstalling'
    run_on a '[ ! -e /etc/kvfs-cache ] && ! grep /mnt/cache /etc/fstab /proc/self/mounts && grep -x first /mnt/kv/greeting'
    run_on e '[ "$(echo /etc/kvfs/* /var/lib/kvfs/*)" = "/etc/kvfs/kvcored.conf /var/lib/kvfs/*" ]'
    run_on admin '[ ! -e cache-setup ]'
}

@test "a team's host can use only its directory, within its limit, also after a rotation" {
    local install='ssh root@d kv setup client --private /mnt/kv <kvfs-setup/web.client'
    start_store d
    follow tutorial.md '4. Mount the store'
    run_on a 'kv set secret 1 && echo password | kv user add taken read=secret'
    follow operating/clients.md 'A directory for a team'
    refuses d denied 'cat /mnt/kv/secret'
    refuses d 'kv whoami shows' 'kv set other 1'
    run_on d 'kv get web/index.html && setpriv --reuid 52000 touch /mnt/kv/web/mine'
    refuses admin 'already has a user taken' 'kv setup team taken'
    run_on admin "cp kvfs-setup/web.client before && kv setup team web --limit 1mb && cmp before kvfs-setup/web.client && $install"
    refuses d 'No space|quota' 'head -c 2M /dev/zero >/mnt/kv/web/large'
    run_on d 'rm /mnt/kv/web/large'

    run_on admin "kv setup rotate --ca && $install"
    refuses admin 'client --as NAME' 'ssh root@a kv setup client --private /mnt/kv <kvfs-setup/web.client'
    run_on admin '! jq -r ".password, .second_password" kvfs-setup/client | grep -Ff - kvfs-setup/web.client &&
        kv setup client /mnt/kv <kvfs-setup/client && kv setup rotate --finish &&
        ssh root@a kv setup client --private --as web /mnt/web <kvfs-setup/web.client'
    run_on d 'echo again >/mnt/kv/web/index.html && kv get web/index.html'
    run_on a 'grep -x again /mnt/web/web/index.html && [ "$(ls /mnt/web)" = web ] && kv setup reset --as web'
}

# Prints each command of the guides that names a node of the tutorial's store with kv://, with the host a for a placeholder.
guide_commands() {
    grep -rhoE 'kv -s kv://[^ ]+ [^`|;&)"]*' "$KV_TOP/docs/operating" |
        sed -E 's,//(NODE|PRIMARY|REPLICA|SERVER) ,//a ,; s,\.example\.org,,; s, +$,,' | grep -E '//[abc,]+ ' | sort -u
}

@test "the guides' commands with kv:// work on the tutorial's servers" {
    local command commands
    start_store
    mapfile -t commands < <(guide_commands)
    ((${#commands[@]} > 10))
    for command in "${commands[@]}"; do
        # A step of a repair needs a broken store, so only its address is tested here.
        [[ $command =~ ' '(dump|info|ping|ready|replicas|cluster\ check|config\ set\ keep-history)( |$) ]] ||
            command="$(cut -d' ' -f1-3 <<<"$command") ls"
        run_on c "${command//\/backup\//}"
    done
}
