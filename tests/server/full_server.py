"""Fills a server with clients; see full_server.bats.

    full_server.py HOST:PORT READY_FILE KIND COUNT

Connects clients until one is rejected, and prints its error. Then opens COUNT more connections of a KIND: `idle` ones
send nothing, `info` ones send that request. Creates READY_FILE, and keeps all connections until it is killed.
"""
import contextlib
import pathlib
import signal
import sys

from raw_client import RawClient

address, ready_file, kind, count = "kv://" + sys.argv[1], *sys.argv[2:]
clients = []


def connect_and_call(method):
    """Returns the error. A member's new connection displaces one beyond the limit that has not sent a request yet."""
    for _ in range(20):
        clients.append(RawClient(address))
        with contextlib.suppress(ConnectionError):
            clients[-1].send(clients[-1].request(method))
            if reply := clients[-1].receive():
                return reply[2]
    raise AssertionError(f"the server closes each connection before it replies to {method}")


while not (error := connect_and_call("ping")):
    assert len(clients) < 500, "no client was rejected"
assert error[0] == "BUSY" and clients[-1].receive() is None, error
print(error[1], flush=True)
for _ in range(int(count)):
    if kind == "info":
        assert connect_and_call("info") is None
    else:
        clients.append(RawClient(address))
pathlib.Path(ready_file).touch()
signal.pause()
