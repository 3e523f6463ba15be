"""The store and the hosts of databases.py, and the errors that each of its faults may cause."""
import contextlib
import dataclasses
import errno
import json
import math
import os
import re
import signal
import subprocess
import threading
import time
import types
from pathlib import Path

from database_jobs import LOCK_TIMEOUT_S
from topology import PASSWORD
from faults import Faults  # topology has extended sys.path
from harness import Mount, wait_until
from shards import ClusterHarness

SHARDS = 2
# How SQLite and diskcache report a lock timeout. pnpm skips its write to the index, or downloads a package again.
LOCK_TIMEOUT = re.compile("database is locked|^Timeout|not in the index|HTTP 404")
# SQLite also reports EIO from read(2) in these words, but a user who sees them would discard the database.
CORRUPTION = re.compile("malformed|not a database")


@dataclasses.dataclass
class Job:
    program: str
    host: str
    process: subprocess.Popen
    start_s: float  # for a long-lived process, of its current step
    is_killed: bool = False


@dataclasses.dataclass
class Fault:
    kind: str
    host: str
    start_s: float
    recovery_s: float  # after the fault, for the host's processes to notice their lost locks and close the files
    locks_last_s: float  # from the start, until the other hosts must have noticed that the host's locks have expired
    end_s: float = math.inf

    def may_have_lost_locks(self, job):
        return self.kind == "cut" and job.host == self.host

    def explains(self, job, took_s, message):
        """Returns whether the fault explains the error that a job has just reported."""
        if CORRUPTION.search(message):
            return False
        if self.may_have_lost_locks(job):
            return job.start_s <= self.end_s + self.recovery_s  # calls fail, and mappings raise SIGBUS
        if job.start_s > self.end_s:
            return False
        if self.kind == "daemon" and job.host == self.host:
            return True  # a write in flight fails with EIO
        if took_s >= LOCK_TIMEOUT_S:
            return False  # no fault blocks a lock for so long: other hosts have starved the job
        if self.kind in ("host", "cut") and os.strerror(errno.ENOLCK) in message:
            return True  # rare: the job met an exclusive lock, and was waiting for a shared one when the host died
        if self.kind in ("host", "cut") and "locking protocol" in message:
            # SQLite tries some locks for only 10 s, whatever its busy timeout is.
            return job.program == "wal" or job.start_s + took_s <= self.start_s + self.locks_last_s
        return bool(LOCK_TIMEOUT.search(message))  # every fault can delay an unlock


class Host:
    """A mount and its running jobs. No job starts or ends while `lock` is held."""

    def __init__(self, mount):
        self.mount, self.lock, self.jobs = mount, threading.Lock(), {}

    @contextlib.contextmanager
    def running(self, program, results, command, **popen_options):
        """Starts a job. The block must read its output to the end."""
        with self.lock:
            process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True,
                                       **popen_options)
            job = self.jobs[process.pid] = Job(program, self.mount.name, process, results.elapsed_s())
        with process:
            yield job
            with self.lock:
                del self.jobs[process.pid]

    def kill_jobs(self, is_selected=lambda job: True):
        for job in filter(is_selected, list(self.jobs.values())):
            job.is_killed = True
            with contextlib.suppress(ProcessLookupError):
                os.killpg(job.process.pid, signal.SIGKILL)

    def kill_former_lmdb_holders(self, fault):
        """Follows the mount's message after a cut. A job that waits for a mutex in a lost mapping never wakes up."""
        with self.lock:
            self.kill_jobs(lambda job: job.program == "lmdb" and job.start_s < fault.start_s)

    def kill_and_restart(self):
        """Stops the daemon first, because the kernel writes a process's mappings back when the process dies."""
        with self.lock:
            self.mount.send_signal(signal.SIGSTOP)
            status = Path(f"/proc/{self.mount.pid}/status")
            wait_until(lambda: "State:\tT" in status.read_text(), "a daemon does not stop")
            self.kill_jobs()
            self.mount.kill()
            self.mount.start()


class DatabaseCluster(ClusterHarness):
    """Two shards with a replica each. For the fault `cut`, the first host reaches them through a proxy.

    Stopping that proxy cuts the host off while its daemon and its programs keep running, and needs no root.
    """

    def __init__(self, options):
        super().__init__(types.SimpleNamespace(mounts=0, lease=options.lease, replicas=1, shards=SHARDS,
                                               proxy="cut" in options.faults))
        self.mount_options = options.mount_options

    def address_for(self, namespace):
        return self.direct()

    def add_mounts(self, count):
        for name in "ABCDEFGH"[:count]:
            address = f"kv://:{PASSWORD}@{self.proxy_address}" if self.proxy and not self.mounts else None
            self.mounts.append(Mount(self, name, address=address))

    def cut_first_host(self, duration_s):
        self.proxy.send_signal(signal.SIGSTOP)
        try:
            time.sleep(duration_s)
        finally:
            self.proxy.send_signal(signal.SIGCONT)

    def find_shard(self, directory):
        return json.loads(self.kv_checked("--json", "cluster", "locate", directory))[0]["shard"]

    def kill_primary(self, directory, seed):
        self.nodes = self.shards[self.find_shard(directory) - 1]
        Faults(self, (), seed).primary(None)

    def migrate(self, directory):
        target = self.find_shard(directory) % SHARDS + 1
        self.kv_checked("cluster", "move", "--to", str(target), "--key", directory)
        if self.find_shard(directory) != target:
            raise SystemExit(f"the directory {directory} has not migrated to shard {target}")
