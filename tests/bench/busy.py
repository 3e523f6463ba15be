"""Counts the requests that mounts send while other clients write, with the default options and with lazydirtimes.

The counts include acknowledgements. Beside a writer with a fixed rate, they rise on a loaded machine, which does fewer
operations between two changes.
"""
import argparse
import contextlib
import functools
import itertools
import os
import random
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import NamedTuple

import harness
from filesystems import has_mount_option
from harness import Runner, progress
from report import Report

sys.path.insert(0, os.path.join(harness.TOP, "tests/lib"))
from raw_client import RawClient  # pylint: disable=wrong-import-position

MIB = 1 << 20
UNCOUNTED = {"hello", "info", "mset", "ping"}  # heartbeats, and the benchmark's own requests


class Fleet:
    """A new server, and mounts that share the directory `shared`."""

    def __init__(self, runner: Runner, row: "Row", mount_options: str, scale: float) -> None:
        limit = ["--maxmemory", str(row.memory_bytes), "--maxmemory-policy", "allkeys-lru"] if row.memory_bytes else []
        self.address, _ = runner.kvcored(*limit)
        self.client, self.scale, self.local = RawClient(self.address), scale, Path(runner.workdir("local"))
        self.client.call("mkdir", "shared")
        command = os.path.join(harness.BIN, "kvfs"), "-f", "-o", mount_options, self.address
        self.dirs = [Path(runner.mount(f"host{i}", *command).path, "shared") for i in range(row.hosts)]

    def scaled(self, count: int) -> int:
        return max(10, round(count * self.scale))

    def preload(self, count: int, size: int) -> None:
        """Stores the files 0 to count - 1, the lowest last."""
        for end in range(count, 0, -100):
            numbers = range(max(0, end - 100), end)
            self.client.call("mset", *(word for i in numbers for word in (f"shared/{i}", bytes(size))))

    def requests_of(self, job: Callable[[], object]) -> int:
        def total() -> int:
            return sum(count for op, count in self.client.call("info", "calls")["calls"].items() if op not in UNCOUNTED)

        before = total()
        job()
        return total() - before

    def requests_of_command(self, *command: str | Path) -> int:
        return self.requests_of(lambda: subprocess.run(command, cwd=self.local, check=True, stdout=subprocess.DEVNULL))

    def steady_requests(self, job: Callable[[Path, int, int], None], count: int, names_per_s: int = 0) -> float:
        """Runs job(directory, operations, seed) on all hosts twice. Returns the second run's requests per operation."""
        hosts = len(self.dirs)
        share = self.scaled(count // hosts)
        with ProcessPoolExecutor(hosts) as pool:
            pool.submit(int).result()  # forks before the writer's thread starts

            def run_all(seed: int) -> None:
                list(pool.map(job, self.dirs, [share] * hosts, range(seed, seed + hosts)))

            with self.writer(names_per_s):
                run_all(0)
                return self.requests_of(lambda: run_all(hosts)) / (share * hosts)

    @contextlib.contextmanager
    def writer(self, names_per_s: int) -> Iterator[None]:
        client, done = RawClient(self.address), threading.Event()

        def add_names() -> None:
            while names_per_s and not done.wait(1 / names_per_s):
                client.call("mset", f"shared/added{client.id}", "")

        thread = threading.Thread(target=add_names)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()


class Cache(NamedTuple):
    """Reads with a Zipf distribution. A miss writes the entry."""
    entries: int
    preloaded: int
    size: int
    exponent: float
    renames: bool

    def use(self, directory: Path, count: int, seed: int) -> None:
        weights = list(itertools.accumulate(rank ** -self.exponent for rank in range(1, self.entries + 1)))
        for entry in random.Random(seed).choices(range(self.entries), cum_weights=weights, k=count):
            try:
                (directory / str(entry)).read_bytes()
            except FileNotFoundError:
                (write_and_rename if self.renames else Path.write_bytes)(directory / str(entry), bytes(self.size))

    def measure(self, fleet: Fleet, names_per_s: int = 0) -> float:
        fleet.preload(self.preloaded, self.size)
        return fleet.steady_requests(self.use, 8000, names_per_s)


def write_and_rename(path: Path, data: bytes) -> int:
    temporary = path.with_suffix(f".{os.getpid()}")
    temporary.write_bytes(data)
    temporary.rename(path)
    return len(data)


def publish_files(directory: Path, count: int, seed: int) -> None:
    for i in range(count):
        write_and_rename(directory / f"{seed}-{i}", bytes(2000))


def publish(fleet: Fleet) -> float:
    fleet.preload(100_000, 1)
    return fleet.steady_requests(publish_files, 1000, 200)


def clone(fleet: Fleet) -> float:
    files = 400  # not scaled, because a clone has a fixed cost too
    for i in range(files):
        (fleet.local / str(i % 16)).mkdir(exist_ok=True)
        (fleet.local / f"{i % 16}/{i}").write_text(f"{i:2000}")
    for step in "init -q", "add .", "-c user.name=bench -c user.email=bench@localhost commit -qm files":
        subprocess.run(["git", *step.split()], cwd=fleet.local, check=True)
    return fleet.requests_of_command("git", "clone", "-q", "--no-local", ".", fleet.dirs[0] / "clone") / files


def copy(fleet: Fleet) -> float:
    (fleet.local / "large").write_bytes(b"x" * 64 * MIB)
    return fleet.requests_of_command("cp", "large", fleet.dirs[0]) / 64


def ccache_hit(fleet: Fleet) -> float:
    sources = [fleet.local / f"unit{i}.c" for i in range(fleet.scaled(40))]
    for source in sources:
        source.write_text(f"int {source.stem};\n")
        os.utime(source, (1, 1))  # ccache's direct mode distrusts a file that has just changed
    builds = [sum(fleet.requests_of_command("env", f"CCACHE_DIR={fleet.local}/ccache", "CCACHE_REMOTE_ONLY=1",
                                            f"CCACHE_REMOTE_STORAGE=file:{directory}", "ccache", "cc", "-c", source)
                  for source in sources) for directory in fleet.dirs]
    return builds[-1] / len(sources)


def disk_usage(fleet: Fleet) -> float:
    fleet.preload(1500, 10)
    return fleet.requests_of_command("du", "-s", fleet.dirs[0])


class Row(NamedTuple):
    title: str
    measure: Callable[[Fleet], float]
    targets: tuple[float, ...]  # by default, and optionally with lazydirtimes
    hosts: int = 1
    memory_bytes: int = 0


CACHED_READ = functools.partial(Cache(20, 20, 2000, 0, False).measure, names_per_s=100)
ROWS = [
    Row("cached read beside 100 new names a second", CACHED_READ, (0.15, 0.1)),
    Row("cached read beside 100 new names a second, 8 hosts", CACHED_READ, (0.8, 0.1), 8),
    Row("write and rename beside 200 new names a second", publish, (7.5, 5.5)),
    Row("full cache", Cache(50_000, 6000, 140, 0.735, False).measure, (2.7, 2.5), 1, MIB),
    Row("full cache, 8 hosts", Cache(10_000, 2100, 16_000, 0.99, True).measure, (5.0, 2.7), 8, 32 * MIB),
    Row("growing cache, 4 hosts", Cache(400_000, 100_000, 200, 0.99, True).measure, (2.6, 1.2), 4),
    Row("git clone, per file", clone, (2.8,)),
    Row("cp, per MiB", copy, (1.2,)),
    Row("ccache hit in remote storage", ccache_hit, (4,), 2),
    Row("du of 1,500 files", disk_usage, (100,)),
]


def run(runner: Runner, options: argparse.Namespace, report: Report) -> None:
    first = len(report.rows)
    has_option = has_mount_option(runner, "lazydirtimes")
    for row in ROWS:
        for mount_options, target in zip(["rw", "lazydirtimes"] if has_option else ["rw"], row.targets):
            title = row.title if mount_options == "rw" else f"{row.title}, -o {mount_options}"
            progress(f"busy: {title}")
            with contextlib.closing(Runner(runner.pinned)) as own_runner:
                report.at_most(title, row.measure(Fleet(own_runner, row, mount_options, options.scale)), target)
    progress("")
    report.table("Requests per operation", first)
