#!/usr/bin/env bats
# What mounts show when the machine has slept.

load ../../lib/common
load ../../lib/clocks
load ../../lib/expect

setup() {
    setup_kvfs
    make_clock
}

# Who was stopped goes on, else it could not be ended.
teardown() {
    [ -z "${STOPPED:-}" ] || kill -CONT $STOPPED 2>/dev/null || true
    cd / && umount_all || true
    [ -z "${NETWORK:-}" ] || kill "$NETWORK"
    teardown_kvfs
}

# start_network: a socket $T/network that leads to the server, as long as the process NETWORK is not stopped.
start_network() {
    /usr/bin/python3 - "$T/network" "$T/s.sock" 3>&- <<'EOF' &
import select, socket, sys

listener = socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1])
listener.listen()
others = {}
while True:
    for ready in select.select([listener, *others], [], [])[0]:
        if ready is listener:
            near, far = listener.accept()[0], socket.socket(socket.AF_UNIX)
            far.connect(sys.argv[2])
            others |= {near: far, far: near}
        elif ready in others:
            try:
                data = ready.recv(65536)
                others[ready].sendall(data)
            except OSError:
                data = b""
            if not data:
                for end in (ready, others[ready]):
                    del others[end]
                    end.close()
EOF
    NETWORK=$!
    wait_until test -S "$T/network"
}

# It has to ask the server, which it cannot.
shows_nothing() { [ -z "$(timeout 0.5 cat "$T/mnt/file")" ]; }

@test "a mount that has slept through its lease shows nothing old after waking" {
    local began
    start_server --lease 4s
    start_network
    kv set file old
    with_clock mount_kvfs "kv+unix://$T/network" "$T/mnt"
    is old cat "$T/mnt/file"
    KVFS=$(daemon_of "$T/mnt")
    STOPPED="$KVFS $(pgrep -P "$KVFS" -x kvguard) $NETWORK"
    kill -STOP $STOPPED
    began=$SECONDS
    kv set file new # has its answer when the lease is over
    move_clock 0 $((SECONDS - began))

    kill -CONT "$KVFS" # the network is not there yet, and the guard is kept from helping
    WAIT_S=2 wait_until shows_nothing
    kill -CONT $STOPPED
    is new cat "$T/mnt/file"
}
