#!/usr/bin/env bats
# Runs the procedures of docs/operating/members.md as they are written, on the tutorial's store under load. After each
# one the primary is killed: writes must resume, and no acknowledged write may be lost.

load ../lib/common
load store_hosts

follow_procedure() { follow operating/members.md "$1"; }

# has_counts MEMBERS SENTINELS
has_counts() {
    store_status ".sentinels | length == $2" &&
        run_on admin "[ \$(kv replicas | grep -cE ' (serving|following) +yes ') = $1 ]"
}

# lose_disk HOST: the node starts again with an empty directory.
lose_disk() {
    run_on "$1" 'systemctl kill -s KILL kvcored && rm -r /var/lib/private/kvfs && systemctl start kvcored'
    run_on "$1" 'kv ready --wait 30s'
}

@test "every procedure with commands has a test" {
    local heading headings
    headings=$(awk '/^#+ / { sub(/^#+ /, ""); heading = $0 } /^```console/ { print heading }' \
        "$KV_TOP/docs/operating/members.md")
    [ -n "$headings" ]
    while read -r heading; do
        grep -qF "follow_procedure '$heading'" "$BATS_TEST_FILENAME"
    done <<<"$headings"
}

@test "top reports no danger behind a firewall for the sentinels' port, until two servers are gone" {
    start_store
    run_on admin "nft 'table inet kvfs { chain out { type filter hook output priority 0; tcp dport 27400 drop; }; }'"
    top_reports() { run_on admin "kv top --json -n 1 | jq -en 'input | $1'"; }
    wait_until top_reports '.health == "warning" and all(.sentinels[]; .state == "unreachable")'
    run_on b 'systemctl kill -s KILL kvcored'
    run_on c 'systemctl kill -s KILL kvcored'
    wait_until top_reports '.health == "danger" and (.findings[0].remedy | contains("Restore onto new hosts"))'
}

@test "members are added, removed, replaced and renamed, and clients then find the store at none of their addresses" {
    start_store d e f
    start_load data
    follow_procedure 'Add members'
    wait_until has_counts 5 5
    survives_primary_kill
    follow_procedure 'Remove a member'
    wait_until has_counts 4 3
    survives_primary_kill
    follow_procedure 'Replace a host'
    wait_until has_counts 4 3
    survives_primary_kill
    follow_procedure 'Rename a member'
    wait_until store_status '.shards[0] | tostring | contains("b2:7400")'
    wait_until has_counts 4 3
    survives_primary_kill

    # A lost host is removed. The address b has a certificate for another name now.
    run_on a 'systemctl kill -s KILL kvcored'
    run_on c 'systemctl stop kvcored'
    load_continues
    run_on admin 'kv member remove a'
    wait_until has_counts 3 3
    survives_primary_kill
    stop_load
    run_on admin 'grep "^kvs://a,b,c " /etc/fstab && systemctl restart /mnt/kv && cmp /mnt/kv/data/0 <(kv get data/0)'
    run_on admin 'kv top -n 1'
    run_on admin 'mkdir /run/user && cp -r /run/programs/ /run/user/bin && cp -r /run/programs/../libexec /run/user'
    run_on admin 'setpriv --reuid 52000 --regid 52000 --clear-groups env -C / HOME=/nonexistent /run/user/bin/kv get data/0'
}

@test "a shard is added, loses a disk, and is removed" {
    start_store d e f
    start_load one two three four
    follow_procedure 'Add a shard'
    wait_until store_status '(.sentinels | length == 5) and (.shards | length == 2 and all(.slot_count > 0))'
    wait_until store_is_healthy
    lose_disk e
    survives_primary_kill
    follow_procedure 'Remove a shard'
    wait_until has_counts 3 3
    stop_load
}

@test "a lost disk is replaced, and the store is recovered from its last disk" {
    start_store
    follow tutorial.md '4. Mount the store'
    run_on admin 'kv config set --save maxmemory 1gb && kv setup team web'
    start_load before
    lose_disk b
    survives_primary_kill
    stop_load
    run_on admin 'cp -r /mnt/kv/before saved'
    wait_until run_on c 'for i in 0 1 2; do kv -s kvs://c --replica get before/$i; done | cmp - <(cat $T/admin/home/saved/*)'
    run_on a 'systemctl kill -s KILL kvcored && rm -r /var/lib/private/kvfs/*'
    run_on b 'systemctl kill -s KILL kvcored && rm -r /var/lib/private/kvfs/*'
    follow operating/recovery.md 'Recover from a single disk'
    follow_on c operating/backup.md 'Restore into empty servers'
    run_on admin 'kv config get maxmemory | grep saved && kv user list | grep web'
    run_on admin 'systemctl restart /mnt/kv'
    start_load after
    survives_primary_kill
    stop_load
    run_on admin 'diff -r saved /mnt/kv/before'
}

@test "a dump is restored into empty servers" {
    start_store
    follow tutorial.md '4. Mount the store'
    run_on a 'kv set key old && kv config set --save maxmemory 1gb'
    follow operating/backup.md 'Take a dump'
    run_on a 'kv set key new'
    follow operating/backup.md 'Restore into empty servers'
    run_on b 'grep -x old /mnt/kv/key && kv config get maxmemory | grep saved'
}

@test "a single server grows to three under load" {
    local host
    for host in admin a b c; do start_store_host $host; done
    run_on admin 'kv setup init a && kv setup apply && kv setup client /mnt/kv <kvfs-setup/client'
    run_on admin 'kv setup team web && kv setup add d && kv setup remove d'
    run_on admin '(exec 5>>/mnt/kv/log; for ((n = 1; ; n++)); do echo $n >&5 || exit; [ ! -e done ] || break; done
        echo $n >count) & WRITER=$!'
    follow_procedure 'Grow a single server'
    wait_until store_is_healthy
    run_on admin 'touch done && wait $WRITER && seq "$(<count)" | cmp - /mnt/kv/log'
    run_on admin 'kv setup client /mnt/kv <kvfs-setup/client && grep "^kvs://a,b,c " /etc/fstab'
    wait_until has_counts 3 3
    start_load data
    survives_primary_kill
    stop_load
    run_on admin 'kv user list | grep web'
}

@test "a dump is restored onto new hosts, with the credentials and a team" {
    start_store d e f
    run_on admin 'kv setup team web && echo page >/mnt/kv/web/index && kv dump kvfs.dump && kv config export >kvfs.saved'
    run_on admin 'kv setup client --as web /mnt/web <kvfs-setup/web.client && umount /mnt/web'
    run_on admin 'cp -a kvfs-setup early && kv setup add --dir early d,e,f'
    run_on admin '! kv setup remove --dir early --force a,b,c 2>errors && grep "still runs" errors'
    for host in a b; do run_on $host 'systemctl kill -s KILL kvcored' && touch "$T/$host/absent"; done
    run_on admin '! kv setup remove --dir early --force a,b 2>errors && grep "c has data of a store" errors'
    run_on admin '! kv setup remove --dir early --force a,c 2>errors && grep "cannot read /etc/kvfs on b" errors'
    follow operating/recovery.md 'Start the new servers'
    run_on d 'mkdir /var/backups/kvfs && cp $T/admin/home/kvfs.{dump,saved} /var/backups/kvfs'
    follow_on d operating/backup.md 'Load the dump'
    follow operating/recovery.md 'Move the clients'
    run_on admin 'kv setup client --as web /mnt/web <kvfs-setup/web.client && grep -x page /mnt/web/web/index'
    run_on admin '[ "$(grep -c "d,e,f /mnt" /etc/fstab)" = 2 ] && kv sentinel check'

    # The members' own connections do not delay a rotation. An update of an old copy covers a wiped host too.
    run_on admin 'cp -a kvfs-setup old && kv setup rotate && kv setup client /mnt/kv <kvfs-setup/client'
    run_on admin 'kv setup rotate --finish'
    run_on f 'cp /etc/kvfs/password /run/password && echo withdrawn >/etc/kvfs/password'
    run_on admin '! kv setup init --from d --dir old 2>errors && grep "d and f have different passwords" errors'
    run_on f 'cp /etc/kvfs/password /etc/kvfs/password.second && cp /run/password /etc/kvfs/password'
    run_on f 'echo "second-password-file = \"/etc/kvfs/password.second\"" >>/etc/kvfs/kvcored.conf'
    run_on admin '! kv setup init --from f --dir old 2>errors && grep "at a later stage of a rotation than f" errors'
    run_on e 'mv /etc/kvfs/kvcored.conf /run'
    run_on admin 'kv setup init --from d --dir new >report && grep "First run: kv setup rotate --finish" report'
    run_on admin 'grep "rotate again afterwards" report'
    run_on e 'mv /run/kvcored.conf /etc/kvfs'
    run_on admin 'kv setup rotate --finish --dir new'
    run_on f '! grep -r withdrawn /etc/kvfs'
    run_on f 'kv setup reset --server --delete-data'
    run_on admin 'kv setup init --from d --dir old && grep -qFf kvfs-setup/password old/f.server'
}

@test "apply restarts only the empty nodes that wait with an outdated list" {
    local host
    for host in admin a b; do start_store_host $host; done
    run_on admin 'kv setup init a,b,c && for h in a b; do ssh root@$h kv setup server <kvfs-setup/$h.server; done'
    run_on admin 'ssh root@a kv setup server <kvfs-setup/a.server | grep -x "reloaded kvcored"'
    run_on admin '! kv setup remove c 2>errors && grep "has never formed, add --force" errors'
    run_on admin 'kv setup remove --force c && kv setup apply --no-start'
    run_on a 'systemctl reload kvcored'
    run_on admin 'kv setup apply'
    [ "$(grep -c 'started kvcored' "$T/output")" = 2 ]
    run_on admin 'kv setup add d && kv setup apply a | grep -x "a: reloaded kvcored"'
}
