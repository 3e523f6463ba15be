"""The part mapped: what programs that map files cost on one host, and how long several hosts take on one large mapping.

Each run of a job gets a new node without a log, and new mounts over loopback. mapped_jobs.py has the jobs.

    requests      those that the node receives, without pings
    MiB sent      from the mounts to the node
    CPU ms        of the mounts, the node and the program, until the daemons are idle again
    daemons' ms   the part of the mounts and the node
    ms            until the last host's program has exited

With --against, the builds alternate. A job on one host may then need a twentieth more requests and CPU time than with
the other build.
"""
import contextlib
import os
import re
import statistics
import subprocess
import sys
import time
from argparse import Namespace
from typing import NamedTuple

import harness
import mapped_jobs
from harness import Runner, Subject, progress
from mapped_jobs import JOBS, MIB, Job
from report import Report, print_table

sys.path.insert(0, os.path.join(harness.TOP, "tests/lib"))
from raw_client import RawClient  # pylint: disable=wrong-import-position

RATIO_MIN = 1 / 1.05
JOB_TIMEOUT_S = 600
CPUCLOCK_SCHED = 2


class Cost(NamedTuple):
    requests: float
    sent_mib: float
    cpu_ms: float
    daemons_ms: float
    elapsed_ms: float


METRICS = {"requests": 0, "MiB sent": 2, "CPU ms": 0, "daemons' ms": 0, "ms": 0}  # the title and digits of each field
WITH_TARGET = ("requests", "CPU ms")


def process_cpu_ms(pid: int) -> float:
    """Reads the clock of clock_getcpuclockid(3). Unlike harness.cpu_ns, it includes the threads that have exited."""
    return time.clock_gettime(~pid << 3 | CPUCLOCK_SCHED) * 1000


class Testbed:
    def __init__(self, runner: Runner, programs: str, job: Job, arguments: list[str]) -> None:
        self.runner, self.programs, self.job, self.arguments = runner, programs, job, arguments
        self.address, self.node = runner.kvcored(programs=programs)
        self.client = RawClient(self.address)

    def mount(self, name: str) -> Subject:
        return self.runner.mount(name, os.path.join(self.programs, "kvfs"), "-f", self.address)

    def start(self, mount: Subject, host: str) -> subprocess.Popen:
        process = subprocess.Popen([sys.executable, "-B", mapped_jobs.__file__, self.job.title, *self.arguments, host],
                                   cwd=f"{mount.path}/job", stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.runner.processes.append(process)
        assert process.stdout
        process.stdout.readline()
        return process

    def finish(self, processes: list[subprocess.Popen]) -> float:
        """Lets the processes run together. Returns their CPU time in ms."""
        for process in processes:
            assert process.stdin
            process.stdin.close()
            process.stdin = None
        try:
            outputs = [process.communicate(timeout=JOB_TIMEOUT_S)[0] for process in processes]
        except subprocess.TimeoutExpired:
            raise SystemExit(f"bench: '{self.job.title}' hangs on a mount of {self.programs}") from None
        if any(process.returncode for process in processes):
            raise SystemExit(f"bench: '{self.job.title}' failed on a mount of {self.programs}")
        return sum(map(float, outputs))

    def read_counters(self, mounts: list[Subject]) -> tuple[float, float, float]:
        """Returns the requests, the MiB sent and the daemons' CPU time so far."""
        self.runner.wait_until_idle()
        info = self.client.call("info")
        requests = info["stats"]["requests"] - sum(info["calls"].get(operation, 0) for operation in ("ping", "info"))
        daemons = [self.node.pid, *(pid for mount in mounts for pid in {mount.started_pid, mount.pid})]
        return requests, info["net"]["bytes_in"] / MIB, sum(map(process_cpu_ms, daemons))

    def prepare(self) -> None:
        mount = self.mount("prepare")
        os.mkdir(f"{mount.path}/job")
        self.finish([self.start(mount, "prepare")])
        self.runner.unmount(mount)

    def measure(self) -> Cost:
        mounts = [self.mount(f"host{number}") for number in range(self.job.hosts)]
        processes = [self.start(mount, str(number)) for number, mount in enumerate(mounts)]

        before, start_s = self.read_counters(mounts), time.monotonic()
        programs_ms = self.finish(processes)
        elapsed_ms = (time.monotonic() - start_s) * 1000
        requests, sent_mib, daemons_ms = (end - start for start, end in zip(before, self.read_counters(mounts)))
        return Cost(requests, sent_mib, programs_ms + daemons_ms, daemons_ms, elapsed_ms)


def measure(job: Job, programs: str, arguments: list[str]) -> Cost:
    with contextlib.closing(Runner(pinned=False)) as runner:
        testbed = Testbed(runner, programs, job, arguments)
        testbed.prepare()
        return testbed.measure()


def report_job(job: Job, costs: list[list[Cost]], report: Report) -> list[str]:
    """Adds a row for each metric, from each build's costs in each round. Returns the job's cells in the table."""
    cells = [job.title]
    for index, (metric, digits) in enumerate(METRICS.items()):
        ours, *others = rounds = [[cost[index] for cost in build] for build in costs]
        if others:
            target = RATIO_MIN if job.hosts == 1 and metric in WITH_TARGET else None
            report.add(f"{job.title}: {metric}", ours, others[0], target, digits=digits)
        else:
            report.at_most(f"{job.title}: {metric}", ours, None, digits)
        cells.append(" / ".join(f"{statistics.median(build):,.{digits}f}" for build in rounds))
    return cells


def run(runner: Runner, options: Namespace, report: Report) -> None:
    builds = [harness.BIN, options.against] if options.against else [harness.BIN]
    arguments, cells = [str(options.scale), runner.workdir("inputs")], [["", *METRICS]]
    for job in JOBS:
        if not re.search(options.rows, job.title):
            continue
        if missing := job.missing():
            print(f"Skipping {job.title}: it needs {', '.join(missing)}")
            continue
        progress(f"mapped: {job.title}")
        rounds = [[measure(job, programs, arguments) for programs in builds] for _ in range(options.rounds)]
        cells.append(report_job(job, [list(costs) for costs in zip(*rounds)], report))
    progress("")
    print_table(f"Programs that map files: {' / '.join(builds)}", cells)
