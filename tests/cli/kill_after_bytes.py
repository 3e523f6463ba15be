"""Runs kv through a relay, and kills it once the server has received exactly BYTES from it.

    kill_after_bytes.py SERVER_SOCKET BYTES ARGUMENT...

The relay forwards nothing beyond that point, so kv cannot finish first, however fast it is.
"""
import select
import signal
import socket
import subprocess
import sys

TIMEOUT_S = 30

path, left = sys.argv[1], int(sys.argv[2])
socket.setdefaulttimeout(TIMEOUT_S)
server = socket.socket(socket.AF_UNIX)
server.connect(path)
listener = socket.create_server(f"{path}.relay", family=socket.AF_UNIX)
command = subprocess.Popen(["kv", "-s", f"kv+unix://{path}.relay", *sys.argv[3:]])
try:
    client, _ = listener.accept()
    while left:
        readable = select.select([client, server], [], [], TIMEOUT_S)[0]
        assert readable, f"kv stalled {left} bytes early"
        data = readable[0].recv(min(left, 65536))
        assert data, f"the connection closed {left} bytes early"
        if readable[0] is client:
            server.sendall(data)
            left -= len(data)
        else:
            client.sendall(data)
finally:
    command.kill()
assert command.wait() == -signal.SIGKILL

# The server closes the connection after it has executed the complete requests.
server.shutdown(socket.SHUT_WR)
while server.recv(65536):
    pass
