"""The part user: what a mount costs an ordinary user, over loopback and across a network.

Each row gets a new store and a new mount. Times are measured in the tutorial's setup: root mounts three members with
TLS. Rows without a delay run on one CPU. Only the counts of a single node's mount have targets, and tests/kernel/counts
checks those rows on real kernels in an emulated guest.
"""
import contextlib
import ctypes
import functools
import os
import re
import resource
import time
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, Optional

import harness
from filesystems import Kvfs, KvfsMembers, mount_as_user
from harness import GID, LIBC, UID, Runner, T, cpu_ns, progress
from large import touch_free_memory
from network import DelayedLink, Host, build_relay
from report import Report
from workloads import MIB, GitStatus, HeaderSearch, LargeRead, MappedRead, MissingName, WarmStat, Workload

COUNTED_MS, TIMED_MS = 20, 5  # the round trips of the links on which round trips are counted, and rates measured
GUEST_SLOWDOWN, GUEST_ROUNDS = 10, 2
BATCH_KEYS = 1000
LISTED_NAMES, OLD_LISTING_BYTES, LISTING_BYTES = 5000, 4096, 32768
HAS_LARGE_LISTINGS = [int(number) for number in re.findall(r"\d+", os.uname().release)[:2]] >= [6, 16]
TREE_DIRECTORIES, SEARCHED_DIRECTORIES = 145, 10  # of BATCH_KEYS files; the mount caches 131,072 inodes
CHANGES, CHANGE_INTERVAL_S = 15, 0.15
SMALL_BYTES, SMALL_READS, CREATED_FILES = 4096, 20_000, 2000
MS_NOSUID, MS_NODEV, MS_REMOUNT = 2, 4, 32
MEMBERS, SERVER, EMBEDDED = "members", "server", "embedded"  # root mounts the first; the user mounts the others


class Cost(NamedTuple):
    """The cost of one operation."""
    elapsed_us: float
    daemons_us: float = 0  # CPU time of the mount and the servers
    program_us: float = 0  # CPU time of the program, with its system calls
    messages: float = 0
    requests: float = 0
    round_trips: float = 0


class Metric(NamedTuple):
    title: str
    digits: int
    value_of: Callable[[Cost], float]


MESSAGES = Metric("FUSE messages", 2, lambda cost: cost.messages)
REQUESTS = Metric("requests", 3, lambda cost: cost.requests)
ROUND_TRIPS = Metric("round trips", 2, lambda cost: cost.round_trips)
CPU_US = Metric("CPU µs", 1, lambda cost: cost.daemons_us + cost.program_us)
CPU_MS = Metric("CPU ms", 1, lambda cost: (cost.daemons_us + cost.program_us) / 1000)
DAEMONS_MS = Metric("CPU ms of the daemons", 2, lambda cost: cost.daemons_us / 1000)
ELAPSED_US = Metric("µs", 1, lambda cost: cost.elapsed_us)
RATE = Metric("MiB a second", 0, lambda cost: 1e6 / cost.elapsed_us)


class Row(NamedTuple):
    title: str
    job: Callable[["Testbed"], list[Cost]]
    targets: dict[Metric, Optional[float]]
    round_trip_ms: int = 0
    by_root: bool = False
    options: tuple[str, ...] = ()
    store: str = SERVER


class Settings(NamedTuple):
    relay: str
    rounds: int
    scale: float


class Testbed:
    """The store and the mount of one row."""

    def __init__(self, runner: Runner, row: Row, settings: Settings) -> None:
        self.runner, self.row, self.rounds, self.scale = runner, row, settings.rounds, settings.scale
        self.link = DelayedLink(runner, row.round_trip_ms * 1000, settings.relay) if row.round_trip_ms else None
        if self.link and ROUND_TRIPS in row.targets:
            self.link.widen_tcp_windows()
        self.server_pids: list[int] = []
        if row.store == EMBEDDED:
            self.mount = mount_as_user(runner, "kvfs", *row.options, runner.user_workdir("data"))
        else:
            server = self.link.server if self.link else Host(runner, "10.77.1.1")
            self.host = self.link.client if self.link else server
            self.kvfs = KvfsMembers(runner, server) if row.store == MEMBERS else Kvfs(runner, server)
            self.server_pids = [process.pid for process in self.kvfs.processes]
            mount = self.kvfs.mount if row.by_root or row.store == MEMBERS else self.kvfs.mount_as_user
            self.mount = mount("kvfs", self.host, *row.options)
        self.top = Path(self.mount.path)

    def scaled(self, count: int) -> int:
        return max(1, round(count * self.scale))

    def set_keys(self, keys: list[str]) -> None:
        for start in range(0, len(keys), BATCH_KEYS):
            self.kvfs.client.call("mset", *(word for key in keys[start:start + BATCH_KEYS] for word in (key, "value")))

    def as_owner(self, function: Callable[[], T]) -> T:
        return function() if self.row.by_root else self.runner.as_user(function)

    def count_messages(self) -> int:
        """Omits FORGET, for which no program waits."""
        calls = dict(re.findall(r"^calls\.(\w+): *(\d+)$", (self.top / ".kvfs/stats").read_text(), re.MULTILINE))
        return int(calls["total"]) - sum(int(calls.get(name, 0)) for name in ("forget", "batch_forget"))

    def read_counters(self) -> Cost:
        requests = self.kvfs.requests() if self.row.store != EMBEDDED else 0
        program_s = sum(sum(resource.getrusage(who)[:2]) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
        return Cost(0, sum(map(cpu_ns, [self.mount.started_pid, *self.server_pids])) / 1000, program_s * 1e6, 0, requests,
                    self.link.round_trips() if self.link else 0)

    def measure_once(self, operations: int, action: Callable[[], object]) -> Cost:
        """Reading the counters has a cost too. It is measured first, and subtracted."""
        def cost_of(function: Callable[[], object]) -> Cost:
            messages, before, start_s = self.count_messages(), self.read_counters(), time.monotonic()
            function()
            elapsed_us = (time.monotonic() - start_s) * 1e6
            cost = Cost(*(end - start for start, end in zip(before, self.read_counters())))
            return cost._replace(elapsed_us=elapsed_us, messages=self.count_messages() - messages)

        overhead = cost_of(lambda: None)._replace(requests=0, round_trips=0)
        return Cost(*(max(0, total - own) / operations for total, own in zip(cost_of(action), overhead)))

    def measure(self, operations: int, action: Callable[[int], object], prepare: Callable[[int], object]) -> list[Cost]:
        """Calls prepare(round) and then action(round) in each round. Returns the costs of the actions."""
        def measure_round(number: int) -> Cost:
            prepare(number)
            return self.measure_once(operations, lambda: action(number))

        return self.as_owner(lambda: [measure_round(number) for number in range(self.rounds)])


# --- jobs ---

def run_warm(kind: type[Workload], bed: Testbed) -> list[Cost]:
    source, top = Path(bed.runner.temp, "source"), bed.top / "work"
    workload = kind(bed.runner, source, bed.scale)
    bed.runner.run("chown", "-R", f"{UID}:{GID}", str(source))
    bed.kvfs.kv("import", str(source), top.name)
    bed.as_owner(lambda: workload.warm_up(top))
    return bed.measure(workload.operations, lambda _: workload.run(top), lambda _: time.sleep(workload.PAUSE_S))


def set_value(bed: Testbed, key: str, value: bytes, is_fresh: bool) -> None:
    """A file that is created with its value is quiet at once. One that is then modified is not, for 2 seconds."""
    bed.kvfs.client.call("set", key, value[:-1] if is_fresh else value)
    if is_fresh:
        bed.kvfs.client.call("append", key, value[-1:])


def read_large(kind: type[LargeRead], is_fresh: bool, bed: Testbed) -> list[Cost]:
    workload = kind(bed.runner, Path(bed.runner.temp, "source"), bed.scale)

    def prepare(number: int) -> None:
        touch_free_memory((2 + 2 * len(bed.server_pids)) * workload.operations)
        set_value(bed, f"{number}/large", workload.pattern * workload.operations, is_fresh)
        os.stat(bed.top / str(number))

    return bed.measure(workload.operations, lambda number: workload.run(bed.top / str(number)), prepare)


def read_small(is_fresh: bool, bed: Testbed) -> list[Cost]:
    reads, value = bed.scaled(SMALL_READS), os.urandom(SMALL_BYTES)
    descriptors: list[int] = []

    def read(number: int, count: int = reads) -> None:
        if any(os.pread(descriptors[number], SMALL_BYTES, 0) != value for _ in range(count)):
            raise SystemExit("bench: a small file has a wrong value")

    def prepare(number: int) -> None:
        set_value(bed, str(number), value, is_fresh)
        descriptors.append(os.open(bed.top / str(number), os.O_RDONLY))
        read(number, 1)

    return bed.measure(reads, read, prepare)


def list_names(buffer_bytes: int, bed: Testbed) -> list[Cost]:
    """Lists a directory after another host has added a name. Before Linux 6.16, a FUSE message carries 4 KiB of names.
    A later kernel does the same if the program's buffer is that small."""
    buffer = ctypes.create_string_buffer(buffer_bytes)
    bed.set_keys([f"list/{number:032}" for number in range(bed.scaled(LISTED_NAMES))])

    def read_directory(_number: int) -> None:
        directory = os.open(bed.top / "list", os.O_RDONLY)
        while (size := LIBC.getdents64(directory, buffer, len(buffer))) != 0:
            if size < 0:
                raise SystemExit(f"bench: cannot list a directory: {os.strerror(ctypes.get_errno())}")
        os.close(directory)

    bed.as_owner(lambda: read_directory(0))
    return bed.measure(1, read_directory, lambda number: bed.set_keys([f"list/new{number}"]))


def find_again(bed: Testbed) -> list[Cost]:
    """Searches part of a tree again, after the kernel has evicted its files' inodes but kept the listings. The tree is
    not scaled, because it must exceed the mount's own cache."""
    directories = [str(bed.top / str(number)) for number in range(TREE_DIRECTORIES)]
    bed.set_keys([f"{directory}/{file}" for directory in range(TREE_DIRECTORIES) for file in range(BATCH_KEYS)])

    def find(count: int) -> None:
        bed.runner.run("find", *directories[:count], "-size", "+1M")

    with contextlib.ExitStack() as cleanup:
        for directory in directories[:SEARCHED_DIRECTORIES]:  # an open directory keeps its listing
            cleanup.callback(os.close, os.open(directory, os.O_RDONLY))
        find(TREE_DIRECTORIES)
        # A remount evicts the unused inodes of this mount only.
        if LIBC.mount(None, bytes(bed.top), None, MS_REMOUNT | MS_NOSUID | MS_NODEV, None):
            raise SystemExit(f"bench: cannot remount {bed.top}: {os.strerror(ctypes.get_errno())}")
        cost = bed.measure_once(SEARCHED_DIRECTORIES * BATCH_KEYS, lambda: find(SEARCHED_DIRECTORIES))
    return [cost]


def read_after_change(written: str, read: str, bed: Testbed) -> list[Cost]:
    """Another host sets a key, and a program then reads a file that it has tried before. The relay would also count
    the requests that the program does not wait for, so the round trips are derived from the time."""
    writer = bed.kvfs.connect(bed.host)
    writer.call("set", "shared/old", b"old")

    def step(number: int) -> Cost:
        path, value = bed.top / "shared" / read.format(number), b"%03d" % number
        time.sleep(CHANGE_INTERVAL_S)
        with contextlib.suppress(FileNotFoundError):
            path.read_bytes()
        writer.call("set", f"shared/{written.format(number)}", value)
        start_s = time.monotonic()
        found = path.read_bytes()
        elapsed_ms = (time.monotonic() - start_s) * 1000
        if found != (value if read == written else b"old"):
            raise SystemExit(f"bench: {path} is stale")
        return Cost(elapsed_ms * 1000, round_trips=elapsed_ms / bed.row.round_trip_ms)

    return bed.as_owner(lambda: [step(number) for number in range(bed.scaled(CHANGES))])


def create_files(bed: Testbed) -> list[Cost]:
    files, value = bed.scaled(CREATED_FILES), bytes(SMALL_BYTES)

    def create(number: int) -> None:
        for file in range(files):
            descriptor = os.open(f"{bed.top}/{number}/{file}", os.O_WRONLY | os.O_CREAT | os.O_EXCL)
            os.write(descriptor, value)
            os.close(descriptor)

    return bed.measure(files, create, lambda number: os.mkdir(bed.top / str(number)))


def write_large(file_mib: int, block_bytes: int, bed: Testbed) -> list[Cost]:
    mib, block = bed.scaled(file_mib), os.urandom(block_bytes)

    def write(number: int) -> None:
        with open(bed.top / str(number), "wb", buffering=0) as file:
            if sum(file.write(block) for _ in range(mib * MIB // block_bytes)) != mib * MIB:
                raise SystemExit("bench: a write to a large file was short")

    def prepare(_number: int) -> None:
        bed.runner.wait_until_idle()
        touch_free_memory((1 + 2 * len(bed.server_pids)) * mib)  # the page cache, and each node's memory and log

    return bed.measure(mib, write, prepare)


def list_rows() -> list[Row]:
    rows, job = [], functools.partial
    for kind, target, cpu in ((WarmStat, 0.2, CPU_US), (MissingName, 0.2, CPU_US), (GitStatus, None, CPU_MS),
                              (HeaderSearch, None, CPU_MS)):
        rows += [Row(kind.TITLE, job(run_warm, kind), {MESSAGES: None, cpu: None}, store=MEMBERS),
                 Row(f"{kind.TITLE}, on the user's own mount", job(run_warm, kind), {MESSAGES: target, cpu: None})]
    buffers = {"before": OLD_LISTING_BYTES, "since": LISTING_BYTES} if HAS_LARGE_LISTINGS else {"before": LISTING_BYTES}
    for kernel, size in buffers.items():
        rows.append(Row(f"listing {LISTED_NAMES:,} names, {kernel} Linux 6.16", job(list_names, size), {ROUND_TRIPS: 6},
                        COUNTED_MS))
    for title, read, by_root in (("large read", job(read_large, LargeRead, False), False),
                                 ("large read by root", job(read_large, LargeRead, False), True),
                                 ("large read of a fresh file", job(read_large, LargeRead, True), False),
                                 ("large read of a mapped file", job(read_large, MappedRead, False), False)):
        rows += [Row(f"{title}, per MiB", read, {ROUND_TRIPS: 0.15}, COUNTED_MS, by_root=by_root),
                 Row(f"{title}, across {TIMED_MS} ms", read, {RATE: None}, TIMED_MS, by_root=by_root, store=MEMBERS)]
    for title, written, name in (("another file, after a create", "new{}", "old"),
                                 ("a name that was missing, after its create", "new{}", "new{}"),
                                 ("a file, after a set", "old", "old")):
        rows.append(Row(f"read of {title}", job(read_after_change, written, name), {ROUND_TRIPS: 0.1}, COUNTED_MS))
    return rows + [
        Row("read 4 KiB of a quiet file", job(read_small, False), {ELAPSED_US: None}, store=MEMBERS),
        Row("read 4 KiB of a fresh file", job(read_small, True), {ELAPSED_US: None}, store=MEMBERS),
        Row("create, write 4 KiB, close, embedded", create_files, {ELAPSED_US: None}, store=EMBEDDED),
        Row("create, write 4 KiB, close, on a server", create_files, {ELAPSED_US: None}, store=MEMBERS),
        Row(f"writes of 64 KiB, across {TIMED_MS} ms", job(write_large, 4, 64 << 10), {RATE: None}, TIMED_MS,
            store=MEMBERS),
        Row(f"writes of 64 KiB with writeback, across {TIMED_MS} ms", job(write_large, 64, 64 << 10), {RATE: None},
            TIMED_MS, options=("-o", "writeback"), store=MEMBERS),
        Row("write 1 MiB to two replicas with TLS", job(write_large, 64, MIB), {DAEMONS_MS: None}, store=MEMBERS),
        Row("second find by root, per file", find_again, {REQUESTS: 0.05}, by_root=True),
    ]


def add_row(row: Row, settings: Settings, report: Report) -> None:
    with contextlib.closing(Runner(pinned=not row.round_trip_ms)) as runner:
        costs = row.job(Testbed(runner, row, settings))
    for metric, target in row.targets.items():
        report.at_most(f"{row.title}: {metric.title}", [metric.value_of(cost) for cost in costs], target, metric.digits)


def run(runner: Runner, options: Namespace, report: Report) -> None:
    settings, first = Settings(build_relay(runner), options.rounds, options.scale), len(report.rows)
    for row in list_rows():
        if re.search(options.rows, row.title):
            progress(f"user: {row.title}")
            add_row(row, settings, report)
    progress("")
    report.table("An ordinary user's programs: per operation", first)


def check_counts_in_guest() -> None:
    """Prints a TAP line for each count. The CPU may be emulated, so the links are slower and the other rows smaller."""
    report = Report()
    for row in list_rows():
        counts = {metric: target for metric, target in row.targets.items() if metric in (MESSAGES, REQUESTS, ROUND_TRIPS)}
        if counts and row.store == SERVER and re.search(os.environ.get("ONLY", ""), row.title):
            settings = Settings(harness.tool("relay"), GUEST_ROUNDS, 1 if row.round_trip_ms else 1 / GUEST_SLOWDOWN)
            # The relay also counts heartbeats, of which a slow job sees many. With longlease, they are rare.
            add_row(row._replace(targets=counts, round_trip_ms=row.round_trip_ms * GUEST_SLOWDOWN,
                                 options=(*row.options, "-o", "longlease")), settings, report)
            result = report.rows[-1]
            line = f"{result['what']}: {result['ours']:.3f}" + (f" (at most {result['bar']})" if result["bar"] else "")
            print(f"{'ok' if result['ok'] else 'not ok'} {len(report.rows)} {line}", flush=True)
            Path("/dev/console").write_text(f"progress: {line}\n", "utf-8")
