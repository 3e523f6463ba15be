"""Clients of a primary whose lease has expired; see lease_expiry.bats.

    lease_expiry.py CHECK ADDRESS ARGUMENT...
"""
import os
import signal
import subprocess
import sys
import time

import msgpack
from raw_client import RawClient


def wait_until(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.01)


def info(client, section, field):
    return client.call("info", section)[section][field]


def pause_replica(operator, pid):
    """Pauses the replica. With min-in-sync 2, the primary then has no lease until the replica resumes."""
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: info(operator, "replication", "in_sync") == 1)


def check_postponed(address, replica_pid):
    operator, writer, leaver, holder, newcomer, quitter = (RawClient(address) for _ in range(6))
    leaver.call("hello", {"session": 0})
    holder.call("tmpfile", "")
    writer.call("set", "brief", "x", {"ttl": 700})
    expired_at = time.monotonic() + 0.85
    pause_replica(operator, int(replica_pid))
    index, inodes = info(operator, "persistence", "appended_index"), info(operator, "keyspace", "nodes")
    held, connections = info(operator, "keyspace", "held"), info(operator, "clients", "connections")
    assert held == 1

    writer.send(writer.request("set", "key", "1") + writer.request("append", "key", "2") + writer.request("get", "key"))
    assert writer.call("ping") == "pong"
    newcomer.send(newcomer.request("hello", {"session": 0}))
    quitter.send(quitter.request("set", "abandoned", "x") + msgpack.packb([2, "set", ["notified", "x"]]))
    leaver.call("bye")
    for client in leaver, holder, quitter:
        client.socket.close()
    wait_until(lambda: info(operator, "clients", "connections") <= connections - 3 and time.monotonic() > expired_at)
    assert operator.call("replicas")
    assert info(operator, "persistence", "appended_index") == index
    assert info(operator, "keyspace", "nodes") == inodes

    os.kill(int(replica_pid), signal.SIGCONT)
    replies = sorted(writer.receive()[1:] for _ in range(3))
    assert [error for _, error, _ in replies] == [None] * 3 and replies[2][2] == b"12", replies
    assert newcomer.receive()[3]["resumed"] == 0
    assert operator.call("exists", "abandoned") == 0
    assert operator.call("exists", "notified") == 1
    wait_until(lambda: info(operator, "keyspace", "held") == 0 and info(operator, "keyspace", "expired") == 1)
    assert info(operator, "sessions", "lasting") == 1


def check_flood(address, replica_pid):
    """The queue is bounded, loses nothing and preserves order. Writes after the grace period are rejected."""
    operator, writer, late = (RawClient(address) for _ in range(3))
    pause_replica(operator, int(replica_pid))
    writer.socket.settimeout(0.3)
    request, sent = writer.request("append", "key", "x" * 1000), 0
    try:
        while sent < 100000:
            writer.send(request)
            sent += 1
    except TimeoutError:
        pass
    assert info(operator, "net", "input_bytes") < 4 << 20
    wait_until(lambda: is_rejected(address))
    assert "min-in-sync" in late.try_call("set", "late", "x")[0][1]
    os.kill(int(replica_pid), signal.SIGCONT)
    writer.socket.settimeout(20)
    assert [writer.receive()[3] for _ in range(sent)] == [1000 * (i + 1) for i in range(sent)]


def is_rejected(address):
    try:
        return RawClient(address, 0.2).try_call("del", "missing")[0] is not None
    except TimeoutError:
        return False


def check_deposed(address, primary_pid, *until_replaced):
    """The primary resumes with a write and a new session waiting in its sockets, and with an expired key."""
    writer, newcomer = RawClient(address), RawClient(address)
    newcomer.call("ping")
    writer.call("set", "brief", "x", {"ttl": 300})
    os.kill(int(primary_pid), signal.SIGSTOP)
    writer.send(writer.request("set", "late", "x"))
    newcomer.send(newcomer.request("hello", {"session": 0}))
    wait_until(lambda: subprocess.run(until_replaced).returncode == 0)
    os.kill(int(primary_pid), signal.SIGCONT)
    reply = writer.receive()
    assert reply is None or reply[2][0] == "MOVED", reply


if __name__ == "__main__":
    globals()["check_" + sys.argv[1]](*sys.argv[2:])
