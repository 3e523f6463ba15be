# Restarts the daemon of a mount: `load ../lib/restart`, after common. Each function takes the mount point.

# has_new_daemon DIR OLD KEEPER: daemon_of prints the keeper while that has no daemon. It may also print a child that
# a crashing daemon has just started.
has_new_daemon() {
    local daemon
    daemon=$(daemon_of "$1")
    [[ $daemon =~ ^[0-9]+$ && $daemon != "$2" && $daemon != "$3" ]] && grep -qs "^PPid:.$3$" "/proc/$daemon/status"
}

# crash_process PID [SIGNAL]: by default, successive calls send SIGSEGV, SIGABRT and SIGKILL in turn. A stopped process
# would not handle the first two, and a sanitizer's report would fail the test.
crash_process() {
    local signals=(SEGV ABRT KILL)
    local signal=${2:-${signals[(KV_TEST_SEED + ${BATS_TEST_NUMBER:-0} + ${CRASH_COUNT:=0}) % 3]}}
    CRASH_COUNT=$((${CRASH_COUNT:-0} + 1))
    if [ -n "${SAN:-}" ] || grep -q '^State:.T' "/proc/$1/status"; then signal=KILL; fi
    prlimit --pid "$1" --core=0: || true
    echo "sending SIG$signal to process $1"
    kill "-$signal" "$1"
}

# Returns once another daemon has started, and sends no request to the mount.
kill_daemon() {
    local daemon keeper
    daemon=$(daemon_of "$1") keeper=$(keeper_of "$1")
    crash_process "$daemon" && wait_until has_new_daemon "$1" "$daemon" "$keeper"
}

# Returns once another daemon serves the mount.
crash_daemon() { kill_daemon "$1" && timeout 60 stat --file-system "$1" >/dev/null; }

upgrade_daemon() {
    local daemon keeper
    daemon=$(daemon_of "$1") keeper=$(keeper_of "$1")
    timeout 60 kvfs --restart "$1" && wait_until has_new_daemon "$1" "$daemon" "$keeper"
}
