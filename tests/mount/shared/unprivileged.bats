#!/usr/bin/env bats
# A mount whose kvfs cannot open inodes by handle or read the stacks of its callers.

load ../../lib/common

@test "an unprivileged mount repairs the mode of an open directory that another host has moved" {
    needs_root "to drop capabilities"
    start_server
    KV_MOUNT_PREFIX="setpriv --inh-caps -all --bounding-set -all,+sys_admin" mount_kvfs "$KV_STORE" "$T/a" -o submounts
    mount_kvfs "$KV_STORE" "$T/b"
    mkdir -m 755 "$T/b/dir"
    exec 4<"$T/a/dir"
    chmod 700 "$T/b/dir"
    mv "$T/b/dir" "$T/b/moved"
    [ "$(stat -c %a - <&4)" = 700 ]
    exec 4<&-
    grep -x 'cache.unverified: 0' "$T/a/.kvfs/stats"
}
