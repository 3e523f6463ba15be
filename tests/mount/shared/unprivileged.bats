#!/usr/bin/env bats
# A mount whose kvfs cannot open inodes by handle or read the stacks of its callers.

load ../../lib/common
load ../../lib/mounts

setup() {
    setup_kvfs
    needs_root "to drop capabilities"
    start_server
    KV_MOUNT_PREFIX=$ONLY_SYS_ADMIN mount_kvfs "$KV_STORE" "$T/a"
    mount_kvfs "$KV_STORE" "$T/b"
    mkdir -m 755 "$T/b/dir"
    exec 4<"$T/a/dir"
    chmod 700 "$T/b/dir"
}

@test "the mode of an open directory that another host has moved is repaired" {
    mv "$T/b/dir" "$T/b/moved"
    [ "$(stat -c %a - <&4)" = 700 ]
    exec 4<&-
    grep -x 'cache.unverified: 0' "$T/a/.kvfs/stats"
}

@test "a call on a removed directory fails once instead of using its old mode" {
    rmdir "$T/b/dir"
    run /usr/bin/python3 -c 'import errno, os
try:
    os.fchdir(4)  # Linux 6.1 would repeat an fstat itself
except OSError as error:
    print(errno.errorcode[error.errno], oct(os.fstat(4).st_mode))'
    exec 4<&-
    [ "$output" = "ESTALE 0o40700" ]
}
