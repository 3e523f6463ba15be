"""Three members at ten times their memory, with their bucket on an S3 server that takes 20 ms more for each request.

    sudo make bench ON=s3

The references are three members that have the files in memory, and rclone and s3fs on the same S3 server. All get the
same commands, in turn, and each command runs on a new mount. The members' logs are on the disk of KV_BENCH_DISK
(/var/tmp), and the S3 server's data is in memory. The rows for files always run, and --rows selects among the others.

- files: the measured writes fill most of the cache. The reads follow once it is full, and each round of them exceeds
  the primary's memory. Files in use are cold too, but have just been read through another mount.
- peers: they get a sixteenth of each tree, because they take much longer. rclone writes without its cache, so that close(2)
  waits for the upload, as in s3fs. kvfs waits for the replicas instead.
- latency: one program reads the large file again and again, and another writes new files, both as fast as they can.
- members: the reference has as many bytes in memory as the cache, and both have just taken a snapshot. A failover lasts
  from kill -9 to the next write.
"""
import contextlib
import multiprocessing
import os
import random
import re
import shutil
import statistics
from argparse import Namespace
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import harness
import s3_server
from bucket import FACTOR, HOT_READS, LIMIT_MIB, UNPACED_MB_PER_S, ColdReader, get_p99_ms, seconds_of
from bucket_node import MIB
from disk_loads import BulkWriter, files_in
from durable import Disk
from harness import Runner, progress
from report import Report
from s3_stores import Bucket, Shard, await_idle

DELAY_MS, ROUNDS_MAX, LATENCY_S = 20, 3, 10
LARGE_MIB, WRITE_MIB, PEER_WRITE_MIB = LIMIT_MIB, 2 * LIMIT_MIB, LIMIT_MIB
FILE_BYTES, DIR_FILES, TREE_FILES, HOT_FILES, PEER_SHARE = 100 << 10, 20, 1000, 400, 16
TREE_FILES_PER_S_MIN = 275
REFERENCE_MIB = 6 * LIMIT_MIB

WRITE, READ_LARGE = "writing a large file, MiB/s", "a cold large file, MiB/s"
READ_TREE, READ_SORTED = "a cold tree with tar, files/s", "a cold tree with cat in sorted order, files/s"
READ_HOT, READ_AGAIN = "files in use, files/s", "a tree again on the same mount, files/s"
BARS = {READ_HOT: 0.9, WRITE: 0.8, READ_LARGE: 0.7, READ_TREE: None, READ_SORTED: None}
PEER_ROWS = READ_LARGE, READ_TREE, READ_AGAIN, WRITE


class Job(NamedTuple):
    command: str
    units: int  # MiB or files
    bytes: int
    runs: int = 1  # for a command that varies much with the placement of the processes


class Result(NamedTuple):
    rate: float
    requests_per_gb: float
    server_cpu_s_per_gb: float  # of the S3 server and its proxy


Results = dict[str, list[Result]]  # for each row, one result for each round
Mount = Callable[[str], contextlib.AbstractContextManager[str]]  # gets the row


def make_sources(top: Path, tree_files: int, hot_files: int) -> None:
    rng = random.Random(1)
    top.mkdir()
    (top / "large").write_bytes(b"".join(rng.randbytes(MIB) for _ in range(LARGE_MIB)))
    for name, count in ("listed", tree_files), ("sorted", tree_files), ("hot", hot_files):
        for number in range(count):
            path = top / name / str(number // DIR_FILES) / str(number)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(rng.randbytes(FILE_BYTES))


def make_jobs(sources: Path, write_mib: int) -> dict[str, Job]:
    def tree_job(command: str, name: str, runs: int = 1) -> Job:
        count = len(list(sources.glob(f"{name}/*/*")))
        return Job(f"{command} | wc -c", count, count * FILE_BYTES, runs)

    pieces = " && ".join([f"dd if={sources}/large bs=1M status=none"] * (write_mib // LARGE_MIB))
    return {READ_LARGE: Job("dd if=large of=/dev/null bs=1M status=none", LARGE_MIB, LARGE_MIB * MIB),
            READ_TREE: tree_job("tar c listed", "listed"),
            READ_SORTED: tree_job("cat sorted/*/*", "sorted"),
            READ_HOT: tree_job("tar c hot", "hot", HOT_READS),
            READ_AGAIN: tree_job("tar c hot", "hot"),
            WRITE: Job(f"({pieces}) >new", write_mib, write_mib * MIB)}


def run_job(bucket: Bucket, mount: Mount, row: str, job: Job) -> Result:
    if row == READ_HOT:
        with mount(row) as path:
            seconds_of(job.command, path)

    took_s, request_count, cpu_s = 0.0, 0, 0.0
    for _ in range(job.runs):
        with mount(row) as path:
            if row == READ_AGAIN:
                seconds_of(job.command, path)
            requests_before, cpu_before_s = bucket.count_requests(), bucket.cpu_s()
            took_s += seconds_of(job.command, path)
            request_count += bucket.count_requests() - requests_before
            cpu_s += bucket.cpu_s() - cpu_before_s

    if row == WRITE:
        await_idle(bucket.runner)
    gb = job.runs * job.bytes / 1e9
    return Result(job.runs * job.units / took_s, request_count / gb, cpu_s / gb)


def rates(results: list[Result]) -> list[float]:
    return [result.rate for result in results]


def requests(results: list[Result]) -> list[float]:
    return [result.requests_per_gb for result in results]


# --- against memory ---

def measure_files(bucket: Bucket, cache: Shard, reference: Shard, sources: Path, rounds: int) -> tuple[Results, Results]:
    ours: Results = defaultdict(list)
    theirs: Results = defaultdict(list)
    jobs = make_jobs(sources, WRITE_MIB)

    def run_round(row: str) -> None:
        progress(f"s3: {row}")
        for shard, results in (cache, ours), (reference, theirs):
            results[row].append(run_job(bucket, lambda _: shard.mounted(), row, jobs[row]))

    for shard in cache, reference:
        shard.runner.run(f"{harness.BIN}/kv", "-s", shard.url(), "import", "-q", str(sources))
    await_idle(bucket.runner)
    for number in range(rounds):
        run_round(WRITE)
        cache.call("rename", "new", f"new-{number}")
        reference.call("del", "new")

    progress("s3: filling the cache")
    with cache.mounted() as path:
        for number in range((FACTOR * LIMIT_MIB - cache.info("bucket")["size_bytes"] // MIB) // LARGE_MIB + 1):
            seconds_of(f"dd if={sources}/large of=more-{number} bs=1M status=none", path)

    await_idle(bucket.runner)
    for row in [READ_LARGE, READ_TREE, READ_SORTED, READ_HOT, READ_AGAIN] * rounds:
        run_round(row)
    return ours, theirs


def report_files(ours: Results, theirs: Results, report: Report) -> None:
    # Each object of a cold file takes a request.
    for row, object_bytes in (READ_LARGE, MIB), (READ_TREE, FILE_BYTES), (READ_SORTED, FILE_BYTES):
        if min(requests(ours[row])) < 0.95 * 1e9 / object_bytes:
            raise SystemExit(f"bench: {row}: some of the data was not cold")

    for row, bar in BARS.items():
        report.add(f"{row}: against memory", rates(ours[row]), rates(theirs[row]), bar, "more", digits=0)
    report.at_least("the slower of the two cold trees, files/s",
                    min(statistics.median(rates(ours[row])) for row in (READ_TREE, READ_SORTED)), TREE_FILES_PER_S_MIN)
    for row in WRITE, READ_LARGE:
        report.at_most(f"CPU seconds of the S3 server for each GB: {row.split(',')[0]}",
                       [result.server_cpu_s_per_gb for result in ours[row]], None)
    for row in WRITE, READ_LARGE, READ_TREE:
        report.at_most(f"requests for each GB: {row.split(',')[0]}", requests(ours[row]), None, digits=0)


class RepeatedReader(ColdReader):
    def run(self) -> None:
        while not self.stopping.is_set():
            super().run()
            with open(self.paths[0], "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def loaded_p99_ms(shard: Shard) -> float:
    progress("s3: latency")
    await_idle(shard.runner)
    with multiprocessing.get_context("fork").Pool(1) as pool, shard.mounted() as path:
        writer = BulkWriter(files_in(path), "load", UNPACED_MB_PER_S)
        with RepeatedReader([f"{path}/large"]), writer:
            p99_ms = pool.apply(get_p99_ms, (f"kv://{shard.primary}", LATENCY_S))
    if writer.errors:
        raise SystemExit(f"bench: a write failed: {writer.errors[0]}")
    return p99_ms


def compare_members(cache: Shard, small: Shard, rounds: int, report: Report) -> None:
    progress("s3: failovers and new members")
    with small.mounted() as path:
        seconds_of(f"dd if=/dev/urandom of=data bs=1M count={cache.info('memory')['used_bytes'] // MIB} status=none", path)

    # Otherwise only the cache has a snapshot. A new member saves and loads that, but applies a log as it arrives.
    for shard in cache, small:
        shard.runner.run(f"{harness.BIN}/kv", "-s", f"kv://{shard.primary}", "snapshot")
    await_idle(cache.runner)
    ours, theirs = zip(*((cache.replace_replica(), small.replace_replica()) for _ in range(rounds)))
    report.add("a new member is in sync, seconds: against a store with only what is in memory", ours, theirs, None)

    ours, theirs = zip(*((cache.fail_over(), small.fail_over()) for _ in range(rounds)))
    report.beside("a failover, seconds: beside memory", ours, statistics.median(theirs), 0.6)


# --- against other file systems ---

def compare_peers(bucket: Bucket, disk: Disk, ours: Results, rounds: int, report: Report) -> None:
    if missing := [program for program in ("rclone", "s3fs") if not shutil.which(program)]:
        print(f"Skipping the peers: cannot find {' and '.join(missing)} on PATH; see docs/dev/benchmarks.md")
        return

    sources = Path(bucket.runner.temp, "peer-sources")
    make_sources(sources, TREE_FILES // PEER_SHARE, HOT_FILES // PEER_SHARE)
    bucket.upload(sources)
    jobs = make_jobs(sources, PEER_WRITE_MIB)

    for name, mount_peer in ("rclone", bucket.mount_rclone), ("s3fs", bucket.mount_s3fs):
        theirs: Results = defaultdict(list)
        for _ in range(rounds):
            for row in PEER_ROWS:
                progress(f"s3: {name}: {row}")
                cache_dir = disk.workdir("peer-cache")
                theirs[row].append(run_job(bucket, lambda row: mount_peer(cache_dir, row == WRITE), row, jobs[row]))

        for row, results in theirs.items():
            report.add(f"{row}: against {name}", rates(ours[row]), rates(results), None, "more", digits=0)
        for row in WRITE, READ_LARGE, READ_TREE:
            report.add(f"requests for each GB: {row.split(',')[0]}: against {name}", requests(ours[row]),
                       requests(theirs[row]), None, digits=0)


def run(runner: Runner, options: Namespace, report: Report) -> None:
    if not shutil.which(s3_server.PROGRAM):
        print(f"Skipping the part s3: {s3_server.PROGRAM} is missing; run `scripts/install s3`, or set KV_MINIO")
        return

    first, rounds, sources = len(report.rows), min(options.rounds, ROUNDS_MAX), Path(runner.temp, "sources")
    make_sources(sources, TREE_FILES, HOT_FILES)
    with contextlib.ExitStack() as cleanup:
        disk = cleanup.enter_context(contextlib.closing(Disk()))
        bucket = Bucket(runner, cleanup.enter_context(s3_server.S3Server(runner.workdir("s3"))), DELAY_MS)

        def start_shard(name: str, memory_mib: int, *more: str) -> Shard:
            shard = Shard(runner, disk.workdir(name), "--maxmemory", f"{memory_mib}mb", *more)
            return cleanup.enter_context(contextlib.closing(shard))

        # max-size leaves room for all new files, so that the measured ones stay.
        cache = start_shard("cache", LIMIT_MIB, *bucket.node_options(), "--max-size", f"{10 * FACTOR * LIMIT_MIB}mb")
        reference = start_shard("reference", REFERENCE_MIB)
        ours, theirs = measure_files(bucket, cache, reference, sources, rounds)
        report_files(ours, theirs, report)
        if re.search(options.rows, "latency"):
            report.beside("p99 of a small get, ms: beside memory", loaded_p99_ms(cache), loaded_p99_ms(reference), 20)
        reference.close()

        if re.search(options.rows, "members"):
            compare_members(cache, start_shard("small", LIMIT_MIB), rounds, report)
        cache.close()
        if re.search(options.rows, "peers"):
            compare_peers(bucket, disk, ours, rounds, report)

    progress("")
    report.table(f"Three members with {LIMIT_MIB} MiB each, and a bucket that takes {DELAY_MS} ms more", first)
