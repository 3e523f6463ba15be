#!/usr/bin/env bats
# kv setup server and client.

load ../lib/common
load ../lib/expect
load ../lib/network
load ../lib/redis
load ../lib/s3
load ../redis/counters
load setup_hosts

served_serial() { inside openssl s_client -connect 127.0.0.1:7400 </dev/null 2>/dev/null | openssl x509 -noout -serial; }

has_members() { [ "$(on-a kv replicas | grep -cE ' [a-d]:740. +(primary|replica) ')" = "$1" ]; }

@test "an ordinary user shares a replicated store between kv and the mount, and a fourth server joins" {
    kv setup init a,b:7401,c:7402
    for host in c a b; do start_server_host $host; done
    start_host x
    on-x kv setup client /run/kv <kvfs-setup/client
    as_user x 1000 'kv mkdir dir; kv set dir/key one; printf two >>/run/kv/dir/key; mv /run/kv/dir/key /run/kv/key'
    is onetwo on-b kv get key
    fails grep -r PRIVATE x
    kv setup add d:7403
    start_server_host d
    wait_until has_members 4
    installs 0 'reloaded' a a.server setup server
    grep -x 'members = "a,b:7401,c:7402,d:7403"' a/kvfs/kvcored.conf
    installs 0 'kept the mount' x client setup client /run/kv
    is 1 grep -c ' kvfs ' x/fstab
}

@test "a renewal reloads a cache, and keeps the user's settings" {
    kv setup init --cache 64mb a
    start_server_host a
    cmp a/kvfs/kvcored.conf.orig "$KV_TOP/scripts/kvcored.conf"
    is $'600\n600' stat -c %a a/kvfs/{password,node.pem}
    exits 0 allkeys-lru on-a kv config get maxmemory-policy
    sed -i s/64mb/32mb/ a/kvfs/kvcored.conf
    old=$(served_serial)
    kv setup renew
    on-a kv config set maxmemory 128mb
    installs 4 'maxmemory is temporarily' a a.server setup server
    installs 4 'maxmemory is temporarily' a a.server setup server --no-start
    exits 4 'apply only to kvs://a\.' on-a kv -s kv://127.0.0.1 ls
    on-a kv config reload
    installs 0 'kept /etc/kvfs/kvcored.conf' a a.server setup server
    new=$(served_serial)
    [ "$new" != "$old" ]
    is 1 grep -c restart a/systemctl.log
}

@test "a lost directory is recovered, and a mount survives the rotation of the password and the CA" {
    kv setup init --days 13 --cache 64mb a
    start_server_host a
    wait_until grep 'certificate expires on.*kv setup renew' a/kvcored.log
    start_host x
    installs 0 '^mounted' x client setup client /run/kv
    simulate_ssh
    mv kvfs-setup lost
    kv setup init --from a
    diff -r -x ca.key lost kvfs-setup
    exits 4 'ca.key is missing' kv setup renew
    kv setup rotate --ca
    on-x kv set old 1
    installs 0 'kept the mount' x client setup client /run/kv
    on-x kv set new 2
    kv setup rotate --finish
    fails on-x kv --password-file "$T/lost/password" get new
    installs 4 'ca.pem belongs to another store' a ../lost/a.server setup server
    installs 0 'removed /etc/kvfs/password.second' x client setup client /run/kv
    cmp x/kvfs/ca.pem kvfs-setup/ca.pem
    is 1 grep -c restart a/systemctl.log
    kill "$(<a/kvcored.pid)"
    wait_until process_ended "$(<a/kvcored.pid)"
    exits 0 'a: started kvcored' kv setup apply
    is 2 on-x cat /run/kv/new
    fails grep 'certificate expires' a/kvcored.log
}

@test "a server rejects the files of a competing rotation, and of a finished one" {
    kv setup init a
    start_server_host a
    simulate_ssh
    cp -r kvfs-setup copy
    kv setup rotate
    cp -r kvfs-setup middle
    before=$(grep -r '' a/kvfs)
    exits 4 'from another rotation' kv setup rotate --dir copy
    is "$before" grep -r '' a/kvfs
    kv setup rotate --finish
    installs 4 'has withdrawn' a ../middle/a.server setup server
    installs 4 'has withdrawn' a ../middle/client setup client /run/kv
    kv setup rotate
}

@test "a reset keeps a line that the user has copied in fstab" {
    kv setup init a
    start_server_host a
    start_host x
    installs 0 '^mounted' x client setup client '/run/a b'
    line=$(sed -n 's,/run/a.040b,/run/a,p' x/fstab)
    echo "$line" >>x/fstab
    exits 0 'kept the mount at /run/a,' on-x kv setup reset
    is "$line" grep kvfs x/fstab
    [ -e x/kvfs/password ]
}

@test "a recovered directory serves a client that still has the CA and the password before the last rotation" {
    kv setup init --cache 64mb a
    start_server_host a
    start_host x
    simulate_ssh
    kv setup rotate --ca
    installs 0 '^mounted' x client setup client /run/kv
    kv setup rotate --finish
    rm -r kvfs-setup
    sed -i 's/64mb/"32mb" # smaller/' a/kvfs/kvcored.conf
    exits 0 'kv setup team' kv setup init --from a
    is 32mb jq -r .cache kvfs-setup/client
    kv setup rotate --ca
    installs 0 'kept the mount' x client setup client /run/kv
}

install_expired_certificates() {
    local host
    kv setup init a,b:7401
    for host in a b; do
        start_host $host
        installs 0 wrote $host $host.server setup server --no-start
        openssl x509 -in $host/kvfs/node.pem -key $host/kvfs/node.pem -x509toreq -copy_extensions copy |
            openssl x509 -req -CA kvfs-setup/ca.key -copy_extensions copy -days 0 >expired.pem
        wait_until fails openssl verify -CAfile kvfs-setup/ca.key expired.pem
        openssl pkey -in $host/kvfs/node.pem >>expired.pem
        cp expired.pem $host/kvfs/node.pem
    done
    simulate_ssh
}

@test "expired certificates are renewed" {
    install_expired_certificates
    kv setup renew
    kv setup apply
    for host in a b; do openssl verify -CAfile a/kvfs/ca.pem $host/kvfs/node.pem; done
}

@test "expired certificates are replaced without the setup directory" {
    install_expired_certificates
    rm -r kvfs-setup
    exits 0 'has expired' kv setup init --from a
    kv setup rotate --ca
    for host in a b; do openssl verify -CAfile a/kvfs/ca.pem $host/kvfs/node.pem; done
}

@test "a server of a further shard waits to be added, and its list follows the directory" {
    kv setup init a,b
    kv setup add --shard c,d
    start_host c
    installs 0 wrote c c.server setup server --no-start
    kv setup add --shard-of c e
    installs 0 wrote c c.server setup server --no-start
    is $'members = "c,d,e"\nfirst-shard = no' grep -E '^(members|first)' c/kvfs/kvcored.conf
}

@test "the client of a cache is told about writeback, but does not get it" {
    kv setup init --cache 64mb a
    start_server_host a
    installs 0 'with -o writeback' a client setup client /run/kv
    grep ' kvfs .*,lazydirtimes ' a/fstab
    fails grep writeback a/fstab
}

@test "a renewal keeps an edited member list, and files that an editor has converted" {
    kv setup init a,b,c,d
    start_host a
    installs 0 'wrote' a a.server setup server --no-start
    sed -i 's/a,b,c,d/a,b,d/; s/$/\r/' a/kvfs/*.conf
    truncate -s -1 a/kvfs/password
    kv setup renew
    installs 0 'kvcored.conf keeps your setting' a a.server setup server --no-start
    is 'wrote /etc/kvfs/node.pem' grep ^wrote "$T/last.out"
    rm a/kvfs/node.pem
    installs 4 'names other servers' a a.server setup server --no-start
}

@test "a second mount point keeps the mode that the user has given the password" {
    kv setup init a
    start_server_host a
    installs 0 '^mounted' a client setup client /run/kv
    chmod 600 a/kvfs/password
    installs 0 'Every user' a client setup client '/run/a b'
    is 600 stat -c %a a/kvfs/password
}

@test "an edited line in fstab still protects the password" {
    kv setup init a
    start_server_host a
    installs 0 '^mounted' a client setup client --root-only /run/kv
    local line source
    line=$(grep kvfs a/fstab)
    for source in kvs://a/part kvs://removed,a; do
        echo "$source ${line#* }" >a/fstab
        installs 4 'earlier choice' a client setup client --public '/run/a b'
    done
    installs 0 'kept the mount' a client setup client --root-only /run/kv
    is 600 stat -c %a a/kvfs/password
}

@test "a repeated command accepts the user's further lines in fstab" {
    kv setup init a
    start_server_host a
    installs 0 'changed the permissions of /etc/kvfs/password' a client setup client /run/kv
    echo 'kvs://a/part /run/part kvfs password-file=/etc/kvfs/password,uid=1000' >>a/fstab
    installs 0 'kept the mount' a client setup client /run/kv
    installs 4 'earlier choice' a client setup client --group team /run/kv
    installs 4 'earlier choice' a client setup client --root-only '/run/a b'
}

@test "a member gets its configuration back after a loss, or a reset to the package's default" {
    kv setup init a,b:7401,c:7402
    for host in a b c; do start_server_host $host; done
    wait_until on-a kv set key value
    wait_until on-a test -e /var/lib/kvfs/shard.conf
    mv a/kvfs/kvcored.conf expected.conf
    installs 0 'wrote /etc/kvfs/kvcored.conf$' a a.server setup server --no-start
    cmp a/kvfs/kvcored.conf expected.conf
    cp "$KV_TOP/scripts/kvcored.conf" a/kvfs
    installs 0 'wrote /etc/kvfs/kvcored.conf$' a a.server setup server --no-start
    cmp a/kvfs/kvcored.conf expected.conf
}

@test "a conflict or a wrong input changes no file" {
    kv setup init a,unknown
    start_host a
    for name in ca.pem password client.conf node.pem kvcored.conf.orig kvcored.conf; do
        echo 'lease = 5s' >>a/kvfs/$name
        before=$(grep -r '' a/kvfs)
        installs 4 "/$name has contents" a a.server setup server
        is "$before" grep -r '' a/kvfs
        rm a/kvfs/$name
    done
    head -c 900 kvfs-setup/a.server >kvfs-setup/short
    installs 4 'not a complete file' a short setup server
    installs 4 'must be the file' a client setup server
    installs 4 'must be the file' a a.server setup client /run/kv
    installs 4 'does not resolve' a unknown.server setup server
    installs 4 'no group' a client setup client --group missing /run/kv
    echo 'other:/ /run/kv/ nfs defaults' >a/fstab
    installs 4 'already has other:/' a client setup client /run/kv
    is '' ls a/kvfs
    [ ! -e a/systemctl.log ]
}

@test "a default store with keys does not become a cache or a member" {
    start_host a
    on-a systemctl restart kvcored
    on-a kv ready --wait 20s
    on-a kv set mine 1
    kv setup init --dir kvfs-setup/cache --cache 1gb a
    kv setup init a,b,c
    installs 4 'already has keys' a cache/a.server setup server
    # Without -s, the suggested commands would empty the store in this host's client.conf.
    installs 4 'already has keys.* -s kv://127.0.0.1:7400 dump.* -s kv://127.0.0.1:7400 rm' a a.server setup server
    is kvcored.conf ls a/kvfs
    mv a/kvfs/kvcored.conf saved.conf
    installs 4 'already has keys' a cache/a.server setup server --no-start
    mv saved.conf a/kvfs/kvcored.conf
    on-a kv rm mine
    installs 0 'wrote /etc/kvfs/kvcored.conf$' a a.server setup server --no-start
}

@test "a failed step is an error, and repeating the command completes it" {
    kv setup init a
    start_host a
    touch a/fail-restart
    installs 4 journalctl a a.server setup server
    installs 3 'repeat this command' a client --timeout 100ms setup client '/run/a b'
    rm a/fail-restart
    installs 0 started a a.server setup server
    mv sbin/mount.kvfs .
    installs 4 'mount .* failed' a client setup client '/run/a b'
    mv mount.kvfs sbin
    on-a touch '/run/a b/mine'
    installs 4 'not empty.*-o nonempty' a client setup client '/run/a b'
    file_is a/fstab '# no newline'
    on-a rm '/run/a b/mine'
    installs 0 '^mounted' a client setup client '/run/a b'
    grep -x 'start /run/a b' a/systemctl.log
    on-a umount '/run/a b'
    installs 0 'kept /etc/fstab' a client setup client '/run/a b/'
    on-a mountpoint '/run/a b'
}

@test "--group and --root-only keep other users out, also after a command without them" {
    kv setup init a
    start_server_host a
    start_host x
    installs 0 'group team' x client setup client --group team /run/kv
    installs 0 '^mounted' a client setup client --root-only /run/kv
    as_user x 2000 'kv mkdir dir; touch /run/kv/dir/key'
    for host in a x; do
        installs 0 'kept the mount' $host client setup client /run/kv
        fails as_user $host 1000 'cat /etc/kvfs/password'
        fails as_user $host 1000 'touch /run/kv/key'
    done
}

@test "--redis starts a proxy that admits only the users who can read the password, and follows client.conf" {
    local with_password='REDISCLI_AUTH=$(cat /etc/kvfs/password) redis-cli -e -n 1 -s /run/kvproxy/kvproxy.sock'
    kv setup init a
    start_server_host a
    cp "$KV_TOP/scripts/kvproxy.conf" a/kvfs
    sed -i 's/kvs:..a/&,b/' a/kvfs/client.conf
    installs 0 'socket /run/kvproxy/kvproxy.sock' a client setup client --redis --group team /run/kv
    grep -x 'store = "kvs://a,b"' a/kvfs/kvproxy.conf
    grep 'enable kvproxy' a/systemctl.log
    as_user a 2000 "$with_password set key value"
    is value on-a cat /run/kv/@db1/key
    as_user a 1000 'redis-cli -s /run/kvproxy/kvproxy.sock get key' | grep NOAUTH
    exits 1 refused on-a redis-cli get key
    fails as_user a 1000 'touch /run/kvproxy/file'
    exits 2 'needs both' on-a kvproxy --unix /run/socket --unix-any-user kv://a
    fails as_user a 1000 "$with_password get key"
    fails grep -f a/kvfs/password a/kvfs/kvproxy.conf

    pid=$(<a/kvproxy.pid)
    installs 0 'kept /etc/kvfs/kvproxy.conf' a client setup client --redis --group team /run/kv
    is "$pid" cat a/kvproxy.pid
    sed -i 's/a,b/&,c/' a/kvfs/client.conf
    installs 0 'wrote /etc/kvfs/kvproxy.conf' a client setup client --redis --group team /run/kv
    wait_until process_ended "$pid"
    as_user a 2000 "$with_password get key" | grep -x value
    echo 'listen = {"127.0.0.1:6379"}' >>a/kvfs/kvproxy.conf
    installs 0 'any local user can take its TCP port' a client setup client --redis --group team /run/kv
}

@test "--redis keeps another proxy's configuration, and enables no service whose port is taken" {
    kv setup init a:6379
    start_server_host a
    echo 'store = "kv://b"' >a/kvfs/kvproxy.conf
    installs 4 'kvproxy.conf has contents' a client setup client --redis /run/kv
    is 600 stat -c %a a/kvfs/password
    rm a/kvfs/kvproxy.conf
    installs 4 'change listen in /etc/kvfs/kvproxy.conf' a client setup client --redis /run/kv
    fails grep 'enable kvproxy' a/systemctl.log
    grep 'stop kvproxy' a/systemctl.log
    grep 'disable kvproxy' a/systemctl.log
    sed -i s/127.0.0.1:6379/127.0.0.1:6380/ a/kvfs/kvproxy.conf
    installs 0 'the address in /etc/kvfs/kvproxy.conf' a client setup client --redis /run/kv
    exits 0 NOAUTH on-a redis-cli -p 6380 get key
    on-a rm -r /run/systemd
    installs 4 'add --no-start' a client setup client --redis /run/kv
    installs 0 'Next, run: kvproxy' a client setup client --redis --no-start /run/kv
}

has_three_members_and_sentinels() {
    [ "$(on-x kv cluster status | grep -cE ' (serving|following) +yes *$|:2740. +up *$')" = 6 ]
}

find_primary() { primary=$(on-x kv cluster status --json | jq -r '.shards[0].primary') && [[ $primary == *:* ]]; }

@test "five Redis libraries stay exact at the address of --redis when the primary is killed" {
    needs_libraries
    # The workers load the machine, which must not take the replicas out of sync.
    export KV_TEST_PRIMARY_LEASE=1s WAIT_S=60
    kv setup init a,b:7401,c:7402
    for host in a b c; do start_server_host $host; done
    start_host x
    installs 0 'redis://:PASSWORD@127.0.0.1:6379/1' x client setup client --redis /run/kv
    on-x sh -c 'printf hello >/run/kv/greeting'
    is hello on-x redis-cli --no-auth-warning -a "$(<x/kvfs/password)" get greeting
    PROXY_PASSWORD=$(<x/kvfs/password) start_libraries proxy 127.0.0.1:6379 inside
    counters_advance
    wait_until has_three_members_and_sentinels
    wait_until find_primary
    kill -KILL "$(<"${primary%:*}/kvcored.pid")"
    counters_advance
    stop_libraries_and_check
}

@test "a repeated command recognizes its mount after all servers have been replaced" {
    kv setup init a
    start_server_host a
    installs 0 '^mounted' a client setup client /run/kv
    sed -i 's,^kvs://a ,kvs://old ,' a/fstab
    installs 0 'fstab keeps kvs://old instead of kvs://a' a client setup client /run/kv
    on-a umount /run/kv
    sed -i 's,^kvs://old ,kvs://a:7400 ,' a/fstab # stands for the old servers: the bundle lacks this address
    on-a mount /run/kv 3>&-
    sed -i 's,^kvs://a:7400 ,kvs://a ,' a/fstab
    installs 0 'kept the mount of kvs://a:7400 at' a client setup client /run/kv
    on-a mkdir /run/kv/jobs
    on-a umount /run/kv
    sed -i 's,^kvs://a ,kvs://a/jobs ,' a/fstab
    on-a mount /run/kv 3>&-
    sed -i 's,^kvs://a/jobs ,kvs://a ,' a/fstab
    installs 4 'already has kvs://a/jobs at' a client setup client /run/kv
    is 1 grep -c ' kvfs ' a/fstab
}

@test "--private gives files real owners and modes, and opens only the root of an empty store" {
    kv setup init a
    start_server_host a
    installs 0 'can now create' a client setup client --private /run/kv
    as_user a 1000 'cd /run/kv; mkdir mine; echo secret >mine/key; echo true >mine/script; chmod 600 mine/key
        chmod +x mine/script; mine/script'
    is $'1777 0\n600 1000' on-a stat -c '%a %u' /run/kv /run/kv/mine/key
    is secret on-a kv get mine/key
    fails as_user a 1000 'cat /etc/kvfs/password'
    exits 4 'run kv with sudo' on-a setpriv --reuid 1000 kv get mine/key
    fails grep -e --password-file "$T/last.out"
    on-a kv set mine/by-kv value
    is 1000 on-a stat -c %u /run/kv/mine/by-kv
    fails on-a setpriv --reuid 1001 cat /run/kv/mine/key
    fails on-a setpriv --reuid 1001 mv /run/kv/mine /run/kv/taken
    on-a chmod 755 /run/kv
    installs 0 'keeps its mode' a client setup client --private /run/kv
    is 755 on-a stat -c %a /run/kv
}

@test "a reset without --delete-data keeps the data" {
    kv setup init a
    start_host a
    installs 0 wrote a a.server setup server --no-start
    on-a sh -c 'mkdir /var/lib/kvfs; touch /var/lib/kvfs/node.conf /var/lib/kvfs/log-1.aof'
    mkdir a/kvfs-cache
    exits 0 'reset --as cache' on-a kv setup reset --as cahce
    echo secret >a/kvfs/password.kv-setup.tmp
    on-a kv setup reset
    [ ! -e a/kvfs/password.kv-setup.tmp ]
    is $'log-1.aof\nnode.conf' on-a ls /var/lib/kvfs
}

@test "a reset deletes only the node's own files, and follows no link" {
    local reset=(on-a kv setup reset --server --delete-data)
    kv setup init a
    start_server_host a
    on-a kv set key value
    on-a sh -ec 'cd /var/lib; cp -r kvfs other; touch other/acceptor'
    before=$(on-a ls -R /var/lib/other)
    exits 4 'a node still uses' "${reset[@]}" # the script systemctl stops no service
    pid=$(<a/kvcored.pid)
    kill "$pid"
    wait_until process_ended "$pid"
    rm a/kvcored.pid
    on-a sh -ec 'cd /var/lib; mkdir private; mv kvfs private; ln -s other kvfs'
    exits 4 'leads to /var/lib/other' "${reset[@]}"
    on-a sh -ec 'cd /var/lib; ln -sfn private/kvfs kvfs; ln -s /var/lib/other kvfs/sentinel'
    exits 4 'cannot open the directory' "${reset[@]}"
    on-a sh -ec 'cd /var/lib/kvfs; rm sentinel; mkdir sentinel; mount --bind /var/lib/other sentinel'
    exits 4 'is a mount point' "${reset[@]}"
    on-a sh -ec 'cd /var/lib/kvfs; umount sentinel; touch snapshot-old.rdb; ln -s /var/lib/other/node.conf cut-1.aof'
    echo 'kvs://a /run/kv kvfs password-file=/etc/kvfs/password,tls-ca-cert-file=/etc/kvfs/ca.pem' >a/fstab
    "${reset[@]}"
    is $'cut-1.aof\nsnapshot-old.rdb' on-a ls /var/lib/kvfs/
    is "$before" on-a ls -R /var/lib/other
    is $'ca.pem\nclient.conf\nkvcored.conf\npassword' ls a/kvfs
    cmp a/kvfs/kvcored.conf "$KV_TOP/scripts/kvcored.conf"
    grep /run/kv a/fstab
}

@test "a member's settings are read and updated in any spelling" {
    local spelling
    kv setup init a,b
    start_host a
    printf '\tlisten=127.0.0.1:7400 // local\r\ndir=/var/lib/kvfs\r\n' >a/kvfs/kvcored.conf
    installs 0 'wrote /etc/kvfs/kvcored.conf.orig' a a.server setup server --no-start
    grep -v ^members a/kvfs/kvcored.conf >others
    kv setup add c
    for spelling in '\tmembers = "a,b"' "members='a, b' # two\r" 'members = {\n  a,\n  b,\n}' 'members = a\nmembers += b' \
        'members = "x,y"\nmembers = a,b\n/*\nmembers = "x,z"\n*/'; do
        { cat others && printf '%b\n' "$spelling"; } >a/kvfs/kvcored.conf
        installs 0 'wrote /etc/kvfs/kvcored.conf$' a a.server setup server --no-start
        is 1 grep -c 'members = "a,b,c"' a/kvfs/kvcored.conf
    done

    # This host has no node that could grow.
    { cat others && printf 'members = "a,b"\nmembers = none\n'; } >a/kvfs/kvcored.conf
    installs 4 'have not formed a replicated store' a a.server setup server --no-start
}

@test "a reset reads settings in any spelling" {
    kv setup init a
    start_host a
    installs 0 wrote a a.server setup server --no-start
    sed -i 's,^dir = .*,  dir=/var/lib/kvfs,' a/kvfs/kvcored.conf
    on-a sh -c 'mkdir /var/lib/kvfs; touch /var/lib/kvfs/node.conf'
    echo '// password-file = /etc/kvfs/password' >a/kvfs/kvproxy.conf
    on-a kv setup reset --delete-data
    is '' on-a ls /var/lib/kvfs
    [ ! -e a/kvfs/password ]
}

# own_bucket STORE: gives host a a data directory, and the store's directory the `owner` that its node writes.
own_bucket() {
    start_server --dir "$T/data" --maxmemory 16mb --maxmemory-policy allkeys-lru --bucket "$T/bucket" --max-size 32mb
    wait_until exits 0 state:ok kv info bucket
    stop_server
    on-a install -D "$T/data/node.conf" /var/lib/kvfs/node.conf
    on-a install -D "$T"/bucket/kvfs-*/owner "$1/owner"
}

@test "a server checks the disk of its bucket, and a reset deletes only the objects" {
    local drop_in=a/systemd/system/kvcored.service.d/kv-setup-bucket.conf store=/run/disk/cache/kvfs-0123456789abcdef
    local install=(a a.server setup server --no-start)
    kv setup init --cache 16mb --bucket /run/disk/cache --max-size 100mb a
    start_host a
    on-a chmod 755 /run
    on-a mkdir /run/disk
    echo 'none /run/disk tmpfs size=50m' >a/fstab
    installs 4 'is not mounted' "${install[@]}"
    on-a mount /run/disk
    installs 4 'other than root can write to /run/disk,' "${install[@]}"
    on-a install -d -m 755 -o 1000 /run/disk
    installs 4 'other than root can write to /run/disk,' "${install[@]}"
    on-a chown 0 /run/disk
    installs 4 'less than --max-size 100mb' "${install[@]}"
    on-a mount -o remount,size=200m /run/disk
    on-a mkdir -p $store
    installs 4 'a directory of its own' "${install[@]}"
    [ ! -e a/kvfs/password ]

    on-a rm -r /run/disk/cache
    installs 0 'created /run/disk/cache' "${install[@]}"
    grep -x 'max-size = "100mb"' a/kvfs/kvcored.conf
    grep -x RequiresMountsFor=/run/disk/cache $drop_in
    on-a mkdir -p $store/0a
    own_bucket $store
    on-a touch $store/0a/0123456789abcd0a $store/0a/mine $store/probe-0123456789abcdef $store/owner.new
    installs 0 'kept .*kv-setup-bucket.conf' "${install[@]}"

    on-a kv setup reset
    [ -e $drop_in ]
    on-a test -e $store/0a/0123456789abcd0a
    on-a kv setup reset --delete-data
    [ ! -e $drop_in ]
    is mine on-a ls $store/0a
    is 0a on-a ls $store
}

@test "a reset keeps a bucket that has another node's store" {
    local store=/run/disk/cache/kvfs-0123456789abcdef
    kv setup init --cache 16mb --bucket /run/disk/cache --max-size 100mb a
    start_host a
    on-a sh -ec 'chmod 755 /run; mkdir /run/disk; mount -t tmpfs -o size=200m,mode=755 none /run/disk'
    installs 0 'created /run/disk/cache' a a.server setup server --no-start
    own_bucket $store
    on-a sed -i 's/^[0-9a-f]*/0123456789abcdef/' $store/owner
    on-a install -D /dev/null $store/0a/0123456789abcd0a

    exits 0 'kept the bucket' on-a kv setup reset --delete-data
    on-a test -e $store/0a/0123456789abcd0a
}

@test "a shared bucket needs its owner, and stays after a reset" {
    local install=(a a.server setup server --no-start) object=/run/nfs/kvfs-0123456789abcdef/owner
    kv setup init --cache 16mb --bucket /run/nfs --max-size 100mb a,b,c
    start_host a
    on-a chmod 755 /run
    installs 4 'install -d -o 7400' "${install[@]}"
    on-a install -d -o 7400 /run/nfs ${object%/*}
    on-a touch $object
    printf '#!/bin/sh\necho kvfs:x:7400:7400::/: >>/etc/passwd\n' >sbin/systemd-sysusers
    chmod +x sbin/systemd-sysusers
    echo ann:x:7400:7400::/: >a/passwd
    installs 4 'but ann has it' "${install[@]}"
    : >a/passwd
    installs 0 'wrote .*kv-setup-bucket.conf' "${install[@]}"
    # As with root_squash, root cannot write to the bucket.
    on-a setpriv --bounding-set -dac_override kvcored --config /etc/kvfs/kvcored.conf --check-config
    is $'[Service]\nReadWritePaths=-/run/nfs' grep -v '^#' a/systemd/system/kvcored.service.d/*
    grep ^kvfs: a/passwd

    on-a sh -ec 'mkdir -p /var/lib/kvfs; touch /var/lib/kvfs/node.conf'
    exits 0 'kept the bucket' on-a kv setup reset --delete-data
    on-a test -e $object
}

# Starts the S3 server in the hosts' network.
start_hosts_s3() {
    # shellcheck disable=SC2317 # s3.bash calls it
    s3() { inside /usr/bin/python3 "$KV_TOP/tests/lib/s3_server.py" "$T/s3" "$@" 3>&-; }
    start_s3
}

has_cold_files() { on-a kv -s "kvs://$1" info --node bucket | grep -x 'objects:[1-9].*'; }

has_bucket_state() { on-a kv -s "kvs://$1" info --node bucket | grep -x "state:$2"; }

@test "a running store becomes a cache in S3 without a restart, and apply checks each member's key" {
    local init=(kv setup init 'a,b:7401' --cache 16mb --max-size 1tb)
    start_hosts_s3
    simulate_ssh
    head -c 1M /dev/urandom >value
    kv setup init a,b:7401
    for host in a b; do start_host $host; done
    kv setup apply
    for i in {0..19}; do on-a kv set "$i" <value; done

    # The files exceed the new limit, which must wait for the bucket.
    s3 add-key readonly readonly
    "${init[@]}" --bucket s3://cache/p "${S3_OPTIONS[@]}" --s3-credentials readonly
    exits 4 'the bucket fails on' kv setup apply
    fails grep '^maxmemory =' {a,b}/kvfs/kvcored.conf
    exits 0 'b: can write, read and delete' kv setup apply --s3-credentials "$S3_CREDENTIALS"
    is 2 sh -c 'cat ?/kvfs/kvcored.conf | grep -c "^maxmemory = .16mb"'
    is 600 stat -c %a b/kvfs/s3-credentials
    for server in a b:7401; do wait_until has_cold_files $server; done

    "${init[@]}" --bucket s3://cache/typo "${S3_OPTIONS[@]}"
    exits 4 'the bucket still has files' kv setup apply
    fails grep typo {a,b}/kvfs/kvcored.conf
    "${init[@]}" --bucket s3://cache/p "${S3_OPTIONS[@]}" --s3-endpoint "${S3_ENDPOINT/http:/https:}"
    exits 4 'previous key and options' kv setup apply
    fails grep https: {a,b}/kvfs/kvcored.conf
    "${init[@]}" --bucket s3://cache/p "${S3_OPTIONS[@]}"

    # A wrong key does not reach the primary.
    primary=$(on-a kv replicas | sed -n 's/.* \([ab]\):740. \+primary .*/\1/p')
    reloads=$(<"$primary/systemctl.log")
    exits 4 'cannot write to the bucket' kv setup apply --s3-credentials readonly
    for host in a b; do cmp "$S3_CREDENTIALS" $host/kvfs/s3-credentials; done
    is "$reloads" cat "$primary/systemctl.log"

    echo '# edited' >>b/kvfs/s3-credentials
    s3 add-key new
    kv setup apply --s3-credentials new
    cmp new b/kvfs/s3-credentials
    s3 remove-key "$S3_CREDENTIALS"
    for i in {0..19}; do on-a kv get "$i" | cmp - value; done
    is 2 sh -c 'cat ?/systemctl.log | grep -c restart'

    mv kvfs-setup lost
    kv setup init --from a
    is "$(<new)" jq -j .s3_credentials kvfs-setup/b.server
    kill -KILL "$(<b/kvcored.pid)"
    wait_until process_ended "$(<b/kvcored.pid)"
    exits 0 'kept the bucket s3://cache/p' on-b kv setup reset --delete-data
    [ ! -e b/kvfs/s3-credentials ]
}

@test "a full bucket keeps the key with which its cold files are readable, and accepts a lower size" {
    local init=(kv setup init a --cache 16mb --bucket s3://cache/p)
    start_hosts_s3
    simulate_ssh
    head -c 1M /dev/urandom >value
    "${init[@]}" --max-size 1gb "${S3_OPTIONS[@]}"
    start_host a
    kv setup apply
    for i in {0..19}; do on-a kv set "$i" <value; done
    wait_until has_cold_files a

    s3 set-quota 1
    on-a kv config reload
    wait_until has_bucket_state a full
    printf '%s\n' aws_access_key_id=id aws_secret_access_key=wrong >wrong
    exits 4 'previous key and options' kv setup apply --s3-credentials wrong
    cmp "$S3_CREDENTIALS" a/kvfs/s3-credentials

    "${init[@]}" --max-size 100mb "${S3_OPTIONS[@]}"
    installs 0 'wrote /etc/kvfs/kvcored.conf' a a.server setup server
    grep -x 'max-size = "100mb"' a/kvfs/kvcored.conf
}

@test "a server accepts corrected options for S3 before its store has formed" {
    local init=(kv setup init 'a,b:7401,c:7402' --cache 16mb --max-size 1gb --bucket s3://cache --s3-credentials key)
    printf '%s\n' aws_access_key_id=id aws_secret_access_key=secret >key
    "${init[@]}" --s3-endpoint http://127.0.0.1:1 --s3-region wrong
    start_server_host a
    wait_until has_bucket_state a checking

    "${init[@]}" --s3-endpoint http://127.0.0.1:1 --s3-region right
    installs 0 'wrote /etc/kvfs/kvcored.conf' a a.server setup server
    grep 's3-region.*right' a/kvfs/kvcored.conf
}

@test "a repeated init corrects the bucket's options, but keeps an edited setting" {
    local init=(kv setup init a --cache 16mb --bucket s3://cache --s3-credentials key --s3-endpoint http://127.0.0.1:1)
    printf '%s\n' aws_access_key_id=id aws_secret_access_key=secret >key
    start_host a
    "${init[@]}" --max-size 1gb --s3-region wrong
    installs 0 'wrote /etc/kvfs/s3-credentials' a a.server setup server --no-start
    sed -i s/1gb/2gb/ a/kvfs/kvcored.conf

    "${init[@]}" --max-size 3gb --bucket s3://cache/new
    installs 0 'keeps your setting instead of max-size' a a.server setup server --no-start
    grep -x 'bucket = "s3://cache/new"' a/kvfs/kvcored.conf
    fails grep s3-region a/kvfs/kvcored.conf

    sed -i s/=id/=mine/ a/kvfs/s3-credentials
    installs 0 's3-credentials keeps your key' a a.server setup server --no-start
    grep 'id=mine' a/kvfs/s3-credentials
}
