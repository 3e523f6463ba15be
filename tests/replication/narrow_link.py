"""A relay to a local server that limits the throughput of each connection in both directions.

    narrow_link.py HOST:PORT BYTES_PER_SECOND      prints the address at which it listens

SIGUSR1 switches the limit off, or on again.
"""
import contextlib
import signal
import socket
import sys
import threading
import time

HOST, PORT = sys.argv[1].split(":")
RATE, PIECE_BYTES = int(sys.argv[2]), 16384
is_limited = True


def toggle_limit(*_):
    global is_limited
    is_limited = not is_limited


def relay(source, target):
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(PIECE_BYTES):
            target.sendall(data)
            if is_limited:
                time.sleep(len(data) / RATE)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


signal.signal(signal.SIGUSR1, toggle_limit)
listener = socket.create_server(("127.0.0.1", 0))
print("%s:%d" % listener.getsockname(), flush=True)
while True:
    client = listener.accept()[0]
    server = socket.create_connection((HOST, int(PORT)))
    for ends in ((client, server), (server, client)):
        threading.Thread(target=relay, args=ends, daemon=True).start()
