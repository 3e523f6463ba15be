# Traces a running process with strace: `load ../lib/tracer`, after common.

# start_tracer PID OPTION...: traces all threads into $T/calls. Skips the test if attaching is forbidden.
start_tracer() {
    : >"$T/strace.log"
    LC_ALL=C strace -f -o "$T/calls" -p "$@" 2>"$T/strace.log" 3>&- &
    TRACER_PID=$!
    wait_until tracer_attached_or_ended
    if grep -q 'Operation not permitted' "$T/strace.log"; then skip "strace may not attach to a process here"; fi
    grep -q ' attached' "$T/strace.log" || { cat "$T/strace.log" && return 1; }
}

# TracerPid in /proc is set too early: strace attaches to the other threads after that.
tracer_attached_or_ended() { grep -q ' attached' "$T/strace.log" || process_ended "$TRACER_PID"; }

stop_tracer() {
    kill -INT "$TRACER_PID"
    wait "$TRACER_PID" || true
}
