"""Clients for the tests of dumps.

    dump_client.py rename ADDRESS DIR PLACE...    renames things around the places until DIR/stop exists
    dump_client.py relay ADDRESS DIR STEP         holds the first dump at this step until DIR/continue exists
    dump_client.py stall ADDRESS                  starts dumps, and modifies the store without reading them
"""
import itertools
import pathlib
import select
import socket
import sys
import time

import msgpack
from raw_client import RawClient

THINGS = 8


def rename(address, directory, *places):
    """Even things are files, and odd things are directories with one file. Each file's name is f and the number."""
    client = RawClient(address, 120)

    def key(thing, turn):
        return f"{places[(thing + turn) % len(places)]}/{'fd'[thing % 2]}{thing}"

    for thing in range(THINGS):
        client.call("set", key(thing, 0) + (f"/f{thing}" if thing % 2 else ""), str(thing))
    for turn in itertools.count():
        client.send(b"".join(client.request("rename", key(i, turn), key(i, turn + 1)) for i in range(THINGS)))
        for _ in range(THINGS):
            error = client.receive()[2]
            assert error is None, error
        pathlib.Path(directory, "renaming").touch()
        if pathlib.Path(directory, "stop").exists():
            return


def relay(address, directory, step):
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(f"{directory}/relay.sock")
    listener.listen()
    pathlib.Path(directory, "listening").touch()
    client, server = listener.accept()[0], RawClient(address, 120).socket
    while True:
        ready = select.select([client, server], [], [])[0][0]
        data = ready.recv(1 << 20)
        if not data:
            return
        if ready is client and msgpack.packb("dump") in data and step.encode() in data:
            pathlib.Path(directory, "held").touch()
            while not pathlib.Path(directory, "continue").exists():
                time.sleep(0.01)
        (server if ready is client else client).sendall(data)


def stall(address):
    client = RawClient(address, 120)

    def set_all(byte):
        for key in range(24):
            client.call("set", str(key), byte * (1 << 20))

    set_all(b"a")
    for ticket in range(16):
        client.call("dump", "open", ticket)
    client.expect_error("EBUSY", "too many dumps", "dump", "open", 16)
    client.expect_error("ENOENT", "lost", "dump", "read", 0)
    for ticket in range(2):
        client.call("dump", "start", ticket)
    client.expect_error("ENOENT", "lost", "dump", "read", 0, 1)
    set_all(b"b")
    for ticket in range(2):
        client.expect_error("ENOMEM", "modified faster", "dump", "read", ticket)
        client.call("dump", "close", ticket)


globals()[sys.argv[1]](*sys.argv[2:])
