#!/usr/bin/env bats
# Mounts after the machine has been suspended.

load ../../lib/common
load ../../lib/clocks
load ../../lib/expect

setup() {
    setup_kvfs
    make_clock
}

# Stopped processes must be resumed before they can be terminated.
teardown() {
    [ -z "${STOPPED:-}" ] || kill -CONT $STOPPED 2>/dev/null || true
    cd / && umount_all || true
    [ -z "${NETWORK:-}" ] || kill "$NETWORK"
    teardown_kvfs
}

# start_network: forwards the socket $T/network to the server. Stopping the process NETWORK interrupts the link.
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

# Succeeds if a read blocks, because it needs the unreachable server.
shows_nothing() { [ -z "$(timeout 0.5 cat "$T/mnt/file")" ]; }

@test "a mount whose lease expired during suspend shows no stale data after resume" {
    local began
    start_server --lease 4s
    start_network
    kv set file old
    with_clock mount_kvfs "kv+unix://$T/network" "$T/mnt"
    is old cat "$T/mnt/file"
    KVFS=$(daemon_of "$T/mnt")
    STOPPED="$(pids_of_mount "$T/mnt") $NETWORK"
    kill -STOP $STOPPED
    began=$SECONDS
    kv set file new # returns when the lease has expired
    move_clock 0 $((SECONDS - began))

    kill -CONT "$KVFS" # the network and the keeper stay stopped
    WAIT_S=2 wait_until shows_nothing
    kill -CONT $STOPPED
    is new cat "$T/mnt/file"
}
