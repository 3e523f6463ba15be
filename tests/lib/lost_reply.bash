# Loses the reply to a request: `load ../lib/lost_reply`, after common. The file's teardown must call stop_mute_relay.

# start_mute_relay SOCKET TEXT [drop]: relays $T/mute.sock to the socket. Replies are lost once a request contains the
# text. With `drop`, so are requests.
start_mute_relay() {
    stop_mute_relay
    /usr/bin/python3 "$KV_TOP/tests/lib/mute_relay.py" "$T/mute.sock" "$@" >"$T/mute.out" 3>&- &
    MUTE_PID=$!
    wait_until test -s "$T/mute.out"
}

# break_connections: the relay closes its connections, and forwards everything on new ones.
break_connections() { kill -USR1 "$MUTE_PID"; }

stop_mute_relay() {
    [ -n "${MUTE_PID:-}" ] || return 0
    kill "$MUTE_PID"
    wait "$MUTE_PID" || true
    rm -f "$T/mute.sock" "$T/mute.out"
    unset MUTE_PID
}

# mount_through_relay SCHEME [ARGUMENT...]: mounts the relay at $T/mnt. Logs to $T/mount.log, and saves values in $T.
mount_through_relay() {
    needs_mount
    mkdir -p "$T/mnt"
    TMPDIR=$T kvfs -f "${@:2}" "$1+unix://$T/mute.sock" "$T/mnt" >"$T/mount.log" 2>&1 </dev/null 3>&- &
    wait_until is_mounted "$T/mnt"
}
