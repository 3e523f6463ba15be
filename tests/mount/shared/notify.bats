#!/usr/bin/env bats
# The option notify: which inotify events the changes of other clients raise, and that raising them disturbs nothing.

load ../../lib/common
load ../../lib/expect
load ../../lib/shared_mount
load ../../lib/inotify

setup_file() { :; }
teardown_file() { :; }
setup() { setup_kvfs; }

teardown() {
    stop_watchers
    teardown_kvfs
}

# watch_config [OPTIONS [PATH...]]: watches the directory config, which has the file app, and the other paths.
watch_config() {
    mount_empty_store -o "notify=config${1:+,$1}"
    mkdir "$M/config"
    echo 1 >"$M/config/app"
    start_watcher config "${@:2}"
    forget_events config
}

@test "each kind of change raises the events that a local disk has, and no write" {
    local index
    watch_config
    index=$(kv watch --index)
    kv set config/app 22
    events_are config 'MODIFY config/app' 'CLOSE_WRITE,CLOSE config/app'
    kv set config/new 333
    events_are config 'CREATE config/new' 'MODIFY config/new' 'CLOSE_WRITE,CLOSE config/new'
    kv mv config/new config/app
    events_are config 'MOVED_FROM config/new' 'MOVED_TO config/app' 'ATTRIB config/app'
    kv expire config/app 1h
    events_are config 'ATTRIB config/app'
    kv del config/app
    events_are config 'DELETE config/app'
    kv mkdir config/sub
    events_are config 'CREATE,ISDIR config/sub'
    kv rmdir config/sub
    events_are config 'DELETE,ISDIR config/sub'
    kv watch --since "$index" --count 14 >"$T/changes"
    is 7 grep -vc marker "$T/changes"
    is "$(tail -n 1 "$T/changes" | cut -d' ' -f2-)" echo "create config/marker$MARKERS"
    [ "$(notify_stat failures)" -eq 0 ]
}

@test "Redis clients, expiry and a move across the prefix raise events, and other keys do not" {
    watch_config '' .
    kv set other x
    redis-cli -s "$([ -d "$KV_STORE" ] && echo "$KV_STORE/kvfs.sock" || echo "$T/s.sock")" set config/token x
    await_events 'CREATE config/token'
    kv expire config/token 10ms
    await_events 'DELETE config/token'
    fails has_event '.* ./other'
    kv mv other config/moved
    await_events 'MOVED_TO config/moved'
    kv set staging/file x
    kv mv staging config/release
    await_events 'MOVED_TO,ISDIR config/release'
}

@test "the mount's own changes are reported once" {
    watch_config
    mkdir "$M/config/dir"
    echo 2 >>"$M/config/app"
    chmod 600 "$M/config/app"
    events_are config 'CREATE,ISDIR config/dir' 'MODIFY config/app' 'CLOSE_WRITE,CLOSE config/app' 'ATTRIB config/app'
    mv "$M/config/app" "$M/config/old"
    ln "$M/config/old" "$M/config/link"
    events_are config 'MOVED_FROM config/app' 'MOVED_TO config/old' 'CREATE config/link'
    rm "$M/config/old"
    rmdir "$M/config/dir"
    events_are config 'DELETE config/old' 'DELETE,ISDIR config/dir'
}

@test "the watch of a file or directory ends when another client removes it" {
    watch_config
    mkdir "$M/config/sub"
    start_watcher config/app config/sub
    kv set --replace config/app 2
    await_events 'DELETE_SELF config/app'
    kv rmdir config/sub
    await_events 'DELETE_SELF.* config/sub' 'DELETE,ISDIR config/sub'
}

@test "a removed working directory keeps its parent" {
    watch_config
    mkdir "$M/config/sub"
    pushd "$M/config/sub"
    kv rmdir config/sub
    drain_events config
    is "$(stat -c %i "$M/config")" stat -c %i ..
    popd
}

@test "getcwd works in a new directory, which still raises its event" {
    watch_config
    /usr/bin/python3 "$BATS_TEST_DIRNAME/enter_new_dirs.py" "$M/config" \
        "$([ -d "$KV_STORE" ] && echo "$KV_STORE/kvfs.sock" || echo "$T/s.sock")" 100
    drain_events config
    is 100 grep -c '^CREATE,ISDIR' "$T/events"
}

@test "a program enters a new directory only after a backlog of events" {
    is_long
    watch_config
    seq -f 'config/file%.0f x' 1000 | xargs kv mset
    kv mkdir config/job
    env -C "$M/config/job" mkdir "$M/config/entered"
    await_events 'CREATE,ISDIR config/entered'
    is $'CREATE,ISDIR config/job\nCREATE,ISDIR config/entered' grep CREATE,ISDIR <(events)
}

@test "a directory that is in use raises the events of its rename, and keeps its dentry" {
    watch_config
    mkdir "$M/config/old"
    echo 1 >"$M/config/old/file"
    start_watcher config/old/file
    pushd "$M/config/old"
    kv mv config/old config/new
    await_events 'MOVED_FROM,ISDIR config/old' 'MOVED_TO,ISDIR config/new' 'ATTRIB config/old/file'
    is "$M/config/new" pwd -P
    is "$M/config/new" readlink /proc/self/cwd
    popd
}

@test "a renamed directory keeps a nested mount, and its parent gets IN_ATTRIB instead" {
    needs_root 'to mount a tmpfs'
    BATS_TEST_FILENAME=notify_over_unix.bats watch_config submounts
    mkdir -p "$M/config/old/volume"
    mount -t tmpfs tmpfs "$M/config/old/volume" || skip "cannot mount a tmpfs here"
    forget_events config
    kv mv config/old config/new
    kv set config/file 1
    await_events 'ATTRIB,ISDIR config' 'CREATE config/file'
    umount "$M/config/new/volume"
}

@test "a renamed directory keeps a container's nested mount, and the others raise their events" {
    is_long
    needs_root 'to mount a tmpfs'
    BATS_TEST_FILENAME=notify_over_unix.bats watch_config
    mkdir -p "$M/config/old/volume"
    unshare --mount sh -c 'mount -t tmpfs tmpfs "$0/volume" && touch "$1" && exec sleep infinity' "$M/config/old" "$T/mounted" 3>&- &
    WATCHERS+=($!)
    wait_until test -e "$T/mounted"
    mkdir "$M/config/other"
    kv mv config/old config/new
    kv mv config/other config/moved
    await_events 'MOVED_TO,ISDIR config/moved'
    grep "$M/config/.*/volume" "/proc/$!/mountinfo"
}

@test "the watch of a file gets its changes, also if it is executable" {
    BATS_TEST_FILENAME=notify_over_unix.bats watch_config
    kill "${WATCHERS[0]}"
    chmod +x "$M/config/app"
    start_watcher config/app
    kv set config/app 22
    await_events 'MODIFY config/app' 'CLOSE_WRITE,CLOSE config/app'
}

@test "events need no request, and leave no lease for which a writer would wait" {
    local requests
    BATS_TEST_FILENAME=notify_over_unix.bats watch_config
    start_watcher config/app
    forget_events config
    exec 4<"$M/.kvfs" # a path through the changed root would cost a request
    requests=$(grep '^requests.total:' /proc/self/fd/4/stats)
    kv set config/app 22
    kv set config/sub/new 1
    kv mv config/sub/new config/new
    kv mv config/app config/sub/app
    kv mv config/new new
    kv mv new config/new
    kv del config/new
    await_events 'CLOSE_WRITE,CLOSE config/app' 'MOVED_TO config/new' 'MOVED_FROM config/app' 'DELETE config/new'
    is "$requests" grep '^requests.total:' /proc/self/fd/4/stats
    exec 4<&-
}

@test "no event makes the execution of a file fail" {
    is_long
    watch_config
    printf '#!/bin/true\n' >"$M/config/app"
    chmod +x "$M/config/app"
    /usr/bin/python3 - "$M/config" "$([ -d "$KV_STORE" ] && echo "$KV_STORE/kvfs.sock" || echo "$T/s.sock")" <<'PYTHON'
import socket, subprocess, sys

store = socket.socket(socket.AF_UNIX)
store.connect(sys.argv[2])
for _ in range(500):
    store.sendall(b"SETRANGE config/app 0 #\r\n")
    assert store.recv(100).startswith(b":")
    subprocess.run([sys.argv[1] + "/app"], check=True)
PYTHON
    await_events 'CLOSE_WRITE,CLOSE config/app'
}

@test "a read-only mount gets the events of several prefixes, and rejects writes" {
    mount_empty_store -o ro,notify=config,notify=inbox
    kv set config/app 1
    kv mkdir inbox
    start_watcher config inbox .
    kv set other 1
    kv set config/app 2
    kv set inbox/job 1
    await_events 'CLOSE_WRITE,CLOSE config/app' 'CREATE inbox/job' 'CLOSE_WRITE,CLOSE inbox/job'
    fails has_event '.* ./other'
    exits 1 'Read-only file system' bash -c ': >>"$0"' "$M/config/app"
    exits 1 'Read-only file system' rm "$M/inbox/job"
    exits 1 'cannot remount with rw' kvfs -o remount,rw "$KV_STORE" "$M"
    grep -x 'notify: /config,/inbox' "$M/.kvfs/config"
}

@test "a prefix that looks like a switch or a pattern mounts with a warning" {
    mount_empty_store -o 'notify=config,notify=Yes,notify=a/b/*.conf,notify=*'
    is 3 grep -c 'notify=' "$T/kvfs.log"
    grep 'notify=Yes .* use notify=/,' "$T/kvfs.log"
    grep 'notify=a/b/\*.conf .* use notify=a/b$' "$T/kvfs.log"
    grep 'notify=\* .* use notify=/$' "$T/kvfs.log"
}

@test "a watcher that reads after an event sees the change" {
    watch_config
    /usr/bin/python3 - "$M/config" <<'PYTHON'
import ctypes, os, select, subprocess, sys

libc, top = ctypes.CDLL(None), sys.argv[1]
events = libc.inotify_init()
libc.inotify_add_watch(events, top.encode(), 2)
for number in range(2, 60):
    value = str(number).encode() * (number % 7 * 500 + 1)
    writer = subprocess.Popen(["kv", "set", "config/app", value], stdout=subprocess.DEVNULL)
    assert select.select([events], [], [], 60)[0]
    os.read(events, 4096)
    with open(top + "/app", "rb") as file:
        assert file.read() == value
    assert writer.wait() == 0
PYTHON
}

@test "a nested mount is never entered" {
    needs_root 'to mount a tmpfs'
    watch_config submounts
    mkdir "$M/config/sub"
    mount -t tmpfs tmpfs "$M/config/sub" || skip "cannot mount a tmpfs here"
    echo local >"$M/config/sub/file"
    touch -d @1000 "$M/config/sub/file"
    kv set config/sub/file 1
    drain_events config
    kv del config/sub/file
    drain_events config
    is 1000 stat -c %Y "$M/config/sub/file"
    umount "$M/config/sub"
}

@test "a read-only bind mount gets the events, and the mount itself cannot become read-only" {
    needs_root 'for a bind mount'
    watch_config
    mkdir "$T/bound"
    mount --bind -o ro "$M/config" "$T/bound" || skip "cannot make a bind mount here"
    M=$T start_watcher bound
    kv set config/app 2
    wait_until grep -qx "MODIFY $T/bound/app" "$T/events"
    umount "$T/bound"
    exits 1 'cannot remount with ro' kvfs -o remount,ro "$KV_STORE" "$M"
}

@test "a file system on top of the mount point is never changed" {
    needs_root 'to mount a tmpfs'
    watch_config
    exec 4<"$M/.kvfs"
    mount -t tmpfs tmpfs "$M" || skip "cannot mount a tmpfs here"
    mkdir "$M/config"
    echo local >"$M/config/app"
    kv del config/app
    wait_until grep -q '^notify.failures: [1-9]' /proc/self/fd/4/stats
    is local cat "$M/config/app"
    exec 4<&-
    wait_until umount "$M" # kvfs calls statx on the mount point before each event
}

@test "Python's watchdog and Node see a change, a replacement and a removal" {
    is_long
    /usr/bin/python3 -c 'import watchdog' || skip "python3-watchdog is not installed"
    command -v node >/dev/null || skip "Node.js is not installed"
    watch_config
    /usr/bin/python3 -u - "$M/config" >"$T/watchdog" 3>&- <<'PYTHON' &
import os, sys
from watchdog import events, observers

class Printer(events.FileSystemEventHandler):
    def on_any_event(self, event):
        print(event.event_type, os.path.basename(getattr(event, "dest_path", "") or event.src_path))

observer = observers.Observer()
observer.schedule(Printer(), sys.argv[1], recursive=True)
observer.start()
print("ready")
observer.join()
PYTHON
    WATCHERS+=($!)
    node -e 'require("fs").watch(process.argv[1], console.log); console.log("ready")' "$M/config" >"$T/node" 3>&- &
    WATCHERS+=($!)
    both_print() { wait_until grep -qx "$1" "$T/watchdog" && wait_until grep -qx "$2" "$T/node"; }
    both_print ready ready
    kv set config/app 2
    both_print 'modified app' 'change app'
    kv set config/new 3
    both_print 'created new' 'rename new'
    kv mv config/new config/app
    both_print 'moved app' 'rename app'
    kv set config/sub/file 4
    both_print 'created file' 'rename sub'
    kv del config/marker1
    both_print 'deleted marker1' 'rename marker1'
}
