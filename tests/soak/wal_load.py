"""Runs the processes of wal_jobs.py for databases.py, and checks what they report.

Each host has a writer and a reader for each of two versions of SQLite: the system's, and a current release. A process
that dies is replaced.
"""
import collections
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from typing import NamedTuple

from database_jobs import LOCK_TIMEOUT_S
from wal_jobs import ROLES, Board, Settings, sequence_of

PROGRAM = "wal"
CURRENT_LIBRARY = Path(__file__).resolve().parents[2] / "build/sqlite/lib/libsqlite3.so.0"
CURRENT_MIN_VERSION = (3, 50)  # Debian 12 has 3.40
RESTART_GAP_S = 1


class Library(NamedTuple):
    version: str
    environment: dict  # in which Python uses it


class Read(NamedTuple):
    host: str
    at_s: float


def load_library(environment):
    command = [sys.executable, "-c", "import sqlite3; print(sqlite3.sqlite_version)"]
    return Library(subprocess.check_output(command, env=environment, text=True).strip(), environment)


def find_libraries():
    """Returns the system's SQLite and the current one. Exits unless one is old and the other is new."""
    if not CURRENT_LIBRARY.exists():
        raise SystemExit(f"soak: {CURRENT_LIBRARY} is missing. Run scripts/install sqlite.")
    libraries = load_library(dict(os.environ)), load_library({**os.environ, "LD_PRELOAD": str(CURRENT_LIBRARY)})
    system, current = (tuple(map(int, library.version.split("."))) for library in libraries)
    minimum = ".".join(map(str, CURRENT_MIN_VERSION))
    if system >= CURRENT_MIN_VERSION:
        raise SystemExit(f"soak: the system has SQLite {libraries[0].version}, but the test needs a release before "
                         f"{minimum} there. Run it on Debian 12.")
    if current < CURRENT_MIN_VERSION:
        raise SystemExit(f"soak: {CURRENT_LIBRARY} gives SQLite {libraries[1].version}, but the test needs {minimum} "
                         "or later. Remove build/sqlite, and run scripts/install sqlite.")
    return libraries


class WalLoad:
    def __init__(self, trial, libraries):
        self.trial, self.results, self.lock = trial, trial.results, threading.Lock()
        self.workers = list(itertools.product(trial.hosts, ROLES, libraries))
        self.board = Path(trial.store.workdir, "board")
        self.board.write_bytes(bytes(Board.ENTRY_BYTES * len(self.workers)))
        self.reads, self.counts, self.frames_max = [], collections.Counter(), 0
        self.acknowledged_s = {}  # by position in the history
        self.lags = []  # the first position that a snapshot lacks, and when the snapshot began

    def make_threads(self):
        return [threading.Thread(target=self.run_worker, args=(index, *worker), daemon=True)
                for index, worker in enumerate(self.workers)]

    def run_worker(self, index, host, role, library):
        options = self.trial.options
        try:
            for attempt in itertools.count():
                settings = Settings(role, f"{host.mount.path}/{PROGRAM}", str(self.board), index,
                                    f"{options.seed} {index} {attempt}", LOCK_TIMEOUT_S, options.slowdown)
                self.run_process(host, library, settings)
                if self.trial.stopping.wait(RESTART_GAP_S):
                    return
        except Exception as error:
            self.results.fail(PROGRAM, f"the test cannot run a process: {error!r}")

    def run_process(self, host, library, settings):
        """Treats each step of the process as a job of its own, so that only a recent fault explains an error."""
        command = [sys.executable, "-B", Path(__file__).with_name("wal_jobs.py"), json.dumps(settings._asdict())]
        name = f"a {settings.role} with SQLite {library.version} on host {host.mount.name}"
        with tempfile.TemporaryFile("w+", dir=self.trial.store.workdir, errors="replace") as errors:
            with host.running(PROGRAM, self.results, command, stdin=subprocess.PIPE, stderr=errors,
                              env=library.environment) as job:
                for line in job.process.stdout:
                    at_s, kind, *details = json.loads(line)
                    if kind == "locked":
                        self.trial.record_open(PROGRAM, host)
                        continue
                    if kind == "version" and details != [library.version]:
                        self.results.fail(PROGRAM, f"{name} has loaded SQLite {details[0]}")
                    self.record_event(job, name, at_s, kind, *details)
                    job.start_s = at_s - self.results.start_s
                    if self.trial.stopping.is_set():
                        job.process.stdin.close()
            errors.seek(0)
            self.record_exit(job, name, errors.read().strip())

    def record_event(self, job, name, at_s, kind, *details):
        if kind == "commit":
            self.record_commit(job, at_s, *details)
        elif kind == "error":
            self.record_error(job, name, *details)
        elif kind == "wrong":
            self.results.fail(PROGRAM, f"{name} has read wrong data: {details[0]}")
            self.trial.count(job, "other errors")
        self.trial.record_duration(job)
        with self.lock:
            if kind == "read":
                self.reads.append(Read(job.host, self.results.elapsed_s()))
            elif kind == "lag":
                self.lags.append((details[0] + 1, details[1]))
            elif kind == "frames":
                self.frames_max = max(self.frames_max, *details)
            elif kind == "count":
                self.counts[details[0]] += 1

    def record_commit(self, job, at_s, number):
        self.trial.record_commit(job, number)
        with self.lock:
            if sequence_of(number) in self.acknowledged_s:
                self.results.fail(PROGRAM, f"two commits were acknowledged at position {sequence_of(number)}")
            self.acknowledged_s[sequence_of(number)] = at_s

    def record_error(self, job, name, message, is_explainable=True):
        took_s = self.results.elapsed_s() - job.start_s
        self.trial.record_error(job, f"{name} failed after {took_s:.0f} s", message, is_explainable)

    def record_exit(self, job, name, message):
        status = job.process.returncode
        if status == 0:
            self.trial.count(job, "good jobs")
        elif status == -signal.SIGKILL and job.is_killed:
            self.trial.count(job, "killed jobs")
        elif status == -signal.SIGBUS:
            self.record_error(job, name, "SIGBUS")
        else:
            self.record_error(job, name, f"exit status {status}: {message}", is_explainable=False)

    def print_counts(self):
        counts = ", ".join(f"{count} {name}" for name, count in sorted(self.counts.items()))
        print(f"{PROGRAM}: {len(self.reads)} snapshots, {counts}; the longest WAL had {self.frames_max} frames.")
        lags_s = [start_s - self.acknowledged_s.get(position, start_s) for position, start_s in self.lags]
        print(f"{PROGRAM}: {len(self.lags)} snapshots lagged beside an open read of their process, "
              f"by at most {max(lags_s, default=0) * 1000:.0f} ms.")
