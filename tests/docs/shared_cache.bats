#!/usr/bin/env bats
# A cache with the options that docs/mounting.md gives for it. Each host has an ordinary user with a different ID.

load ../lib/common
load hosts

declare -gA USER_ID=([server]=52000 [a]=52001 [b]=52002)

# as_user NAME COMMANDS: the users a and b have separate mounts on the simulated host "client".
as_user() {
    local host=client id=${USER_ID[$1]}
    [ "$1" != server ] || host=server
    run_on $host "setpriv --reuid $id --regid $id --clear-groups env -i -C /mnt/$1 HOME=/mnt/$1 KV_CONFIG= \
        KV_ADDRESS_CACHE=/run/address-cache PATH=/mnt/bin:/usr/bin:/bin bash -c $(printf %q "set -e; umask 022; $2")"
}

# compile NAME RESULT COUNTER: compiles a program that returns RESULT, and expects ccache to report COUNTER.
compile() {
    as_user "$1" "export CCACHE_REMOTE_STORAGE=file:/mnt/$1/cache/ccache CCACHE_REMOTE_ONLY=1 CCACHE_STATSLOG=stats.$2
        echo 'int main(void) { return $2; }' >main.c
        ccache cc -c main.c
        grep '$3$' stats.$2"
}

@test "two ordinary users with different IDs fill and use the shared cache" {
    command -v ccache >/dev/null || skip "ccache is not installed"
    add_users
    run_on server 'systemctl stop kvcored'
    as_user server 'exec >server.out 2>&1; openssl rand -hex 32 >pw
        kvcored --listen 0.0.0.0:7400 --password-file pw --maxmemory 8gb --maxmemory-policy allkeys-lru &'
    run_on server 'wait_until grep -q " ready: " /mnt/server/server.out && cp /mnt/server/pw "$T/pw"'
    for name in a b; do
        run_on client "install -m 600 -o ${USER_ID[$name]} \"\$T/pw\" /mnt/$name/pw"
        as_user $name 'mkdir cache && kvfs kv://server cache -o password-file=pw,uid=$(id -u),lazydirtimes'
    done
    compile a 0 cache_miss
    compile b 0 cache_hit
    compile b 1 cache_miss
    compile a 1 cache_hit
    # Each user can also touch and remove the other's files.
    as_user b 'find cache/ccache -exec touch {} + && rm -r cache/ccache'
}
