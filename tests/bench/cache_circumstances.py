"""The columns of the part circumstances: what happens on a shared cache while a job runs.

COLUMNS, at the end, names the classes of each column. A pass is the cold or the warm run of all jobs. A column fails if
its event does not occur.
"""
import contextlib
import json
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cache_jobs import NEIGHBOUR_UID, RECIPE_ACL, PreparedJob, as_user
from cache_testbed import PACKAGE_FILES, ROUND_TRIP_US, Circumstance, Mount, Testbed, require
from network import Host, start_relay
from replicas import wait_until
from workloads import MIB

POLL_S = 0.02


def await_reply(path: str | Path) -> None:
    """Waits until the server replies through this mount. statfs(2) is never cached, but fails after a second."""
    def has_replied() -> bool:
        try:
            os.statvfs(path)
        except TimeoutError:
            return False
        return True

    wait_until(has_replied, f"the server does not reply through {path}", POLL_S)


@contextlib.contextmanager
def repeating(action: Callable[[], object], pause_s: float, times_max: int) -> Iterator[None]:
    """Repeats the action in a thread, from the start of the block until its end."""
    is_done = threading.Event()

    def repeat() -> None:
        for _ in range(times_max):
            action()
            if is_done.wait(pause_s):
                return

    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(repeat)
        try:
            yield
        finally:
            is_done.set()
        result.result()


# --- how the cache is shared and mounted ---

class Acl(Circumstance):
    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        bed.has_acl = True
        with bed.admin_mount() as mount:
            bed.runner.run("setfacl", "-m", RECIPE_ACL, str(mount.cache))

    def begin_pass(self, pass_name: str) -> None:
        with self.bed.admin_mount() as mount:
            for job in self.bed.jobs:
                require("system.posix_acl_default" in os.listxattr(mount.cache / job.name), f"{job.name} has no ACL")


class Team(Circumstance):
    """The mounts log in as a user who may write only the cache, as after `kv setup team`."""

    PASSWORD = "password-of-the-team"

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        subprocess.run(bed.store.kv_command("user", "add", "team", "write=cache"), input=self.PASSWORD, text=True,
                       stdout=subprocess.DEVNULL, check=True)
        bed.address = f"kvs://team:{self.PASSWORD}@{','.join(bed.store.members)}"

    def end_pass(self) -> None:
        clients = json.loads(self.bed.runner.run(*self.bed.store.kv_command("--json", "clients")))
        require(sum(client.get("user") == "team" for client in clients) >= len(self.bed.jobs), "a mount is not the team's")


class Subdirectory(Circumstance):
    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        bed.mounts_subdirectory = True


class Writeback(Circumstance):
    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        bed.mount_options.append("writeback")

    def end_pass(self) -> None:
        if mount := self.bed.mounts.get("link"):
            require(int(mount.read_stat("writeback.requests")), "the mount has buffered no write")


class Shards(Circumstance):
    """The cache is spread over three shards of three members. A spread directory cannot have a limit."""

    SHARDS = 3

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        store = bed.store
        shards = [store.shard_members(index) for index in range(1, self.SHARDS)]
        for members in shards:
            for member in members:
                store.start_member(member, members, "--first-shard", "no")
        wait_until(lambda: all(os.path.exists(f"{store.workdir}/{member}.sock") for members in shards for member in members),
                   "the new shards do not start")

        store.kv("policy", "--limit", "inherit", "cache")
        store.kv("cluster", "add", "--quiet", *(",".join(members) for members in shards))
        store.kv("cluster", "spread", "--quiet", "cache")
        status = json.loads(bed.runner.run(*store.kv_command("--json", "cluster", "status")))
        require(len(status["shards"]) == self.SHARDS and status["spread"], "the cache is not spread over three shards")
        bed.other_shards = [store.connect_to_member(shard["primary"]) for shard in status["shards"]
                            if shard["primary"] != store.primary]


# --- eviction and expiry ---

class Turnover(Circumstance):
    """The cache is full of old packages. A key client adds a package before each pass, and files during each job.

    All of that is less than the old packages, so a cache that evicts the oldest files keeps the jobs' inputs.
    """

    CACHE_BYTES, PACKAGE_FILE_BYTES = 192 * MIB, 2000
    FILE_BYTES, FILES_PER_JOB_MAX, PAUSE_S = 32 << 10, 32, 0.02

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        self.limit_size()
        self.evict_package()

    def limit_size(self) -> None:
        raise NotImplementedError

    def evict_package(self) -> None:
        before = self.bed.read_info("keyspace", "evicted_dirs")
        for _ in range(2 * self.CACHE_BYTES // (PACKAGE_FILES * self.PACKAGE_FILE_BYTES)):
            self.bed.add_package(self.PACKAGE_FILE_BYTES)
            if self.bed.read_info("keyspace", "evicted_dirs") > before:
                return
        raise SystemExit("bench: the full cache evicts nothing")

    def begin_pass(self, pass_name: str) -> None:
        self.evict_package()

    @contextlib.contextmanager
    def surround(self, job: PreparedJob, mount: Mount, pass_name: str) -> Iterator[None]:
        client = self.bed.store.connect(self.bed.link.server)

        def add_file() -> None:
            client.call("set", f"cache/results/{next(self.bed.serials)}", b"x" * self.FILE_BYTES)

        with client.socket, repeating(add_file, self.PAUSE_S, self.FILES_PER_JOB_MAX):
            yield


class FullStore(Turnover):
    def limit_size(self) -> None:
        self.bed.store.kv("config", "set", "--save", "maxmemory", str(self.CACHE_BYTES))


class FullLimit(Turnover):
    def limit_size(self) -> None:
        self.bed.store.kv("policy", "--limit", str(self.CACHE_BYTES), "cache")


class Expiry(Circumstance):
    """A directory that no job uses expires before each job, and others expire during it."""

    PAUSE_S, DIRECTORIES_PER_JOB_MAX = 0.2, 10

    @contextlib.contextmanager
    def surround(self, job: PreparedJob, mount: Mount, pass_name: str) -> Iterator[None]:
        client = self.bed.store.connect(self.bed.link.server)

        def count_expired() -> int:
            return client.call("info", "keyspace")["keyspace"]["expired"]

        def expire_directory() -> None:
            directory, before = f"cache/logs/{next(self.bed.serials)}", count_expired()
            client.call("set", f"{directory}/log", b"text")
            client.call("expire", directory, 1)
            wait_until(lambda: count_expired() > before, "the directory does not expire", POLL_S)

        with client.socket:
            expire_directory()
            with repeating(expire_directory, self.PAUSE_S, self.DIRECTORIES_PER_JOB_MAX):
                yield


# --- other programs and hosts ---

def inspect(bed: Testbed, command: tuple[str, ...], directory: Path) -> None:
    require(bed.runner.run(*as_user(NEIGHBOUR_UID), *command, str(directory)), f"{command[0]} has printed nothing")


class LocalDu(Circumstance):
    """Another user inspects the job's directory on the job's mount: before the job, and repeatedly during it."""

    COMMAND: tuple[str, ...] = ("du", "-s")
    PAUSE_S, TIMES_MAX = 0.1, 10

    @contextlib.contextmanager
    def surround(self, job: PreparedJob, mount: Mount, pass_name: str) -> Iterator[None]:
        directory = mount.cache / job.name
        inspect(self.bed, self.COMMAND, directory)

        # These runs may fail, because the job removes its temporary files.
        command = [*as_user(NEIGHBOUR_UID), *self.COMMAND, str(directory)]
        with repeating(lambda: subprocess.run(command, capture_output=True, check=False), self.PAUSE_S, self.TIMES_MAX):
            yield


class LocalLs(LocalDu):
    COMMAND = ("ls", "-l")


class DistantDu(Circumstance):
    """A distant host inspects each job's directory once before each pass. It then has time to return unused leases."""

    COMMAND: tuple[str, ...] = ("du", "-s")
    ROUND_TRIP_US, IDLE_S = 40000, 10

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        self.host = Host(bed.runner, "10.77.2.2")
        start_relay({"to_server": self.host, "to_distant": bed.link.server}, self.ROUND_TRIP_US, bed.relay)

    def begin_pass(self, pass_name: str) -> None:
        self.mount = self.bed.mount(self.host)
        with ThreadPoolExecutor(len(self.bed.jobs)) as pool:
            list(pool.map(lambda job: inspect(self.bed, self.COMMAND, self.mount.cache / job.name), self.bed.jobs))
        time.sleep(self.IDLE_S)

    def end_pass(self) -> None:
        require(self.mount.read_stat("outage") == "none", "the distant host has lost its connection")
        self.bed.runner.unmount(self.mount.subject)


class DistantLs(DistantDu):
    COMMAND = ("ls", "-l")


class Transfer(Circumstance):
    """Another user moves several large files through the job's mount. That fills the link for over a second."""

    OPERATION = ""
    FILES, FILE_MIB, HEAD_START_BYTES = 8, 8, 6 * MIB

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        bed.transfer_operation = self.OPERATION

    def dd_operands(self, cache: Path, pass_name: str, number: int) -> list[str]:
        raise NotImplementedError

    @contextlib.contextmanager
    def surround(self, job: PreparedJob, mount: Mount, pass_name: str) -> Iterator[None]:
        link = self.bed.link
        target_bytes = link.transferred_bytes() + self.HEAD_START_BYTES
        processes = [subprocess.Popen([*as_user(NEIGHBOUR_UID), "dd", "status=none", "bs=1M", f"count={self.FILE_MIB}",
                                       *self.dd_operands(mount.cache, pass_name, number)]) for number in range(self.FILES)]
        try:
            wait_until(lambda: link.transferred_bytes() > target_bytes, "the transfer does not start")
            yield
        finally:
            for process in processes:
                process.terminate()
            statuses = {process.wait() for process in processes}
        require(statuses <= {0, -signal.SIGTERM}, "a transfer has failed")
        await_reply(mount.cache)  # follows the remaining data, which must not reach the next job


class Upload(Transfer):
    OPERATION = "write"

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        with bed.admin_mount() as mount:
            (mount.cache / "uploads").mkdir()
            (mount.cache / "uploads").chmod(0o777)

    def dd_operands(self, cache: Path, pass_name: str, number: int) -> list[str]:
        return ["if=/dev/zero", f"of={cache}/uploads/{number}"]


class Download(Transfer):
    OPERATION = "read"

    def begin_pass(self, pass_name: str) -> None:
        for number in range(self.FILES):
            self.bed.store.client.call("set", f"cache/downloads/{pass_name}{number}", b"x" * self.FILE_MIB * MIB)

    def dd_operands(self, cache: Path, pass_name: str, number: int) -> list[str]:
        return [f"if={cache}/downloads/{pass_name}{number}", "of=/dev/null"]


class SameJob(Circumstance):
    """A second host at the same distance runs the job at the same time, in the same directory."""

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        bed.hosts_per_job = 2
        self.host = Host(bed.runner, "10.77.3.2")
        start_relay({"to_server": self.host, "to_second": bed.link.server}, ROUND_TRIP_US, bed.relay)
        self.mounts: dict[str, Mount] = {}

    def begin_pass(self, pass_name: str) -> None:
        self.mounts = self.mounts or {job.name: self.bed.mount(self.host) for job in self.bed.jobs}

    @contextlib.contextmanager
    def surround(self, job: PreparedJob, mount: Mount, pass_name: str) -> Iterator[None]:
        with ThreadPoolExecutor(1) as thread:
            result = thread.submit(job.run, self.mounts[job.name].cache / job.name, pass_name, "b")
            yield
            result.result()


# --- failures and upgrades ---

class Failover(Circumstance):
    """The primary is killed before each pass, and starts again as a replica. The pass begins when the outage ends."""

    def begin_pass(self, pass_name: str) -> None:
        store = self.bed.store
        store.wait_until_in_sync()
        old_primary, index = store.primary, store.members.index(store.primary)
        self.bed.runner.kill([store.processes[index]])
        wait_until(lambda: any(row["role"] == "primary" and row["address"] != old_primary for row in store.members_in_sync()),
                   "no failover occurs", store.POLL_S)

        store.processes[index] = store.start_member(old_primary, store.members)
        store.wait_until_in_sync()
        store.connect_to_primary()
        require(store.primary != old_primary, "the primary has not changed")
        for mount in self.bed.mounts.values():
            await_reply(mount.path)  # waits until the mount has reconnected


class Restart(Circumstance):
    @contextlib.contextmanager
    def surround(self, job: PreparedJob, mount: Mount, pass_name: str) -> Iterator[None]:
        old_pid = mount.read_stat("pid")
        self.bed.runner.run(*self.bed.link.client.enter, f"{self.bed.programs}/kvfs", "--restart", str(mount.path))
        require(mount.read_stat("pid") != old_pid, "the daemon has not changed")
        yield


QUIET = "quiet"
COLUMNS: dict[str, list[type[Circumstance]]] = {
    QUIET: [],
    "acl": [Acl],
    "team": [Team],
    "subdir": [Subdirectory],
    "writeback": [Writeback],
    "full-store": [FullStore],
    "full-limit": [FullLimit],
    "expiry": [Expiry],
    "local-du": [LocalDu],
    "local-ls": [LocalLs],
    "distant-du": [DistantDu],
    "distant-ls": [DistantLs],
    "upload": [Upload],
    "download": [Download],
    "same-job": [SameJob],
    "failover": [Failover],
    "restart": [Restart],
    "shards": [Shards],
    # What a busy cache has every day. A failover or a restart would cancel the listing's leases, and hide the rest.
    "combined": [Acl, Team, Subdirectory, Writeback, FullLimit, Expiry, DistantLs, LocalDu, Upload, SameJob],
}
