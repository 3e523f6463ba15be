# Functions shared by scripts/run, scripts/cluster and scripts/stop, which load this file from the top directory.
# The daemon NAME has the files $dir/NAME.{pid,out,log,http}, and its command line must contain $top/$dir/NAME.

top=$(pwd)
bin=${KV_BIN:-build/bin}
host=${KV_DEMO_HOST:-127.0.0.1}

fail() {
    echo "$*" >&2
    exit 1
}

# Retries a command until it succeeds. Fails after a minute.
await() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        [ $SECONDS -lt $deadline ] || return 1
        sleep 0.05
    done
}

# Also checks the command line, because the process ID may have been reused.
is_running() { [ -s "$dir/$1.pid" ] && grep -qsaF "$top/$dir/$1" "/proc/$(<"$dir/$1.pid")/cmdline"; }
has_exited() { ! is_running "$1"; }
has_started() { grep -q ' ready: ' "$dir/$1.out" || ! kill -0 "$(<"$dir/$1.pid")" 2>/dev/null; }

# launch NAME COMMAND...: starts a daemon in its own session, so that terminal signals do not reach it.
launch() {
    local name=$1
    shift
    : >"$dir/$name.out"
    setsid "$@" >"$dir/$name.out" 2>>"$dir/$name.log" </dev/null &
    echo $! >"$dir/$name.pid"
    if ! await has_started "$name" || ! is_running "$name"; then
        fail "$name did not start: $(tail -n 1 "$dir/$name.log")"
    fi
}

# launch_daemon NAME COMMAND...: also serves HTTP, on the same port at each start so that an open page reconnects.
launch_daemon() {
    local address=$host:0
    [ ! -s "$dir/$1.http" ] || address=$(<"$dir/$1.http")
    launch "$@" --http "$address"
    sed -n 's|.*serving HTTP at http://||p' "$dir/$1.log" | tail -n 1 >"$dir/$1.http"
}

# page_of NAME: prints the URL of a daemon's status page. Choose a daemon that the suggested commands do not kill.
page_of() { [ -s "$dir/$1.http" ] && echo "http://$(<"$dir/$1.http")/" || echo "available after make stop cluster"; }

stop_process() {
    is_running "$1" || return 0
    kill -CONT "$(<"$dir/$1.pid")"
    kill "$(<"$dir/$1.pid")"
    await has_exited "$1" || fail "Process $(<"$dir/$1.pid") has not exited; see $dir/$1.log."
}

is_mounted() { findmnt --noheadings --mountpoint "$top/mnt" >/dev/null; }

# Prints the reason if this machine cannot mount.
can_mount() {
    local reason
    reason=$(scripts/fuse-check 2>&1) && return
    echo "This machine cannot mount a file system: $reason" >&2
    return 1
}

# try_mount STORE [ARGUMENT...]: after a failure, removes ./mnt so that it is not mistaken for the store.
try_mount() {
    local errors status=0
    mkdir -p mnt || return
    errors=$("$bin/kvfs" "$1" "$top/mnt" "${@:2}" 2>&1) || status=$?
    [ -z "$errors" ] || echo "$errors" >&2
    [ $status -ne 0 ] || return 0
    echo "Cannot mount at $top/mnt." >&2
    case $errors in
    *'Permission denied'* | *'Operation not permitted'*)
        echo "A container may also need --security-opt apparmor=unconfined." >&2
        ;;
    esac
    rmdir --ignore-fail-on-non-empty mnt
    return 1
}
