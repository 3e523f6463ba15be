"""A round-robin balancer for the loopback port argv[2], with a second backend that is down. Prints its address.

It closes the first connection and every other one, or only the first if argv[1] is `once`. With `slow` it closes
none, and delays all replies but the first of a connection.
"""
import contextlib
import itertools
import socket
import sys
import threading
import time


def forward(source, target, delay_s):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
            time.sleep(delay_s)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


listener = socket.create_server(("127.0.0.1", 0))
print("%s:%d" % listener.getsockname(), flush=True)
for number in itertools.count():
    client, _ = listener.accept()
    is_slow = sys.argv[1] == "slow"
    if not is_slow and (number == 0 or (number % 2 == 0 and sys.argv[1] != "once")):
        client.close()
        continue
    server = socket.create_connection(("127.0.0.1", int(sys.argv[2])))
    for ends in (client, server, 0), (server, client, 0.8 * is_slow):
        threading.Thread(target=forward, args=ends).start()
