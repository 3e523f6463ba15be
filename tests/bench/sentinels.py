"""Sentinel benchmarks: failover time, the activity of an idle sentinel, and false alarms on a busy machine.

Each round starts new shards. The shards under comparison run in parallel, each with its own load, and get the same
fault at the same moment. A failover is mostly waiting, so this keeps twenty rounds down to minutes. Times run from the
fault to the reply to the first write sent after it. The logs of a round that misses its bar are kept in LOGS.
"""
import contextlib
import glob
import os
import random
import re
import shutil
import signal
import statistics
import time
from argparse import Namespace
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Iterator, Optional, Sequence

import harness
from durable import RATE, Disk
from network import CLIENTS, HOSTS, Network
from report import Report
from harness import Runner, progress
from sentinel_shards import KvfsShard, Shard, RedisShard

FAULTS = ("kill -9", "SIGSTOP", "a cut link")
DOWN_AFTER_S, BAR_S, DEFAULT_BAR_S = 1, 1.5, 1.0
CACHED_BAR_S, LEASE_ROUNDS = 2, 3  # a failover and the default cache lease
LOAD_SECONDS = 60  # upper limit: a load ends when its writes resume
PHASE_S = 1.0  # the peer's ping interval; the fault comes at a random point in it
OUR_PHASE_S = 0.1  # kvsentinel's default ping interval
ATTEMPTS = 5
TOO_BUSY = "bench: primaries are replaced before any fault, again and again: the machine is too busy"
IDLE_SECONDS = 10
ALARM_SECONDS, ALARM_RATE, RELAXED_DOWN_AFTER_S = 1800, 200, 2
LOGS = os.path.join(harness.BUILD, "bench-logs")


@contextlib.contextmanager
def environment(runner: Runner, part: str) -> Iterator[tuple[Network, Disk]]:
    for name in (part, "failed"):
        shutil.rmtree(f"{LOGS}/{name}", ignore_errors=True)
    with contextlib.closing(Disk()) as disk, contextlib.closing(Network(runner)) as network:
        yield network, disk
    if os.path.isdir(f"{LOGS}/{part}"):
        print(f"\nLogs: {LOGS}/{part}")


@contextlib.contextmanager
def running(*shards: Shard) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for shard in shards:
            stack.callback(shard.close)
        try:
            for shard in shards:
                shard.begin()
            for shard in shards:
                shard.await_healthy()
            yield
        except (SystemExit, OSError):
            for shard in shards:
                shard.keep_logs(f"{LOGS}/failed/{shard.node_port}")
            print(f"Logs: {LOGS}/failed")
            raise


def add_times(report: Report, what: str, ours: Sequence[float], theirs: Sequence[float], bar: float) -> None:
    report.beside(what, list(ours), statistics.median(theirs) if theirs else None, bar,
                  note=f"worst of {len(ours)}: {max(ours):.2f}" + (f" / {max(theirs):.2f}" if theirs else ""))


class Writer:
    """A program that has a file open on a mount of the shard."""

    def __init__(self, shard: KvfsShard, mount: harness.Subject, name: str) -> None:
        self.shard, self.name = shard, name
        self.path = os.path.join(mount.path, name)
        os.mkdir(os.path.dirname(self.path))
        self.file = open(self.path, "wb", buffering=0)
        self.file.write(b"before,")

    def start_write(self) -> Future[float]:
        """Calls write(2) in a thread. The future's result is the time at which the call returned."""
        def write() -> float:
            with self.file:
                self.file.write(b"after")
                return time.monotonic()

        pool = ThreadPoolExecutor(1)
        returned = pool.submit(write)
        pool.shutdown(wait=False)
        return returned

    def waited_s(self, returned: Future[float], fault_s: float) -> float:
        waited_s = returned.result(LOAD_SECONDS) - fault_s
        if (value := self.shard.kv("get", self.name).strip()) != "before,after":
            raise SystemExit(f"bench: {self.name} was written on a mount, but the store has {value!r}")
        return waited_s


# --- the primary fails ---

class Results:
    """The results of all rounds with one kind of fault."""

    def __init__(self) -> None:
        self.ours: list[float] = []
        self.defaults: list[float] = []
        self.theirs: list[float] = []
        self.mount: list[float] = []
        self.lost = self.their_lost = self.errors = 0


def inject_fault(network: Network, shards: Sequence[Shard], fault: str) -> None:
    if fault == "a cut link":
        network.unplug("a")  # this also isolates the sentinel on that host
        return
    for shard in shards:
        shard.nodes["a"].send_signal(signal.SIGKILL if fault == "kill -9" else signal.SIGSTOP)


def failover(network: Network, disk: Disk, fault: str, seen: Results) -> bool:
    """Runs one round. Returns False if the round is void, because a false alarm replaced a primary before the fault."""
    ours, defaults = KvfsShard(network, disk, DOWN_AFTER_S), KvfsShard(network, disk)
    theirs = RedisShard(network, disk, DOWN_AFTER_S)
    shards = ours, defaults, theirs
    with running(*shards):
        loads = [shard.load(RATE, LOAD_SECONDS) for shard in shards]
        writer = Writer(defaults, defaults.mount(CLIENTS), "program/file")
        for load in loads:
            load.line()
        theirs.await_peers()
        time.sleep(random.uniform(0, PHASE_S))
        if not all(shard.has_first_primary() for shard in shards):
            writer.file.close()
            return False
        fault_s, fault_time = time.monotonic(), time.time()
        inject_fault(network, shards, fault)
        for load in loads:
            load.signal_fault()
        returned = writer.start_write()
        outcomes = [load.outcome() for load in loads]
        seen.mount.append(writer.waited_s(returned, fault_s))
        for times, outcome in zip((seen.ours, seen.defaults, seen.theirs), outcomes):
            if not outcome.resumed_s:
                raise SystemExit(f"bench: no write was acknowledged in {LOAD_SECONDS} s after {fault}")
            times.append(outcome.resumed_s - fault_s)
        for shard, outcome, late in ((ours, outcomes[0], seen.ours[-1] > BAR_S),
                                     (defaults, outcomes[1], max(seen.defaults[-1], seen.mount[-1]) > DEFAULT_BAR_S)):
            seen.lost += outcome.lost
            seen.errors += outcome.errors
            if late or outcome.lost or outcome.errors:
                keep_logs(shard, fault_time, f"{fault}; {shard.setting or 'defaults'}; "
                                             f"first new write after {outcome.resumed_s - fault_s:.3f} s; {outcome}")
        seen.their_lost += outcomes[2].lost
    network.plug("a")
    return True


def keep_logs(shard: Shard, fault_time: float, text: str) -> None:
    shard.write("fault.log", f"{time.strftime('%T', time.localtime(fault_time))}.{int(fault_time % 1 * 1000):03} {text}")
    shard.keep_logs(f"{LOGS}/sentinels/{shard.node_port}")


def failovers(network: Network, disk: Disk, rounds: int, report: Report) -> None:
    for fault in FAULTS:
        first, seen, repeated = len(report.rows), Results(), 0
        while len(seen.ours) < rounds:
            progress(f"sentinels: {fault}, round {len(seen.ours) + 1} of {rounds}")
            repeated += not failover(network, disk, fault, seen)
            if repeated > ATTEMPTS + rounds:
                raise SystemExit(TOO_BUSY)
        progress("")
        add_times(report, f"{fault}, down-after {DOWN_AFTER_S} s: kvfs / peer, s", seen.ours, seen.theirs, BAR_S)
        add_times(report, f"{fault}, our defaults, s", seen.defaults, [], DEFAULT_BAR_S)
        add_times(report, f"{fault}, our defaults: write(2) on a mount, s", seen.mount, [], DEFAULT_BAR_S)
        report.beside(f"{fault}: acknowledged writes lost, of all rounds", seen.lost, seen.their_lost, 0, digits=0)
        report.at_most(f"{fault}: errors", seen.errors, 0, digits=0,
                       note=f"{repeated} rounds repeated after a false alarm" if repeated else "")
        report.table(f"The primary fails under {RATE:,} writes a second: to the first new write", first)


# --- the primary's host fails together with a mount ---

def dead_host(network: Network, disk: Disk, with_cached: bool) -> Optional[list[float]]:
    """Returns the waits of a write to an unrelated file and, optionally, to a file that the dead mount had cached.
    Returns None if the round is void, as in `failover`."""
    shard = KvfsShard(network, disk)
    with running(shard):
        doomed, other = shard.mount("a"), shard.mount("b")
        writers = [Writer(shard, other, "elsewhere/file"), Writer(shard, other, "cached/file")]
        shard.runner.run("cat", f"{doomed.path}/cached/file")
        if not with_cached:
            writers.pop().file.close()
        time.sleep(random.uniform(0, OUR_PHASE_S))
        if not shard.has_first_primary():
            for writer in writers:
                writer.file.close()
            return None
        fault_s, fault_time = time.monotonic(), time.time()
        network.unplug("a")  # unplug first, since a crashed host closes no connection
        for pid in (shard.nodes["a"].pid, shard.sentinels["a"].pid):
            os.kill(pid, signal.SIGKILL)
        doomed.kill()
        returned = [writer.start_write() for writer in writers]
        waited = [writer.waited_s(future, fault_s) for writer, future in zip(writers, returned)]
        if any(seconds > bar for seconds, bar in zip(waited, (DEFAULT_BAR_S, CACHED_BAR_S))):
            keep_logs(shard, fault_time, f"the host a dies with its mount; writers wait {waited} s")
    network.plug("a")
    return waited


def dead_hosts(network: Network, disk: Disk, rounds: int, report: Report) -> None:
    first = len(report.rows)
    seen = []
    for number in range(rounds):
        progress(f"sentinels: a host with a mount dies, round {number + 1} of {rounds}")
        waited = next(filter(None, (dead_host(network, disk, number < LEASE_ROUNDS) for _ in range(ATTEMPTS))), None)
        if not waited:
            raise SystemExit(TOO_BUSY)
        seen.append(waited)
    progress("")
    add_times(report, "dead host: write(2) elsewhere in the tree, s", [waited[0] for waited in seen], [], DEFAULT_BAR_S)
    add_times(report, "dead host: write(2) to a file that its mount had cached, s",
              [waited[1] for waited in seen[:LEASE_ROUNDS]], [], CACHED_BAR_S)
    report.table("The primary's host dies, and a mount with it", first)


# --- idle sentinels ---

def activity(shard: Shard) -> tuple[int, int, int]:
    """Returns the sentinels' total wakeups, messages exchanged with nodes, and messages exchanged with each other.

    A message is a TCP segment with data. Each connection is counted at the end that opened it.
    """
    wakes, messages = 0, {shard.node_port: 0, shard.sentinel_port: 0}
    for host, sentinel in shard.sentinels.items():
        wakes += harness.Subject("", sentinel.pid).counts()[1]
        for line in shard.runner.run(*shard.network.at(host), "ss", "-tinpHO").splitlines():
            port = int(line.split()[4].rpartition(":")[2])
            if f"pid={sentinel.pid}," in line and port in messages:
                messages[port] += sum(map(int, re.findall(r"data_segs_(?:in|out):(\d+)", line)))
    return wakes, messages[shard.node_port], messages[shard.sentinel_port]


def idle(network: Network, disk: Disk, seconds: float, report: Report) -> None:
    first = len(report.rows)
    progress("sentinels: idle")
    shards = KvfsShard(network, disk, DOWN_AFTER_S), KvfsShard(network, disk), RedisShard(network, disk, DOWN_AFTER_S)
    with running(*shards):
        shards[-1].await_peers()
        time.sleep(PHASE_S)  # skip the activity after startup
        before = [(activity(shard), time.monotonic()) for shard in shards]
        time.sleep(seconds)
        ours, defaults, theirs = ([(now - then) / (time.monotonic() - start_s) / len(HOSTS)
                                   for now, then in zip(activity(shard), counts)]
                                  for shard, (counts, start_s) in zip(shards, before))
    progress("")
    for at, (what, among) in enumerate((("wakes", 1), ("messages to and from each node", len(HOSTS)),
                                        ("messages to and from each other sentinel", len(HOSTS) - 1))):
        report.beside(f"kvsentinel / peer: {what}", ours[at] / among, theirs[at] / among, None, digits=1,
                      note=f"with our defaults: {defaults[at] / among:.1f}")
    report.table(f"An idle sentinel, down-after {DOWN_AFTER_S} s: in a second", first)


def run(runner: Runner, options: Namespace, report: Report) -> None:
    with environment(runner, "sentinels") as (network, disk):
        failovers(network, disk, options.failovers, report)
        dead_hosts(network, disk, options.failovers, report)
        idle(network, disk, max(2, IDLE_SECONDS * options.scale), report)


# --- false alarms ---

def events(shard: Shard, *args: str) -> int:
    """Returns the number of such events, in the sentinel log that has the most."""
    counts = []
    for path in glob.glob(f"{shard.workdir}/sentinel.*.log"):
        with open(path, encoding="utf-8") as file:
            counts.append(len(re.findall(rf"\b(?:{'|'.join(args)}): ", file.read())))
    return max(counts)


def alarms(runner: Runner, options: Namespace, report: Report) -> None:
    first, seconds = len(report.rows), max(2, round(ALARM_SECONDS * options.scale))
    with environment(runner, "alarms") as (network, disk):
        shards = KvfsShard(network, disk, RELAXED_DOWN_AFTER_S), KvfsShard(network, disk)
        with running(*shards):
            progress(f"alarms: {seconds} s beside stress-ng")
            loads = [shard.load(ALARM_RATE, seconds) for shard in shards]
            stress = runner.start("stress-ng", "--cpu", "4", "--io", "2", "--timeout", "0", "--temp-path", disk.top)
            for load in loads:
                load.line()
            outcomes = [load.outcome() for load in loads]
            if stress.poll() is not None:
                raise SystemExit(f"bench: stress-ng has ended before its time, with status {stress.returncode}")
            harness.end(stress)
            progress("")
            for shard, outcome, what, bar in zip(shards, outcomes, (f"down-after {RELAXED_DOWN_AFTER_S} s", "our defaults"),
                                                 (0, None)):
                report.beside(f"{what}: false alarms", events(shard, "failover", "loss", "epoch"), None, bar, digits=0,
                              note=f"a sentinel missed the primary: {events(shard, 'down')}, "
                                   f"a replica was out of sync: {events(shard, 'out-of-sync')}")
                report.at_most(f"{what}: writes lost or made twice", outcome.lost, 0, digits=0)
                report.at_most(f"{what}: errors", outcome.errors, 0, digits=0,
                               note=f"longest wait: {outcome.longest_ms / 1000:.2f} s")
                shard.keep_logs(f"{LOGS}/alarms/{shard.node_port}")
        report.table(f"{seconds} s beside stress-ng --cpu 4 --io 2, {ALARM_RATE} writes a second", first)
