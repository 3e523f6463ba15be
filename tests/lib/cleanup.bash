# Removes a test's leftovers: mounts below a directory, and processes that have that directory in their environment.
# tests/run-one uses this after each file, and tests/lib/common.bash after each test.

# mounts_below DIR: prints the mount points below DIR, newest first. Reads the kernel's mount table, which writes a
# space as \040, because accessing the mount itself could hang.
mounts_below() {
    [[ $1 == /?* ]] || { echo "mounts_below: '$1' is not a test's directory" >&2 && return 1; }
    DIR=$1 awk '{ at = $2; gsub(/\\040/, " ", at); gsub(/\\011/, "\t", at); gsub(/\\134/, "\\", at) }
        index(at "/", ENVIRON["DIR"] "/") == 1 { found = at "\n" found }
        END { printf "%s", found }' /proc/self/mounts
}

# unmount POINT: unmounts immediately if possible, otherwise lazily.
unmount() {
    fusermount3 -u "$1" 2>/dev/null || fusermount3 -uz "$1" 2>/dev/null || umount -l "$1" 2>/dev/null
}

# processes_of DIR: prints the processes that were started with KV_TEST_FOLDER=DIR or KV_TEST_ONE=DIR. The calling
# shells are not listed, because they set these variables after they started.
processes_of() {
    local found pid
    # Clearing the variables keeps grep from finding itself.
    KV_TEST_FOLDER='' KV_TEST_ONE='' grep -lzxF -e "KV_TEST_FOLDER=$1" -e "KV_TEST_ONE=$1" /proc/[0-9]*/environ 2>/dev/null |
        while IFS= read -r found; do
            pid=${found//[!0-9]/}
            process_ended "$pid" || echo "$pid"
        done
}

# process_ended PID: succeeds if the process is gone or is a zombie.
process_ended() {
    local stat=
    # Read the whole file. If bash stops earlier and the process then exits, it cannot seek back, and a later `read` from
    # another file returns the rest of this one.
    read -r -d '' stat 2>/dev/null <"/proc/$1/stat" || true
    [[ ${stat##*) } == [ZX]* || -z $stat ]]
}

# remove_leftovers DIR: removes all mounts and kills all processes of DIR, and prints each of them.
remove_leftovers() {
    local point pid pids deadline
    while IFS= read -r point; do
        [ -n "$point" ] && unmount "$point" && echo -n "a mount at $point; "
    done <<<"$(mounts_below "$1")"
    # A daemon exits by itself after its file system is unmounted, so wait briefly before killing it.
    deadline=$((SECONDS + 3))
    while pids=$(processes_of "$1") && [ -n "$pids" ] && [ $SECONDS -lt $deadline ]; do
        sleep 0.1
    done
    for pid in $pids; do
        echo -n "process $pid ($(tr '\0' ' ' <"/proc/$pid/cmdline" 2>/dev/null)); "
        kill -KILL "$pid" 2>/dev/null
    done
}

# sanitizer_reports FILE...: prints the reports in those files that exist. Omits the leak checker's warnings that it
# cannot suspend or inspect a thread that is exiting or being killed.
sanitizer_reports() {
    cat "$@" 2>/dev/null </dev/null | grep -v -e 'was not suspended. False leaks' -e 'Unable to get registers from thread'
}
