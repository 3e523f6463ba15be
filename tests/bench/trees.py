"""The part trees: what whole jobs on trees of small files cost across a network, in the tutorial's setup.

Each job gets a new store of three members with TLS. Root mounts it again for each round, so that nothing is cached, and
an ordinary user runs the job. The input is imported on the servers' host, and what a job has written is checked there.

The relay adds a round trip of 2 ms between the mount and the members, and none among the members.

    round trips   counted by the relay. They include heartbeats, and prefetches that no program waits for, so a slow
                  machine counts more.
    requests      those that the primary receives, without pings
    MiB           the IP packets in both directions
"""
import contextlib
import re
import statistics
import time
from argparse import Namespace
from pathlib import Path
from typing import NamedTuple

import harness
from filesystems import KvfsMembers
from harness import GID, Runner, progress
from network import DelayedLink, build_relay
from report import Report, print_table
from tree_jobs import JOBS, Job, PreparedJob
from workloads import MIB

ROUND_TRIP_US = 2000


class Cost(NamedTuple):
    round_trips: float
    requests: float
    mib: float
    elapsed_ms: float


METRICS = {"round trips": 0, "requests": 0, "MiB": 1, "ms": 0}  # the title and the digits of each field of Cost


class Testbed:
    """The store of one build, behind a link of its own."""

    def __init__(self, runner: Runner, prepared: PreparedJob, programs: str, relay: str) -> None:
        self.runner, self.prepared, self.programs = runner, prepared, programs
        self.link = DelayedLink(runner, ROUND_TRIP_US, relay)
        self.kvfs = KvfsMembers(runner, self.link.server, programs)
        self.on_server = Path(self.kvfs.mount("server", self.link.server).path)
        if prepared.job.has_root_acl:
            runner.run("setfacl", "-m", f"group:{GID}:rwx", str(self.on_server))

    def read_counters(self) -> Cost:
        return Cost(self.link.round_trips(), self.kvfs.requests(), self.link.transferred_bytes() / MIB, 0)

    def measure(self, round_number: int) -> Cost:
        job = self.prepared.job
        name = f"tree{round_number if job.writes else 0}"
        if job.writes or round_number == 0:
            self.kvfs.kv("import", str(self.prepared.input), name)
        mount = self.kvfs.mount(f"client{round_number}", self.link.client, *job.options)
        tested = Path(mount.path, name)
        if job.is_warm:
            self.prepared.run(tested)
        self.runner.wait_until_idle()

        before, start_s = self.read_counters(), time.monotonic()
        stdout = self.prepared.run(tested)
        elapsed_ms = (time.monotonic() - start_s) * 1000
        cost = Cost(*(end - start for start, end in zip(before, self.read_counters())))

        self.prepared.check(stdout, self.on_server / name, f"a mount of {self.programs}")
        self.runner.unmount(mount)
        return cost._replace(elapsed_ms=elapsed_ms)


def measure_job(job: Job, builds: list[str], relay: str, options: Namespace) -> list[list[Cost]]:
    """Returns the costs of each build in each round. The builds alternate."""
    with contextlib.ExitStack() as cleanup:
        def new_runner() -> Runner:
            return cleanup.enter_context(contextlib.closing(Runner(pinned=False)))

        prepared = PreparedJob(new_runner(), job, options.scale)
        beds = [Testbed(new_runner(), prepared, programs, relay) for programs in builds]
        rounds = [[bed.measure(number) for bed in beds] for number in range(options.rounds)]
    return [list(costs) for costs in zip(*rounds)]


def report_job(job: Job, costs: list[list[Cost]], scale: float, report: Report) -> list[str]:
    """Adds a row for each metric. Returns the job's cells in the table."""
    cells = [job.title]
    for index, (metric, digits) in enumerate(METRICS.items()):
        medians = [statistics.median(cost[index] for cost in rounds) for rounds in costs]
        target = job.target if metric == "round trips" and scale == 1 else None
        report.beside(f"{job.title}: {metric}", [cost[index] for cost in costs[0]],
                      medians[1] if len(medians) > 1 else None, target, digits)
        cells.append(" / ".join(f"{median:,.{digits}f}" for median in medians))
    return cells


def run(runner: Runner, options: Namespace, report: Report) -> None:
    builds = [harness.BIN, options.against] if options.against else [harness.BIN]
    relay, cells = build_relay(runner), [["", *METRICS]]
    for job in JOBS:
        if not re.search(options.rows, job.title):
            continue
        if missing := job.missing():
            print(f"Skipping {job.title}: it needs {', '.join(missing)}; run scripts/install bench")
            continue
        progress(f"trees: {job.title}")
        cells.append(report_job(job, measure_job(job, builds, relay, options), options.scale, report))
    progress("")
    print_table(f"Jobs across a round trip of {ROUND_TRIP_US / 1000:g} ms: {' / '.join(builds)}", cells)
