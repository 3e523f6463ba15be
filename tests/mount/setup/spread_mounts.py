"""Test cases that spread_mounts.bats runs: spread_mounts.py CASE ARGUMENT..."""

import collections
import concurrent.futures
import itertools
import os
import subprocess
import sys
import threading
import time

from raw_client import RawClient

MODE, NLINK, MTIME = 2, 5, 9  # indexes in an array of attributes


def kv(*words):
    return subprocess.run(["kv", *words], check=True, stdout=subprocess.PIPE, text=True).stdout


def layouts(key):
    """Yields after each change to where the directory's names are."""
    kv("cluster", "spread", "-q", key)
    yield
    for moved in key, f"{key}/n0":
        kv("cluster", "move", "-q", "--to", str(int(kv("cluster", "locate", moved).split()[3]) % 3 + 1), "--key", moved)
        yield
    kv("cluster", "spread", "-q", "--undo", key)
    yield


def coherence(proxy, key, *paths):
    """`paths` are the directory `key` in several mounts."""
    client = RawClient(proxy)
    parent, name = os.path.split(key)
    inode = os.stat(paths[0]).st_ino
    names, numbers, mtime_ns = {}, itertools.count(), 0

    def check(mode, changed_after_ns):
        for path in paths * 2:  # the second pass is served from the caches
            os.listdir(os.path.dirname(path))
            deadline = time.monotonic() + 30
            while (status := os.stat(path)).st_nlink == 1:  # unknown until the mount has read a new slot map
                assert time.monotonic() < deadline, (path, status)
            assert (status.st_nlink, status.st_mode & 0o777) == (2 + len(names), mode), (path, status, len(names))
            assert status.st_mtime_ns >= changed_after_ns, (path, status, changed_after_ns)
            assert os.path.ismount(path) or status.st_ino == inode, path
            assert {entry.name: entry.inode() for entry in os.scandir(path)} == names, path
        for attr in client.call("stat", key), dict(client.call("ls", parent, {"long": True}))[name]:
            assert (attr[NLINK], attr[MODE] & 0o777) == (2 + len(names), mode), (attr, len(names))
            assert attr[MTIME] >= changed_after_ns, attr

    mode = 0o755
    for step, _ in enumerate(itertools.chain([None], layouts(key))):
        check(mode, mtime_ns)
        for writer in paths * 2:
            child = f"n{next(numbers)}"
            assert not any(os.path.exists(f"{path}/{child}") for path in paths)
            os.mkdir(f"{writer}/{child}")
            status = os.stat(f"{writer}/{child}")
            names[child], mtime_ns = status.st_ino, status.st_mtime_ns
            check(mode, mtime_ns)
        writer = paths[step % len(paths)]
        os.rmdir(f"{writer}/{names.popitem()[0]}")
        mode = 0o700 + step
        os.chmod(writer, mode)
        os.setxattr(writer, "user.step", b"%d" % step)
        os.utime(writer, (step, step))
        os.fsync(directory := os.open(writer, os.O_RDONLY))
        os.close(directory)
        check(mode, 0)
        for path in paths:
            assert (int(os.stat(path).st_mtime), os.getxattr(path, "user.step")) == (step, b"%d" % step), path
        client.call("set", f"{key}/file", "")
        client.call("del", f"{key}/file")


def costs(mount, proxy, *addresses):
    client, nodes = RawClient(proxy), [RawClient(address) for address in addresses]
    counted = ("stat", "create", "write", "unlink", "read", "getxattr", "get", "set")

    def requests():
        total = collections.Counter()
        for node in nodes:
            ops = node.call("info", "calls")["calls"]
            total.update({op: ops.get(op, 0) for op in counted})
        return total

    def work(directory, prefix):
        for name in (f"{directory}/{prefix}{i}" for i in range(30)):
            os.close(os.open(f"{mount}/{name}", os.O_CREAT | os.O_WRONLY))
            os.stat(f"{mount}/{name}")
            os.stat(f"{mount}/{directory}")
            os.unlink(f"{mount}/{name}")
        # A new name in the mount's directory would cost the mount a stat in the next pass.
        for name in (f"{directory}-keys/{prefix}{i}" for i in range(30)):
            client.call("set", name, "value")
            client.call("get", name)

    def cost(directory, prefix):
        os.listdir(f"{mount}/{directory}")
        before = requests()
        work(directory, prefix)
        return requests() - before

    for directory in "plain", "spread":
        cost(directory, "warm")  # fills the mount's caches
        counts = cost(directory, "new")
        assert all(counts[op] == 30 for op in ("create", "unlink", "get", "set")), (directory, counts)
        # The simulators have the exact counts. Here, a request for each file would be a fault.
        assert sum(counts[op] for op in ("stat", "write", "read", "getxattr")) < 10, (directory, counts)


def races(key, *proxies):
    """Clients change the same attributes at once. All copies must end up equal."""
    clients = [RawClient(proxy) for proxy in proxies]
    for step in range(10):
        for number, client in enumerate(clients):
            client.send(b"".join(client.request("setattr", key, {"gid": 2 * step + number}) +
                                 client.request("setxattr", key, f"user.{step}-{i}", str(number)) for i in range(20)))
        assert not any(client.receive()[2] for client in clients for _ in range(40))
    kv("cluster", "check")


def watch(proxy, key, position, last):
    """Returns the events below `key` up to the removal of `last`."""
    client, events = RawClient(proxy), []
    while ("remove", last) not in events:
        *rows, position = client.call("watch", key, {"cursor": position["cursor"]})
        events += [(row["event"], row["key"]) for row in rows]
    return events


def continuity(proxy, key, path):
    client, stop = RawClient(proxy), threading.Event()
    stable = [f"n{i}" for i in range(1500)]
    counters = [f"{key}/{name}" for name in stable[:6]]
    client.call("mset", *itertools.chain.from_iterable((f"{key}/{name}", "0") for name in stable))

    def count():
        """Pipelines increments, and expects them to execute in order."""
        pipeline, done, is_last = RawClient(proxy), 0, False
        while not is_last:
            is_last = stop.wait(0.005)
            first = pipeline.id + 1
            pipeline.send(b"".join(pipeline.request("incr", counter) for counter in counters * 5))
            replies = {reply[1] - first: reply[2:] for reply in (pipeline.receive() for _ in counters * 5)}
            assert replies == {i: [None, done + 1 + i // len(counters)] for i in range(len(replies))}, replies
            done += 5
        return done

    def list_and_chmod():
        changes = 0
        while not stop.is_set():
            assert sorted(os.listdir(path)) == sorted(stable)
            assert client.call("ls", key, {"limit": 2000}) == sorted(stable)
            changes += 1
            client.call("setattr", key, {"mode": 0o750 + changes % 2})
            assert os.stat(path).st_mode & 0o777 == 0o750 + changes % 2
        return changes

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        def start_watch(watched):
            return pool.submit(watch, proxy, watched, RawClient(proxy).call("watch", watched)[-1], counters[0])

        watches = {watched: start_watch(watched) for watched in (os.path.dirname(key), key, counters[0])}
        counter, lister = pool.submit(count), pool.submit(list_and_chmod)
        try:
            stream, streamed = os.scandir(path), []
            streamed += itertools.islice(stream, 200)
            changes = layouts(key)
            next(changes)
            late_watch = start_watch(key)
            for _ in changes:
                streamed += itertools.islice(stream, 400)
            assert sorted(entry.name for entry in [*streamed, *stream]) == sorted(stable)
        finally:
            stop.set()
            concurrent.futures.wait([counter, lister])
            RawClient(proxy).call("del", counters[0])
        increments, changes = counter.result(), lister.result()
        for watched, future in watches.items():
            expected = {("change", each): increments for each in counters if each.startswith(watched)}
            events = collections.Counter(future.result())
            # A chmod that overlaps the migration of the directory's own name may be applied at both of its owners.
            assert watched in counters or changes <= events.pop(("attr", key)) <= changes + 1, (events, changes)
            assert events == expected | {("remove", counters[0]): 1}, (events, expected)
        late = collections.Counter(late_watch.result())
        assert all(late["change", each] for each in counters), late


globals()[sys.argv[1]](*sys.argv[2:])
