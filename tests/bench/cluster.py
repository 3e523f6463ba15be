"""Cluster benchmarks: a shard against a single node, slot migration against Redis Cluster, a spread directory against
an ordinary one, and the costs of a mount as the number of shards grows.

The kvcored nodes write a log to the file system of KV_BENCH_DISK. The peers write none.
"""
import binascii
import contextlib
import functools
import itertools
import os
import re
import socket
import statistics
import struct
import subprocess
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterable

import durable
import harness
import keyload
from durable import Disk, kv, kvcored, redis, stop
from replicas import wait_until, stop_all
from report import Report
from harness import Runner, progress
from keyload import Case
from proxies import kvproxy
from stores import PER_DIRECTORY, VALUE, fill, key_of

SHARDS = 3
MOVED_KEYS, MOVE_ROUNDS_MAX, LOAD_SECONDS = 100000, 3, 3
USERS_RATE = 1000  # writes per second to the migrating slot
SPREAD_KEYS, SPREAD_FILES, SPREAD_LOAD_SECONDS = 100000, 3000, 5
SPREAD_RATE_BAR, SPREAD_TRIPS_BAR, LISTING_BAR, SHARE_BAR_PERCENT = 0.95, 0.99, 0.8, 10
TRIPS_BAR, TIME_BAR, MOVE_BAR, IDLE_BAR, PAUSE_BAR_MS = 1.001, 1.05, 3, 0.5, 100
SHARD_COUNTS, ROOT_KEYS, ROOT_GETS = (3, 30, 100), (100, 10000), 1000
CASES = [Case(test, pipeline, None) for pipeline in (1, 16) for test in ("set", "get")]


# --- a request in a cluster ---

def number_after(name: bytes, message: bytes) -> int:
    """Returns the unsigned integer that follows this key in a MessagePack message."""
    at = message.index(name) + len(name)
    if message[at] < 0x80:
        return message[at]
    return int.from_bytes(message[at + 1:at + 1 + (1 << message[at] - 0xcc)], "big")


class Cluster:
    """A cluster without replicas. Shard n is the node at addresses[n - 1]."""

    def __init__(self, runner: Runner, disk: Disk, shards: int = SHARDS) -> None:
        self.runner = runner
        self.addresses, self.processes = zip(*(kvcored(runner, disk.workdir(f"shard.{n}"), "--save", "")
                                               for n in range(shards)))
        self.address = self.addresses[0]
        runner.run(os.path.join(harness.BIN, "kv"), "cluster", "create", "--quiet",
                   *(address.removeprefix("kv://") for address in self.addresses))

    def name_at(self, shard: int, prefix: str) -> str:
        """Returns a top-level name that this shard owns."""
        rows = kv(self.runner, self.address, "cluster", "locate", *(f"{prefix}{n}" for n in range(100))).splitlines()
        return next(row.split()[5] for row in rows if row.split()[3] == str(shard))

    def info(self, section: bytes, field: bytes) -> list[int]:
        """Returns a field of each shard's `info`. It sends raw requests, because kv may sum over all shards."""
        values = []
        for address in self.addresses:
            with socket.create_connection(durable.host_port(address)) as sock:
                sock.sendall(b"\x94\x00\x01\xa4info\x91" + bytes([0xa0 + len(section)]) + section)
                values.append(number_after(field, sock.recv(4096)))
        return values

    def requests(self) -> int:
        """Returns the total number of requests that the shards have received."""
        return sum(self.info(b"stats", b"requests"))

    def spread(self, name: str) -> None:
        kv(self.runner, self.address, "cluster", "spread", "--quiet", name)

    def move(self, name: str, shard: int) -> None:
        kv(self.runner, self.address, "cluster", "move", "--quiet", "--to", str(shard), "--key", name)


def round_trips(runner: Runner, cluster: Cluster, prefix: str = "spread", test: str = "set",
                count: int = 100000) -> float:
    """Returns the round trips per request through a proxy, which has the slot map. By default the keys are in
    many top-level directories."""
    address, proxy = kvproxy(runner, cluster.address)
    before = cluster.requests()
    sent = keyload.run(runner, keyload.kvcored(address, [proxy]), test, "-P16", f"-k{prefix}",
                       f"-n{count}").requests
    trips = (cluster.requests() - before) / sent
    stop(runner, proxy)
    return trips


def requests(runner: Runner, disk: Disk, cluster: Cluster, options: Namespace, report: Report) -> None:
    """Compares server CPU time. All keys are in one slot, so both nodes get the same requests in the same batches."""
    first = len(report.rows)
    address, single = kvcored(runner, disk.workdir("single"), "--save", "")
    prefix = f"-k{cluster.name_at(1, 'timed')}/"
    servers = keyload.kvcored(cluster.address, cluster.processes[:1], prefix), keyload.kvcored(address, [single], prefix)
    for server in servers:
        keyload.fill(runner, server)
    for case in CASES:
        progress(f"cluster: {case.test} at a shard, pipeline {case.pipeline}")
        shard_us, single_us = ([result.server_us for result in rounds]
                               for rounds in keyload.measure(runner, options, servers, case))
        report.add(f"server time, us: shard / single node: {case.test}, pipeline {case.pipeline}", shard_us, single_us,
                   1 / TIME_BAR)
    report.at_most("round trips for a request", round_trips(runner, cluster), TRIPS_BAR, digits=3)
    progress("")
    report.table(f"A request in a cluster of {SHARDS} shards", first)
    stop(runner, single)


# --- slot migration ---

def kvcored_mset(prefix: bytes, numbers: Iterable[int], name_of: Callable[[int], bytes] = key_of) -> bytes:
    """[0, 1, "mset", [key, value, ...]]: a fixarray of 4, a fixstr, an array 16 of bin 8."""
    args = [word for number in numbers for word in (prefix + name_of(number), VALUE)]
    return (b"\x94\x00\x01\xa4mset\xdc" + struct.pack(">H", len(args)) +
            b"".join(bytes([0xc4, len(word)]) + word for word in args))


def redis_command(*args: bytes) -> bytes:
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in args)


def under_load(runner: Runner, address: str, loads: list[tuple[str, int]],
               action: Callable[[], None], seconds: int = LOAD_SECONDS) -> tuple[float, list[float]]:
    """Returns the action's duration, and each load's longest wait in ms. A load is (directory, writes per second)."""
    running = [runner.start(harness.tool("followload"), address, str(rate), str(seconds), where) for where, rate in loads]
    if any(load.stdout.readline() != "running\n" for load in running):
        raise SystemExit(f"bench: followload does not run against {address}")
    start = time.monotonic()
    action()
    took = time.monotonic() - start
    results = [load.stdout.readline().split() for load in running]
    stop_all(runner, running)
    if took > seconds - 1:
        print(f"The move took {took:.1f} s and outlasted its load")
    if any(row[1:3] != ["0", "0"] for row in results):
        raise SystemExit(f"bench: a move has cost errors, or changes were lost or made twice: {results}")
    return took, [float(row[0]) for row in results]


class RedisCluster:
    """Two primaries. The first owns all slots, and the keys are in slot 0, which reshard migrates first."""

    def __init__(self, runner: Runner, disk: Disk, keys: int) -> None:
        self.runner = runner
        buses = [str(harness.free_port()) for _ in range(2)]
        self.ports, self.processes = zip(*(
            redis(runner, disk.workdir(f"redis.{bus}"), "--cluster-enabled", "yes", "--cluster-port", bus,
                  "--cluster-allow-replica-migration", "no") for bus in buses))
        self.cli(0, "cluster", "addslotsrange", "0", "16383")
        self.cli(0, "cluster", "meet", "127.0.0.1", str(self.ports[1]), buses[1])
        wait_until(lambda: all("cluster_state:ok" in self.cli(n, "cluster", "info") for n in (0, 1)),
                   "Redis Cluster does not come up")
        self.ids = [self.cli(n, "cluster", "myid").strip() for n in (0, 1)]
        tag = next(b"{%d}" % n for n in itertools.count() if binascii.crc_hqx(b"%d" % n, 0) % 16384 == 0)
        fill("127.0.0.1", self.ports[0],
             lambda numbers: redis_command(b"MSET", *(word for n in numbers for word in (tag + key_of(n), VALUE))), keys)
        self.keys = keys

    def cli(self, node: int, *args: str) -> str:
        return str(self.runner.run("redis-cli", "-p", str(self.ports[node]), *args))

    def load(self, done: threading.Event) -> None:
        """Like followload, sends a thousandth of the rate every millisecond, to a slot that does not migrate."""
        count = durable.RATE // 1000
        batch = b"".join(redis_command(b"INCR", b"{others}%d" % n) for n in range(count))
        with socket.create_connection(("127.0.0.1", self.ports[0])) as sock, sock.makefile("rb") as replies:
            due = time.monotonic()
            while not done.wait(max(0, due - time.monotonic())):
                sock.sendall(batch)
                for _ in range(count):
                    replies.readline()
                due += 0.001

    def reshard(self, source: int, *args: str) -> float:
        """Returns how long the reshard takes under load."""
        wait_until(lambda: subprocess.run(["redis-cli", "--cluster", "check", f"127.0.0.1:{self.ports[0]}"],
                                          stdout=subprocess.DEVNULL, check=False).returncode == 0,
                   "the nodes of Redis Cluster do not agree")
        done = threading.Event()
        load = threading.Thread(target=self.load, args=(done,))
        load.start()
        start = time.monotonic()
        try:
            self.runner.run("redis-cli", "--cluster", "reshard", f"127.0.0.1:{self.ports[0]}", "--cluster-from", self.ids[source],
                            "--cluster-to", self.ids[1 - source], "--cluster-slots", "1", "--cluster-yes", *args)
        finally:
            took = time.monotonic() - start
            done.set()
            load.join()
        if int(self.cli(1 - source, "cluster", "countkeysinslot", "0")) != self.keys:
            raise SystemExit("bench: redis-cli has not moved the keys")
        return took


def migrations(runner: Runner, disk: Disk, cluster: Cluster, options: Namespace, report: Report) -> None:
    """Measures migrations while other clients write to the source. Redis migrates back with batches larger than its
    default."""
    first = len(report.rows)
    keys = max(1, int(MOVED_KEYS * min(1, options.scale)) // PER_DIRECTORY) * PER_DIRECTORY
    name, others = cluster.name_at(1, "moved"), cluster.name_at(1, "others")
    host, port = durable.host_port(cluster.address)
    fill(host, port, lambda numbers: kvcored_mset(name.encode() + b"/", numbers), keys)
    peer = RedisCluster(runner, disk, keys)
    seen = []
    for number in range(min(options.rounds, MOVE_ROUNDS_MAX)):
        progress(f"cluster: {keys} keys move")
        idle_loads, loads = ([(f"{others}/{kind}{number}", durable.RATE), (f"{name}/{kind}{number}", USERS_RATE)]
                             for kind in ("idle", "moving"))
        idle = under_load(runner, cluster.address, idle_loads, lambda: None)[1][0]
        took, (wait, pause) = under_load(runner, cluster.address, loads, lambda: cluster.move(name, 2))
        cluster.move(name, 1)
        there, back = peer.reshard(0), peer.reshard(1, "--cluster-pipeline", "1000")
        seen.append((keys / took, keys / there, keys / back, wait, idle, pause))
    ours, theirs, batched, waits, idles, pauses = zip(*seen)
    progress("")
    report.add("keys a second: kv cluster move / redis-cli --cluster reshard", ours, theirs, MOVE_BAR, better="more",
               digits=0, note=f"with --cluster-pipeline 1000: {statistics.median(batched):,.0f}")
    report.add("longest wait of others, ms: during the move / idle", waits, idles, IDLE_BAR)
    report.at_most("longest pause of who uses the slot, ms", max(pauses), PAUSE_BAR_MS)
    report.table(f"{keys:,} keys of one slot move, beside {durable.RATE:,} changes a second", first)
    stop_all(runner, peer.processes)


# --- spread directories ---

def fill_flat(address: str, directory: str, keys: int) -> None:
    host, port = durable.host_port(address)
    fill(host, port,
         lambda numbers: kvcored_mset(directory.encode() + b"/", numbers, lambda number: b"file%06d" % number), keys)


def spreading(runner: Runner, cluster: Cluster, keys: int, options: Namespace, report: Report) -> str:
    """Spreads directories while a client writes to a thousand names in each. Returns the last one. The cluster
    must be empty, because other keys in the slots that move would count too."""
    deviations, pauses, times = [], [], []
    for number in range(min(options.rounds, MOVE_ROUNDS_MAX)):
        progress(f"cluster: {keys} keys are spread")
        name = cluster.name_at(1, f"flat{number}.")
        before = cluster.info(b"keyspace", b"nodes")
        fill_flat(cluster.address, name, keys)
        took, (pause,) = under_load(runner, cluster.address, [(name, USERS_RATE)],
                                    functools.partial(cluster.spread, name), SPREAD_LOAD_SECONDS)
        wait_until(lambda: not any(cluster.info(b"cluster", b"sweeping")), "the source does not purge its slots")
        shares = [now - then for now, then in zip(cluster.info(b"keyspace", b"nodes"), before)]
        deviations.append(max(abs(share * SHARDS / sum(shares) - 1) for share in shares) * 100)
        pauses.append(pause)
        times.append(took)
    report.at_most("largest deviation of a shard from a third, %", max(deviations), SHARE_BAR_PERCENT,
                   note="keys: " + ", ".join(f"{share:,}" for share in shares))
    report.at_most("longest pause of a client in the directory, ms", max(pauses), PAUSE_BAR_MS,
                   note=f"kv cluster spread takes {statistics.median(times):.2f} s")
    return name


def alternate(options: Namespace, subjects: tuple[str, str],
              measure: Callable[[str], float]) -> tuple[list[float], list[float]]:
    """Returns each subject's result in each round. The order is reversed in every other round."""
    results: dict[str, list[float]] = {subject: [] for subject in subjects}
    for number in range(options.rounds):
        for subject in list(results)[::-1 if number % 2 else 1]:
            results[subject].append(measure(subject))
    return results[subjects[0]], results[subjects[1]]


def fsload(runner: Runner, *args: str) -> float:
    return float(runner.run(runner.build(os.path.join(harness.TOP, "tests/bench/fsload.c")), *args))


def mount(runner: Runner, address: str) -> harness.Subject:
    return runner.mount(f"spread.{time.monotonic_ns()}", os.path.join(harness.BIN, "kvfs"), "-f", address)


def listings(runner: Runner, addresses: tuple[str, str], name: str, options: Namespace, report: Report) -> None:
    def with_kv(address: str) -> float:
        start = time.monotonic()
        kv(runner, address, "ls", name)
        return (time.monotonic() - start) * 1000

    def with_new_mount(address: str) -> float:
        subject = mount(runner, address)
        took_us = fsload(runner, os.path.join(subject.path, name), "list", "0")
        runner.unmount(subject)
        return took_us

    progress("cluster: listing a spread directory")
    report.add("kv ls, ms: three shards / one node", *alternate(options, addresses, with_kv), LISTING_BAR)
    if os.geteuid() == 0:
        report.add("readdir, us per name: three shards / one node", *alternate(options, addresses, with_new_mount),
                   LISTING_BAR)


def spread_requests(runner: Runner, cluster: Cluster, options: Namespace, report: Report) -> None:
    """Three shards get smaller batches than one, and compete for the cores. The control therefore has the same
    subdirectories in the root, where they are ordinary directories on three shards."""
    address, proxy = kvproxy(runner, cluster.address)
    prefixes = "divided/", "ordinary/", "top"
    servers = [keyload.kvcored(address, [proxy, *cluster.processes], f"-k{prefix}") for prefix in prefixes]
    for server in servers:
        keyload.fill(runner, server)
    for case in CASES[:2]:
        progress(f"cluster: {case.test} in a spread directory")
        spread, ordinary, in_root = ([result.rate for result in rounds]
                                     for rounds in keyload.measure(runner, options, servers, case))
        report.add(f"{case.test} through kvproxy, per second: spread / ordinary", spread, ordinary, None,
                   better="more", digits=0)
        report.add(f"{case.test} through kvproxy: spread / ordinary on three shards", spread, in_root, SPREAD_RATE_BAR,
                   better="more", digits=0)
        spread, ordinary = ([round_trips(runner, cluster, prefix, case.test, 20000)] for prefix in prefixes[:2])
        report.add(f"{case.test}, round trips: spread / ordinary", spread, ordinary, SPREAD_TRIPS_BAR)
    stop(runner, proxy)


def spread_files(runner: Runner, cluster: Cluster, options: Namespace, report: Report) -> None:
    subject, files = mount(runner, cluster.address), max(100, int(SPREAD_FILES * options.scale))
    paths = os.path.join(subject.path, "divided"), os.path.join(subject.path, "ordinary")
    trips: dict[tuple[str, str], list[float]] = {}

    def measure(load: str, path: str) -> float:
        if load == "stat":
            fsload(runner, path, "create", str(files))
            fsload(runner, path, "stat", str(files))
        before = cluster.requests()
        took_us = statistics.median(fsload(runner, path, load, str(files)) for _ in range(5 if load == "stat" else 1))
        trips.setdefault((load, path), []).append((cluster.requests() - before) / files)
        fsload(runner, path, "unlink", str(files))
        return took_us

    for load, title in ("create", "create"), ("stat", "warm stat"):
        progress(f"cluster: {title} in a spread directory")
        report.add(f"{title} on a mount, us: spread / ordinary",
                   *alternate(options, paths, functools.partial(measure, load)), SPREAD_RATE_BAR)
        spread, ordinary = (round(statistics.median(trips[load, path]), 1) for path in paths)
        report.beside(f"{title}, round trips: spread / ordinary", spread, ordinary, ordinary, digits=1)
    runner.unmount(subject)


def spread_directories(runner: Runner, options: Namespace, report: Report) -> None:
    first, disk = len(report.rows), Disk()
    keys = max(1, int(SPREAD_KEYS * min(1, options.scale)) // PER_DIRECTORY) * PER_DIRECTORY
    try:
        cluster = Cluster(runner, disk)
        name = spreading(runner, cluster, keys, options, report)
        address, single = kvcored(runner, disk.workdir("single"), "--save", "")
        fill_flat(address, name, keys)
        under_load(runner, address, [(name, USERS_RATE)], lambda: None, 2)  # adds the same thousand names
        listings(runner, (cluster.address, address), name, options, report)
        kv(runner, cluster.address, "mkdir", "divided", "ordinary")
        cluster.spread("divided")
        spread_requests(runner, cluster, options, report)
        if os.geteuid() == 0:
            spread_files(runner, cluster, options, report)
        progress("")
        report.table(f"A spread directory on {SHARDS} shards; {keys:,} keys", first)
        stop_all(runner, [single, *cluster.processes])
    finally:
        disk.close()


# --- many shards ---

def fill_root(runner: Runner, cluster: Cluster, keys: int) -> None:
    for start in range(0, keys, PER_DIRECTORY):
        kv(runner, cluster.address, "mset", "--split",
           *(word for n in range(start, min(keys, start + PER_DIRECTORY)) for word in (f"key{n}", "value")))


def count_reads(runner: Runner, cluster: Cluster) -> int:
    """Returns how many requests have read the tree, which excludes periodic ones such as lease renewals."""
    counts = re.findall(r"^(\w+):count=(\d+)", kv(runner, cluster.address, "info", "latency"), re.MULTILINE)
    return sum(int(count) for op, count in counts if op in ("stat", "readdir", "read", "mget", "getxattr", "listxattr"))


def cost_of(runner: Runner, cluster: Cluster, subject: harness.Subject, action: Callable[[], object]) -> tuple[int, float]:
    """Returns the requests that the action causes, and the mount's CPU time in us, which includes its lease renewals."""
    reads_before = count_reads(runner, cluster)
    runner.wait_until_idle()
    before_ns = harness.cpu_ns(subject.started_pid)
    action()
    used_ns = harness.cpu_ns(subject.started_pid) - before_ns
    return count_reads(runner, cluster) - reads_before, used_ns / 1000


def read_files(directory: str, count: int) -> None:
    for number in range(count):
        with open(os.path.join(directory, f"key{number}"), "rb", buffering=0) as file:
            file.read()


def count_sockets(pid: int) -> int:
    """Returns the number of established TCP connections of a process."""
    links = set()
    for fd in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(FileNotFoundError):  # the process has closed it meanwhile
            links.add(os.readlink(f"/proc/{pid}/fd/{fd}"))
    with open(f"/proc/{pid}/net/tcp", encoding="ascii") as file:
        return sum(fields[3] == "01" and f"socket:[{fields[9]}]" in links for fields in map(str.split, file))


def connected_mount(runner: Runner, cluster: Cluster) -> harness.Subject:
    subject = mount(runner, cluster.address)
    wait_until(lambda: count_sockets(subject.pid) >= len(cluster.addresses), "the mount does not connect to all shards")
    os.stat(subject.path)
    return subject


def mount_costs(runner: Runner, cluster: Cluster, options: Namespace) -> dict[str, list[float]]:
    """Returns the measurements of each figure. Each measurement uses a new mount, whose caches are empty."""
    seen: dict[str, list[float]] = {}

    def record(what: str, action: Callable[[str], object], repeats: int = 1) -> None:
        for _ in range(options.rounds):
            subject = connected_mount(runner, cluster)
            seen.setdefault("idle mount: resident memory, KiB", []).append(harness.resident_bytes(subject.pid) / 1024)
            seen.setdefault("idle mount: connections", []).append(count_sockets(subject.pid))
            sent, used_us = cost_of(runner, cluster, subject, functools.partial(action, subject.path))
            seen.setdefault(f"{what}: requests", []).append(sent / repeats)
            seen.setdefault(f"{what}: CPU time of the mount, us", []).append(used_us / repeats)
            runner.unmount(subject)

    def list_root(keys: int, path: str) -> None:
        if len(runner.run("ls", path).split()) != keys:
            raise SystemExit(f"bench: ls does not show the {keys} keys of the root")

    for keys in ROOT_KEYS:
        fill_root(runner, cluster, keys)
        record(f"ls / of {keys:,} keys", functools.partial(list_root, keys))
    record("get of an uncached key", functools.partial(read_files, count=ROOT_GETS), ROOT_GETS)
    return seen


def many_shards(runner: Runner, options: Namespace, report: Report) -> None:
    """Compares each cluster with the smallest. A listing may cost each shard twice as much as in the smallest: on
    many shards, more of them run out of names within a page, which takes a second request to confirm. The logs are in
    memory, because creating a cluster syncs several times for each shard."""
    smallest: dict[str, list[float]] = {}
    for shards in SHARD_COUNTS:
        progress(f"cluster: a mount of {shards} shards")
        first, disk = len(report.rows), Disk(runner.temp)
        try:
            cluster = Cluster(runner, disk, shards)
            costs = mount_costs(runner, cluster, options)
            stop_all(runner, cluster.processes)
        finally:
            disk.close()
        smallest = smallest or costs
        if costs is smallest:
            continue
        for what, cost in costs.items():
            report.add(f"{what}: {shards} shards / {SHARD_COUNTS[0]}", cost, smallest[what],
                       SHARD_COUNTS[0] / shards / 2 if what.startswith("ls ") else None, digits=1)
        progress("")
        report.table(f"A mount of {shards} shards", first)


def run(runner: Runner, options: Namespace, report: Report) -> None:
    disk = Disk()
    try:
        cluster = Cluster(runner, disk)
        requests(runner, disk, cluster, options, report)
        if not runner.pinned:
            migrations(runner, disk, cluster, options, report)
        stop_all(runner, cluster.processes)
    finally:
        disk.close()
    if not runner.pinned:
        spread_directories(runner, options, report)
