# Takes away what a test leaves behind: mounts below a folder, and processes that name that folder in their environment.
# Used by tests/run-one for a whole file and by tests/lib/common.bash for one test.

# Every test ends here, and a new process costs more than what most do: so bash reads /proc by itself.

# mounts_below FOLDER: the mount points, last mounted first. Reads the kernel's table, where a space is written \040: asking
# the mount itself could hang.
mounts_below() {
    local at i lines
    mapfile -t lines </proc/self/mounts
    for ((i = ${#lines[@]} - 1; i >= 0; i--)); do
        at=${lines[i]#* }
        at=${at%% *}
        [[ $at != *\\* ]] || printf -v at %b "$at"
        [[ $at/ != "$1/"* ]] || echo "$at"
    done
}

# unmount POINT: now if it can be, else as soon as nobody uses it.
unmount() {
    fusermount3 -u "$1" 2>/dev/null || fusermount3 -uz "$1" 2>/dev/null || umount -l "$1" 2>/dev/null
}

# processes_of FOLDER: the processes that were started with KV_TEST_FOLDER=FOLDER, or KV_TEST_ONE=FOLDER. (The shells that
# ask set these variables after they were started, and are not among them.)
processes_of() {
    local found pid
    # Not among them: grep itself.
    KV_TEST_FOLDER='' KV_TEST_ONE='' grep -lzxF -e "KV_TEST_FOLDER=$1" -e "KV_TEST_ONE=$1" /proc/[0-9]*/environ 2>/dev/null |
        while IFS= read -r found; do
            pid=${found//[!0-9]/}
            process_ended "$pid" || echo "$pid"
        done
}

# process_ended PID: a zombie has.
process_ended() {
    local word state=
    while read -r word state _; do
        [ "$word" != State: ] || break
    done 2>/dev/null <"/proc/$1/status"
    [[ $state == [ZX]* || -z $state ]]
}

# remove_leftovers FOLDER: leaves nothing of it mounted or running; prints what there was that should not have been.
remove_leftovers() {
    local point pid pids deadline
    while IFS= read -r point; do
        [ -n "$point" ] && unmount "$point" && echo -n "a mount at $point; "
    done <<<"$(mounts_below "$1")"
    # A daemon whose mount has gone ends by itself; it is given a moment.
    deadline=$((SECONDS + 3))
    while pids=$(processes_of "$1") && [ -n "$pids" ] && [ $SECONDS -lt $deadline ]; do
        sleep 0.1
    done
    for pid in $pids; do
        echo -n "process $pid ($(tr '\0' ' ' <"/proc/$pid/cmdline" 2>/dev/null)); "
        kill -KILL "$pid" 2>/dev/null
    done
}

# sanitizer_reports FILE...: prints those that exist. The leak checker also warns if it cannot suspend or inspect a thread
# that is just ending or being killed; that is no report.
sanitizer_reports() {
    cat "$@" 2>/dev/null </dev/null | grep -v -e 'was not suspended. False leaks' -e 'Unable to get registers from thread'
}
