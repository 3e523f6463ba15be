"""Fills a server with clients; see full_server.bats.

    full_server.py HOST:PORT READY_FILE KIND COUNT

Connects clients until one is rejected, and prints its error. Then opens COUNT more connections of a KIND: `idle` ones
send nothing, `info` ones send that request. Creates READY_FILE, and keeps all connections until it is killed.
"""
import pathlib
import signal
import sys

from raw_client import RawClient

address, ready_file, kind, count = "kv://" + sys.argv[1], *sys.argv[2:]
clients = []
while True:
    clients.append(RawClient(address))
    error, _ = clients[-1].try_call("ping")
    if error:
        break
    assert len(clients) < 500, "no client was rejected"
assert error[0] == "BUSY" and clients[-1].receive() is None, error
print(error[1], flush=True)
for _ in range(int(count)):
    clients.append(RawClient(address))
    if kind == "info":
        clients[-1].call("info")
pathlib.Path(ready_file).touch()
signal.pause()
