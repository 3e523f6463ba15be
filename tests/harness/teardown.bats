#!/usr/bin/env bats
# Tests of the teardown in tests/lib/common.bash, with a program that uses a mount.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    mount_kvfs "$T/data" "$T/mnt"
    exec 4<"$T/mnt"
}

@test "the teardown waits for a program that ends after the first attempt to unmount" {
    wait_until grep -qs busy "$T/errors" 3>&- &
    exec 4<&-
    umount_all 2>"$T/errors"
    fails is_mounted "$T/mnt"
}

@test "the teardown fails if a mount stays busy" {
    WAIT_S=0 fails umount_all >"$T/output"
    exec 4<&-
    grep -x "$T/mnt could not be unmounted" "$T/output"
}
