"""Sends requests to one node, says "held", and keeps the connection until it is killed: holder.py HOST:PORT [REQUEST...].

A request is JSON: ["lock", "key"]. With --once it ends after the last answer.
"""
import json
import signal
import socket
import sys

import msgpack

host, port = sys.argv[1].split(":")
with socket.create_connection((host, int(port))) as node:
    answers = msgpack.Unpacker(node.makefile("rb", buffering=0))
    for number, request in enumerate((json.loads(text) for text in sys.argv[2:] if text != "--once"), 1):
        node.sendall(msgpack.packb([0, number, request[0], request[1:]]))
        error = next(answers)[2]
        assert error is None, error
    print("held", flush=True)
    if "--once" not in sys.argv:
        signal.pause()
