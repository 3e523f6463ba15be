"""Checks the nodes of a cluster with the independent client, relying only on docs/dev/protocol.md.

    shards.py CHECK ARGUMENT...
"""
import os
import signal
import subprocess
import sys
import time

from raw_client import RawClient


def connect(address):
    return RawClient("kv://" + address)


def wait_until(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.005)


def parked(node):
    return node.call("info", "cluster")["cluster"]["parked"]


def check_redirect(first, near, far):
    node = connect(first)
    version = node.call("hello")["map"]
    (code, _, address, stamp), _ = node.try_call("set", far, "x")
    assert (code, stamp) == ("MOVED", version), (code, stamp)
    assert address in [row["addresses"].split()[0] for row in node.call("slots") if row["shard"] == 2]
    other = connect(address)
    other.call("set", far, "x")
    node.call("set", near, "y")
    assert node.try_call("mget", near, far)[0][0] == "CROSSSLOT"
    assert node.try_call("ls")[0][0] == "MOVED"
    assert node.call("ls", "", {"map": version}) == [near]
    assert node.call("rename", near, far) == 0
    assert other.call("get", far) == b"y"
    assert node.try_call("carry", b"\x01\xff")[0][0] == "EPROTO"
    assert node.try_call("join", b"\x01\xff")[0][0] == "EINVAL"


def check_parked(first, near, far, target_pid):
    """While a rename's target shard is paused, only requests for the source key wait, and they keep their order."""
    mover, reader, quitter, other = (connect(first) for _ in range(4))
    mover.call("mset", near + "/a", "1", near + "/b", "2")
    os.kill(int(target_pid), signal.SIGSTOP)
    mover.send(mover.request("rename", near + "/a", far))
    wait_until(lambda: parked(other) == 1)
    reader.send(reader.request("set", near + "/a", "3") + reader.request("append", near + "/a", "4"))
    quitter.send(quitter.request("lock", near + "/a", {"wait": True}) + quitter.request("get", near + "/a"))
    wait_until(lambda: parked(other) == 5)
    assert other.call("get", near + "/b") == b"2"
    quitter.send(quitter.request("cancel", 1))
    assert quitter.receive()[2][0] == "EINTR"
    quitter.socket.close()
    wait_until(lambda: parked(other) == 3)
    # Replaying these takes several time slices, and requests that arrive during the replay must not overtake them.
    lines = [f"{i}\n" for i in range(10000)]
    appends = [reader.request("append", near + "/a", line) for line in lines]
    reader.send(b"".join(appends[:9000]))
    wait_until(lambda: parked(other) == 9003)
    os.kill(int(target_pid), signal.SIGCONT)
    wait_until(lambda: parked(other) < 9000)
    reader.send(b"".join(appends[9000:]))
    assert mover.receive()[2:] == [None, 0]
    assert all(reader.receive()[2] is None for _ in range(2 + len(lines)))
    assert other.call("get", near + "/a") == b"34" + "".join(lines).encode()


def check_waiting_lock(first, near, *move):
    """A lock migrates with its slot, and a waiting client is redirected to the new owner."""
    holder, waiter = connect(first), connect(first)
    key = holder.call("hello", {"session": 0})["session"]
    holder.call("set", near, "")
    holder.call("lock", near)
    waiter.send(waiter.request("lock", near, {"wait": True}))
    wait_until(lambda: holder.call("info", "locks")["locks"]["waiting"] == 1)
    subprocess.run(move, check=True)
    assert waiter.receive()[2][0] == "MOVED"
    address = waiter.try_call("lock", near)[0][2]
    holder, waiter = connect(address), connect(address)
    assert waiter.try_call("lock", near)[0][0] == "EAGAIN"
    assert holder.call("hello", {"session": key})["session"] == key
    holder.call("unlock", near)
    waiter.call("lock", near)


if __name__ == "__main__":
    globals()["check_" + sys.argv[1]](*sys.argv[2:])
