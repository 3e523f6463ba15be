"""make soak ON=databases: SQLite in WAL mode, LMDB, diskcache and pnpm lose no commit when hosts share their files.

The store has two shards with a replica each, and each mount is a host. Every host runs short jobs of each program on
that program's one database (database_jobs.py). The program `wal` has long-lived processes instead (wal_load.py). Two
programs are variants of `sqlite`: `resets` imitates libraries that reset the index to other sizes, and the jobs of
`lockless` lose their locks by closing a file or by a fork.

These faults occur in turn, each just after a job opens its database or a writer of `wal` gets its lock:

    host        a host's jobs, daemon and keeper are killed, and nothing is written back; the host then mounts again
    cut         the first host cannot reach the store for longer than its lease, and then returns
    daemon      a mount's daemon is killed, and the keeper starts another
    primary     the primary of the database's shard is killed, and restarts after the failover
    migration   the directory of each database migrates to the other shard

The run fails if
  - a later job, a later transaction or the final check on a new mount does not find an acknowledged commit,
  - a snapshot is inconsistent, or changes,
  - a database fails its integrity check,
  - a job fails and no fault explains that (database_faults.py), or a job hangs,
  - a program commits too little, or `wal` reads too little, on one of the hosts in some period of the run,
  - the store or a mount does not recover from a fault, or a daemon exits.

If a job's own host was cut off or its own daemon was killed, any error is accepted. During another fault, a job may
fail only because it cannot get a lock. No fault excuses SQLite's "database disk image is malformed". A snapshot of
`wal` may lag if its process has another read open; the test counts those. After a cut, the test ends the LMDB jobs that
remain on that host, as the manual advises. FAULTS=none injects no faults.

`make soak` installs pnpm 12 with npm into build/pnpm. A current SQLite goes from conda-forge into build/sqlite,
which needs micromamba in PATH.

These commands run `wal` for 5 minutes on Debian's Linux 6.1. The guest has no network, so SQLite is installed first:

    scripts/install sqlite
    KV_SOAK_SECONDS=300 make check-kernel KERNELS=6.1 LONG=yes TESTS=tests/soak/databases.bats

tests/mount/faults/wal_rules.bats forces the order of events that each rule for a shared index needs, and cuts a host
off at each request of a commit. To run it with the current SQLite, set LD_LIBRARY_PATH=$PWD/build/sqlite/lib.
"""
import argparse
import collections
import contextlib
import functools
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

from database_faults import DatabaseCluster, Fault, Host
from database_jobs import DATABASES, WRONG_DATA_STATUS, Settings, value_of
from package_managers import BINARY, integrity, tar_archive
from registry import start_registry
from run import run_and_report
from topology import DEFAULT_LEASE_S
from wal_load import WalLoad, find_libraries
from harness import Mount, wait_until  # topology has extended sys.path

FAULTS = ("host", "cut", "daemon", "primary", "migration")
WORKERS = 2  # for each program on each host, so that a host's processes also share a database with each other
COMMITS_PER_JOB = (2, 6)
JOB_GAP_MAX_S, LMDB_JOB_GAP_MAX_S = 8, 3  # two cores must suffice, but hosts must compete for LMDB's turns
JOB_TIMEOUT_S, CHECK_TIMEOUT_S = 120, 600
FAULT_GAP_MAX_S = 15
FAULT_DELAY_MAX_S = 0.15  # after a job has opened its database
WAL_FAULT_DELAY_MAX_S = 0.02  # after a writer has got its lock
CUT_EXTRA_S = (1, 4)  # beyond the lease
RECOVERY_S = 15  # see Fault; SQLite tries a lost lock for 10 s before it reports an error
EXPIRY_MARGIN_S = 2  # beyond the lease; see Fault
PERIOD_S, MIN_COMMITS_PER_S = 120, 0.1  # of each program on each host
PNPM_MAJOR = 12
PNPM_ADVICE = "Run the test with make soak ON=databases, which installs pnpm."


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


class Trial:
    def __init__(self, store, options, results, commit_log, libraries):
        self.store, self.options, self.results, self.commit_log = store, options, results, commit_log
        self.hosts = [Host(mount) for mount in store.mounts]
        self.acknowledged = set()
        self.registry = serve_packages(self.acknowledged)
        self.guard = str(Path(store.workdir, "guard"))
        self.stopping, self.lock, self.numbers = threading.Event(), threading.Lock(), itertools.count()
        self.commits = {program: [] for program in options.programs}
        self.counts = collections.Counter()  # by (program, column of the report)
        self.slowest_s = collections.defaultdict(float)  # by program
        self.openers = {}  # by program: the hosts that have opened its database since await_open began
        self.faults = []
        self.duration_s = options.seconds
        self.wal = WalLoad(self, libraries) if "wal" in options.programs else None

    # --- Jobs ---

    def run_job(self, program, host, commit_count):
        with self.lock:
            numbers = list(itertools.islice(self.numbers, commit_count))
            earlier = [commit.number for commit in self.commits[program][-1:]]
        with tempfile.TemporaryDirectory(dir=self.store.workdir, ignore_cleanup_errors=True) as home, \
                tempfile.TemporaryFile("w+", dir=home, errors="replace") as errors:
            settings = Settings(program, f"{host.mount.path}/{program}", home, self.registry, self.guard, earlier)
            with host.running(program, self.results, command_for("job", settings, numbers), stdin=subprocess.DEVNULL,
                              stderr=errors) as job:
                for line in job.process.stdout:
                    if line == "open\n":
                        self.record_open(program, host)
                    else:
                        self.record_commit(job, int(line))
            errors.seek(0)
            self.record_end(job, errors.read().strip())

    def record_open(self, program, host):
        self.openers.setdefault(program, []).append(host)

    def record_commit(self, job, number):
        with self.lock:
            self.commits[job.program].append(commit := Commit(number, job.host, self.results.elapsed_s()))
            self.acknowledged.add(number)
            self.commit_log.write(f"{commit.at_s:.3f},{job.program},{job.host},{job.process.pid},{number}\n")

    def record_end(self, job, message):
        status, took_s = job.process.returncode, self.results.elapsed_s() - job.start_s
        if status == 0:
            self.count(job, "good jobs")
        elif status == -signal.SIGKILL and job.is_killed:
            self.count(job, "killed jobs")
        else:
            self.record_error(job, f"a job on host {job.host} ended with status {status} after {took_s:.0f} s", message,
                              is_explainable=status != WRONG_DATA_STATUS)

    def record_error(self, job, description, message, is_explainable):
        took_s = self.results.elapsed_s() - job.start_s
        if is_explainable and any(fault.explains(job, took_s, message) for fault in self.faults):
            self.results.log_line(f"{job.program}: during a fault, {description}: {' '.join(message.split())}")
            self.count(job, "fault errors")
        else:
            self.results.fail(job.program, f"{description}: {message}")
            self.count(job, "other errors")

    def count(self, job, outcome):
        with self.lock:
            self.counts[job.program, outcome] += 1
        self.record_duration(job)

    def record_duration(self, job):
        took_s = self.results.elapsed_s() - job.start_s
        if took_s > JOB_TIMEOUT_S:
            self.results.fail(job.program, f"a job on host {job.host} took {took_s:.0f} s")
        with self.lock:
            self.slowest_s[job.program] = max(self.slowest_s[job.program], took_s)

    def run_worker(self, program, host, worker):
        generator = random.Random(f"{self.options.seed} {program} {host.mount.name} {worker}")
        gap_max_s = (LMDB_JOB_GAP_MAX_S if program == "lmdb" else JOB_GAP_MAX_S) * self.options.slowdown
        try:
            while not self.stopping.wait(generator.uniform(0, gap_max_s)):
                self.run_job(program, host, generator.randint(*COMMITS_PER_JOB))
        except Exception as error:
            self.results.fail(program, f"the test cannot run a job: {error!r}")

    # --- Faults ---

    def await_open(self, program, hosts):
        """Returns the next of these hosts on which a job opens the program's database."""
        openers = self.openers[program] = []
        wait_until(lambda: any(host in hosts for host in openers), f"no job of {program} opens its database",
                   JOB_TIMEOUT_S)
        return next(host for host in openers if host in hosts)

    def inject(self, kind, generator):
        program = generator.choice(self.options.programs)
        host = self.await_open(program, self.hosts[:1] if kind == "cut" else self.hosts)
        time.sleep(generator.uniform(0, WAL_FAULT_DELAY_MAX_S if program == "wal" else FAULT_DELAY_MAX_S))
        fault = Fault(kind, host.mount.name, self.results.elapsed_s(), RECOVERY_S * self.options.slowdown,
                      self.options.lease + EXPIRY_MARGIN_S * self.options.slowdown)
        self.faults.append(fault)
        self.results.log_line(f"fault {kind}, after an open by {program} on host {fault.host}", is_printed=True)
        hosts = self.hosts if kind in ("primary", "migration") else [host]
        with self.lock:
            self.counts.update({(job.program, f"{kind} faults") for each in hosts for job in list(each.jobs.values())})
        if kind == "host":
            host.kill_and_restart()
        elif kind == "cut":
            self.store.cut_first_host(self.options.lease + generator.uniform(*CUT_EXTRA_S))
            threading.Timer(fault.recovery_s / 2, host.kill_former_lmdb_holders, [fault]).start()
        elif kind == "daemon":
            host.mount.crash(signal.SIGKILL)
        elif kind == "primary":
            self.store.kill_primary(program, generator.random())
        else:
            for directory in sorted(self.options.programs, key=lambda each: each != program):
                self.store.migrate(directory)
        self.results.log_line(f"recovered from fault {kind}")
        # A dead host keeps its locks until its lease expires.
        fault.end_s = self.results.elapsed_s() + (self.options.lease if kind == "host" else 0)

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
        programs = [program for program in self.options.programs if program != "wal"]
        workers = [threading.Thread(target=self.run_worker, args=arguments, daemon=True)
                   for arguments in itertools.product(programs, self.hosts, range(WORKERS))]
        workers += self.wal.make_threads() if self.wal else []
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
        self.duration_s = self.results.elapsed_s()  # the first cycle of faults can far outlast a short run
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
        settings = Settings(program, f"{mount.path}/{program}", home, self.registry, self.guard, [])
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

    def check_progress(self, program, name, events):
        periods = max(1, round(self.duration_s / PERIOD_S))
        period_s = self.duration_s / periods
        minimum = math.ceil(MIN_COMMITS_PER_S * period_s / self.options.slowdown)
        counts = collections.Counter((event.host, event.at_s // period_s) for event in events)
        for host, period in itertools.product(self.hosts, range(periods)):
            if (count := counts[host.mount.name, period]) < minimum:
                self.results.fail(program, f"host {host.mount.name} made only {count} {name} in the {period_s:.0f} s "
                                           f"from {period * period_s:.0f} s, and must make {minimum}")

    def check(self):
        self.store.mounts.append(mount := Mount(self.store, "check"))
        for program in self.options.programs:
            self.check_database(program, mount)
            # The first commit has created the database, before the run.
            self.check_progress(program, "commits", self.commits[program][1:])
        if self.wal:
            self.check_progress("wal", "reads", self.wal.reads)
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
        if self.wal:
            self.wal.print_counts()


def print_row(name, *cells):
    print(f"{name:10}" + "".join(f"{cell:>17}" for cell in cells), flush=True)


def soak(options, results, libraries):
    store = DatabaseCluster(options)
    with store, open(options.logs / "commits.csv", "w", encoding="ascii", buffering=1) as commit_log, \
            contextlib.ExitStack() as cleanup:
        cleanup.callback(shutil.copy, store.log.name, options.logs / "daemons.log")
        commit_log.write("seconds,program,host,job,number\n")
        store.add_mounts(options.mounts)
        trial = Trial(store, options, results, commit_log, libraries)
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
    parser.add_argument("--lease", type=float, default=DEFAULT_LEASE_S, help="in seconds (%(default)s)")
    parser.add_argument("--slowdown", type=float, default=1, help="multiplies the pauses, for a slow machine")
    parser.add_argument("--seed", type=int, default=1, help="of the jobs' lengths and pauses, and of the faults")
    parser.add_argument("--logs", type=Path, required=True, help="for events.log, daemons.log and commits.csv")
    options = parser.parse_args()
    if "pnpm" in options.programs:
        check_pnpm()
    print(f"{options.seconds:.0f} s of {', '.join(options.programs)}; mounts: {options.mounts}; "
          f"faults: {', '.join(options.faults) or 'none'}; seed {options.seed}; logs in {options.logs}", flush=True)
    libraries = ()
    if "wal" in options.programs:
        libraries = find_libraries()
        print(f"wal: SQLite {' and '.join(library.version for library in libraries)}", flush=True)
    return run_and_report(functools.partial(soak, libraries=libraries), options)


if __name__ == "__main__":
    sys.exit(main())
