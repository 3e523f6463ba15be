"""Sends requests to one node, prints "held", and keeps the connection open until it is killed.

    holder.py HOST:PORT [--once] [REQUEST...]

Each request is JSON, such as ["lock", "key"]. With --once, the program exits after the last reply.
"""
import json
import signal
import socket
import sys

import msgpack

host, port = sys.argv[1].split(":")
with socket.create_connection((host, int(port))) as node:
    replies = msgpack.Unpacker(node.makefile("rb", buffering=0))
    for number, request in enumerate((json.loads(text) for text in sys.argv[2:] if text != "--once"), 1):
        node.sendall(msgpack.packb([0, number, request[0], request[1:]]))
        error = next(replies)[2]
        assert error is None, error
    print("held", flush=True)
    if "--once" not in sys.argv:
        signal.pause()
