"""A relay to a local server that limits the throughput of each connection in both directions.

    narrow_link.py HOST:PORT BYTES_PER_SECOND      prints the address at which it listens
"""
import contextlib
import socket
import sys
import threading
import time

HOST, PORT = sys.argv[1].split(":")
RATE, PIECE_BYTES = int(sys.argv[2]), 16384


def relay(source, target):
    with contextlib.suppress(OSError):
        while data := source.recv(PIECE_BYTES):
            target.sendall(data)
            time.sleep(len(data) / RATE)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


listener = socket.create_server(("127.0.0.1", 0))
print("%s:%d" % listener.getsockname(), flush=True)
while True:
    client = listener.accept()[0]
    server = socket.create_connection((HOST, int(PORT)))
    for ends in ((client, server), (server, client)):
        threading.Thread(target=relay, args=ends, daemon=True).start()
