#!/usr/bin/env bats
# A mount or remount reports each option that it does not apply.

load ../../lib/common
load ../../lib/expect

@test "a remount rejects a changed option, and accepts a repeated one" {
    local option
    start_server
    KV_MOUNT_OPTIONS='' mount_kvfs "$KV_STORE" "$T/mnt" -o soft,timeo=30,umask=027,noallow_other
    for option in hard timeo=3 umask=077 uid=5 writeback nolock replica cache-size=0 allow_other at=-1m; do
        exits 1 "cannot remount with $option:" kvfs "$T/mnt" -o "remount,ro,$option"
    done
    touch "$T/mnt/writable"
    needs_root "to remount"
    exits 0 '' kvfs "$T/mnt" -o remount,soft,timeo=30,umask=27,cache-size=64M,noallow_other,nofail
    [ ! -s "$T/last.out" ]
    for option in password-file=/none tls debug http=127.0.0.1:0 maxmemory=1g; do
        exits 0 "option ${option%=*} is not applied" kvfs "$T/mnt" -o "remount,$option"
    done
    stop_server
    exits 0 'does not change whether directory updates' kvfs "$T/mnt" -o remount,dirsync
}

@test "a remount succeeds if it spells the current settings of an embedded store differently" {
    needs_root "to remount"
    mount_kvfs "$T/data" "$T/mnt" -o maxmemory=64m
    exits 0 'maxmemory is not applied.*kv config' kvfs "$T/mnt" -o remount,ro,maxmemory=64mb,durability=written
    exits 1 'Read-only' touch "$T/mnt/file"
}

@test "a remount succeeds although the daemon does not reply" {
    is_long
    needs_root "to remount"
    local daemon status=0
    mount_kvfs "$T/data" "$T/mnt" -o umask=027
    daemon=$(kv -s "$T/data" info server | sed -n 's/^pid://p')
    kill -STOP "$daemon"
    timeout -s KILL 30 kvfs "$T/mnt/" -o remount,ro,umask=027 || status=$?
    kill -CONT "$daemon"
    [ "$status" = 0 ]
    exits 1 'Read-only' touch "$T/mnt/file"
}

@test "a mount warns of options without effect" {
    local option
    mount_kvfs "$T/data" "$T/mnt" -o soft,timeo=3,cache-size=1M,strictatime,lazytime,max_read=4096,user=alice
    for option in soft timeo cache-size strictatime lazytime max_read user; do
        grep "option $option is not applied" "$T/kvfs.log"
    done
}
