#!/usr/bin/env bats
# Every program logs a report when it crashes, and ends by the signal. test_crash.c covers the kinds of crash.

load ../lib/common
load ../lib/expect
load ../lib/shard
load ../lib/sentinel
load ../lib/proxy

setup() {
    setup_sentinels
    [ -z "${SAN:-}" ] || skip "the sanitizers write their own reports"
    ulimit -c 0
}

teardown() {
    if [ -n "${SYSLOG_PID:-}" ]; then
        kill "$SYSLOG_PID"
        wait "$SYSLOG_PID" || true
    fi
    teardown_sentinels
}

# crash SIGNAL PID: the process must be a child of the test.
crash() {
    local status=0
    kill -"$1" "$2"
    wait_until process_ended "$2"
    wait "$2" || status=$?
    [ $status -eq $((128 + $(kill -l "$1"))) ]
}

# functions_in LOG PROGRAM: resolves the stack with the command that the manual gives.
functions_in() {
    grep 'crash: ' "$1" >"$T/report"
    (cd "$T" && eval "$(sed -n "/^  *grep .*addr2line/s/kvcored/$2/gp" "$KV_TOP/docs/reference/messages.md")")
}

# has_report LOG PROGRAM SIGNAL
has_report() {
    grep -q "$2.*: crash: version $(kv --version | sed -n '1s/.* //p').* signal SIG$3 " "$1" &&
        functions_in "$1" "$2" | grep -q 'main at'
}

@test "a server reports each fatal signal, without keys, values or passwords" {
    export KV_PASSWORD=secret-password
    (umask 077 && echo $KV_PASSWORD >"$T/password")
    for signal in SEGV BUS ILL FPE ABRT TRAP SYS; do
        start_server --password-file "$T/password"
        kv set secret-key secret-value
        crash $signal "$SERVER_PID"
        has_report "$T/server.log" kvcored $signal
        fails grep secret- "$T/server.log"
        rm "$T/server.log"
    done
}

@test "a sentinel, a proxy and kv report a crash" {
    start_node a
    configure_sentinel s1
    start_sentinel s1
    crash SEGV "${NODE_PID[s1]}"
    has_report "$T/s1.log" kvsentinel SEGV

    start_proxy p "kv://$(address_of a)"
    crash SEGV "${NODE_PID[p]}"
    has_report "$T/p.log" kvproxy SEGV
    unset 'NODE_PID[s1]' 'NODE_PID[p]'

    kv -s "kv://$(address_of a)" watch / >"$T/events" 2>"$T/kv.log" 3>&- &
    wait_until sh -c 'kv -s "$0" set key value && test -s "$1"' "kv://$(address_of a)" "$T/events"
    crash SEGV $!
    has_report "$T/kv.log" kv SEGV
}

@test "the stack of a stripped program resolves once its separate symbols are installed" {
    mkdir "$T/package"
    objcopy --only-keep-debug "$KV_BIN/kvcored" "$T/kvcored.debug"
    objcopy --strip-all --add-gnu-debuglink="$T/kvcored.debug" "$KV_BIN/kvcored" "$T/package/kvcored"
    PATH=$T/package:$PATH
    KV_BIN=$T/package start_server
    crash SEGV "$SERVER_PID"
    fails has_report "$T/server.log" kvcored SEGV
    mv "$T/kvcored.debug" "$T/package"
    has_report "$T/server.log" kvcored SEGV
}

# crash_background_mount SOCKET-TYPE: crashes the daemon and then the keeper, and expects both reports in syslog.
crash_background_mount() {
    needs_mount
    needs_root "to give the mount a private /dev/log"
    unshare --mount true || skip "cannot create a mount namespace"
    start_server
    mkdir "$T/dev" "$T/mnt"
    /usr/bin/python3 -uc 'import socket, sys, threading
log = socket.socket(socket.AF_UNIX, getattr(socket, sys.argv[2]))
log.bind(sys.argv[1])
while log.type == socket.SOCK_DGRAM:
    print(log.recv(4096).decode())
log.listen()
while True:
    threading.Thread(target=lambda peer: print(peer.makefile().read().replace("\0", "\n")), args=log.accept()[:1]).start()
' "$T/dev/log" "$1" >"$T/syslog" 3>&- &
    SYSLOG_PID=$!
    local daemon keeper
    wait_until test -S "$T/dev/log"
    unshare --mount sh -ec 'for name in null fuse; do touch "$0/dev/$name" && mount --bind /dev/$name "$0/dev/$name"; done
        mount --rbind "$0/dev" /dev
        kvfs "$KV_STORE" "$0/mnt"' "$T" 3>&-
    daemon=$(daemon_of "$T/mnt")
    keeper=$(keeper_of "$T/mnt")

    kill -SEGV "$daemon"
    wait_until process_ended "$daemon"
    wait_until grep -q "kvfs\[$daemon\]: crash: .* __libc_start_main" "$T/syslog"
    grep -F "kvfs[$daemon]" "$T/syslog" >"$T/daemon.log"
    has_report "$T/daemon.log" kvfs SEGV
    nsenter --mount --target "$keeper" stat -f "$T/mnt" # waits for the next daemon
    kill -BUS "$keeper"
    wait_until has_report "$T/syslog" kvfs BUS
    wait_until grep -q 'restarted as' "$T/syslog"
}

@test "a background mount and its keeper report to syslog" {
    crash_background_mount SOCK_DGRAM
}

@test "a background mount reports to a syslog daemon with a stream socket" {
    crash_background_mount SOCK_STREAM
}
