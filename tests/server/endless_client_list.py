"""A mock node with an endless client list: `clients` returns a full page, and then always one more row.

    endless_client_list.py SOCKET [ERROR]      with ERROR, the second page fails with that code
"""
import socket
import sys

import msgpack

PAGE = 10000

listener = socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1])
listener.listen()
print("listening", flush=True)


def clients(since):
    if since and sys.argv[2:]:
        return [sys.argv[2], "there is no second page", None], None
    return None, [{"session": since + 1 + i} for i in range(1 if since else PAGE)]


while True:
    connection, _ = listener.accept()
    unpacker = msgpack.Unpacker()
    while data := connection.recv(65536):
        unpacker.feed(data)
        for kind, *message in unpacker:
            if kind == 0:
                id, method, params = message
                since = params[0].get("since", 0) if params else 0
                error, result = clients(since) if method == "clients" else (None, {})
                connection.sendall(msgpack.packb([1, id, error, result]))
