"""A round-robin balancer for the loopback port argv[2], with a second backend that is down. Prints its address.

It closes the first connection and every other one, or only the first if argv[1] is `once`.
"""
import contextlib
import itertools
import socket
import sys
import threading


def forward(source, target):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


listener = socket.create_server(("127.0.0.1", 0))
print("%s:%d" % listener.getsockname(), flush=True)
for number in itertools.count():
    client, _ = listener.accept()
    if number == 0 or (number % 2 == 0 and sys.argv[1] != "once"):
        client.close()
        continue
    server = socket.create_connection(("127.0.0.1", int(sys.argv[2])))
    for ends in (client, server), (server, client):
        threading.Thread(target=forward, args=ends).start()
