#!/usr/bin/env bats
# A mount of a Redis that fails or rejects commands. Each case gives an error or a wait, and never an empty directory.

load ../lib/common
load ../lib/expect
load ../lib/redis_servers

setup() {
    is_long
    needs_mount
    setup_kvfs
    M=$T/mnt
    export LC_ALL=C
    mkdir "$M"
}

@test "a wrong password fails the mount, and so does a forbidden SCAN" {
    needs_redis_7
    start_redis a --requirepass secret --user blind on '>pw' '~*' '&*' +@all -scan
    exits 1 'password' kvfs "redis://:wrong@$(redis_address a)" "$M"
    exits 1 'password' kvfs "$REDIS_URL" "$M"
    exits 1 'NOPERM' kvfs "redis://blind:pw@$(redis_address a)" "$M"
    fails mountpoint "$M"
}

@test "a listing waits for a restart, and a flush shows at once" {
    start_redis a
    redis_at a <<<$'set saved/key 1\nsave\nset lost/key 2'
    mount_kvfs "$REDIS_URL" "$M"
    is $'lost\nsaved' ls "$M"
    kill_redis a
    ls "$M" >"$T/listing" 3>&- &
    wait_until waits_for_mount $!
    local lister=$!
    start_redis a
    wait $lister
    file_is "$T/listing" saved
    is 1 cat "$M/saved/key"
    redis_at a <<<$'flushall\nset new 1'
    is new ls "$M"
}

@test "while the server hangs, calls time out or can be killed, and umount returns" {
    start_redis a
    redis_at a set d/key 1
    mount_kvfs "$REDIS_URL" "$M" -o soft,timeo=1
    mount_kvfs "$REDIS_URL" "$T/patient"
    wait_until ls "$M/d/key"
    freeze_redis a
    exits 2 'timed out|Input/output' ls "$M/d"
    exits 1 'timed out|Input/output' cat "$M/d/key"
    cat "$T/patient/d/key" 3>&- &
    wait_until waits_for_mount $!
    kill $!
    wait_until process_ended $!
    timeout 20 fusermount3 -u "$T/patient"
    timeout 20 fusermount3 -u "$M"
    wait_until no_kvfs_runs
}

@test "a waiting call does not keep other programs in its directory from being killed" {
    start_redis a
    mount_kvfs "$REDIS_URL" "$M"
    ls "$M"
    freeze_redis a
    cat "$M/first" 3>&- &
    local first=$!
    wait_until waits_for_mount $first
    cat "$M/second" 3>&- &
    wait_until waits_for_mount $!
    kill $!
    wait_until process_ended $!
    kill $first
    wait_until process_ended $first
}

@test "a mistyped scheme mounts nothing, and valkey:// is the same as redis://" {
    start_redis a
    redis_at a set key 1
    cd "$T"
    exits 2 'two slashes.* redis://HOST' kvfs "redis:/:secret@$(redis_address a)" "$M"
    [ ! -e redis: ]
    exits 2 'unknown scheme.* redis://' kvfs "reddis://$(redis_address a)" "$M"
    mount_kvfs "valkey://$(redis_address a)" "$M"
    is key ls "$M"
    mkdir secure
    exits 1 'does not use TLS' kvfs -o tls "valkey://$(redis_address a)" "$T/secure"
}

@test "a full server rejects writes, keeps the old value, and allows rm" {
    start_redis a
    redis_at a mset key old other 1
    mount_kvfs "$REDIS_URL" "$M"
    redis_at a config set maxmemory 1
    exits 1 'No space left' bash -c "echo new >'$M/key'"
    exits 1 'No space left' bash -c "echo new >>'$M/key'"
    exits 1 'No space left' cp "$BATS_TEST_FILENAME" "$M/new"
    is old cat "$M/key"
    rm "$M/other"
    is key ls "$M"
}

@test "an ACL forbids some keys or a command" {
    needs_redis_7
    start_redis a --user part on '>pw' '~open/*' '%R~shown/*' '&*' +@all -rename -renamenx
    redis_at a mset open/key 1 shown/key 2 secret/key 3
    mount_kvfs "redis://part:pw@$(redis_address a)" "$M"
    is 12 cat "$M/open/key" "$M/shown/key"
    exits 1 'Permission denied' cat "$M/secret/key"
    exits 2 'Permission denied' tar -C "$M" -cf "$T/secret.tar" secret
    exits 1 'Permission denied' bash -c "echo new >'$M/shown/key'"
    exits 1 'Permission denied' rm -f "$M/shown/key"
    exits 1 'Permission denied' mv "$M/open/key" "$M/open/moved"
    is $'1\n2' redis_at a mget open/key shown/key
}

# documented_acl USER: prints the rules of the manual's ACL SETUSER command for this user, one per line.
documented_acl() {
    sed -n "/ACL SETUSER $1 /,/[^\\]\$/p" "$KV_TOP/docs/operating/redis-mount.md" | tr -d "\\\\'" | xargs -n 1 |
        sed '1,/^SETUSER$/d'
}

@test "the ACLs in the manual are sufficient" {
    needs_redis_7
    local rules
    start_redis a
    for user in reader writer; do
        mapfile -t rules < <(documented_acl $user)
        redis_replies a OK client no-touch on || mapfile -t rules < <(documented_acl $user | grep -v no-touch)
        is OK redis_at a acl setuser "${rules[@]}"
    done
    redis_at a <<<$'set s 1 ex 1000\nhset h f 1\nrpush l 1\nsadd set 1\nzadd z 1 1\nxadd x * f 1'
    mount_kvfs "redis://reader:PASSWORD@$(redis_address a)" "$T/ro" -o ro
    mount_kvfs "redis://writer:PASSWORD@$(redis_address a)" "$M"
    ls -lR "$T/ro"
    df "$T/ro"
    is 6 sh -c "grep -rl 1 '$T/ro' | wc -l"
    getfattr -n user.kv.ttl "$T/ro/s"
    echo 2 >"$M/s"
    echo 3 >>"$M/s"
    sed -i s/2/4/ "$M/s" "$M/h/f"
    setfattr -n user.kv.ttl -v 500 "$M/s"
    setfattr -x user.kv.ttl "$M/s"
    echo 5 >"$M/h/g"
    mv "$M/s" "$M/moved"
    is $'4\n3' cat "$T/ro/moved"
    rm -r "${M:?}"/*
    is '' ls "$T/ro"
    start_server
    redis_at a <<<$'set s 1\nhset h f 1'
    exits 0 '^2 copied' kv import "redis://reader:PASSWORD@$(redis_address a)"
    redis_at a acl log >"$T/denied"
    fails grep -A1 -x object "$T/denied"
}

@test "a value of 500 MB is read whole, and a larger one than Redis takes is rejected" {
    start_redis a
    redis_at a setrange huge 499999999 x
    mount_kvfs "$REDIS_URL" "$M"
    is 500000000 stat -c %s "$M/huge"
    is x tail -c 1 "$M/huge"
    exits 1 'too large' truncate -s 600M "$M/other"
}

@test "a key changes its type between two calls" {
    start_redis a
    redis_at a set key string
    mount_kvfs "$REDIS_URL" "$M"
    exec 4<"$M/key"
    redis_at a <<<$'del key\nhset key field value'
    [ "$(cat <&4)" = string ]
    exec 4<&-
    is value cat "$M/key/field"
    cd "$M/key"
    redis_at a <<<$'del key\nrpush key element'
    fails cat field
    cd /
    is element cat "$M/key"
    is list redis_at a type key
}

# mount_through_relay OLD NEW...: mounts the server `a` through a relay that replaces these texts in its replies.
mount_through_relay() {
    start_redis_relay a --replace "$@"
    mount_kvfs "redis+unix://$T/relay.sock" "$M"
}

@test "a malformed reply, or one of the wrong type, fails one call, and the mount recovers" {
    start_redis a
    redis_at a mset malformed MALFORMED mistyped MISTYPED good 1
    redis_at a rpush list MALFORMED
    mount_through_relay $'$9\r\nMALFORMED' $'$-7\r\n?' $'$8\r\nMISTYPED' $'*1\r\n:1'
    exits 1 'Protocol error|Input/output' cat "$M/malformed"
    exits 1 'Protocol error|Input/output' cat "$M/mistyped"
    exits 1 'Protocol error|Input/output' stat "$M/list"
    is 1 cat "$M/good"
    is $'good\nlist\nmalformed\nmistyped' ls "$M"
}

@test "a save ends even if TYPE keeps missing the key, as behind a proxy with a lagging replica" {
    start_redis a
    redis_at a set key old ex 1000
    start_redis_relay a
    mount_kvfs "redis+unix://$T/relay.sock" "$M"
    mkfifo "$T/input"
    dd if="$T/input" of="$M/key" conv=notrunc,fsync status=none 3>&- &
    local writer=$!
    exec 4>"$T/input"
    wait_until test "/proc/$writer/fd/1" -ef "$M/key"
    kill_redis relay
    rm -f "$T/relay.sock"
    start_redis_relay a --replace +string +none 4>&-
    redis_at a config resetstat
    printf new >&4
    exec 4>&-
    wait_until process_ended "$writer"
    wait "$writer"
    redis_replies a cmdstat_set:calls=4, info commandstats # three with NX, and one with KEEPTTL
    is new redis_at a get key
    (($(redis_at a ttl key) > 500))
}

@test "a rename keeps the type and the expiry behind a proxy that hides a cluster" {
    needs_redis_7
    reserve_redis_port a
    reserve_redis_port bus
    start_redis a --cluster-enabled yes --cluster-port "${REDIS_PORTS[bus]}"
    is OK redis_at a cluster addslotsrange 0 16383
    wait_until redis_replies a cluster_state:ok cluster info
    redis_at a <<<$'rpush list 1\nset key old ex 1000'
    mount_through_relay $'$7\r\ncluster' $'$10\r\nstandalone'
    mv "$M/list" "$M/moved"
    is list redis_at a type moved
    sed -i s/old/new/ "$M/key"
    is new redis_at a get key
    (($(redis_at a ttl key) > 500))
}
