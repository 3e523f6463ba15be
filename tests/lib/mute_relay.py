"""A relay between Unix sockets that discards all replies from the first request that contains TEXT until SIGUSR1.

    mute_relay.py LISTEN SERVER TEXT [drop]

SIGUSR1 also breaks the open connections. With `drop`, that request and the later ones are discarded too, and each
prints "dropped".
"""
import contextlib
import os
import select
import signal
import socket
import sys

text = os.fsencode(sys.argv[3])
signals, wakeup = socket.socketpair()
wakeup.setblocking(False)
signal.set_wakeup_fd(wakeup.fileno())
signal.signal(signal.SIGUSR1, lambda *_: None)
listener = socket.create_server(sys.argv[1], family=socket.AF_UNIX)
print("ready", flush=True)
peers, clients, is_muted = {}, set(), False


def disconnect(sockets):
    for one in sockets:
        del peers[one]
        one.close()


while True:
    source = select.select([signals, listener, *peers], [], [])[0][0]
    if source is signals:
        signals.recv(1)
        text, is_muted = None, False
        disconnect(list(peers))
    elif source is listener:
        client, server = listener.accept()[0], socket.socket(socket.AF_UNIX)
        clients.add(client)
        peers.update({client: server, server: client})
        if server.connect_ex(sys.argv[2]):
            disconnect([client, server])
    else:
        with contextlib.suppress(OSError):
            if data := source.recv(65536):
                is_muted |= source in clients and text is not None and text in data
                if is_muted and source in clients and sys.argv[4:]:
                    print("dropped", flush=True)
                elif source in clients or not is_muted:
                    peers[source].sendall(data)
                continue
        disconnect([source, peers[source]])
