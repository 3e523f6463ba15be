"""Checks locks over the protocol with two clients, A and B, and with `kv locks` as an observer.

    locks.py ADDRESS
"""
import json
import subprocess
import sys

from raw_client import RESPONSE, NOTIFICATION, RawClient, msgpack

a, b = RawClient(sys.argv[1]), RawClient(sys.argv[1])


def listed():
    return json.loads(subprocess.check_output(["kv", "--json", "locks"]))


a.call("hello", {"client": "A"})
a.call("set", "dir/file", "")

# B waits for A's lock, and still gets replies to its other requests.
a.call("lock", "dir/file", {"pid": 42})
assert b.try_call("lock", "dir/file")[0][0] == "EAGAIN"
b.send(b.request("lock", "dir/file", {"wait": True}))
waits = b.id
b.call("ping")
held, waiting = listed()
assert (held["key"], held["state"], held["client"], held["pid"]) == ("dir/file", "held", "A", 42), held
stat = json.loads(subprocess.check_output(["kv", "--json", "stat", "dir/file"]))
assert held["node"] == stat["id"], (held, stat)
assert (waiting["state"], waiting["mode"], waiting["length"]) == ("waits", "exclusive", 0), waiting

# B cancels its request with a notification. It then retries, and gets the lock when A unlocks.
b.send(msgpack.packb([NOTIFICATION, "cancel", [waits]]))
kind, id, error, _ = b.receive()
assert (kind, id, error[0]) == (RESPONSE, waits, "EINTR"), error
b.send(b.request("lock", "dir/file", {"wait": True}))
b.call("ping")
a.call("unlock", "dir/file")
assert b.receive() == [RESPONSE, b.id - 1, None, None]

# The lock follows the inode through a rename, and ends with the connection.
a.call("rename", "dir/file", "dir/moved")
assert a.try_call("lock", "dir/moved")[0][0] == "EAGAIN"
a.send(a.request("lock", "dir/moved", {"wait": True}))
b.socket.close()
assert a.receive() == [RESPONSE, a.id, None, None]
assert len(listed()) == 1

# A waiting request is dropped when its connection closes.
c, d = RawClient(sys.argv[1]), RawClient(sys.argv[1])
c.send(c.request("lock", "dir/moved", {"wait": True}))
c.call("ping")
c.socket.close()
d.send(d.request("lock", "dir/moved", {"wait": True}))
d.call("ping")
a.call("unlock", "dir/moved")
assert d.receive() == [RESPONSE, d.id - 1, None, None]

# With more than one page of locks, kv prints the first page and a warning.
for offset in range(10000):
    d.send(d.request("lock", "dir/moved", {"kind": "posix", "offset": 2 * offset, "length": 1}))
    d.receive()
shown = subprocess.run(["kv", "--json", "locks"], capture_output=True, check=True)
assert len(json.loads(shown.stdout)) == 10000 and b"there may be more" in shown.stderr, shown.stderr
