"""Measures what many hosts cost one node: their leases, their downloads, and their slow links.

The hosts are simulated at the protocol. They send what a mount sends, but have no kernel and no cache.

The rows at 50 a second include the node's timers, and its in-use queries to all mounts. The node has a `lease` of 10
minutes. With the default, 10,000 mounts get the queries about deleted files twice as often.
"""
import contextlib
import multiprocessing
import os
import random
import re
import resource
import select
import socket
import ssl
import statistics
import sys
import time

import msgpack

import harness
from harness import cpu_ns, progress, resident_bytes

sys.path.insert(0, os.path.join(harness.TOP, "tests/lib"))
from raw_client import NOTIFICATION, RESPONSE, RawClient  # pylint: disable=wrong-import-position

MIB = 1 << 20
MOUNTS, DOWNLOADS, SLOW_READERS = (10, 1000, 10000), (10, 100, 1000), (10, 1000, 1500, 10000)
FILES, PRIVATE_KEYS, NEW_NAMES, RECALLS = 100, 1000, 200, 5
PINGS_PER_S, REMOVALS_PER_S, PACED_S = 4, 50, 2
CACHE_MIB, CACHED_VALUE = 128, bytes(64 << 10)
SLOW_READ_BYTES, SLOW_TICK_S, SLOW_S = 32 << 10, 0.25, 10
TIMEOUT_S, SPARE_FILES = 120, 200

GRANT, WRITE = "granting a lease, CPU µs", "writing a key that no mount caches, CPU µs"
DELETE, RENAME, EVICTION = (f"{what}, {REMOVALS_PER_S} a second, CPU ms"
                            for what in ("a delete", "a replacing rename", "an eviction"))
# The targets apply to 1,000 mounts and to 100 downloads. RATIO_MIN compares with 10 mounts.
RATIO_MIN, REMOVAL_MS_MAX, WAIT_MS_MAX, TLS_WAIT_MS_MAX = 0.5, 1.2, 3, 10
SLOW_PEAK_MIB_MAX = 1280  # the limit for unsent replies, and a quarter for the connections and the allocator


# --- leases ---

class Fleet:
    """A node, a writer without leases, and mounts that respond to the node's notifications."""

    def __init__(self, runner):
        # With this lease, the mounts need no pings outside the row that measures them.
        self.address, self.node = runner.kvcored("--lease", "10m", "--maxmemory", f"{CACHE_MIB}mb",
                                                 "--maxmemory-policy", "allkeys-lru")
        self.poller, self.clients, self.mounts, self.figures = select.epoll(), {}, [], {}
        self.awaited = self.recalls = self.gone = 0
        self.writer = self.connect()

    def connect(self):
        client = RawClient(self.address, None)
        client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.clients[client.socket.fileno()] = client
        self.poller.register(client.socket, select.EPOLLIN)
        return client

    def close(self):
        self.poller.close()
        for client in self.clients.values():
            client.socket.close()

    def send(self, client, *requests):
        self.awaited += len(requests)
        client.send(b"".join(client.request(*request) for request in requests))

    def handle(self, client, message):
        if message[0] == RESPONSE:
            if message[2]:
                raise SystemExit(f"bench: a request failed: {message[2]}")
            self.awaited -= 1
        elif message[1] == "recall":
            self.recalls += 1
            client.send(msgpack.packb([NOTIFICATION, "recalled", message[2][:1]]))
        elif message[1] == "gone":
            self.gone += (len(message[2]) - 1) * (client is self.mounts[-1])
            self.send(client, ("keep", message[2][0]))
        elif message[1] == "inuse?":
            client.send(msgpack.packb([NOTIFICATION, "inuse", []]))

    def poll(self, timeout_s):
        for fd, _ in self.poller.poll(timeout_s):
            client = self.clients[fd]
            if not (data := client.socket.recv(1 << 16)):
                raise SystemExit("bench: the node has closed the connection of a simulated mount")
            client.unpacker.feed(data)
            for message in client.unpacker:
                self.handle(client, message)

    def wait(self, replies_left=0, gone=0):
        """Waits until few enough replies are missing, and the mounts have been queried about `gone` inodes."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while self.awaited > replies_left or self.gone < gone:
            if time.monotonic() > deadline_s:
                raise SystemExit(f"bench: the node has not replied for {TIMEOUT_S} s")
            self.poll(1)

    def write(self, requests, pipeline=100):
        for start in range(0, len(requests), pipeline):
            self.send(self.writer, *requests[start:start + pipeline])
            self.wait()

    def send_evenly(self, sends, per_s):
        """Spreads (client, request) pairs over time, as independent hosts do. A burst would cost the node less."""
        start_s = time.monotonic()
        for number, (client, request) in enumerate(sends):
            while (left_s := start_s + number / per_s - time.monotonic()) > 0:
                self.poll(left_s if left_s > 0.001 else 0)  # epoll rounds up to milliseconds
            self.send(client, request)
        self.wait()

    def info(self, section, field):
        with contextlib.closing((client := RawClient(self.address)).socket):
            return client.call("info", section)[section][field]

    @contextlib.contextmanager
    def cpu_figure(self, what, divisor):
        """Records the node's CPU time in the block, in microseconds divided by `divisor`."""
        before_ns = cpu_ns(self.node.pid)
        yield
        self.figures[what] = (cpu_ns(self.node.pid) - before_ns) / 1000 / divisor


def sets(prefix, count, value="x"):
    return [("set", f"{prefix}{number}", value) for number in range(count)]


def measure_leases(fleet, count):
    """Each mount leases the root, one directory and its files."""
    fleet.write(sets("shared/f", FILES) + sets("private/f", PRIVATE_KEYS))
    directory, empty_bytes = fleet.writer.call("stat", "shared")[0], resident_bytes(fleet.node.pid)
    for _ in range(count):
        fleet.mounts.append(mount := fleet.connect())
        offer_ms = mount.call("hello", {"lease": True, "session": 0})["cache_lease_ms"]
        fleet.send(mount, ("supports", f"cache-lease={offer_ms}"), ("inuse",), ("stat", 1, {"traverse": True}),
                   ("stat", [1, "shared"]))
    fleet.wait()
    fleet.figures["memory for the sessions, MiB"] = (resident_bytes(fleet.node.pid) - empty_bytes) / MIB
    with fleet.cpu_figure(GRANT, count * FILES):
        for mount in fleet.mounts:
            fleet.send(mount, ("readdir", directory, 0, {"lease": True, "limit": FILES}))
            fleet.wait(replies_left=9)
        fleet.wait()
    if fleet.info("leases", "count") < 2 * count * FILES:
        raise SystemExit("bench: the node has not granted all leases")
    fleet.figures["memory with the leases, MiB"] = (resident_bytes(fleet.node.pid) - empty_bytes) / MIB


def measure_messages(fleet, count):
    with fleet.cpu_figure(WRITE, 10 * PRIVATE_KEYS):
        fleet.write(10 * sets("private/f", PRIVATE_KEYS))
    fleet.write(sets("shared/first", 1))  # recalls the listing, so that the next names recall nothing
    with fleet.cpu_figure("a new name in a directory that all mounts use, CPU µs", NEW_NAMES):
        fleet.write(sets("shared/new", NEW_NAMES))
    fleet.recalls = 0
    with fleet.cpu_figure("a write that recalls a file from all mounts, CPU ms", RECALLS * 1000):
        for done, request in enumerate(sets("shared/f", RECALLS), 1):
            fleet.write([request])
            while fleet.recalls < done * count:  # the reply does not wait for mounts whose cache lease has ended
                fleet.poll(1)
    with fleet.cpu_figure("the pings of idle mounts, % of a core", PACED_S * 10000):
        fleet.send_evenly([(mount, ("ping",)) for mount in fleet.mounts] * PINGS_PER_S * PACED_S, PINGS_PER_S * count)


def measure_removals(fleet, count):
    """The node batches its in-use queries for a millisecond per mount, so each row lasts at least that long."""
    removals = REMOVALS_PER_S * max(PACED_S, count // 1000)

    def measure(what, requests):
        fleet.gone = 0
        with fleet.cpu_figure(what, removals * 1000):
            fleet.send_evenly([(fleet.writer, request) for request in requests], REMOVALS_PER_S)
            fleet.wait(gone=removals)

    fleet.write(sets("private/new", removals))
    measure(RENAME, [("rename", f"private/new{number}", f"private/f{number}") for number in range(removals)])
    measure(DELETE, [("del", f"private/f{number}") for number in range(removals)])
    fleet.gone = 0
    fleet.write([("del", f"shared/f{number}") for number in range(FILES)])  # their eviction would cause recalls
    fleet.write(sets("old", 2 * CACHE_MIB * MIB // len(CACHED_VALUE), CACHED_VALUE), pipeline=1)
    evicted = fleet.info("keyspace", "evicted")
    with fleet.cpu_figure(EVICTION, 1000):
        fleet.send_evenly([(fleet.writer, request) for request in sets("new", 2 * removals, CACHED_VALUE)], REMOVALS_PER_S)
    fleet.figures[EVICTION] /= fleet.info("keyspace", "evicted") - evicted


def measure_mounts(runner, count):
    progress(f"{count} mounts")
    with contextlib.closing(Fleet(runner)) as fleet:
        for measure in measure_leases, measure_messages, measure_removals:
            measure(fleet, count)
        runner.kill([fleet.node])
    return fleet.figures


def many_mounts(runner, options, report, counts):
    rounds = {count: [] for count in counts}
    for number in range(options.rounds):
        for count in counts:
            if number == 0 or count <= 1000:  # a round with 10,000 mounts takes a minute
                rounds[count].append(measure_mounts(runner, count))
    for count in counts:
        first = len(report.rows)
        for what in rounds[count][0]:
            title, ours = f"{count:,} mounts: {what}", [figures[what] for figures in rounds[count]]
            if what in (GRANT, WRITE) and count == 1000 and 10 in rounds:
                report.add(f"{title}, against 10", ours, [figures[what] for figures in rounds[10]], RATIO_MIN)
            else:
                report.at_most(title, ours, REMOVAL_MS_MAX if what in (DELETE, RENAME, EVICTION) and count == 1000 else None)
        progress("")
        report.table(f"A node with {count:,} simulated mounts that each lease the same {FILES} files", first)


# --- large reads ---

def connect(address, tls=None):
    client = RawClient(address, TIMEOUT_S)
    client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if tls:
        client.socket = tls.wrap_socket(client.socket, server_hostname="127.0.0.1")
    client.call("ping")
    return client


@contextlib.contextmanager
def probe(client, request, interval_s):
    """Repeats the request in another process during the block. Yields a list, which then has the waits in ms."""
    context = multiprocessing.get_context("fork")
    ours, theirs = context.Pipe()

    def repeat():
        waits = []
        while not theirs.poll(random.uniform(0, 2 * interval_s)) or not waits:
            start_s = time.monotonic()
            client.call(*request)
            waits.append((time.monotonic() - start_s) * 1000)
        theirs.send(waits)

    child, waits_ms = context.Process(target=repeat), []
    child.start()
    theirs.close()
    try:
        yield waits_ms
        ours.send(None)
        waits_ms += ours.recv()
    except (EOFError, ConnectionError):
        waits_ms.append(float("inf"))  # the node has closed the connection, or has not replied
    finally:
        child.kill()
        child.join()
        client.socket.close()


class Readers:
    """Clients that read the key `large`. The kernel discards the replies, even encrypted ones, so that the node is the
    bottleneck."""

    READ = msgpack.packb([0, 1, "read", ["large", 0, MIB]])

    def __init__(self, sockets):
        self.sockets, self.poller, self.buffer = {each.fileno(): each for each in sockets}, select.epoll(), bytearray(MIB)
        self.received, self.disconnected = dict.fromkeys(self.sockets, 0), 0
        for each in sockets:
            self.poller.register(each, select.EPOLLIN)

    def remove(self, fd):
        self.poller.unregister(fd)
        self.sockets.pop(fd).close()

    def close(self):
        for fd in list(self.sockets):
            self.remove(fd)
        self.poller.close()

    def request(self, count):
        for each in self.sockets.values():
            each.sendall(self.READ * count)

    def receive(self, bytes_max, timeout_s):
        """Reads once from each client that has data. Returns the clients that have received another mebibyte."""
        completed = []
        for fd, _ in self.poller.poll(timeout_s, len(self.received)):
            count = 0
            with contextlib.suppress(ConnectionResetError):
                count = socket.socket.recv_into(self.sockets[fd], self.buffer, bytes_max, socket.MSG_TRUNC)
            if not count:
                self.disconnected += 1
                self.remove(fd)
            elif self.received[fd] % MIB + count >= MIB:
                completed.append(fd)
            self.received[fd] += count
        return completed


def start_node(runner, tls=None, *options):
    address, node = runner.kvcored(*options)
    with contextlib.closing((client := connect(address, tls)).socket):
        client.call("set", "large", bytes(MIB))
    return address, node


def download(readers, seconds):
    """Keeps two reads of each client in flight, as a mount does. Returns the GB a second."""
    start_s, before = time.monotonic(), sum(readers.received.values())
    while time.monotonic() < start_s + seconds:
        for fd in readers.receive(MIB, 0.1):
            readers.sockets[fd].sendall(Readers.READ)
    return (sum(readers.received.values()) - before) / (time.monotonic() - start_s) / 1e9


def downloads(runner, options, report, count, certificates=None):
    title = f"{count:,} downloads{' with TLS' if certificates else ''}"
    progress(title)
    tls = certificates and ssl.create_default_context(cafile=f"{certificates}/ca.crt")
    address, node = start_node(runner, tls, *([f"--tls-cert-file={certificates}/127.0.0.1.pem"] if tls else []))
    medians, tails, rates = [], [], []
    with contextlib.closing(Readers([connect(address, tls).socket for _ in range(count)])) as readers:
        small = [connect(address, tls) for _ in range(options.rounds)]
        readers.request(2)
        for client in small:
            download(readers, 0.5)
            with probe(client, ("exists", "large"), 0.003) as waits_ms:
                rates.append(download(readers, PACED_S * options.scale))
            medians.append(statistics.median(waits_ms))
            tails.append(sorted(waits_ms)[len(waits_ms) * 99 // 100])
    runner.kill([node])
    report.at_most(f"{title}: a small request, median ms", medians,
                   None if count != 100 else TLS_WAIT_MS_MAX if tls else WAIT_MS_MAX)
    report.at_most(f"{title}: a small request, 99th percentile, ms", tails, None)
    report.at_most(f"{title}: GB a second", rates, None)
    report.at_most(f"{title}: disconnected", readers.disconnected, 0, digits=0)


def connect_slowly(address):
    """With loopback's large segments, the kernel would buffer a whole reply."""
    slow = socket.socket()
    slow.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1448)
    slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SLOW_READ_BYTES)
    slow.connect(("127.0.0.1", int(address.rsplit(":", 1)[1])))
    slow.sendall(msgpack.packb([0, 1, "ping", []]))
    slow.recv(100)
    return slow


def slow_readers(runner, report, count):
    """All clients request a mebibyte at once. They read slowly for SLOW_S, and then at full speed."""
    title, waits_ms = f"{count:,} slow readers", {}
    progress(title)
    address, node = start_node(runner)
    mount, read = connect(address), ("read", "large", 0, MIB)
    mount.call("hello", {"lease": True, "session": 0})
    with contextlib.ExitStack() as stack:
        # The probes start first, because their processes would keep the readers' sockets open.
        for what, client, request in (("a small request", connect(address), ("exists", "large")),
                                      ("a mount's large read", mount, read),
                                      ("another fast client's large read", connect(address), read)):
            waits_ms[what] = stack.enter_context(probe(client, request, 0.05))
        readers = stack.enter_context(contextlib.closing(Readers([connect_slowly(address) for _ in range(count)])))
        readers.request(1)
        start_s = time.monotonic()
        while readers.sockets:
            if time.monotonic() > start_s + TIMEOUT_S:
                raise SystemExit(f"bench: {len(readers.sockets)} slow readers have no reply after {TIMEOUT_S} s")
            is_slow = time.monotonic() < start_s + SLOW_S
            time.sleep(SLOW_TICK_S * is_slow)
            for fd in readers.receive(SLOW_READ_BYTES if is_slow else MIB, 1):
                readers.remove(fd)
    report.at_most(f"{title}: disconnected", readers.disconnected, 0, digits=0)
    report.at_most(f"{title}: peak memory, MiB", resident_bytes(node.pid, "VmHWM") / MIB, SLOW_PEAK_MIB_MAX, digits=0)
    for what, waits in waits_ms.items():
        report.at_most(f"{title}: {what}, longest wait, ms", max(waits), None, digits=0)
    runner.kill([node])


def run(runner, options, report):
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    def select_counts(counts, what):
        wanted = [count for count in counts if re.search(options.rows, f"{count:,} {what}")]
        count_max = min(files_max - SPARE_FILES, 1500 if options.scale < 1 else files_max)
        for count in (count for count in wanted if count > count_max):
            print(f"Skipping {count:,} {what}: that needs --scale 1 and a limit of {count + SPARE_FILES} open files")
        return [count for count in wanted if count <= count_max]

    many_mounts(runner, options, report, select_counts(MOUNTS, "mounts"))
    certificates, first = runner.workdir("certificates"), len(report.rows)
    runner.run(os.path.join(harness.TOP, "tests/failover/certify"), certificates, "127.0.0.1")
    for count in select_counts(DOWNLOADS, "downloads"):
        downloads(runner, options, report, count)
        downloads(runner, options, report, count, certificates)
    for count in select_counts(SLOW_READERS, "slow readers"):
        slow_readers(runner, report, count)
    progress("")
    if len(report.rows) > first:
        report.table("A node whose clients read values of 1 MiB: elapsed times", first)
