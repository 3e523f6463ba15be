#!/usr/bin/env bats
# .kvfs/watch: files that grow by one line for each change, for use with tail -f.

load ../../lib/common
load ../../lib/expect

# Mounts both a server and an embedded store, because the kernel caches pages differently for each.
setup() {
    setup_kvfs
    start_server
    mount_kvfs "$KV_STORE" "$T/shared"
    mkdir "$T/data"
    mount_kvfs "$T/data" "$T/embedded"
}

# follow MOUNT NAME OUTPUT: starts tail -f and waits until its watch is registered. Sets TAIL.
follow() {
    tail -n +1 -s 0.05 -f "$1/.kvfs/watch/$2" >"$3" 2>"$3.log" 3>&- &
    TAIL=$!
    wait_until watchers_are 1
}

watchers_are() { kv info watch | grep -qx "waiting:$1"; }

@test "tail -f prints the same changes below a key as kv watch" {
    local mnt store now first
    for mnt in shared embedded; do
        [ $mnt = shared ] || export KV_STORE=$T/data
        mkdir "$T/$mnt/jobs"
        now=$(kv watch --index)
        follow "$T/$mnt" jobs "$T/out"
        echo x >"$T/$mnt/jobs/1"
        kv set jobs/2 y
        kv set other z
        mv "$T/$mnt/jobs/2" "$T/$mnt/jobs/two words"
        kv bench -q -t set -c 2 -P 20 -n 3000 -r 500 -k jobs/ >/dev/null
        kv set jobs/last z
        wait_until grep -q ' jobs/last$' "$T/out"
        kill $TAIL
        kv watch --since "$now" --count "$(wc -l <"$T/out")" jobs | cmp - "$T/out"
        grep -q " rename jobs/2 -> 'jobs/two words'$" "$T/out"

        # The watch is cancelled when the file is closed.
        wait_until watchers_are 0
        (wait_until watchers_are 1 && kv set a%b/c/d x) >/dev/null 3>&- &
        first=$(timeout 20 head -n 1 <(exec tail -n +1 -s 0.05 -f "$T/$mnt/.kvfs/watch/a%25b%2fc" 3>&-))
        [[ $first == *' create a%b/c' ]]
        wait_until watchers_are 0
    done
}

@test "another user cannot watch a directory that they may not list" {
    local mnt what
    needs_root "to switch users"
    for mnt in shared embedded; do
        cd "$T/$mnt"
        mkdir -m 700 private
        for what in "ls .kvfs/watch" "cat .kvfs/watch/private" "cat .kvfs/watch/%2F"; do
            # shellcheck disable=SC2086 # a command and its argument
            run setpriv --reuid=65534 --regid=65534 --clear-groups $what
            [[ $output == *"Permission denied"* ]]
        done
        setpriv --reuid=65534 --regid=65534 --clear-groups cat .kvfs/stats .kvfs/config
        cat .kvfs/watch/private
    done
}

@test "a reader that falls behind is notified, and the file's size stays bounded" {
    local name
    name=$(printf '%0200d' 1)
    follow "$T/shared" %2F "$T/out"
    kill -STOP $TAIL
    kv bench -q -t set -c 2 -P 50 -n 8000 -r 1000000 -k "dir/$name" >/dev/null
    kv set last x
    wait_until grep -q ' last$' "$T/shared/.kvfs/watch/%2F"
    kill -CONT $TAIL
    wait_until grep -q ' last$' "$T/out"
    [ "$(stat -c %s "$T/shared/.kvfs/watch/%2F")" -lt 1050000 ]
    kill $TAIL
    wait_until process_ended $TAIL
    grep -q ' gone /$' "$T/out"
    is 'calls
config
stats
trace
watch' ls "$T/shared/.kvfs"
    fails cat "$T/shared/.kvfs/watch/a%2F%2Fb"
    fails touch "$T/shared/.kvfs/watch/dir"

    # Without a server, opening a watch file fails instead of hanging.
    stop_server
    wait_until grep -q '^connected: no$' "$T/shared/.kvfs/stats"
    exits 1 'timed out' cat "$T/shared/.kvfs/watch/dir"
}
