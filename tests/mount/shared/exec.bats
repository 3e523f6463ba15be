#!/usr/bin/env bats
# Some kernels close a program's files while they hold the lock of exec, which /proc/PID/syscall needs too. A daemon
# that reads that file in its event loop then deadlocks. tests/kernel/linux_6_1.bats runs this file on such a kernel.

load ../../lib/common

@test "the mount replies while a program calls exec in an unfinished listing" {
    start_server
    mount_kvfs "$KV_STORE" "$T/mnt"
    mkdir "$T/mnt/dir"
    touch "$T/mnt/dir/"{a,b}
    keeper=$(keeper_of "$T/mnt") daemon=$(daemon_of "$T/mnt")
    if ! python3 "$BATS_TEST_DIRNAME/exec.py" "$T/mnt/dir" "$daemon"; then
        # The teardown reads /proc/PID/environ, which would wait for the same lock.
        kill -KILL "$keeper" "$daemon"
        return 1
    fi
    touch "$T/mnt/dir/c"
    [ "$(echo "$T"/mnt/dir/*)" = "$(echo "$T"/mnt/dir/{a,b,c})" ]
}
