"""handshake_burst.py HOST COUNT: starts COUNT TLS handshakes with a node at once, and waits for its replies.

Simulated mounts share a CPU, so they reach a node one after another. Real hosts do not. This program prepares all its
handshakes first, and abandons each at the node's reply, which is most of the node's work.
"""
import contextlib
import socket
import ssl
import sys


def create_client_hello(context):
    output = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), output, server_hostname="node").do_handshake()
    return output.read()


def main():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    hellos = [create_client_hello(context) for _ in range(int(sys.argv[2]))]
    sockets = [socket.create_connection((sys.argv[1], 7400), 30) for _ in hellos]
    for each, hello in zip(sockets, hellos):
        each.sendall(hello)
    if not all(each.recv(1) == b"\x16" for each in sockets):
        sys.exit("the node has rejected a handshake")


main()
