"""make soak ON=databases: SQLite in WAL mode, LMDB, diskcache and pnpm lose no commit when hosts share their files.

The store has three members and three sentinels, and each mount is a host. Every host runs short jobs of each program on
that program's one database (database_jobs.py). These faults occur in turn, each just after a job opens its database:

    host      a host's jobs, daemon and keeper are killed, and nothing is written back; the host then mounts again
    daemon    a mount's daemon is killed, and the keeper starts another
    primary   the primary is killed, and restarts after the failover

The run fails if
  - a later job or the final check on a new mount does not find an acknowledged commit,
  - a database fails its integrity check,
  - a job fails and no fault explains that (Fault.explains), or a job hangs,
  - a program commits too little on one of the hosts in some period of the run,
  - the store or a mount does not recover from a fault, or a daemon exits.
"""
import argparse
import collections
import contextlib
import dataclasses
import errno
import itertools
import json
import math
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import NamedTuple

from database_jobs import DATABASES, LOCK_TIMEOUT_S, WRONG_DATA_STATUS, Settings, value_of
from package_managers import BINARY, integrity, tar_archive
from registry import start_registry
from run import run_and_report
from topology import DEFAULT_LEASE_S
from faults import Faults  # topology has extended sys.path
from harness import Harness, Mount, wait_until

FAULTS = ("host", "daemon", "primary")
WORKERS = 2  # for each program on each host, so that a host's processes also share a database with each other
COMMITS_PER_JOB = (2, 6)
JOB_GAP_MAX_S = 3
JOB_TIMEOUT_S, CHECK_TIMEOUT_S = 120, 600
FAULT_GAP_MAX_S = 15
FAULT_DELAY_MAX_S = 0.15  # after a job has opened its database
PERIOD_S, MIN_COMMITS_PER_S = 120, 0.1  # of each program on each host
# How SQLite and diskcache report a lock timeout. pnpm skips its write to the index, or downloads a package again.
LOCK_TIMEOUT = re.compile("database is locked|^Timeout|not in the index|HTTP 404")
PNPM_MAJOR = 12
PNPM_ADVICE = "Run the test with make soak ON=databases, which installs pnpm."


@dataclasses.dataclass
class Job:
    program: str
    host: str
    process: subprocess.Popen
    start_s: float
    is_killed: bool = False


@dataclasses.dataclass
class Fault:
    kind: str
    host: str
    start_s: float
    end_s: float = math.inf

    def explains(self, job, took_s, message):
        """Returns whether the fault explains the error of a job that has just ended."""
        if job.start_s > self.end_s:
            return False
        if self.kind == "daemon" and job.host == self.host:
            return True  # a write in flight fails with EIO
        if took_s >= LOCK_TIMEOUT_S:
            return False  # no fault blocks a lock for so long: other hosts have starved the job
        if self.kind == "host" and os.strerror(errno.ENOLCK) in message:
            return True  # rare: the job met an exclusive lock, and was waiting for a shared one when the host died
        return bool(LOCK_TIMEOUT.search(message))  # every fault can delay an unlock


class Commit(NamedTuple):
    number: int
    host: str
    at_s: float


def serve_packages(acknowledged):
    """Returns the URL of an npm registry that has the package `soak-N` for any N.

    It withholds the tarballs of the numbers in `acknowledged`, because a second download would repair a loss unnoticed.
    """
    def find(path):
        match = re.fullmatch(r"/(soak-(\d+))(\.tgz)?", path)
        if not match:
            return None
        manifest = {"name": match[1], "version": "1.0.0"}
        tarball = tar_archive({"package/package.json": json.dumps(manifest),
                               "package/value": value_of(int(match[2])).hex()})
        if match[3]:
            return None if int(match[2]) in acknowledged else (BINARY, tarball)
        manifest["dist"] = {"tarball": f"{url}{path}.tgz", "integrity": integrity(tarball)}
        return "application/json", json.dumps({"name": match[1], "dist-tags": {"latest": "1.0.0"},
                                               "time": {"1.0.0": "2020-01-01T00:00:00Z"},
                                               "versions": {"1.0.0": manifest}}).encode()

    url = start_registry(find)
    return url


def command_for(action, settings, numbers):
    return [sys.executable, "-B", Path(__file__).with_name("database_jobs.py"), action, json.dumps(settings._asdict()),
            *map(str, numbers)]


class Host:
    """A mount and its running jobs. No job starts or ends while `lock` is held."""

    def __init__(self, mount):
        self.mount, self.lock, self.jobs = mount, threading.Lock(), {}

    def kill_jobs(self):
        for job in list(self.jobs.values()):
            job.is_killed = True
            with contextlib.suppress(ProcessLookupError):
                os.killpg(job.process.pid, signal.SIGKILL)

    def kill_and_restart(self):
        """Stops the daemon first, because the kernel writes a process's mappings back when the process dies."""
        with self.lock:
            self.mount.send_signal(signal.SIGSTOP)
            status = Path(f"/proc/{self.mount.pid}/status")
            wait_until(lambda: "State:\tT" in status.read_text(), "a daemon does not stop")
            self.kill_jobs()
            self.mount.kill()
            self.mount.start()


class Trial:
    def __init__(self, store, options, results, commit_log):
        self.store, self.options, self.results, self.commit_log = store, options, results, commit_log
        self.hosts = [Host(mount) for mount in store.mounts]
        self.acknowledged = set()
        self.registry = serve_packages(self.acknowledged)
        self.stopping, self.lock, self.numbers = threading.Event(), threading.Lock(), itertools.count()
        self.commits = {program: [] for program in options.programs}
        self.counts = collections.Counter()  # by (program, column of the report)
        self.slowest_s = collections.defaultdict(float)  # by program
        self.last_opened = {}  # by program: the host
        self.faults = []

    # --- Jobs ---

    def run_job(self, program, host, commit_count):
        with self.lock:
            numbers = list(itertools.islice(self.numbers, commit_count))
            earlier = [commit.number for commit in self.commits[program][-1:]]
        with tempfile.TemporaryDirectory(dir=self.store.workdir, ignore_cleanup_errors=True) as home, \
                tempfile.TemporaryFile("w+", dir=home, errors="replace") as errors:
            settings = Settings(program, f"{host.mount.path}/{program}", home, self.registry, earlier)
            with host.lock:
                process = subprocess.Popen(command_for("job", settings, numbers), stdin=subprocess.DEVNULL,
                                           stdout=subprocess.PIPE, stderr=errors, text=True, start_new_session=True)
                job = host.jobs[process.pid] = Job(program, host.mount.name, process, self.results.elapsed_s())
            with process:
                for line in process.stdout:
                    if line == "open\n":
                        self.last_opened[program] = host
                    else:
                        self.record_commit(job, int(line))
                with host.lock:
                    del host.jobs[process.pid]
            errors.seek(0)
            self.record_end(job, errors.read().strip())

    def record_commit(self, job, number):
        with self.lock:
            self.commits[job.program].append(commit := Commit(number, job.host, self.results.elapsed_s()))
            self.acknowledged.add(number)
            self.commit_log.write(f"{commit.at_s:.3f},{job.program},{job.host},{job.process.pid},{number}\n")

    def record_end(self, job, message):
        status, took_s = job.process.returncode, self.results.elapsed_s() - job.start_s
        description = f"a job on host {job.host} ended with status {status} after {took_s:.0f} s: {message}"
        if status == 0:
            outcome = "good jobs"
        elif status == -signal.SIGKILL and job.is_killed:
            outcome = "killed jobs"
        elif status != WRONG_DATA_STATUS and any(fault.explains(job, took_s, message) for fault in self.faults):
            outcome = "fault errors"
            self.results.log_line(f"{job.program}: during a fault, {' '.join(description.split())}")
        else:
            outcome = "other errors"
            self.results.fail(job.program, description)
        if took_s > JOB_TIMEOUT_S:
            self.results.fail(job.program, f"a job on host {job.host} took {took_s:.0f} s")
        with self.lock:
            self.counts[job.program, outcome] += 1
            self.slowest_s[job.program] = max(self.slowest_s[job.program], took_s)

    def run_worker(self, program, host, worker):
        generator = random.Random(f"{self.options.seed} {program} {host.mount.name} {worker}")
        try:
            while not self.stopping.wait(generator.uniform(0, JOB_GAP_MAX_S)):
                self.run_job(program, host, generator.randint(*COMMITS_PER_JOB))
        except Exception as error:
            self.results.fail(program, f"the test cannot run a job: {error!r}")

    # --- Faults ---

    def await_open(self, program):
        """Returns the host of the next job that opens the program's database."""
        self.last_opened.pop(program, None)
        wait_until(lambda: program in self.last_opened, f"no job of {program} opens its database", JOB_TIMEOUT_S)
        return self.last_opened[program]

    def inject(self, kind, generator):
        program = generator.choice(self.options.programs)
        host = self.await_open(program)
        time.sleep(generator.uniform(0, FAULT_DELAY_MAX_S))
        self.faults.append(fault := Fault(kind, host.mount.name, self.results.elapsed_s()))
        self.results.log_line(f"fault {kind}, after an open by {program} on host {fault.host}", is_printed=True)
        hosts = self.hosts if kind == "primary" else [host]
        with self.lock:
            self.counts.update({(job.program, f"{kind} faults") for each in hosts for job in list(each.jobs.values())})
        if kind == "host":
            host.kill_and_restart()
        elif kind == "daemon":
            host.mount.crash(signal.SIGKILL)
        else:
            Faults(self.store, (), generator.random()).primary(None)
        self.results.log_line(f"recovered from fault {kind}")
        # A dead host keeps its locks until its lease expires.
        fault.end_s = self.results.elapsed_s() + (DEFAULT_LEASE_S if kind == "host" else 0)

    def inject_faults(self):
        """Injects each kind once in every cycle. Completes the first cycle even after the time is up."""
        generator, kinds = random.Random(f"{self.options.seed} faults"), self.options.faults
        gap_s = min(FAULT_GAP_MAX_S, self.options.seconds / (len(kinds) + 1))
        while True:
            for kind in generator.sample(kinds, len(kinds)):
                time.sleep(generator.uniform(0, gap_s))
                if len(self.faults) >= len(kinds) and self.results.elapsed_s() >= self.options.seconds:
                    return
                self.inject(kind, generator)

    # --- The run and its checks ---

    def run(self):
        # One job creates each database alone. Simultaneous switches to WAL mode can fail on a local disk too.
        for program in self.options.programs:
            self.store.run_kv("mkdir", program)
            self.run_job(program, self.hosts[0], 1)
        self.results.start_s = time.monotonic()
        workers = [threading.Thread(target=self.run_worker, args=arguments, daemon=True)
                   for arguments in itertools.product(self.options.programs, self.hosts, range(WORKERS))]
        for worker in workers:
            worker.start()
        try:
            if self.options.faults:
                self.inject_faults()
            else:
                time.sleep(self.options.seconds)
        except SystemExit as error:
            if not isinstance(error.code, str):
                raise  # SIGTERM; the harness exits with a message
            self.results.fail("faults", error.code)
        finally:
            self.stopping.set()
        deadline_s = time.monotonic() + JOB_TIMEOUT_S
        for worker in workers:
            worker.join(max(0, deadline_s - time.monotonic()))
        for host in self.hosts:
            for job in list(host.jobs.values()):
                self.results.fail(job.program, f"a job on host {job.host} hangs")
        self.kill_jobs()

    def kill_jobs(self):
        for host in self.hosts:
            with host.lock:
                host.kill_jobs()

    def check_database(self, program, mount):
        home = tempfile.mkdtemp(dir=self.store.workdir)
        settings = Settings(program, f"{mount.path}/{program}", home, self.registry, [])
        unfinished_jobs = sum(self.counts[program, each] for each in ("killed jobs", "fault errors", "other errors"))
        numbers = "".join(f"{commit.number}\n" for commit in self.commits[program])
        with subprocess.Popen(command_for("check", settings, [unfinished_jobs]), stdin=subprocess.PIPE, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True) as process:
            try:
                problems, errors = process.communicate(numbers, CHECK_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                problems, errors = "", f"timed out after {CHECK_TIMEOUT_S} s"
            finally:
                if process.returncode is None:
                    os.killpg(process.pid, signal.SIGKILL)
        for problem in problems.splitlines():
            self.results.fail(program, f"final check: {problem}")
        if process.returncode:
            self.results.fail(program, f"the final check ended with status {process.returncode}: {errors}")

    def check_progress(self, program):
        periods = max(1, round(self.options.seconds / PERIOD_S))
        period_s = self.options.seconds / periods
        minimum = math.ceil(MIN_COMMITS_PER_S * period_s)
        # The first commit has created the database, before the run.
        counts = collections.Counter((commit.host, commit.at_s // period_s) for commit in self.commits[program][1:])
        for host, period in itertools.product(self.hosts, range(periods)):
            if (count := counts[host.mount.name, period]) < minimum:
                self.results.fail(program, f"host {host.mount.name} made only {count} commits in the {period_s:.0f} s "
                                           f"from {period * period_s:.0f} s, and must make {minimum}")

    def check(self):
        self.store.mounts.append(mount := Mount(self.store, "check"))
        for program in self.options.programs:
            self.check_database(program, mount)
            self.check_progress(program)
        for process in self.store.processes() + [each.process for each in self.store.mounts]:
            if process.poll() is not None:
                self.results.fail("daemon", f"{Path(process.args[0]).name} exited with status {process.returncode}")

    def print_counts(self):
        columns = ["good jobs", "killed jobs", "fault errors", "other errors", *(f"{kind} faults" for kind in FAULTS)]
        print_row("", "commits", *columns, "slowest job s")
        for program, commits in self.commits.items():
            print_row(program, len(commits), *(self.counts[program, column] for column in columns),
                      f"{self.slowest_s[program]:.1f}")
        print(f"{len(self.faults)} faults. A program's row counts those that hit one of its running jobs.")


def print_row(name, *cells):
    print(f"{name:10}" + "".join(f"{cell:>15}" for cell in cells), flush=True)


def soak(options, results):
    store = Harness(options.mounts, DEFAULT_LEASE_S, replicas=2, has_sentinels=True)
    store.mount_options = options.mount_options
    with store, open(options.logs / "commits.csv", "w", encoding="ascii", buffering=1) as commit_log, \
            contextlib.ExitStack() as cleanup:
        cleanup.callback(shutil.copy, store.log.name, options.logs / "daemons.log")
        commit_log.write("seconds,program,host,job,number\n")
        trial = Trial(store, options, results, commit_log)
        cleanup.callback(trial.kill_jobs)
        trial.run()
        trial.check()
        trial.print_counts()


def check_pnpm():
    if not shutil.which("pnpm"):
        raise SystemExit(f"soak: pnpm is not in PATH. {PNPM_ADVICE}")
    version = subprocess.check_output(["pnpm", "--version"], cwd="/", text=True).strip()
    if not version.startswith(f"{PNPM_MAJOR}."):
        raise SystemExit(f"soak: pnpm has version {version}, but the test needs {PNPM_MAJOR}. {PNPM_ADVICE}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=600, help="duration (%(default)s)")
    parser.add_argument("--programs", nargs="+", choices=DATABASES, default=list(DATABASES), help="(all)")
    parser.add_argument("--faults", nargs="*", choices=FAULTS, default=list(FAULTS), help="(all; may be empty)")
    parser.add_argument("--mounts", type=int, choices=range(1, 9), default=3, help="(%(default)s)")
    parser.add_argument("--mount-options", default="", help="such as writeback")
    parser.add_argument("--seed", type=int, default=1, help="of the jobs' lengths and pauses, and of the faults")
    parser.add_argument("--logs", type=Path, required=True, help="for events.log, daemons.log and commits.csv")
    options = parser.parse_args()
    if "pnpm" in options.programs:
        check_pnpm()
    print(f"{options.seconds:.0f} s of {', '.join(options.programs)}; mounts: {options.mounts}; "
          f"faults: {', '.join(options.faults) or 'none'}; seed {options.seed}; logs in {options.logs}", flush=True)
    return run_and_report(soak, options)


if __name__ == "__main__":
    sys.exit(main())
