"""How long small requests wait while bulk writers outrun the disks of three members.

Each row gets new stores, which run one after the other. A store is prepared on fast disks, which then become slow. The
members' logs of the last run are kept in build/bench-logs/disks.

    sudo make bench ON="disks --rows 'full cache: kvfs'"                # one row, without Valkey
    sudo make bench ON="mixed-disks --rows 'full cache: new old new'"

--rows matches the title of a row in ROWS, followed by a colon and the store. --scale multiplies the times. In
mixed-disks, a store's name lists the releases of its members, with the first primary first. The mount is always of this
build.

The part needs /dev/fuse and loop devices, and one row needs a cgroup with a memory limit. It names what is missing, and
skips those rows.

- Stores: kvfs uses allkeys-lru. Valkey has an AOF with `appendfsync everysec`, or `always` for synced writes, and the
  sentinels of disturbances.py. A memory limit is 1.5 times maxmemory plus 24 MiB, which includes the page cache.
- Disks: each member has ext4 on its own loop device (slowdisk.c). A flush takes 2 ms.
- Bulk writers write new files of 8 MiB through a mount, or values of 1 MiB to Valkey. Each file that gets an error
  counts as one failed write.
- Small requests: a latency counts from the time at which the request was due, and includes retries. Both systems get
  the same Redis client, which polls the members' roles to follow a failover.
- Disk space is the peak of the fullest disk.
"""
import contextlib
import functools
import os
import re
import shutil
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from typing import NamedTuple, Optional

import harness
import slow_disk
from cgroup import can_limit_memory, memory_cgroup
from disk_loads import BulkWriter, Load, PrimaryTracker, Probe, WriteFile, files_in, values_in
from disturbances import MIXES, NewStore, deployed, kvfs
from harness import Runner, progress
from members import KvfsStore, SentinelStore, ValkeyStore
from network import CLIENTS, HOSTS
from replicas import wait_until
from report import Report, print_table
from sentinels import LOGS
from slow_disk import SlowDisk

MIB = 1 << 20
WRITERS = 2
OFFERED_FACTOR = 1.5  # the writers together offer this multiple of a disk's speed
FILL_MB_PER_S = 150
GET_PERIOD_S, SET_PERIOD_S, DISK_SAMPLE_S = 0.002, 0.01, 0.02
HANG_S = 8
GET_BAR_MS, SET_BAR_MS = 20, 60
COLUMNS = ["", "get p99, ms", "set p99, ms", "longest set, ms", "bulk MB/s", "failed writes", "elections", "exits",
           "disk / maxmemory"]


class Trial(NamedTuple):
    store: SentinelStore
    disks: dict[str, SlowDisk]  # by host
    primary: str
    seconds: float


# --- the rows ---

def restart_replica(trial: Trial) -> None:
    replica = next(host for host in HOSTS if host != trial.primary)
    trial.store.kill(replica)
    time.sleep(trial.seconds / 4)
    trial.store.restart(replica)


def hang_primary(trial: Trial) -> None:
    time.sleep(1)
    with trial.disks[trial.primary].frozen():
        time.sleep(HANG_S)


class Row(NamedTuple):
    title: str
    seconds: float = 15
    event: Optional[Callable[[Trial], None]] = None
    maxmemory_mib: int = 192
    disk_factor: int = 5  # a disk has this multiple of maxmemory and 200 MiB, as docs/operating/setups.md advises
    disk_mb_per_s: int = 50
    is_full: bool = True
    has_bulk_writers: bool = True
    has_tls: bool = False
    has_memory_limit: bool = False
    is_synced: bool = False  # every reply waits for a sync, so its latency has no bar
    mount_options: str = "lazydirtimes"
    bulk_bar_mb_per_s: Optional[float] = None
    pause_bar_ms: Optional[float] = None  # replaces the bars on percentiles and elections


ROWS = (
    Row("a full cache", seconds=30, bulk_bar_mb_per_s=30),
    Row("a growing store", seconds=8, maxmemory_mib=512, is_full=False),  # kvfs takes no snapshot
    Row("a writeback mount", mount_options="lazydirtimes,writeback"),
    Row("a replica catches up", event=restart_replica),
    Row("a memory limit and TLS at 125 MB/s", disk_mb_per_s=125, has_tls=True, has_memory_limit=True,
        bulk_bar_mb_per_s=30),
    Row("synced writes", seconds=30, is_synced=True, mount_options="lazydirtimes,writeback"),
    Row("a hung primary", seconds=HANG_S + 2, event=hang_primary, is_full=False, has_bulk_writers=False,
        pause_bar_ms=1000),
    Row("disks with ample space", seconds=30, disk_factor=40),  # a lack of space does not limit the peak
)


# --- measuring ---

class Result(NamedTuple):
    get_p99_ms: float
    set_p99_ms: float
    longest_set_ms: float
    bulk_mb_per_s: float
    errors: list[str]
    elections: int
    exits: int
    disk_factor: float  # the peak of the fullest disk, as a multiple of maxmemory

    def cells(self) -> list[str]:
        return [f"{self.get_p99_ms:,.0f}", f"{self.set_p99_ms:,.0f}", f"{self.longest_set_ms:,.0f}",
                f"{self.bulk_mb_per_s:.0f}", str(len(self.errors)), str(self.elections), str(self.exits),
                f"{self.disk_factor:.1f}"]


class SpaceSampler(Load):
    def __init__(self, disks: list[SlowDisk]) -> None:
        super().__init__()
        self.disks, self.peak_bytes = disks, 0

    def run(self) -> None:
        while not self.stopping.wait(DISK_SAMPLE_S):
            self.peak_bytes = max(self.peak_bytes, *(disk.used_bytes() for disk in self.disks))


def start_store(store: SentinelStore, row: Row, cleanup: contextlib.ExitStack) -> dict[str, SlowDisk]:
    """Starts each member on a disk of its own, and returns the disks."""
    disks, groups = {}, {}
    for host in HOSTS:
        disks[host] = SlowDisk(harness.tool("slowdisk"), f"{store.workdir}/{host}",
                               row.disk_factor * row.maxmemory_mib + 200, row.disk_mb_per_s)
        cleanup.callback(disks[host].close)
        if row.has_memory_limit:  # what the manual asks for
            groups[host] = cleanup.enter_context(memory_cgroup((row.maxmemory_mib * 3 // 2 + 24) * MIB))
        cleanup.callback(store.kill, host)

    store.has_tls = row.has_tls
    store.settings = {"maxmemory": f"{row.maxmemory_mib}mb", "maxmemory-policy": "allkeys-lru"}
    if row.is_synced:
        store.settings |= {"durability": "synced"} if isinstance(store, KvfsStore) else {"appendfsync": "always"}
    store.begin()
    store.await_complete()
    for host, group in groups.items():
        (group / "cgroup.procs").write_text(str(store.nodes[host].pid), "ascii")
    return disks


def fill_cache(write_file: WriteFile, row: Row) -> None:
    writer = BulkWriter(write_file, "old", FILL_MB_PER_S)
    with writer:
        wait_until(lambda: writer.written_bytes >= row.maxmemory_mib * MIB, "the cache does not fill")


def recover(trial: Trial) -> int:
    """Waits until the store works again. Returns the number of members that had exited."""
    exited = [host for host, node in trial.store.nodes.items() if node.poll() is not None]
    for host in exited:
        trial.store.restart(host)
    trial.store.await_recovery()
    return len(exited)


def apply_load(trial: Trial, row: Row, tracker: PrimaryTracker, write_file: WriteFile) -> Result:
    store, first_epoch = trial.store, trial.store.epoch()
    gets = Probe(store, tracker, GET_PERIOD_S, "GET", "probes/read")
    sets = Probe(store, tracker, SET_PERIOD_S, "SET", "probes/written", "x")
    writers = [BulkWriter(write_file, f"new{number}", OFFERED_FACTOR * row.disk_mb_per_s / WRITERS)
               for number in range(WRITERS if row.has_bulk_writers else 0)]
    space = SpaceSampler(list(trial.disks.values()))

    for disk in trial.disks.values():
        disk.limit()
    with contextlib.ExitStack() as running:
        for load in space, *writers, gets, sets:
            running.enter_context(load)
        for disk in trial.disks.values():
            running.callback(disk.lift_limit)

        start_s = time.monotonic()
        if row.event:
            row.event(trial)
        time.sleep(max(0.0, start_s + trial.seconds - time.monotonic()))
        bulk_mb_per_s = sum(writer.written_bytes for writer in writers) / 1e6 / (time.monotonic() - start_s)

    exits = recover(trial)
    return Result(gets.percentile_ms(99), sets.percentile_ms(99), sets.percentile_ms(100), bulk_mb_per_s,
                  [error for writer in writers for error in writer.errors], store.epoch() - first_epoch, exits,
                  space.peak_bytes / (row.maxmemory_mib * MIB))


def measure(store: SentinelStore, row: Row, scale: float) -> Result:
    with contextlib.ExitStack() as cleanup:
        disks = start_store(store, row, cleanup)
        tracker = PrimaryTracker(store)
        for watcher in tracker.watchers:
            cleanup.enter_context(watcher)
        wait_until(lambda: tracker.primary() == store.primary_host(), f"the primary of {store.name} reports another role")

        if isinstance(store, KvfsStore):
            directory = f"{store.mount(row.mount_options).path}/bulk"
            os.mkdir(directory)
            write_file = files_in(directory)
        else:
            write_file = values_in(store, tracker)
        if row.is_full:
            fill_cache(write_file, row)
        store.await_complete()
        with store.client(store.primary_host(), store.node_port) as primary:
            primary.set("probes/read", "x" * 64)

        result = apply_load(Trial(store, disks, store.primary_host(), row.seconds * scale), row, tracker, write_file)
    return result


def run_store(runner: Runner, new_store: NewStore, row: Row, scale: float, logs: str) -> Result:
    with deployed(runner, new_store, logs) as store:
        assert isinstance(store, SentinelStore)
        return store.network.hosts[CLIENTS].call(functools.partial(measure, store, row, scale))


def run_rows(runner: Runner, options: Namespace, part: str,
             systems: dict[str, NewStore]) -> Iterator[tuple[Row, dict[str, Result]]]:
    """Prints a table for each row. Yields each row with its results, by the name of the store."""
    if missing := slow_disk.missing_requirement():
        print(f"Skipping the part {part}: slow disks need {missing}")
        return

    shutil.rmtree(f"{LOGS}/{part}", ignore_errors=True)
    print(f"Logs: {LOGS}/{part}", flush=True)
    for row in ROWS:
        names = [name for name in systems if re.search(options.rows, f"{row.title}: {name}")]
        if not names:
            continue
        if row.has_memory_limit and not can_limit_memory():
            print(f"Skipping the row '{row.title}': cannot create a cgroup with a memory limit in /sys/fs/cgroup")
            continue

        results = {}
        logs = f"{LOGS}/{part}/" + re.sub(r"\W+", "-", row.title)
        for name in names:
            progress(f"{part}: {row.title}: {name}")
            results[name] = run_store(runner, systems[name], row, options.scale, logs)

        progress("")
        print_table(row.title, [COLUMNS, *([name, *result.cells()] for name, result in results.items())])
        for name, result in results.items():
            if result.errors:
                print(f"  The first failed write of {name}: {result.errors[0]}")
        yield row, results


def add_bars(report: Report, title: str, row: Row, result: Result) -> None:
    report.at_most(f"{title}: members that exited", result.exits, 0)
    if row.pause_bar_ms:
        report.at_most(f"{title}: longest set, ms", result.longest_set_ms, row.pause_bar_ms)
        return

    report.at_most(f"{title}: failed writes", len(result.errors), 0)
    report.at_most(f"{title}: elections", result.elections, 0)
    report.at_most(f"{title}: p99 of get, ms", result.get_p99_ms, None if row.is_synced else GET_BAR_MS)
    report.at_most(f"{title}: p99 of set, ms", result.set_p99_ms, None if row.is_synced else SET_BAR_MS)
    report.at_least(f"{title}: bulk data, MB/s", result.bulk_mb_per_s, row.bulk_bar_mb_per_s)
    report.at_most(f"{title}: peak disk space / maxmemory", result.disk_factor, None)


def run(runner: Runner, options: Namespace, report: Report) -> None:
    systems = {"kvfs": kvfs("kvfs", [harness.BIN] * len(HOSTS))}
    if options.against:
        systems["other build"] = kvfs("other build", [options.against] * len(HOSTS))
    if shutil.which(harness.PEER):
        systems[harness.peer_version()] = ValkeyStore
    else:
        print(f"Skipping the rows of {harness.PEER}, which was not found: set VALKEY to the path of a valkey-server")

    for row, results in run_rows(runner, options, "disks", systems):
        if "kvfs" in results:
            add_bars(report, row.title, row, results["kvfs"])


def run_mixed(runner: Runner, options: Namespace, report: Report) -> None:
    old = options.against or runner.run(os.path.join(harness.TOP, "tests/released/programs")).strip()
    programs = {"old": old, "new": harness.BIN}
    print(f"Old programs: {old}")
    systems = {mix: kvfs(mix, [programs[release] for release in mix.split()]) for mix in MIXES}

    for row, results in run_rows(runner, options, "mixed-disks", systems):
        for mix, result in results.items():
            add_bars(report, f"{row.title}: {mix}", row, result)
