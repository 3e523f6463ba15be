# Records inotify events with inotifywait(1): `load ../lib/inotify`, after `load ../lib/common`. Paths are relative to $M.

# start_watcher PATH...: appends lines such as "CREATE,ISDIR config/sub" to $T/events. Adds its pid to WATCHERS.
start_watcher() {
    command -v inotifywait >/dev/null || skip "inotify-tools is not installed"
    : >"$T/watcher.log"
    inotifywait --monitor --event create,delete,move,modify,attrib,delete_self,close_write --format '%e %w%f' \
        "${@/#/$M/}" >>"$T/events" 2>"$T/watcher.log" 3>&- &
    WATCHERS+=($!)
    wait_until grep -q established "$T/watcher.log"
}

# stop_watchers: the file's teardown must call this first. It also unmounts, which fails while an event is being raised.
stop_watchers() {
    local pid
    cd / || return
    for pid in "${WATCHERS[@]}"; do kill "$pid" 2>/dev/null && { wait "$pid" || true; }; done
    ! is_mounted "${M:-/nonexistent}" || wait_until fusermount3 -u "$M"
}

events() { sed "s| $M/| |; s|/\$||" "$T/events"; }

has_event() { events | grep -x -- "$1" >/dev/null; }

# await_events PATTERN...: waits until each regular expression has matched an event.
await_events() {
    local pattern
    for pattern; do wait_until has_event "$pattern" || { events && return 1; }; done
}

# drain_events DIR: waits until the watcher of DIR has the events of all earlier changes, which come in order.
drain_events() {
    MARKERS=$((${MARKERS:-0} + 1))
    kv set "$1/marker$MARKERS" x >/dev/null
    await_events "MODIFY $1/marker$MARKERS"
}

# forget_events DIR: also empties the record.
forget_events() { drain_events "$1" && : >"$T/events"; }

# events_are DIR EVENT...: asserts that exactly these events have arrived since forget_events, and forgets them.
events_are() {
    drain_events "$1"
    diff -u <(printf '%s\n' "${@:2}" | grep . || true) <(events | grep -v /marker || true)
    : >"$T/events"
}

notify_stat() { sed -n "s/^notify\.$1: //p" "$M/.kvfs/stats"; }
