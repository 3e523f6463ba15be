# Loses the reply to a request: `load ../lib/lost_reply`, after common. The file's teardown must call stop_mute_relay.

# start_mute_relay SOCKET TEXT: relays $T/mute.sock to the socket. Replies are lost once a request contains the text.
start_mute_relay() {
    stop_mute_relay
    /usr/bin/python3 "$KV_TOP/tests/lib/mute_relay.py" "$T/mute.sock" "$1" "$2" >"$T/mute.out" 3>&- &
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
