"""Checks kvproxy with the independent protocol client. CHECK may also name a check of raw_client.py.

    proxy_checks.py ADDRESS CHECK [ARGUMENT...]

ADDRESS is the proxy's address. A `node` argument is the address of a node behind the proxy.
"""
import os
import select
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import msgpack

import raw_client
from raw_client import NOTIFICATION, RawClient, resident_bytes


def until(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.005)


def pause(held_file):
    """Creates the file, and waits until the test removes it."""
    open(held_file, "w").close()
    while os.path.exists(held_file):
        time.sleep(0.01)


def proxy_stat(s, name):
    return s.call("info", "proxy")["proxy"][name]


def receive_replies(s, count):
    """Receives `count` replies, and returns (error, result) by message id."""
    return {id: (error, result) for _, id, error, result in (s.receive() for _ in range(count))}


def check_one_node(address):
    """The proxy works without hello, and looks like a single node."""
    s = RawClient(address)
    assert s.call("ping") == "pong"
    assert s.call("set", "dir/n", "1") > 0
    assert s.call("incr", "dir/n") == 2
    assert s.call("incr", "dir/n", 1, {"round": 7}) == 3
    assert s.call("get", "dir/n") == b"3"
    assert s.call("slots") == []
    assert s.call("bye") is None
    assert s.call("info")["server"]["mode"] == "proxy"
    assert s.call("info", "keyspace")["keyspace"]["nodes"] >= 3
    s.expect_error("EINVAL", "no section", "info", "nonsense")
    assert s.call("hello")["server"] == "kvproxy"
    assert set(s.call("hello", {"session": 0, "lease": True})) == {"server", "version", "protocol", "spread", "closes"}
    assert s.call("map")
    for method, *params in ("failover",), ("replicas",), ("kill", 1), ("join", b""), ("carry", b""), ("promote",):
        s.expect_error("ENOTSUP", "send that to a node of its store, kv", method, *params)
    s.expect_error("ENOTSUP", "send that to a sentinel", "shards")
    s.expect_error("EINVAL", "only in a resumable session with leases", "keep", 0, 12345)


def check_sessions(address):
    """Locks and unlinked files belong to one connection, and end with it."""
    one, two, other = RawClient(address), RawClient(address), RawClient(address)
    one.send(b"".join(one.request("set", f"job{i}", "") for i in range(500)) + one.request("lock", "job499"))
    assert not any(error for error, _ in receive_replies(one, 501).values())
    assert other.call("getlock", "job499")["mode"] == "exclusive"
    other.call("unlock", "job499")
    two.expect_error("EAGAIN", "", "lock", "job499")
    two.send(two.request("lock", "job499", {"wait": True}))
    waiting = two.id
    assert two.call("ping") == "pong"
    two.send(msgpack.packb([NOTIFICATION, "cancel", [waiting]]))
    assert receive_replies(two, 1)[waiting][0][0] == "EINTR"
    unlinked = [one.call("tmpfile", "")[0], one.call("unlink", "job1", {"hold": True})]
    other.call("release", *unlinked)
    assert other.call("exists", *unlinked) == 2
    two.send(two.request("lock", "job499", {"wait": True}))
    until(lambda: proxy_stat(other, "waiting") == 1)
    until(lambda: proxy_stat(other, "own_sessions") == 2)  # an earlier client's session may still be closing
    one.socket.close()
    assert receive_replies(two, 1) == {two.id: (None, None)}
    until(lambda: other.call("exists", *unlinked) == 0)
    two.socket.close()
    until(lambda: proxy_stat(other, "own_sessions") == 0 and other.call("locks") == [])


def check_order(address, node_pid):
    """A client's first lock opens another store connection, and must not overtake earlier requests."""
    s, other = RawClient(address), RawClient(address)
    os.kill(int(node_pid), signal.SIGSTOP)
    s.send(s.request("set", "first", "") + s.request("lock", "first"))
    until(lambda: proxy_stat(other, "under_way") > 0)
    assert proxy_stat(other, "own_sessions") == 0
    os.kill(int(node_pid), signal.SIGCONT)
    assert not any(error for error, _ in receive_replies(s, 2).values())


def check_watch(address):
    s, other = RawClient(address), RawClient(address)
    start = s.call("watch", "news")[-1]
    onward = {"cursor": start["cursor"]} if "cursor" in start else {"since": start["index"], "history": start["history"]}
    s.send(s.request("watch", "news", onward))
    until(lambda: proxy_stat(other, "waiting") == 1)
    other.call("set", "news", "x")
    assert s.receive()[3][0]["key"] == "news"
    s.send(s.request("watch", "quiet", onward) * 3)
    until(lambda: proxy_stat(other, "waiting") >= 1)
    s.socket.close()
    until(lambda: proxy_stat(other, "waiting") == 0 and proxy_stat(other, "own_sessions") == 0)


def check_early_close(address):
    """Requests that a client sent before closing its connection are executed."""
    for first in ("ping", []), ("tmpfile", [""]):
        s = RawClient(address)
        s.send(msgpack.packb([NOTIFICATION, *first]) + msgpack.packb([NOTIFICATION, "incr", ["left"]]) * 1000)
        s.socket.close()
    s = RawClient(address)
    until(lambda: s.try_call("get", "left")[1] == b"2000")


def check_slow_reader(address):
    """A client that requests a gigabyte and reads nothing is paused, and uses bounded memory."""
    other, greedy = RawClient(address), RawClient(address)
    value = b"x" * (1 << 18)
    other.call("set", "large", value)
    pid = other.call("info")["server"]["pid"]
    before = resident_bytes(pid)
    greedy.send(greedy.request("get", "large") * 4000)
    assert select.select([greedy.socket], [], [], 20)[0]
    for _ in range(20):
        until(lambda: proxy_stat(other, "under_way") == 0)
        assert other.call("get", "large") == value
    assert proxy_stat(other, "passed") < 200
    assert resident_bytes(pid) - before < 128 << 20
    for _ in range(300):
        assert greedy.receive()[3] == value


def check_spread(address, *nodes):
    """Multi-key requests are split and merged, and the root lists the keys of all shards."""
    s = RawClient(address)
    keys = [f"key{i:02}" for i in range(60)]
    pairs = [word for key in keys for word in (key, key.upper())]
    s.expect_error("CROSSSLOT", "", "mset", *pairs)
    assert s.call("ls") == []
    s.call("mset", *pairs, {"split": True})
    parts = [RawClient(node).call("ls") for node in nodes]
    assert not nodes or all(parts) and sorted(sum(parts, [])) == keys, parts
    assert s.call("ls") == keys
    assert s.call("ls", "", {"after": keys[9], "limit": 5}) == keys[10:15]
    entries = s.call("readdir", "", 0)
    while more := s.call("readdir", "", entries[-1][1]):
        entries += more
    assert sorted(entry[0] for entry in entries) == keys
    assert s.call("mget", "none", *reversed(keys)) == [None] + [key.upper().encode() for key in reversed(keys)]
    assert s.call("exists", *keys, "none") == 60
    assert s.call("del", *keys[:20], "none") == 20
    assert s.call("ls") == keys[20:]


def check_counts(address, stop_file):
    """Pipelines increments until the stop file exists, and asserts that none is lost or repeated."""
    s = RawClient(address)
    count = 0
    while not os.path.exists(stop_file):
        s.send(b"".join(s.request("incr", "n") for _ in range(50)))
        got = receive_replies(s, 50)
        assert [got[id] for id in sorted(got)] == [(None, count + 1 + i) for i in range(50)], (count, got)
        count += 50
    assert s.call("get", "n") == str(count).encode()


def check_loses_lock(address, node_pid):
    """When the store dies, a lock holder is disconnected. Other clients get an error after the timeout."""
    holder, other = RawClient(address), RawClient(address)
    holder.call("lock", "")
    os.kill(int(node_pid), signal.SIGKILL)
    assert holder.receive() is None
    other.expect_error("ETIMEDOUT", "no reply within", "get", "key")
    assert proxy_stat(other, "unanswered") == 1 and proxy_stat(other, "connected") == 0


def check_unresponsive_primary(address, node_pid):
    holder = RawClient(address)
    holder.call("lock", "")
    os.kill(int(node_pid), signal.SIGSTOP)
    try:
        assert holder.receive() is None
    finally:
        os.kill(int(node_pid), signal.SIGCONT)


def check_killed_holder(address, node):
    holder, admin = RawClient(address), RawClient(node)
    holder.expect_error("ENOENT", "", "lock", "job")
    holder.call("set", "job", "")
    holder.call("lock", "job")
    admin.call("kill", admin.call("getlock", "job")["session"])
    assert holder.receive() is None


def check_keeps_state(address, directory, held_file):
    """Takes locks and unlinked files, creates `held_file`, and checks them when that file is removed."""
    s, rival = RawClient(address), RawClient(address)
    old, whole, ranges, freed, unlinked = (f"{directory}/{name}" for name in "abcde")
    s.call("set", old, "")
    s.call("lock", old)
    s.call("del", old)  # instead of an unlock
    for key in old, ranges, freed, unlinked:
        s.call("set", key, "")
    requests = [("lock", old, {"shared": True}), ("lock", old), ("rename", old, whole), ("lock", freed),
                ("unlock", freed), ("lock", "", {"shared": True}),
                ("lock", ranges, {"kind": "ofd", "owner": 7, "pid": 42}),
                ("unlock", ranges, {"kind": "ofd", "owner": 7, "offset": 10, "length": 5})]
    s.send(b"".join(s.request(*request) for request in requests))
    assert not any(error for error, _ in receive_replies(s, len(requests)).values())
    files = [s.call("tmpfile", directory)[0], s.call("unlink", unlinked, {"hold": True})]
    s.call("release", s.call("tmpfile", directory)[0])
    before = [rival.call("getlock", ranges, {"kind": "ofd", "offset": at, "length": 1}) for at in (9, 10, 15)]
    pause(held_file)
    rival.expect_error("EAGAIN", "", "lock", whole, {"shared": True})
    rival.call("lock", freed)
    assert before == [rival.call("getlock", ranges, {"kind": "ofd", "offset": at, "length": 1}) for at in (9, 10, 15)]
    for file in files:
        s.call("stat", file)
    s.call("unlock", whole)
    rival.call("lock", whole)


def check_holds_two_locks(address, directory, other_key, held_file):
    """Locks the files `kept` and `deleted`, and expects to have the first lock after the pause."""
    s = RawClient(address)
    for name in "kept", "deleted":
        s.call("set", f"{directory}/{name}", "")
        s.call("lock", f"{directory}/{name}")
    s.call("exists", other_key)  # waits until the dedicated session is connected to that shard
    pause(held_file)
    for _ in range(2):  # the first request may precede the proxy's check
        s.call("stat", f"{directory}/kept", {"locked": True})


def check_is_disconnected(address, key, held_file):
    s = RawClient(address)
    s.call("set", key, "")
    s.call("lock", key)
    pause(held_file)
    assert s.receive() is None


def check_compete(address, key, held_file):
    """Clients increment a value under a lock, and use unlinked files, until `held_file` is removed."""
    def work(_):
        s, count = RawClient(address), 0
        while os.path.exists(held_file):
            s.call("lock", f"{key}/n", {"wait": True})
            file = s.call("tmpfile", key)[0]
            s.call("set", f"{key}/n", str(int(s.call("get", f"{key}/n")) + 1))
            s.call("unlock", f"{key}/n")
            s.call("stat", file)
            s.call("release", file)
            count += 1
        return count

    other = RawClient(address)
    other.call("set", f"{key}/n", "0")
    open(held_file, "w").close()
    with ThreadPoolExecutor(3) as pool:
        assert 0 < sum(pool.map(work, range(3))) == int(other.call("get", f"{key}/n"))


def check_stop(address, node_pid):
    """A request that is in flight when the proxy gets SIGTERM still gets its reply."""
    s, other = RawClient(address), RawClient(address)
    pid = other.call("info")["server"]["pid"]
    os.kill(int(node_pid), signal.SIGSTOP)
    s.send(s.request("incr", "n"))
    until(lambda: proxy_stat(other, "under_way") == 1)
    os.kill(pid, signal.SIGTERM)

    def is_refused():
        try:
            RawClient(address).socket.close()
        except ConnectionError:
            return True
    until(is_refused)
    os.kill(int(node_pid), signal.SIGCONT)
    assert s.receive()[3] == 1
    assert s.receive() is None


def check_tunnel(address):
    """Expects the proxy's password to be "secret", and the store's to be different."""
    s, other = RawClient(address), RawClient(address)
    other.call("hello", {"password": "secret"})
    s.expect_error("NOAUTH", "", "hello", {"shard": 1})
    s.expect_error("MOVED", "no shard 2", "hello", {"shard": 2, "password": "secret"})
    # The proxy handles the requests before the hello, and the node handles those after it.
    s.send(s.request("set", "key", "v") + s.request("hello", {"shard": 1, "session": 0, "lease": True}) +
           s.request("info", "server"))
    _, hello, info = (s.receive()[3] for _ in range(3))
    assert hello["server"] == "kvcored" and hello["lease_ms"] and info["server"]["mode"] == "server"
    value = bytes(range(256)) * (1 << 15)
    s.call("set", "large", value)
    assert s.call("get", "large") == value
    assert proxy_stat(other, "tunnels") == 1
    s.expect_disconnect(b"GET / HTTP/1.1\r\n\r\n")
    s = RawClient(address)
    s.call("hello", {"shard": 1, "password": "secret"})
    s.socket.close()
    until(lambda: proxy_stat(other, "tunnels") == 0)
    other.call("lock", "key")
    other.expect_error("EINVAL", "open a new one", "hello", {"shard": 1})


def check_eject(address, node, node_pid):
    s = RawClient(address)
    for option in {"shard": 1}, {"lease": True}, {"session": 0}:
        s.expect_error("ENOTSUP", "--eject", "hello", option)
    keys = [f"key{i}" for i in range(60)]
    for key in keys:
        s.call("set", key, "old")
    lost = RawClient(node).call("ls")
    assert 0 < len(lost) < len(keys)
    os.kill(int(node_pid), signal.SIGSTOP)
    s.send(s.request("append", lost[-1], "") + s.request("mget", *keys))
    got = receive_replies(s, 2)
    assert got[s.id - 1][0][0] == "UNCERTAIN"
    assert got[s.id] == (None, [None if key in lost else b"old" for key in keys])
    assert proxy_stat(s, "ejected") == 1
    s.call("set", lost[0], "new")
    assert s.call("get", lost[0]) == b"new"
    os.kill(int(node_pid), signal.SIGCONT)
    until(lambda: proxy_stat(s, "ejected") == 0)
    assert s.call("mget", *keys) == [b"old"] * len(keys)
    os.kill(int(node_pid), signal.SIGKILL)
    assert s.call("get", lost[0]) == b"new"
    s.call("lock", lost[0])


def check_locks_beside_a_dead_node(address, key):
    s = RawClient(address)
    s.call("lock", key)
    for _ in range(20):
        s.call("stat", key)


def check_holds_lock(address, key, held_file):
    """Takes a lock, creates `held_file`, and holds the lock until that file is removed.

    The client stays idle, except that it sends one request whenever the file is written to, and then empties the file.
    """
    s = RawClient(address)
    s.call("set", key, "")
    s.call("lock", key)
    with open(held_file, "w") as held:
        while os.path.exists(held_file):
            if os.fstat(held.fileno()).st_size:
                s.call("stat", key)
                held.truncate(0)
            time.sleep(0.01)
    assert s.call("ping") == "pong"


def main():
    address, name, *arguments = sys.argv[1:]
    (globals().get("check_" + name) or getattr(raw_client, "check_" + name))(address, *arguments)


if __name__ == "__main__":
    main()
