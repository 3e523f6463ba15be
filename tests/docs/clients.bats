#!/usr/bin/env bats
# Runs the manual's steps for a team and for a second store, and checks what `kv setup reset` keeps.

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
        [ "$(echo /etc/kvfs/*)" = "/etc/kvfs/data-ca.pem /etc/kvfs/kvcored.conf /etc/kvfs/kvcored.conf.orig" ]'
    run_on admin 'ssh root@a kv setup server <kvfs-setup/a.server && ssh root@a kv setup client --private /mnt/kv <kvfs-setup/client'
    run_on a 'grep -x hello /mnt/kv/greeting && [ ! -e /etc/kvfs/data-ca.pem ]'
}

@test "a reset keeps what the user has configured" {
    start_server_on_a
    run_on a 'echo "kvs://a/jobs /mnt/jobs kvfs password-file=/etc/kvfs/password" | tee /mnt/line >>/etc/fstab &&
        sed -i 1d /etc/kvfs/kvcored.conf'
    refuses a 'does not come from kv setup; nothing was changed' 'kv setup reset --delete-data'
    run_on a 'kv setup reset | grep "kept the service kvcored" && cmp /etc/fstab /mnt/line && kv ping'
    run_on a ': >/etc/fstab && kv setup reset && kv ping && [ -e /etc/kvfs/node.pem ] && [ -e /var/lib/kvfs/node.conf ]'
    run_on admin 'kv setup init b --dir other && cp other/b.server kvfs-setup && touch kvfs-setup/notes.client &&
        kv setup reset --dir kvfs-setup && [ "$(echo kvfs-setup/*)" = "kvfs-setup/b.server kvfs-setup/notes.client" ] &&
        mkdir mine && touch mine/password'
    refuses admin 'has no store.json' 'kv setup reset --dir mine'
    run_on admin '[ -e mine/password ]'
}

@test "a reset keeps the credentials that a mount or the nightly dump takes from client.conf" {
    local wants=/etc/systemd/system/timers.target.wants
    start_server_on_a
    run_on a 'echo "kvs://a/jobs /mnt/jobs kvfs _netdev" >>/etc/fstab && kv setup reset && [ -e /etc/kvfs/password ]'
    run_on a ": >/etc/fstab && mkdir -p $wants && ln -s ../kvfs-dump.timer $wants && kv setup reset && [ -e /etc/kvfs/password ]"
    run_on a "rm $wants/kvfs-dump.timer && kv setup reset && [ ! -e /etc/kvfs/password ]"
}

@test "a reset names the further stores that it keeps, and keeps a directory without its CA" {
    start_server_on_a
    run_on admin 'ssh root@a kv setup client --as more /mnt/more <kvfs-setup/client && rm kvfs-setup/ca.pem'
    refuses admin 'ca.pem is missing' 'kv setup reset --dir kvfs-setup'
    run_on admin '[ -e kvfs-setup/store.json ] && ssh root@a kv setup reset | grep -F "kv setup reset --as more"'
}

@test "a new store does not inherit the data and settings that a reset has kept" {
    local install='ssh root@a kv setup server <new/a.server'
    start_server_on_a
    run_on admin 'kv setup init a --dir new && ssh root@a kv setup reset && ssh root@a kv setup reset'
    refuses admin 'data and settings of another store' "$install"
    run_on admin "ssh root@a kv setup reset --server | grep -F 'reset --server --delete-data' &&
        ssh root@a kv setup reset --server --delete-data && $install"
    refuses admin 'present store with `kv setup reset --delete-data`' 'ssh root@a kv setup server <kvfs-setup/a.server'
}

@test "--private protects the password although another line of fstab remains" {
    start_server_on_a
    run_on a 'umount /mnt/kv && chmod 644 /etc/kvfs/password &&
        echo "kvs://a/jobs /mnt/jobs kvfs password-file=/etc/kvfs/password" >/etc/fstab'
    run_on admin 'ssh root@a kv setup client --private /mnt/kv <kvfs-setup/client'
    run_on a '[ "$(stat -c %a /etc/kvfs/password)" = 600 ]'
}

@test "a team's host does not get the main password, and a rotation names the team's file" {
    local install='ssh root@d kv setup client --private'
    start_server_on_a
    start_store_host d
    run_on admin "kv setup team web && $install /mnt/kv <kvfs-setup/web.client"
    refuses admin 'Install web.client instead' "$install --as main /mnt/main <kvfs-setup/client"
    refuses admin 'Install web.client instead.* first run .kv setup reset' "$install /mnt/kv <kvfs-setup/client"
    run_on d '[ ! -e /etc/kvfs-main ] && kv setup reset'
    run_on admin "$install --as main /mnt/main <kvfs-setup/client"
    refuses admin "team's file with --as" "$install /mnt/kv <kvfs-setup/web.client"
    run_on admin 'kv setup rotate | grep "own file there: kvfs-setup/web.client$"'
}

@test "a new team does not get a user's directory or a link" {
    start_server_on_a
    run_on a 'setpriv --reuid 52000 mkdir /mnt/kv/web && mkdir /mnt/kv/old && ln -s old /mnt/kv/link'
    refuses admin 'belongs to the user ID 52000' 'kv setup team web'
    refuses admin 'link in the store' 'kv setup team link'
    run_on admin '[ ! -e kvfs-setup/web.client ] && kv setup team old'
}

@test "a host mounts a second store, and a store with a mistake is set up again" {
    start_server_on_a
    start_store_host e
    run_on admin 'kv setup init e,typo --dir cache-setup && ssh root@e kv setup server <cache-setup/e.server'
    refuses admin 'another store.*client --as NAME' 'ssh root@a kv setup client /mnt/cache <cache-setup/client'
    run_on admin 'ssh root@e kv setup reset --delete-data && kv setup reset --dir cache-setup'
    follow operating/setups.md 'A second store'
    refuses a 'KV_CONFIG=/etc/kvfs-cache/client.conf' 'kv -s /mnt/cache get greeting'
    # After a restart of its server, a mount reads its credentials again.
    run_on a 'systemctl restart kvcored && echo first >/mnt/kv/greeting && grep -x hello /mnt/cache/greeting'
    follow operating/setups.md 'Starting again, or uninstalling'
    run_on a '[ ! -e /etc/kvfs-cache ] && ! grep /mnt/cache /etc/fstab /proc/self/mounts && grep -x first /mnt/kv/greeting'
    run_on e '[ "$(echo /etc/kvfs/* /var/lib/kvfs/*)" = "/etc/kvfs/kvcored.conf /var/lib/kvfs/*" ]'
    run_on admin '[ ! -e cache-setup ]'
}

@test "a team's host can use only its directory, within its limit, also after a rotation" {
    local install='ssh root@d kv setup client --private /mnt/kv <kvfs-setup/web.client'
    start_store d
    follow tutorial.md '4. Mount the store'
    run_on a 'kv set secret 1 && echo password | kv user add taken read=secret'
    follow operating/access.md 'A directory for a team'
    refuses d 'No such file' 'cat /mnt/kv/secret'
    refuses d 'kv whoami shows' 'kv set other 1'
    run_on d 'kv get web/index.html && setpriv --reuid 52000 --groups 5000 mkdir /mnt/kv/web/mine'
    refuses a denied 'setpriv --reuid 52000 --clear-groups touch /mnt/kv/web/other'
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
    grep -rhoE 'kv -s kv://[^ ]+ [^`|;&)"]*' "$KV_TOP"/docs/{operating,advanced,reference} |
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
