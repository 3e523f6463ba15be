"""A full cache whose keys have a time to live: kvcored against the peer and memcached, under cacheload.c.

A shape is a key size, a value size and a Zipf exponent. Those in TARGETS are from clusters 19, 27, 23 and 7 in Twitter's
published statistics of production caches (github.com/twitter/cache-trace, stat/2020Mar.md). The requests are generated.
"""
import contextlib
import os
import re
import socket
import statistics
import subprocess
from argparse import ArgumentTypeError, Namespace
from collections.abc import Sequence
from typing import NamedTuple, Optional

import durable
import harness
import stores
from filesystems import mount_as_user
from harness import Runner, progress, resident_bytes
from report import Report, print_table

MEMORY_MIB, READS, ROUNDS, PIPELINE = 24, 320_000, 5, 64
MEMORY_MIB_MIN = 4  # memcached allocates pages of 1 MiB
LOG_SCALE = 1 / 3
MOUNT_MEMORY_MIB, MOUNT_READS = 1, 5000
OVERHEAD_BYTES = 60  # assumed for each key, to estimate a store's capacity
KEYS_PER_CAPACITY, FILL_PER_CAPACITY = 10, 1.25
TTL_S = 3600
MEMORY_ROW_KEYS = 500_000
OTHER_BUILD_BAR = 0.95


class Shape(NamedTuple):
    key_bytes: int
    value_bytes: int
    exponent: float
    is_path: bool = False

    def __str__(self) -> str:
        return f"{self.key_bytes},{self.value_bytes},{self.exponent:g}{',path' if self.is_path else ''}"


class Metric(NamedTuple):
    title: str
    digits: int
    is_cost: bool = True

    def ratio(self, ours: float, theirs: float) -> float:
        """Above 1, `ours` is better."""
        dividend, divisor = (theirs, ours) if self.is_cost else (ours, theirs)
        return dividend / divisor if divisor else float("inf") if dividend else 1.0


METRICS = (Metric("CPU us/read", 2), Metric("keys held", 0, is_cost=False), Metric("misses %", 1),
           Metric("resident MiB", 1))
# kvcored's ratio to the peer in each metric, without persistence.
TARGETS: dict[Shape, Sequence[Optional[float]]] = {
    Shape(42, 101, 0.735): (1.1, 0.9, 1 / 1.05, 1 / 1.1),
    Shape(66, 8, 1.065): (1.1, 0.85, 1 / 1.05, 1 / 1.1),
    Shape(35, 224, 0.274): (1.1, 0.9, 1 / 1.05, 1 / 1.1),
    Shape(17, 1936, 1.067): (1.1, 0.97, 1 / 1.05, 1 / 1.1),
    Shape(42, 101, 0.735, is_path=True): (0.8, 0.6, None, 1 / 1.1),
}


def parse_shape(text: str) -> Shape:
    if not (match := re.fullmatch(r"(\d+),(\d+),(\d*\.?\d+)(,path)?", text)):
        raise ArgumentTypeError(f"'{text}' is not KEY,VALUE,ALPHA[,path], such as 42,101,0.735")
    return Shape(int(match[1]), int(match[2]), float(match[3]), bool(match[4]))


class Server(NamedTuple):
    name: str
    protocol: str
    port: int
    process: subprocess.Popen
    mount: Optional[harness.Subject] = None

    def pids(self) -> list[int]:
        return [self.process.pid] + ([self.mount.pid] if self.mount else [])

    def cpu_ns(self) -> int:
        """Includes the children in which the peer has rewritten its log."""
        return sum(harness.cpu_ns(pid) + harness.exited_children_cpu_ns(pid) for pid in self.pids())

    def count_keys(self) -> int:
        request, prefix = (b"DBSIZE\r\n", b":") if self.protocol == "resp" else (b"stats\r\n", b"STAT curr_items ")
        with socket.create_connection(("127.0.0.1", self.port), harness.START_SECONDS) as link:
            link.sendall(request)
            for line in link.makefile("rb"):
                if line.startswith(prefix):
                    return int(line[len(prefix):])
        raise SystemExit(f"bench: {self.name} closed the connection")


def start_kvcored(runner: Runner, *options: str, programs: str = harness.BIN) -> Server:
    address, process = runner.kvcored(*options, programs=programs)
    return Server("kvcored", "resp", durable.host_port(address)[1], process)


def start_peer(runner: Runner, *options: str) -> Server:
    return Server(harness.peer_version(), "resp", *runner.peer(*options))


def scaled_memory_mib(scale: float) -> int:
    return max(MEMORY_MIB_MIN, round(MEMORY_MIB * scale))


def eviction_options(memory_bytes: int) -> list[str]:
    return ["--maxmemory", str(memory_bytes), "--maxmemory-policy", "allkeys-lru"]


def run_load(runner: Runner, servers: Sequence[Server], *options: str) -> list[int]:
    """Returns each server's misses, after its background work has ended."""
    targets = [f"files:{server.mount.path}" if server.mount else f"{server.protocol}:{server.port}" for server in servers]
    if any(server.mount for server in servers):
        cacheload = runner.user_program(harness.tool("cacheload"))
        output = runner.as_user(lambda: runner.run(cacheload, *options, *targets))
    else:
        output = runner.run(harness.tool("cacheload"), *options, *targets)
    runner.wait_until_idle()
    return [int(line) for line in output.split()]


class Comparison:
    """One table. Its first server is kvfs, and its second is the peer."""

    def __init__(self, runner: Runner, report: Report, title: str, reads: float, memory_mib: int,
                 pipeline: int = PIPELINE) -> None:
        self.runner, self.report, self.title = runner, report, title
        self.reads, self.memory_bytes, self.pipeline = max(1, int(reads)), memory_mib << 20, pipeline
        self.cells = [["key,value,exponent", "", *(cell for metric in METRICS for cell in (metric.title, "ratio"))]]

    def start_both(self, our_options: Sequence[str] = (), peer_options: Sequence[str] = ()) -> list[Server]:
        ours = start_kvcored(self.runner, *eviction_options(self.memory_bytes), *our_options)
        theirs = start_peer(self.runner, *eviction_options(self.memory_bytes), *peer_options)
        # The peer's limit includes its start-up memory, which must not take a larger share of a smaller store.
        extra_bytes = int(stores.peer_memory(self.runner, theirs.port) * max(0, 1 - self.memory_bytes / (MEMORY_MIB << 20)))
        self.runner.run("redis-cli", "-e", "-p", str(theirs.port), "config", "set", "maxmemory",
                        str(self.memory_bytes + extra_bytes))
        return [ours, theirs]

    def measure(self, shape: Shape, servers: Sequence[Server]) -> list[list[Sequence[float]]]:
        """Returns each server's METRICS in each round. The rounds share the reads."""
        capacity = self.memory_bytes // (shape.key_bytes + shape.value_bytes + OVERHEAD_BYTES)
        options = [f"-k{shape.key_bytes}", f"-d{shape.value_bytes}", f"-z{shape.exponent}", f"-t{TTL_S}",
                   f"-r{KEYS_PER_CAPACITY * capacity}", *(["-p"] if shape.is_path else [])]
        # Filling through a mount would take longer than the measurement.
        run_load(self.runner, [server._replace(mount=None) for server in servers], *options,
                 f"-f{int(FILL_PER_CAPACITY * capacity)}")
        options.append(f"-P{self.pipeline}")
        run_load(self.runner, servers, *options, f"-n{self.reads}", "-s1")
        results: list[list[Sequence[float]]] = [[] for _ in servers]
        reads = max(1, self.reads // ROUNDS)
        for number in range(ROUNDS):
            starts_ns = [server.cpu_ns() for server in servers]
            misses = run_load(self.runner, servers, *options, f"-n{reads}", f"-s{number + 2}")
            for server, start_ns, missed, rounds in zip(servers, starts_ns, misses, results):
                rounds.append(((server.cpu_ns() - start_ns) / 1000 / reads, server.count_keys(), 100 * missed / reads,
                               sum(map(resident_bytes, server.pids())) / (1 << 20)))
        return results

    def add(self, shape: Shape, servers: Sequence[Server], targets: Sequence[Optional[float]] = ()) -> None:
        """Measures the servers, and stops them. Reports means, since a median would omit a rewrite of the log."""
        progress(f"{self.title}: {shape}")
        results = self.measure(shape, servers)
        for server, result in zip(servers, results):
            row = [str(shape) if server is servers[0] else "", server.name]
            for index, (metric, rounds, peer_rounds) in enumerate(zip(METRICS, zip(*result), zip(*results[1]))):
                figure, theirs = statistics.mean(rounds), statistics.mean(peer_rounds)
                ratio = metric.ratio(figure, theirs)
                row += [f"{figure:,.{metric.digits}f}", "" if server is servers[1] else f"{ratio:.2f}"]
                if server is not servers[1]:
                    self.report.append(f"{server.name}, {self.title}, {shape}: {metric.title}", figure, theirs, ratio,
                                       targets[index] if targets and server is servers[0] else None, metric.digits,
                                       rounds=list(map(metric.ratio, rounds, peer_rounds)))
            self.cells.append(row)
            if server.mount:
                self.runner.unmount(server.mount)
        self.runner.kill([server.process for server in servers])
        progress("")

    def show(self) -> None:
        print_table(f"Full cache, {self.title}: {self.memory_bytes >> 20} MiB, {self.reads:,} reads, "
                    f"pipeline {self.pipeline}. A ratio above 1 is better than the peer", self.cells)


def compare_in_memory(runner: Runner, options: Namespace, report: Report) -> None:
    comparison = Comparison(runner, report, "no persistence", READS * options.scale, scaled_memory_mib(options.scale))
    for shape in options.shape or TARGETS:
        servers = comparison.start_both()
        if not options.shape:
            version = runner.run("memcached", "-V").strip()
            servers.append(Server(version, "memcached", *runner.memcached(comparison.memory_bytes)))
        comparison.add(shape, servers, TARGETS.get(shape, ()) if options.scale >= 1 else ())
    comparison.show()


def compare_with_log(runner: Runner, options: Namespace, report: Report) -> None:
    scale = LOG_SCALE * options.scale
    comparison = Comparison(runner, report, "smaller, log at written / everysec", READS * scale, scaled_memory_mib(scale))
    for shape in TARGETS:
        with contextlib.closing(durable.Disk()) as disk:
            ours = ["--dir", disk.workdir("kvcored"), "--save", "", "--durability", "written"]
            theirs = ["--dir", disk.workdir("peer"), "--appendonly", "yes", "--appendfsync", "everysec"]
            comparison.add(shape, comparison.start_both(ours, theirs))
    comparison.show()


def add_mount(runner: Runner, server: Server, programs: str = harness.BIN) -> Server:
    mount = mount_as_user(runner, f"shape-{server.process.pid}", f"kv://127.0.0.1:{server.port}",
                          kvfs=os.path.join(programs, "kvfs"))
    runner.as_user(lambda: os.setxattr(mount.path, "user.kv.default-ttl", b"%d" % TTL_S))
    return server._replace(name="kvfs + kvcored", mount=mount)


def can_mount() -> bool:
    if os.geteuid() == 0 and os.path.exists("/dev/fuse"):
        return True
    print("Skipping the loads through a mount, which need root and /dev/fuse")
    return False


def compare_mount(runner: Runner, options: Namespace, report: Report) -> None:
    if not can_mount():
        return
    comparison = Comparison(runner, report, "smaller, through a mount", MOUNT_READS * options.scale, MOUNT_MEMORY_MIB, 1)
    for shape in TARGETS:
        ours, theirs = comparison.start_both()
        comparison.add(shape, [add_mount(runner, ours), theirs])
    comparison.show()


def compare_key_memory(runner: Runner, options: Namespace, report: Report) -> None:
    keys, first = max(1, int(MEMORY_ROW_KEYS * options.scale)), len(report.rows)
    for title, ttl_s in ("without", 0), ("with", TTL_S):
        servers = [start_kvcored(runner), start_peer(runner)]
        runner.wait_until_idle()
        empty = [resident_bytes(server.process.pid) for server in servers]
        run_load(runner, servers, "-k17", "-d64", f"-f{keys}", f"-t{ttl_s}")
        ours, theirs = ((resident_bytes(server.process.pid) - base) / keys for server, base in zip(servers, empty))
        report.append(f"resident bytes per key {title} a time to live", ours, theirs, theirs / ours, None, digits=1)
        runner.kill([server.process for server in servers])
    report.table(f"{keys:,} keys of 17 bytes in one directory, with values of 64 bytes", first)


def start_build(comparison: Comparison, programs: str, log_dir: str) -> Server:
    runner, title, size = comparison.runner, comparison.title, comparison.memory_bytes
    options = eviction_options(10 * size if title == "in a limit" else size)
    if title == "with the log":
        options += ["--dir", log_dir, "--save", "", "--durability", "written"]
    server = start_kvcored(runner, *options, programs=programs)
    if title == "in a limit":
        for command in ["mkdir"], ["policy", "--limit", str(size)]:
            runner.run(os.path.join(programs, "kv"), "-s", f"kv://127.0.0.1:{server.port}", *command, "u")
    return add_mount(runner, server, programs) if title == "through a mount" else server


def compare_builds(runner: Runner, options: Namespace, report: Report) -> None:
    """The peer is the build in options.against."""
    reads, scale = READS * options.scale, options.scale
    for title, *sizes in (("no persistence", reads, scaled_memory_mib(scale)),
                          ("in a limit", reads, scaled_memory_mib(scale)),
                          ("with the log", reads * LOG_SCALE, scaled_memory_mib(scale * LOG_SCALE)),
                          ("through a mount", MOUNT_READS * scale, MOUNT_MEMORY_MIB, 1)):
        if not re.search(options.rows, title) or (title == "through a mount" and not can_mount()):
            continue
        comparison = Comparison(runner, report, title, *sizes)
        for shape in options.shape or TARGETS:
            if title == "in a limit" and not shape.is_path:
                continue  # its keys are in the root, which cannot have a limit
            with contextlib.closing(durable.Disk()) as disk:
                ours = start_build(comparison, harness.BIN, disk.workdir("ours"))
                theirs = start_build(comparison, options.against, disk.workdir("theirs"))
                comparison.add(shape, [ours, theirs._replace(name=options.against)], [OTHER_BUILD_BAR] * len(METRICS))
        comparison.show()


def run(runner: Runner, options: Namespace, report: Report) -> None:
    if options.against:
        compare_builds(runner, options, report)
        return
    if options.shape:
        compare_in_memory(runner, options, report)
        return
    for title, compare in (("no persistence", compare_in_memory), ("with the log", compare_with_log),
                           ("bytes per key", compare_key_memory), ("through a mount", compare_mount)):
        if re.search(options.rows, title):
            compare(runner, options, report)
