"""Relays one connection to a server, and overstates its free space: statfs_relay.py SOCKET SERVER_SOCKET FREE_MIB

For a mount, the effect is that of a store which fills up directly after each statfs.
"""
import contextlib
import os
import socket
import sys
import threading

import msgpack

WRITABLE_BYTES = int(sys.argv[3]) << 20


def forward_requests():
    with contextlib.suppress(OSError):
        while data := client.recv(1 << 20):
            server.sendall(data)
    server.shutdown(socket.SHUT_RDWR)


def forward_replies():
    for message in msgpack.Unpacker(server.makefile("rb", buffering=0), strict_map_key=False):
        for part in message:
            if isinstance(part, dict) and "bytes_writable" in part:
                part["bytes_writable"] = WRITABLE_BYTES
        client.sendall(msgpack.packb(message))


listener, server = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1] + "~")
listener.listen()
os.rename(sys.argv[1] + "~", sys.argv[1])
client = listener.accept()[0]
server.connect(sys.argv[2])
threading.Thread(target=forward_requests, daemon=True).start()
with contextlib.suppress(OSError):
    forward_replies()
