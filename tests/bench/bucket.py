"""A cache of ten times its server's memory limit, with a directory as its bucket.

    sudo make bench ON=bucket
    sudo make bench ON="--scale 8 --rows reads bucket"      # 20 GiB

The server runs in a cgroup of 256 MiB times --scale, which includes its page cache, with the default maxmemory. Its log
and its bucket are on the disk of KV_BENCH_DISK (/var/tmp). --rows selects among reads, latency and capacity.

- reads: each read uses a new mount. The reference is a server that has the same files in memory. Before a cold read,
  the server restarts and the kernel's caches are dropped. The tree is /usr/lib/python3. Files in use are 16 KiB each.
  The reference for a restart has the same names, as many bytes in memory, and the same limit. Disk space is the peak
  of log, snapshots and bucket, while new files replace a third of the full cache.
- latency: on ext4 on slow disks of 125 MB/s (slowdisk.c), one program reads cold files and another writes new ones,
  both through a mount and as fast as they can. A latency counts from the time at which the request was due.
- capacity: a server of half that memory gets copies of a real tree until it evicts, or holds 16 times its memory. The
  trees are /usr/lib/python3 and the caches of this user's ccache and npm. A tree with few files is skipped.
"""
import contextlib
import itertools
import multiprocessing
import os
import random
import re
import shutil
import subprocess
import tempfile
import time
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path

import harness
import slow_disk
from bucket_node import MIB, Node, running_node
from cgroup import can_limit_memory
from disk_loads import FILE_PIECES, PIECE, BulkWriter, Load, files_in
from harness import Runner, progress
from raw_client import RawClient
from report import Report
from slow_disk import SlowDisk

LIMIT_MIB, FACTOR = 256, 10
TREE = Path("/usr/lib/python3")
LARGE_MIB, HOT_FILES, HOT_BYTES, HOT_READS = 256, 2000, 16 << 10, 5
DISK_MB_PER_S, LATENCY_S, GET_PERIOD_S, UNPACED_MB_PER_S = 125, 20, 0.002, 1e6
CAPACITY_FACTOR_MAX, TREE_FILES_MIN, EVICTION_CHECK_FILES = 16, 200, 500


def bucket_options(directory: str, max_bytes: int) -> list[str]:
    return ["--bucket", directory, "--max-size", str(max_bytes)]


def file_sizes(top: Path) -> list[tuple[str, int]]:
    return [(str(path.relative_to(top)), path.stat().st_size) for path in sorted(top.rglob("*"))
            if path.is_file() and not path.is_symlink()]


def filler(prefix: str, total_bytes: int, piece: bytes) -> Iterator[tuple[str, bytes]]:
    return ((f"{prefix}/{number}", piece) for number in range(total_bytes // len(piece)))


def drop_caches() -> None:
    os.sync()
    Path("/proc/sys/vm/drop_caches").write_text("3", "ascii")


# --- reads ---

def fill_measured(node: Node, noise: bytes) -> None:
    node.set_all((f"tree/{name}", (TREE / name).read_bytes()) for name, _ in file_sizes(TREE))
    node.set_all((f"hot/{number}", noise[number:number + HOT_BYTES]) for number in range(HOT_FILES))
    for _ in range(LARGE_MIB):
        node.client.call("append", "large", noise)


def seconds_of(command: str, directory: str) -> float:
    start_s = time.monotonic()
    subprocess.run(["bash", "-o", "pipefail", "-c", command], cwd=directory, check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - start_s


READ_LARGE, READ_TREE, READ_HOT = "dd if=large of=/dev/null bs=1M status=none", "tar c tree | wc -c", "tar c hot | wc -c"


def read_s(node: Node, command: str, is_cold: bool) -> float:
    if is_cold:
        node.restart()
        drop_caches()
    with node.mounted() as path:
        seconds_of("tar --version; dd --version; wc --version", path)  # loads the programs
        return seconds_of(command, path)


def compare_reads(cache: Node, reference: Node, plain_dir: str, rounds: int, report: Report) -> None:
    times: dict[tuple[str, Node], list[float]] = {}
    plain = []
    for _ in range(rounds):
        for command, node in itertools.product((READ_LARGE, READ_TREE), (cache, reference)):
            progress(f"bucket: {command}")
            times.setdefault((command, node), []).append(read_s(node, command, node is cache))

        # One read varies by a factor of two with the placement of the processes. The first one puts the files in use.
        turns = [[read_s(node, READ_HOT, False) for node in (cache, reference)] for _ in range(1 + HOT_READS)]
        for node, seconds in zip((cache, reference), zip(*turns[1:])):
            times.setdefault((READ_HOT, node), []).append(sum(seconds) / HOT_READS)
        drop_caches()
        plain.append(seconds_of(READ_LARGE, plain_dir))

    slower = [max(pair) for pair in zip(plain, times[READ_LARGE, reference])]
    report.add("files in use, seconds: against memory", times[READ_HOT, cache], times[READ_HOT, reference], 0.9)
    report.add("a cold large file, seconds: against the slower of a plain file and memory", times[READ_LARGE, cache],
               slower, 0.7)
    report.add("a cold tree of small files, seconds: against memory", times[READ_TREE, cache],
               times[READ_TREE, reference], 0.5)


def compare_restarts(runner: Runner, cache: Node, top: str, noise: bytes, rounds: int, report: Report) -> None:
    with running_node(runner, f"{top}/small", limit_bytes=cache.limit_bytes) as small:
        small.set_all((f"tree/{name}", noise[:size if size <= 4096 else 0]) for name, size in file_sizes(TREE))
        small.set_all((f"empty/{number}", b"")
                      for number in range(cache.info("keyspace")["nodes"] - small.info("keyspace")["nodes"]))
        small.set_all(filler("new", cache.info("memory")["used_bytes"] - small.info("memory")["used_bytes"], noise))
        for node in cache, small:
            runner.run(os.path.join(harness.BIN, "kv"), "-s", node.address, "snapshot")
        ours, theirs = zip(*((cache.restart(), small.restart()) for _ in range(rounds)))
    report.add("a restart, seconds: against a store with only what is in memory", ours, theirs, 1, digits=3)


def peak_disk_factor(runner: Runner, cache: Node, bucket: str, noise: bytes) -> float:
    size_bytes, peak_bytes = cache.info("bucket")["max_size_bytes"], 0
    for step in range(10):
        cache.set_all(filler(f"newer{step}", size_bytes // 30, noise))
        # A file may be deleted while du(1) runs.
        sizes = subprocess.run(["du", "-sB1", bucket, cache.directory], capture_output=True, text=True, check=False)
        peak_bytes = max(peak_bytes, sum(int(line.split()[0]) for line in sizes.stdout.splitlines()))
    runner.wait_until_idle()
    return peak_bytes / cache.info("bucket")["size_bytes"]


def measure_reads(runner: Runner, top: str, limit_bytes: int, rounds: int, report: Report) -> None:
    noise, data_bytes = random.Random(1).randbytes(MIB), FACTOR * limit_bytes
    Path(f"{top}/large").write_bytes(noise * LARGE_MIB)
    options = bucket_options(f"{top}/bucket", data_bytes + limit_bytes)
    with running_node(runner, f"{top}/cache", *options, limit_bytes=limit_bytes) as cache:
        progress("bucket: filling the cache")
        fill_measured(cache, noise)
        start_s, missing_bytes = time.monotonic(), max(data_bytes - cache.info("bucket")["size_bytes"], limit_bytes)
        cache.set_all(filler("new", missing_bytes, noise))
        report.at_least("filling with values of 1 MiB, MB/s", missing_bytes / 1e6 / (time.monotonic() - start_s), None)
        report.at_least("the size of the cache, GB", cache.info("bucket")["size_bytes"] / 1e9, None)
        report.at_most("the server's peak resident memory, MiB", harness.resident_bytes(cache.process.pid, "VmHWM") / MIB,
                       limit_bytes / MIB, digits=0)

        with running_node(runner, f"{top}/reference") as reference:
            fill_measured(reference, noise)
            compare_reads(cache, reference, top, rounds, report)
        compare_restarts(runner, cache, top, noise, rounds, report)
        report.at_most("disk space for each byte of data", peak_disk_factor(runner, cache, f"{top}/bucket", noise), 1.6)


# --- latency ---

class ColdReader(Load):
    """Reads the files in turn. They are far too many for the server's memory."""

    def __init__(self, paths: list[str]) -> None:
        super().__init__()
        self.paths, self.read_bytes = paths, 0

    def run(self) -> None:
        for path in self.paths:
            with open(path, "rb", buffering=0) as file:
                while not self.stopping.is_set() and (data := file.read(MIB)):
                    self.read_bytes += len(data)
            if self.stopping.is_set():
                return


def get_p99_ms(address: str, duration_s: float) -> float:
    client, latencies_s = RawClient(address), []
    due_s = time.monotonic()
    end_s = due_s + duration_s
    while due_s < end_s:
        time.sleep(max(0.0, due_s - time.monotonic()))
        client.call("get", "probe")
        now_s = time.monotonic()
        while due_s <= now_s:
            latencies_s.append(now_s - due_s)
            due_s += GET_PERIOD_S
    return 1000 * sorted(latencies_s)[len(latencies_s) * 99 // 100]


def measure_latency(runner: Runner, limit_bytes: int, has_log_disk: bool, report: Report) -> None:
    title = "with the log on its own disk" if has_log_disk else "on one disk"
    progress(f"bucket: latency {title}")
    data_bytes = FACTOR * limit_bytes
    with contextlib.ExitStack() as cleanup:
        disks = []
        for number in range(1 + has_log_disk):
            disks.append(SlowDisk(harness.tool("slowdisk"), runner.workdir(f"disk-{has_log_disk}-{number}"),
                                  3 * data_bytes // MIB, DISK_MB_PER_S))
            cleanup.callback(disks[-1].close)

        # max-size leaves room for the new files, so that the reader's files stay.
        node = cleanup.enter_context(running_node(runner, f"{disks[-1].path}/log",
                                                  *bucket_options(f"{disks[0].path}/bucket", 2 * data_bytes),
                                                  limit_bytes=limit_bytes))
        names = [f"old/{number}" for number in range(data_bytes // (FILE_PIECES * MIB))]
        node.set_all((name, PIECE * FILE_PIECES) for name in names)
        node.client.call("set", "probe", b"x" * 64)
        drop_caches()

        pool = cleanup.enter_context(multiprocessing.get_context("fork").Pool(1))
        path = cleanup.enter_context(node.mounted())
        reader, writer = ColdReader([f"{path}/{name}" for name in names]), BulkWriter(files_in(path), "new", UNPACED_MB_PER_S)
        for disk in disks:
            disk.limit()
        with reader, writer:
            p99_ms = pool.apply(get_p99_ms, (node.address, LATENCY_S))
            rates = [count / 1e6 / LATENCY_S for count in (reader.read_bytes, writer.written_bytes)]
            for disk in disks:
                disk.lift_limit()
        evicted = node.info("keyspace")["evicted"]

    report.at_most(f"p99 of a small get {title}, ms", p99_ms, 20 if has_log_disk else 50)
    report.at_least(f"cold reads {title}, MB/s", rates[0], None)
    report.at_least(f"writes {title}, MB/s", rates[1], None)
    report.at_most(f"failed writes and evicted files {title}", len(writer.errors) + evicted, 0, digits=0)


# --- capacity ---

def configured_directory(*command: str) -> Path:
    output = subprocess.run(command, capture_output=True, text=True, check=False).stdout if shutil.which(command[0]) else ""
    return Path(output.strip() or "/nonexistent")


def capacity_factor(runner: Runner, top: str, limit_bytes: int, sizes: list[tuple[str, int]]) -> float:
    """Returns the data that the cache holds before its first eviction, as a multiple of its memory limit."""
    noise, data_bytes = random.Random(1).randbytes(MIB), 0
    files = ((f"copy{copy}/{name}", min(size, MIB)) for copy in itertools.count() for name, size in sizes)
    options = bucket_options(f"{top}/bucket", 2 * CAPACITY_FACTOR_MAX * limit_bytes)
    with running_node(runner, f"{top}/cache", *options, limit_bytes=limit_bytes) as node:
        while data_bytes < CAPACITY_FACTOR_MAX * limit_bytes:
            batch = list(itertools.islice(files, EVICTION_CHECK_FILES))
            node.set_all((name, noise[:size]) for name, size in batch)
            if node.info("keyspace")["evicted"]:
                break
            data_bytes += sum(size for _, size in batch)
    return data_bytes / limit_bytes


def measure_capacity(runner: Runner, top: str, limit_bytes: int, report: Report) -> None:
    trees = [("ccache", configured_directory("ccache", "--get-config", "cache_dir"), 10),
             ("npm", configured_directory("npm", "config", "get", "cache") / "_cacache", 10),
             ("Python packages", TREE / "dist-packages", 5)]
    for name, path, bar in trees:
        progress(f"bucket: capacity for {name}")
        if len(sizes := file_sizes(path)) < TREE_FILES_MIN:
            print(f"Skipping the capacity for {name}: {path} has fewer than {TREE_FILES_MIN} files")
            continue
        with tempfile.TemporaryDirectory(dir=top) as directory:
            factor = capacity_factor(runner, directory, limit_bytes, sizes)
        report.at_least(f"data for each byte of memory: {name}", factor, bar)


def run(runner: Runner, options: Namespace, report: Report) -> None:
    if not can_limit_memory():
        print("Skipping the part bucket: cannot create a cgroup with a memory limit in /sys/fs/cgroup")
        return

    first, limit_bytes = len(report.rows), max(int(LIMIT_MIB * options.scale), LIMIT_MIB // 2) * MIB
    with tempfile.TemporaryDirectory(prefix="kvfs-bench.", dir=os.environ.get("KV_BENCH_DISK", "/var/tmp")) as top:
        if re.search(options.rows, "reads"):
            measure_reads(runner, top, limit_bytes, options.rounds, report)
        if re.search(options.rows, "capacity"):
            measure_capacity(runner, top, limit_bytes // 2, report)

    if re.search(options.rows, "latency") and (missing := slow_disk.missing_requirement()):
        print(f"Skipping the latency: slow disks need {missing}")
    elif re.search(options.rows, "latency"):
        for has_log_disk in False, True:
            measure_latency(runner, limit_bytes, has_log_disk, report)

    progress("")
    report.table(f"A cache with a bucket, on a server with {limit_bytes // MIB:,} MiB", first)
