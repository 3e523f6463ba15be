#!/usr/bin/env bats
# The server is unreachable: stopped, killed or not yet started. A mount then waits (hard) or fails (soft,timeo=). It
# never shows an empty directory instead, and can always be interrupted and unmounted.

load ../../lib/common
load ../../lib/expect
load ../../lib/mounts

# A stopped server must be resumed before it can be terminated.
teardown() {
    [ -z "${SERVER_PID:-}" ] || kill -CONT "$SERVER_PID" 2>/dev/null || true
    teardown_kvfs
}

# The mount has cached dir/file and may serve it for a while without the server. It has not cached dir/unseen.
mount_and_stop_server() {
    start_server
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M" "$@"
    kv mset dir/file v dir/unseen v
    is v cat "$M/dir/file"
    kill -STOP "$SERVER_PID"
}

# start_blocked COMMAND...: runs the command in the background and waits until it blocks in a FUSE request. Sets WAITER.
# SIGINT is reset, because a non-interactive shell makes its jobs ignore it.
start_blocked() {
    env --default-signal=INT "$@" >"$T/out" 2>"$T/err" </dev/null 3>&- &
    WAITER=$!
    wait_until waits_for_mount "$WAITER"
}

expect_exit_status() {
    local status=0
    wait_until process_ended "$WAITER"
    wait "$WAITER" || status=$?
    [ "$status" -eq "$1" ] || {
        echo "status $status, not $1"
        cat "$T/out" "$T/err"
        return 1
    }
}

@test "a program blocks while the server is stopped, and continues when it resumes" {
    mount_and_stop_server
    start_blocked cat "$M/dir/unseen"
    kill -CONT "$SERVER_PID"
    expect_exit_status 0
    is v cat "$T/out"
}

@test "a listing blocks while the server is stopped, instead of being empty" {
    mount_and_stop_server
    start_blocked ls -A "$M"
    kill -CONT "$SERVER_PID"
    expect_exit_status 0
    is dir cat "$T/out"
}

@test "Ctrl-C interrupts a program that waits for a stopped server" {
    local command
    mount_and_stop_server
    echo other >"$T/other"
    for command in "cat $M/dir/unseen" "ls -l $M/dir" "cp $T/other $M/dir/new" "stat $M/x"; do
        # shellcheck disable=SC2086 # a command and its arguments
        start_blocked $command
        kill -INT "$WAITER"
        expect_exit_status 130
        [ ! -s "$T/out" ]
    done
}

@test "a handled signal interrupts a blocked write or fsync" {
    local call
    for call in 'EIO syswrite($file, "x")' 'EINTR $file->sync'; do
        start_server --cache-lease 10s
        M=$T/mnt
        mount_kvfs "$KV_STORE" "$M"
        kv set file v
        exec 9<>"$M/file"
        kill -STOP "$SERVER_PID"
        # The write has been sent, so it must not fail with EINTR, after which a program would repeat it.
        start_blocked perl -MIO::Handle -e '$SIG{INT} = sub {}; open $file, "+<&=9" or die;' \
            -e "${call#* } or \$!{${call%% *}} and exit 42"
        kill -INT "$WAITER"
        expect_exit_status 42
        exec 9>&-
        fusermount3 -u "$M"
        kill -CONT "$SERVER_PID"
        stop_server
    done
}

@test "a timer signal does not interrupt a wait for a stopped or killed server, but a later Ctrl-C does" {
    # Perl does not retry after EINTR.
    local ticking='use Time::HiRes "setitimer"; $SIG{ALRM} = sub {}; setitimer(0, 0.1, 0.1); mkdir shift or die "$!\n"'
    mount_and_stop_server
    start_blocked perl -e "$ticking" "$M/one"
    sleep 1.5 # longer than the grace period of an interrupted call
    kill -CONT "$SERVER_PID"
    expect_exit_status 0
    kill_server
    start_blocked perl -e "$ticking" "$M/two"
    sleep 0.5
    start_server
    expect_exit_status 0
    kill_server
    start_blocked perl -e "$ticking" "$M/three"
    sleep 0.5
    kill -INT "$WAITER"
    expect_exit_status 130
}

@test "ignored signals do not interrupt a wait, although they stay pending under strace" {
    is_long
    mount_and_stop_server
    # Once its parent is blocked, the child sends SIGUSR1 and exits, which also raises SIGCHLD.
    strace -f -qq -o "$T/calls" perl -e '$SIG{USR1} = "IGNORE"; my $parent = $$;
        if (!fork) { 1 until `cat /proc/$parent/wchan` =~ /fuse|request_wait/; kill USR1 => $parent; exit }
        mkdir shift or die "$!\n"' "$M/dir/new" >"$T/out" 2>"$T/err" </dev/null 3>&- &
    WAITER=$!
    wait_until grep -qs 'kill(.*SIGUSR1' "$T/calls"
    sleep 1.5 # longer than the grace period of an interrupted call
    kill -CONT "$SERVER_PID"
    expect_exit_status 0
    grep -q -- '--- SIGUSR1' "$T/calls"
}

@test "Ctrl-C interrupts a read that waits for the pages of a cached inode" {
    start_server --cache-lease 10s
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    kv set file "$(printf %05000d 0)" # too large to come with the stat
    stat "$M/file"
    kill -STOP "$SERVER_PID"
    env --default-signal=INT cat "$M/file" >"$T/out" 2>"$T/err" </dev/null 3>&- &
    WAITER=$!
    waits_for_page() { waits_for_mount "$WAITER" || grep -qsE 'folio|page' "/proc/$WAITER/wchan" "/proc/$WAITER/stack"; }
    wait_until waits_for_page
    kill -INT "$WAITER"
    expect_exit_status 130
    fusermount3 -u "$M"
    kill -CONT "$SERVER_PID"
}

@test "the mount works again after requests have been interrupted" {
    local i
    mount_and_stop_server
    for i in 1 2 3; do
        start_blocked cat "$M/dir/unseen"
        kill -INT "$WAITER"
        expect_exit_status 130
    done
    kill -CONT "$SERVER_PID"
    is v cat "$M/dir/file"
    echo w >"$M/dir/file"
    is w kv get dir/file
}

@test "a mount can be unmounted immediately while the server is stopped" {
    mount_and_stop_server
    timeout 5 fusermount3 -u "$M"
    wait_until no_kvfs_runs
}

@test "umount(8) and stat of the mount point work while the server is stopped, and statfs times out" {
    needs_root "to unmount without fusermount3"
    mount_and_stop_server
    timeout 5 stat "$M"
    exits 1 'timed out' stat -f "$M"
    timeout 5 umount "$M"
    wait_until no_kvfs_runs
}

@test "SIGTERM to kvfs unmounts while the server is stopped and programs are blocked" {
    local keeper
    mount_and_stop_server
    start_blocked cat "$M/dir/unseen"
    keeper=$(keeper_of "$M")
    kill -TERM "$keeper"
    wait_until process_ended "$keeper"
    [ -z "$(mounts_below "$M")" ]
    expect_exit_status 1
}

@test "after kill -9 of the server, programs wait for its restart" {
    start_server
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    echo v >"$M/file"
    kill_server
    start_blocked stat -c %F "$M/name"
    kill -INT "$WAITER"
    expect_exit_status 130
    start_blocked touch "$M/other"
    start_server
    expect_exit_status 0
    wait_until kv exists other
    echo again >"$M/file"
    is again kv get file
}

@test "a listing blocks after the server was killed, instead of being empty" {
    start_server
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    kv set dir/file v
    ls "$M/dir"
    kill_server
    start_blocked ls -A "$M"
    kill -INT "$WAITER"
    expect_exit_status 130
    start_blocked ls -A "$M/dir"
    kill -INT "$WAITER"
    expect_exit_status 130
    timeout 5 fusermount3 -u "$M"
}

@test "a mount can start before its server, and waits for it" {
    local store=kv+unix://$T/s.sock
    M=$T/mnt
    mount_kvfs "$store" "$M"
    start_blocked ls "$M"
    kill -INT "$WAITER"
    expect_exit_status 130
    start_blocked mkdir "$M/dir"
    start_server
    expect_exit_status 0
    is dir kv ls
}

@test "with umask, another user waits for the first connection too" {
    local as_nobody=(setpriv --reuid 65534 --regid 65534 --clear-groups)
    needs_root "to switch users"
    "${as_nobody[@]}" true || skip "cannot switch users"
    M=$T/mnt
    mount_kvfs "kv+unix://$T/s.sock" "$M" -o umask=000
    start_blocked env -C "$M" "${as_nobody[@]}" mkdir dir
    start_server
    expect_exit_status 0
    is dir kv ls
}

@test "another user waits for the first connection, and then has the rights of the mounted directory" {
    local as_nobody=(setpriv --reuid 65534 --regid 65534 --clear-groups) address mounted
    needs_root "to switch users"
    "${as_nobody[@]}" true || skip "cannot switch users"
    start_server --listen "$(private_host):0" --dir "$T/data"
    address=$(tcp_address)
    mount_kvfs "$address" "$T/all"
    mkdir -m 755 "$T/all/public"
    mkdir -m 700 "$T/all/private"
    touch "$T"/all/{,public/,private/}file
    fusermount3 -u "$T/all"
    for mounted in :0 /public:0 /private:1; do
        stop_server
        M=$T/mnt${mounted//[\/:]/}
        mount_kvfs "$address${mounted%:*}" "$M"
        start_blocked env -C "$M" "${as_nobody[@]}" stat file
        stat "$M" # gives the kernel the placeholder's mode
        start_server --listen "${address#kv://}" --dir "$T/data"
        expect_exit_status "${mounted#*:}"
    done
}

@test "a mount whose server never started can be unmounted immediately" {
    mount_kvfs "kv+unix://$T/s.sock" "$T/mnt"
    timeout 5 fusermount3 -u "$T/mnt"
    wait_until no_kvfs_runs
    start_server --listen "$(private_host):0"
    stop_server
    mount_kvfs "$(tcp_address)" "$T/mnt"
    timeout 5 fusermount3 -u "$T/mnt"
}

@test "with soft,timeo= calls time out while the server is stopped, and return no wrong result" {
    mount_and_stop_server -o soft,timeo=1
    exits 1 'timed out' cat "$M/dir/unseen"
    exits 2 'timed out' ls -A "$M/dir"
    exits 1 'timed out' mkdir "$M/sub"
    kill -CONT "$SERVER_PID"
    wait_until cat "$M/dir/file"
    is v cat "$M/dir/file"
    is $'file\nunseen' ls -A "$M/dir"
}

@test "with soft,timeo= calls fail while there is no server, and succeed once it starts" {
    is_long
    M=$T/mnt
    mount_kvfs "kv+unix://$T/s.sock" "$M" -o soft,timeo=1
    exits 2 'timed out|refused' ls -A "$M"
    exits 1 'timed out|refused' touch "$M/file"
    start_server
    wait_until touch "$M/file"
    is file kv ls
}

@test "no write is lost when the server is repeatedly stopped and resumed" {
    local i writer
    mount_and_stop_server
    kill -CONT "$SERVER_PID"
    for ((i = 1; ; i++)); do
        echo "line $i" >"$M/dir/line-$i"
        echo "line $i"
        [ ! -e "$T/end" ] || break
    done >"$T/written" 3>&- &
    writer=$!
    for i in 1 2 3 4 5; do
        await_more_lines "$T/written" 30
        kill -STOP "$SERVER_PID"
        wait_until waits_for_mount "$writer"
        kill -CONT "$SERVER_PID"
    done
    touch "$T/end"
    wait "$writer"
    sed 's|line |dir/line-|' "$T/written" | xargs -n 100 kv mget | grep . | cmp - "$T/written"
}

@test "kv reports a missing or unresponsive server, and exits with status 3" {
    exits 3 "$T/s.sock" kv -s "kv+unix://$T/s.sock" get key
    start_server --listen "$(private_host):0"
    stop_server
    exits 3 "$(tcp_address)" kv -s "$(tcp_address)" ping
    start_server
    kill -STOP "$SERVER_PID"
    exits 3 'no reply' kv --timeout 300ms get key
    env --default-signal=INT kv --timeout 0 get key >"$T/out" 2>"$T/err" 3>&- &
    WAITER=$!
    wait_until grep -qE 'epoll|ep_poll' "/proc/$WAITER/wchan"
    kill -INT "$WAITER"
    expect_exit_status 130
}

@test "a mount exits cleanly while releases of unlinked files are pending" {
    local i daemon
    needs_mount
    M=$T/mnt
    start_server
    mkdir "$M"
    "$KV_BIN/kvfs" -f "$KV_STORE" "$M" >"$T/kvfs.out" 2>&1 3>&- &
    local keeper=$!
    wait_until mountpoint -q "$M"
    daemon=$(daemon_of "$M")
    for i in 1 2 3; do echo "$i" >"$M/file$i"; done
    exec 5<"$M/file1" 6<"$M/file2" 7<"$M/file3"
    rm "$M"/file*
    kill -STOP "$SERVER_PID"
    # Close one file first, so that its release is in flight while the others are queued.
    local before
    before=$(bytes_read_by "$daemon")
    exec 5<&-
    wait_until has_read_more "$daemon" "$before"
    exec 6<&- 7<&-
    fusermount3 -u "$M"
    wait "$keeper"
    kill -CONT "$SERVER_PID"
}

# Prints the number of bytes that a process has read.
bytes_read_by() { sed -n 's/^rchar: //p' "/proc/$1/io"; }

has_read_more() { [ "$(bytes_read_by "$1")" -gt "$2" ]; }
