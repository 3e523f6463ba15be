"""The rows of partitions: kvproxy beside nutcracker, a shard of a cluster beside a single node, and the move of a slot
beside that of Redis Cluster.

The nodes of our cluster keep a log, on the file system of KV_BENCH_DISK; the redis-servers keep none."""
import binascii
import itertools
import json
import os
import shutil
import socket
import statistics
import struct
import subprocess
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterable

import durable
import rig as rigs
from durable import Disk, kv, kvcored, redis, stop
from replicas import await_that, stop_all
from report import Report, ratio_of
from rig import Rig, progress
from stores import PER_DIRECTORY, VALUE, fill, key_of

CASES = [(test, pipeline) for pipeline in (1, 16) for test in ("set", "get")]
KEYSPACE = 100000
SHARDS = 3
# In one round two sides take short turns, since the speed of a shared machine drifts by more than their difference.
TURNS = (0, 1, 1, 0) * 2
MOVED_KEYS, MOVE_ROUNDS_MAX, LOAD_SECONDS = 100000, 3, 3
USERS_RATE = 1000  # of those who use the slot that moves
PROXY_BAR, TRIPS_BAR, TIME_BAR, MOVE_BAR, CALM_BAR, PAUSE_BAR_MS = 0.8, 1.001, 1.05, 3, 0.5, 100


def count_of(pipeline: int, options: Namespace) -> int:
    return int((20000 if pipeline == 1 else 200000) * options.scale)


def load_words(test: str, pipeline: int, count: int) -> list[str]:
    return ["-t", test, "-c", "50", "-P", str(pipeline), "-d", "64", "-n", str(count), "-r", str(KEYSPACE)]


def kv_rate(rig: Rig, address: str, words: list[str]) -> float:
    return float(json.loads(kv(rig, address, "bench", "--json", *words))[0]["ops_per_s"])


def redis_rate(rig: Rig, port: int, words: list[str]) -> float:
    return float(rig.run("redis-benchmark", "-p", str(port), "--csv", *words).splitlines()[-1].split(",")[1].strip('"'))


def processor_ns(process: subprocess.Popen) -> int:
    """What all its threads have used."""
    total = 0
    for thread in os.listdir(f"/proc/{process.pid}/task"):
        with open(f"/proc/{process.pid}/task/{thread}/schedstat", encoding="ascii") as file:
            total += int(file.read().split()[0])
    return total


# --- through a proxy ---

def kvproxy(rig: Rig, store: str) -> tuple[str, subprocess.Popen]:
    process = rig.start(os.path.join(rigs.BIN, "kvproxy"), "--listen", "127.0.0.1:0", store)
    return process.stdout.readline().split()[-1], process


def nutcracker(rig: Rig, redis_port: int) -> tuple[int, subprocess.Popen]:
    port, config = rigs.free_port(), os.path.join(rig.temp, "nutcracker.yml")
    with open(config, "w", encoding="ascii") as file:
        file.write(f"bench:\n  listen: 127.0.0.1:{port}\n  redis: true\n  distribution: ketama\n"
                   f"  servers:\n   - 127.0.0.1:{redis_port}:1\n")
    process = rig.start(shutil.which("nutcracker") or "/usr/sbin/nutcracker", "-c", config,
                        "-a", "127.0.0.1", "-s", str(rigs.free_port()))
    rigs.await_for(lambda: rigs.answers(port), process, "nutcracker does not listen")
    return port, process


def proxies(rig: Rig, disk: Disk, options: Namespace, report: Report) -> None:
    first = len(report.rows)
    direct, node = rig.kvcored()
    through, proxy = kvproxy(rig, direct)
    their_direct, their_node = redis(rig, disk.folder("redis"))
    their_through, their_proxy = nutcracker(rig, their_direct)
    kv_rate(rig, direct, load_words("set", 64, 4 * KEYSPACE))
    redis_rate(rig, their_direct, load_words("set", 64, 4 * KEYSPACE))
    seen: dict[tuple[str, int], list[list[float]]] = {case: [] for case in CASES}
    for _, (test, pipeline) in itertools.product(range(options.rounds), CASES):
        progress(f"cluster: {test} through a proxy, pipeline {pipeline}")
        words = load_words(test, pipeline, count_of(pipeline, options) // 2 + 1)
        rates: list[list[float]] = [[], [], [], []]
        for side in TURNS:
            rates[side].append(kv_rate(rig, (through, direct)[side], words))
        for side in TURNS:
            rates[2 + side].append(redis_rate(rig, (their_through, their_direct)[side], words))
        seen[test, pipeline].append([statistics.harmonic_mean(turns) for turns in rates])
    for (test, pipeline), rounds in seen.items():
        ours, ours_direct, theirs, theirs_direct = zip(*rounds)
        report.add(f"kvproxy / direct: {test} 64 B, pipeline {pipeline}", ours, ours_direct, PROXY_BAR, better="more",
                   digits=0, note=f"nutcracker / redis: {statistics.median(theirs):,.0f} / "
                                  f"{statistics.median(theirs_direct):,.0f} = {ratio_of(theirs_direct, theirs):.2f}")
    progress("")
    report.table("Through a proxy: requests per second, 50 connections", first)
    stop_all(rig, [proxy, node, their_proxy, their_node])


# --- a request in a cluster ---

def number_behind(name: bytes, message: bytes) -> int:
    """The unsigned integer that follows this key in MessagePack."""
    at = message.index(name) + len(name)
    if message[at] < 0x80:
        return message[at]
    return int.from_bytes(message[at + 1:at + 1 + (1 << message[at] - 0xcc)], "big")


class Cluster:
    """Shards without replicas. The shard with the number n is the node at addresses[n - 1]."""

    def __init__(self, rig: Rig, disk: Disk) -> None:
        self.rig = rig
        self.addresses, self.processes = zip(*(kvcored(rig, disk.folder(f"shard.{n}"), "--save", "") for n in range(SHARDS)))
        self.address = self.addresses[0]
        rig.run(os.path.join(rigs.BIN, "kv"), "cluster", "create", "--quiet",
                *(address.removeprefix("kv://") for address in self.addresses))

    def name_at(self, shard: int, prefix: str) -> str:
        """A top-level name that this shard has."""
        rows = kv(self.rig, self.address, "cluster", "locate", *(f"{prefix}{n}" for n in range(100))).splitlines()
        return next(row.split()[5] for row in rows if row.split()[3] == str(shard))

    def requests(self) -> int:
        """That all shards have had."""
        total = 0
        for address in self.addresses:
            with socket.create_connection(durable.host_port(address)) as sock:
                sock.sendall(b"\x94\x00\x01\xa4info\x91\xa5stats")  # asked by hand: kv may add up all shards
                total += number_behind(b"requests", sock.recv(4096))
        return total

    def move(self, name: str, shard: int) -> None:
        kv(self.rig, self.address, "cluster", "move", "--quiet", "--to", str(shard), "--key", name)


def round_trips(rig: Rig, cluster: Cluster) -> float:
    """A proxy is a client of the library that knows the map. The keys are spread over all slots."""
    address, proxy = kvproxy(rig, cluster.address)
    before = cluster.requests()
    kv_rate(rig, address, [*load_words("set", 16, KEYSPACE), "-k", "spread"])
    trips = (cluster.requests() - before) / KEYSPACE
    stop(rig, proxy)
    return trips


def server_ns(rig: Rig, address: str, process: subprocess.Popen, words: list[str]) -> int:
    before = processor_ns(process)
    kv_rate(rig, address, words)
    return processor_ns(process) - before


def requests(rig: Rig, disk: Disk, cluster: Cluster, options: Namespace, report: Report) -> None:
    """All keys lie in one slot, so that both nodes get the same requests in the same batches."""
    first = len(report.rows)
    subjects = (cluster.address, cluster.processes[0]), kvcored(rig, disk.folder("single"), "--save", "")
    prefix = ["-k", cluster.name_at(1, "timed") + "/"]
    for address, _ in subjects:
        kv_rate(rig, address, load_words("set", 64, 4 * KEYSPACE) + prefix)
    seen: dict[tuple[str, int], tuple[list[float], list[float]]] = {case: ([], []) for case in CASES}
    for _, (test, pipeline) in itertools.product(range(options.rounds), CASES):
        progress(f"cluster: {test} at a shard, pipeline {pipeline}")
        count = count_of(pipeline, options) // 2 + 1
        spent: tuple[list[float], list[float]] = [], []
        for side in TURNS:
            # The shorter run takes off what it costs to connect and to read the map.
            address, process = subjects[side]
            short, long = (server_ns(rig, address, process, load_words(test, pipeline, n) + prefix) for n in (50, 50 + count))
            spent[side].append((long - short) / count / 1000)
        for times, turns in zip(seen[test, pipeline], spent):
            times.append(statistics.mean(turns))
    for (test, pipeline), both in seen.items():
        report.add(f"server time, us: shard / single node: {test}, pipeline {pipeline}", *both, 1 / TIME_BAR)
    report.at_most("round trips for a request", round_trips(rig, cluster), TRIPS_BAR, digits=3)
    progress("")
    report.table(f"A request in a cluster of {SHARDS} shards", first)
    stop(rig, subjects[1][1])


# --- moving a slot ---

def kvcored_mset(prefix: bytes, numbers: Iterable[int]) -> bytes:
    """[0, 1, "mset", [key, value, ...]]: a fixarray of 4, a fixstr, an array 16 of bin 8."""
    words = [word for number in numbers for word in (prefix + key_of(number), VALUE)]
    return (b"\x94\x00\x01\xa4mset\xdc" + struct.pack(">H", len(words)) +
            b"".join(bytes([0xc4, len(word)]) + word for word in words))


def redis_command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def under_load(rig: Rig, address: str, loads: list[tuple[str, int]], action: Callable[[], None]) -> tuple[float, list[float]]:
    """How long the action takes, and the longest wait in ms of each load: changes in a directory, at a rate."""
    running = [rig.start(rigs.tool("followload"), address, str(rate), str(LOAD_SECONDS), where) for where, rate in loads]
    if any(load.stdout.readline() != "running\n" for load in running):
        raise SystemExit(f"bench: followload does not run against {address}")
    start = time.monotonic()
    action()
    took = time.monotonic() - start
    figures = [load.stdout.readline().split() for load in running]
    stop_all(rig, running)
    if took > LOAD_SECONDS - 1:
        print(f"The move took {took:.1f} s and outlasted its load")
    if any(row[1:3] != ["0", "0"] for row in figures):
        raise SystemExit(f"bench: a move has cost errors, or changes were lost or made twice: {figures}")
    return took, [float(row[0]) for row in figures]


class RedisCluster:
    """Two primaries. The first has all slots, and the keys lie in slot 0, which is the one that reshard takes."""

    def __init__(self, rig: Rig, disk: Disk, keys: int) -> None:
        self.rig = rig
        buses = [str(rigs.free_port()) for _ in range(2)]
        self.ports, self.processes = zip(*(
            redis(rig, disk.folder(f"redis.{bus}"), "--bind", "127.0.0.1", "--cluster-enabled", "yes", "--cluster-port", bus,
                  "--cluster-allow-replica-migration", "no") for bus in buses))
        self.cli(0, "cluster", "addslotsrange", "0", "16383")
        self.cli(0, "cluster", "meet", "127.0.0.1", str(self.ports[1]), buses[1])
        await_that(lambda: all("cluster_state:ok" in self.cli(n, "cluster", "info") for n in (0, 1)),
                   "Redis Cluster does not come up")
        self.ids = [self.cli(n, "cluster", "myid").strip() for n in (0, 1)]
        tag = next(b"{%d}" % n for n in itertools.count() if binascii.crc_hqx(b"%d" % n, 0) % 16384 == 0)
        fill("127.0.0.1", self.ports[0],
             lambda numbers: redis_command(b"MSET", *(word for n in numbers for word in (tag + key_of(n), VALUE))), keys)
        self.keys = keys

    def cli(self, node: int, *words: str) -> str:
        return str(self.rig.run("redis-cli", "-p", str(self.ports[node]), *words))

    def load(self, done: threading.Event) -> None:
        """As followload: a thousandth of the rate in each millisecond, in another slot."""
        count = durable.RATE // 1000
        batch = b"".join(redis_command(b"INCR", b"{others}%d" % n) for n in range(count))
        with socket.create_connection(("127.0.0.1", self.ports[0])) as sock, sock.makefile("rb") as answers:
            due = time.monotonic()
            while not done.wait(max(0, due - time.monotonic())):
                sock.sendall(batch)
                for _ in range(count):
                    answers.readline()
                due += 0.001

    def reshard(self, source: int, *words: str) -> float:
        """How long it takes, under load."""
        await_that(lambda: subprocess.run(["redis-cli", "--cluster", "check", f"127.0.0.1:{self.ports[0]}"],
                                          stdout=subprocess.DEVNULL, check=False).returncode == 0,
                   "the nodes of Redis Cluster do not agree")
        done = threading.Event()
        load = threading.Thread(target=self.load, args=(done,))
        load.start()
        start = time.monotonic()
        try:
            self.rig.run("redis-cli", "--cluster", "reshard", f"127.0.0.1:{self.ports[0]}", "--cluster-from", self.ids[source],
                         "--cluster-to", self.ids[1 - source], "--cluster-slots", "1", "--cluster-yes", *words)
        finally:
            took = time.monotonic() - start
            done.set()
            load.join()
        if int(self.cli(1 - source, "cluster", "countkeysinslot", "0")) != self.keys:
            raise SystemExit("bench: redis-cli has not moved the keys")
        return took


def moves(rig: Rig, disk: Disk, cluster: Cluster, options: Namespace, report: Report) -> None:
    """The others write at the source. Redis's way back shows what larger batches than its default would gain."""
    first = len(report.rows)
    keys = max(1, int(MOVED_KEYS * min(1, options.scale)) // PER_DIRECTORY) * PER_DIRECTORY
    name, others = cluster.name_at(1, "moved"), cluster.name_at(1, "others")
    host, port = durable.host_port(cluster.address)
    fill(host, port, lambda numbers: kvcored_mset(name.encode() + b"/", numbers), keys)
    peer = RedisCluster(rig, disk, keys)
    seen = []
    for number in range(min(options.rounds, MOVE_ROUNDS_MAX)):
        progress(f"cluster: {keys} keys move")
        idle_loads, loads = ([(f"{others}/{kind}{number}", durable.RATE), (f"{name}/{kind}{number}", USERS_RATE)]
                             for kind in ("idle", "moving"))
        idle = under_load(rig, cluster.address, idle_loads, lambda: None)[1][0]
        took, (wait, pause) = under_load(rig, cluster.address, loads, lambda: cluster.move(name, 2))
        cluster.move(name, 1)
        there, back = peer.reshard(0), peer.reshard(1, "--cluster-pipeline", "1000")
        seen.append((keys / took, keys / there, keys / back, wait, idle, pause))
    ours, theirs, batched, waits, idles, pauses = zip(*seen)
    progress("")
    report.add("keys a second: kv cluster move / redis-cli --cluster reshard", ours, theirs, MOVE_BAR, better="more",
               digits=0, note=f"with --cluster-pipeline 1000: {statistics.median(batched):,.0f}")
    report.add("longest wait of others, ms: during the move / idle", waits, idles, CALM_BAR)
    report.at_most("longest pause of who uses the slot, ms", max(pauses), PAUSE_BAR_MS)
    report.table(f"{keys:,} keys of one slot move, beside {durable.RATE:,} changes a second", first)
    stop_all(rig, peer.processes)


def run(rig: Rig, options: Namespace, report: Report) -> None:
    disk = Disk()
    try:
        proxies(rig, disk, options, report)
        cluster = Cluster(rig, disk)
        requests(rig, disk, cluster, options, report)
        if not rig.pinned:
            moves(rig, disk, cluster, options, report)
        stop_all(rig, cluster.processes)
    finally:
        disk.close()
