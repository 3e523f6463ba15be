"""The store and the mounts of the recipe for a build cache (docs/recipes.md), on which one column of jobs runs.

    a mount for each job ── 2 ms, 400 Mbit/s ── three members with TLS

Each job has its own mount, so its first run finds nothing cached, and one event in the store reaches all jobs.

The cache is a directory with a limit, and also holds 20,000 files that no job uses. The mounts have lazydirtimes. The
recipe's other option, writeback, has its own column.
"""
import collections
import contextlib
import itertools
import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import job_waits
from cache_jobs import BUILDERS_GID, PreparedJob
from filesystems import KvfsMembers
from harness import Runner, Subject
from network import DelayedLink, Host
from raw_client import RawClient
from replicas import wait_until

ROUND_TRIP_US, LINK_MBIT_PER_S = 2000, 400
LONG_WAIT_S, DELAY_S = 0.1, 0.025
# A mount prefetches a small cache whole, and would then hold leases on the other jobs' files.
OTHER_PACKAGES, PACKAGE_FILES = 4, 5000
# The operations that no job waits for: a mount's reports, those between nodes, and those of the benchmark's key clients.
BACKGROUND_OPERATIONS = {"ping", "recalled", "inuse", "keep", "exists", "return", "mounted", "hello", "bye", "claim", "supports",
                         "member", "follow", "feed", "register", "replicas", "info", "clients", "set", "mset", "expire"}
PART_OPERATION = "part"  # carries a piece of a large request, which counts once
OWN_REQUESTS = "all operations of one mount"


def require(condition: object, failure: str) -> None:
    if not condition:
        raise SystemExit(f"bench: {failure}")


class Cost(NamedTuple):
    round_trips: int
    requests: int
    long_waits: int
    delays: int  # each full DELAY_S of a call counts as one


class Members(KvfsMembers):
    def wait_until_in_sync(self) -> None:
        """Also waits for the sentinels, which a failover and saved settings need."""
        super().wait_until_in_sync()
        command = self.kv_command("cluster", "check")
        wait_until(lambda: not subprocess.run(command, capture_output=True, check=False).returncode,
                   "the sentinels are not ready", self.POLL_S)


class Mount(NamedTuple):
    subject: Subject
    cache: Path

    @property
    def path(self) -> Path:
        return Path(self.subject.path)

    def read_stat(self, name: str) -> str:
        lines = (self.path / ".kvfs/stats").read_text("utf-8").splitlines()
        return next(line.partition(":")[2].strip() for line in lines if line.startswith(f"{name}:"))


class Circumstance:
    """Something that happens around the jobs. Each method fails if it does not achieve what it is meant to."""

    def __init__(self, bed: "Testbed") -> None:
        """Configures the store and the future mounts. The jobs' inputs are imported afterwards."""
        self.bed = bed

    def begin_pass(self, pass_name: str) -> None:
        """Runs before the cold runs of all jobs, and again before their warm runs."""

    @contextlib.contextmanager
    def surround(self, job: PreparedJob, mount: Mount, pass_name: str) -> Iterator[None]:
        """The job runs within this block."""
        yield

    def end_pass(self) -> None:
        pass


class Testbed:
    def __init__(self, runner: Runner, programs: str, relay: str, jobs: list[PreparedJob]) -> None:
        self.runner, self.programs, self.relay, self.jobs = runner, programs, relay, jobs
        self.relay_log = Path(runner.temp, "round-trips")
        self.link = DelayedLink(runner, ROUND_TRIP_US, relay, str(self.relay_log))
        self.link.limit_rate(LINK_MBIT_PER_S)
        self.store = Members(runner, self.link.server, programs)
        self.mounts: dict[str, Mount] = {}  # by the name of the job
        self.serials = itertools.count()
        os.chmod(runner.temp, 0o711)

        # A circumstance may change these.
        self.address, self.mount_options = self.store.address, ["lazydirtimes"]
        self.mounts_subdirectory = self.has_acl = False
        self.other_shards: list[RawClient] = []  # their primaries
        self.hosts_per_job = 1
        self.transfer_operation = ""  # the request of a transfer that shares the job's mount

        self.store.kv("config", "set", "--save", "maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
        with self.admin_mount() as mount:
            mount.cache.mkdir()
            os.chown(mount.cache, 0, BUILDERS_GID)
            mount.cache.chmod(0o775)
        self.store.kv("policy", "--limit", "500mb", "cache")
        for _ in range(OTHER_PACKAGES):
            self.add_package(1)

    # --- the store ---

    def add_package(self, file_bytes: int) -> None:
        """Adds a directory that a full cache evicts whole."""
        top = f"cache/package{next(self.serials)}"
        self.store.client.call("mkdir", top)
        self.store.client.call("mset", *(word for number in range(PACKAGE_FILES)
                                         for word in (f"{top}/{number % 50}/{number}", b"x" * file_bytes)))

    def read_info(self, section: str, field: str) -> int:
        return self.store.client.call("info", section)[section][field]

    def count_requests(self, mount: Mount) -> collections.Counter[str]:
        """Returns the requests of all clients for each operation, and as OWN_REQUESTS those of the mount."""
        counts: collections.Counter[str] = collections.Counter()
        for primary in self.store.client, *self.other_shards:
            counts.update(primary.call("info", "calls")["calls"])
            counts[OWN_REQUESTS] += sum(session["requests"] for session in primary.call("clients")
                                        if session["mount"].endswith(str(mount.path)))
        require(counts[OWN_REQUESTS], f"the store has no session of {mount.path}")
        return counts

    def attribute_requests(self, counts: collections.Counter[str]) -> int:
        """Returns the job's share. The count by operation includes other mounts, and that of the mount its reports."""
        ignored = {OWN_REQUESTS, PART_OPERATION, self.transfer_operation, *BACKGROUND_OPERATIONS}
        by_operation = sum(count for operation, count in counts.items() if operation not in ignored) // self.hosts_per_job
        return by_operation if self.transfer_operation else min(by_operation, counts[OWN_REQUESTS])

    # --- mounts ---

    def start_mount(self, host: Host, address: str, *options: str) -> Subject:
        return self.runner.mount(f"host{next(self.serials)}", *host.enter, f"{self.programs}/kvfs", "-f", "-o",
                                 ",".join([self.store.authority, *options]), address)

    def mount(self, host: Host) -> Mount:
        """Mounts the cache as all hosts of this column do."""
        subject = self.start_mount(host, self.address + "/cache" * self.mounts_subdirectory, *self.mount_options)
        return Mount(subject, Path(subject.path, "" if self.mounts_subdirectory else "cache"))

    @contextlib.contextmanager
    def admin_mount(self) -> Iterator[Mount]:
        """The mount is temporary, because its leases would delay the jobs."""
        subject = self.start_mount(self.link.server, self.store.address)
        yield Mount(subject, Path(subject.path, "cache"))
        self.runner.unmount(subject)

    # --- measuring ---

    def measure_job(self, job: PreparedJob, pass_name: str, circumstances: list[Circumstance]) -> Cost:
        mount = self.mounts[job.name]
        with contextlib.ExitStack() as surroundings:
            for circumstance in circumstances:
                surroundings.enter_context(circumstance.surround(job, mount, pass_name))
            with job_waits.tracing(mount.path) as trace:
                before = self.count_requests(mount)
                job.run(mount.cache / job.name, pass_name)
                requests = self.count_requests(mount) - before

        waits = job_waits.find_waits(trace)
        # A transfer makes round trips all the time, so the link's count would only measure how long the job has waited.
        link_ends_s = [] if self.transfer_operation else job_waits.read_relay_log(self.relay_log)
        round_trips = sum(wait.count_round_trips(link_ends_s, ROUND_TRIP_US / 1e6) for wait in waits)
        return Cost(round_trips, self.attribute_requests(requests),
                    sum(wait.longest_call_s > LONG_WAIT_S for wait in waits),
                    sum(int(wait.longest_call_s / DELAY_S) for wait in waits))

    def measure(self, kinds: Sequence[type[Circumstance]], passes: Sequence[str]) -> Iterator[tuple[str, Cost]]:
        """Yields each row, such as "cold tar", with its cost."""
        circumstances = [kind(self) for kind in kinds]
        for job in self.jobs:
            self.store.kv("import", "-q", str(job.input_with_acl if self.has_acl else job.input), f"cache/{job.name}")
        self.mounts = {job.name: self.mount(self.link.client) for job in self.jobs}

        for pass_name in passes:
            for circumstance in circumstances:
                circumstance.begin_pass(pass_name)
            for job in self.jobs:
                yield f"{pass_name} {job.name}", self.measure_job(job, pass_name, circumstances)
            for circumstance in circumstances:
                circumstance.end_pass()

            with self.admin_mount() as mount:
                for job in self.jobs:
                    job.check_writes(mount.cache / job.name, pass_name)
