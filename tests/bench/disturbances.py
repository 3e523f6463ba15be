"""How long a writer waits while three members crash, restart, stall or are far apart.

Each event gets new stores, which run in parallel. One writer for each store creates a key every WRITE_PAUSE_S. After an
error or a timeout it repeats the write with the help of the next member. When the event is over, all members return,
and every acknowledged key is read back. The members' logs of the last run are kept in LOGS.

EVENTS lists the events. Those with MANY_KEYS have 40,000 keys in etcd. etcd and Valkey come from PATH; the part names
one that is missing, and skips it.

- Settings: all connections use TLS. kvfs and etcd have their default timeouts. Valkey has an AOF, three sentinels, a
  down-after-milliseconds of 1 s and a failover-timeout of 2 s.
- Writer: its timeout is 1 s. kvfs and Valkey get the same Redis client, which queries a member's sentinel for the
  primary; etcd gets requests through its JSON gateway. A mount needs no such timeout, so its pauses can be shorter.
- Faults: a crash is SIGKILL for a member's processes. A lost host also passes no packets. etcd has no setting that
  corresponds to `priority`.
- Delay: relay.c delays the packets between the members, but not those of the writer.
- Elections are the growth of the epoch or term, so they include attempts that failed.
"""
import contextlib
import functools
import itertools
import os
import random
import re
import shutil
import signal
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple, Optional

import harness
from durable import Disk
from harness import Runner, T, progress
from members import PREFERRED_REPLICA, REQUEST_ERRORS, EtcdStore, KvfsStore, Store, ValkeyStore
from network import ADDRESS, CLIENTS, HOSTS, Network
from replicas import wait_until
from report import Report, print_table
from sentinels import LOGS

WRITE_PAUSE_S = 0.02
MANY_KEYS = 2_000_000
STALL_S, RUN_MEAN_S = (0.2, 0.4), 0.1
# The releases of the members a, b and c. The first primary is a, and a replica that restarts is b.
MIXES = ("old new new", "new old new", "old new old", "new old old")
COLUMNS = ["", "seconds with a write", "longest pause, s", "elections", "writes", "lost"]

NewStore = Callable[[Network, Disk], Store]


class Trial:
    """One store during one event."""

    def __init__(self, store: Store, seconds: int) -> None:
        self.store, self.network, self.seconds = store, store.network, seconds
        self.primary = store.primary_host()
        self.replica = PREFERRED_REPLICA if self.primary != PREFERRED_REPLICA else HOSTS[0]
        self.cleanup = contextlib.ExitStack()  # ends the event
        self.start_s = 0.0

    def remaining_s(self) -> float:
        return max(0.0, self.start_s + self.seconds - time.monotonic())

    def delay_members(self, round_trip_ms: int) -> None:
        self.cleanup.enter_context(self.network.delayed(round_trip_ms * 1000, harness.tool("relay")))

    def kill_primary(self) -> None:
        self.store.kill(self.primary)
        self.cleanup.callback(self.store.restart, self.primary)

    def lose_primary_host(self) -> None:
        """As in a power failure, no connection is closed."""
        self.cleanup.enter_context(self.network.isolated(self.primary))
        self.kill_primary()


# --- the events ---

def crash(trial: Trial) -> None:
    time.sleep(1)
    trial.kill_primary()


def crash_with_priority(trial: Trial) -> None:
    """The primary's last packets miss the preferred replica, so the other replica is ahead of the new primary."""
    host, address = trial.network.hosts[trial.primary], ADDRESS[trial.replica]
    time.sleep(1)
    host.ip(f"route add blackhole {address}")
    time.sleep(4 * WRITE_PAUSE_S)
    trial.kill_primary()
    trial.cleanup.callback(host.ip, f"route del blackhole {address}")


def fault_during_restart(trial: Trial) -> None:
    trial.store.restart(trial.replica)
    time.sleep(0.5)
    with trial.network.isolated(trial.primary):
        time.sleep(1)


def stall_all(trial: Trial) -> None:
    """The members stall independently. The seed depends on the role, so all stores get the same stalls."""
    def stall(host: str) -> None:
        generator = random.Random((HOSTS.index(host) - HOSTS.index(trial.primary)) % len(HOSTS))
        while trial.remaining_s():
            trial.store.send_signal(host, signal.SIGSTOP)
            time.sleep(generator.uniform(*STALL_S))
            trial.store.send_signal(host, signal.SIGCONT)
            time.sleep(generator.expovariate(1 / RUN_MEAN_S))

    with ThreadPoolExecutor(len(HOSTS)) as pool:
        list(pool.map(stall, HOSTS))


def delay_300_ms(trial: Trial) -> None:
    trial.delay_members(300)


def failover_at_80_ms(trial: Trial) -> None:
    trial.delay_members(80)
    time.sleep(3)  # for the members and TCP to measure the new round trip
    trial.lose_primary_host()


def loss_during_restart(trial: Trial) -> None:
    """The replica hangs for 3 s before it restarts. No majority runs in that time, so no store can write."""
    time.sleep(1)
    trial.store.send_signal(trial.replica, signal.SIGSTOP)
    trial.lose_primary_host()
    time.sleep(3)
    trial.store.restart(trial.replica)


class Event(NamedTuple):
    title: str
    inject: Callable[[Trial], None]
    seconds: int
    pause_bar_s: Optional[float] = None
    idle_bar_percent: Optional[float] = None  # of the seconds, without a write
    keys: int = 0
    has_priority: bool = False


EVENTS = (
    Event("the primary crashes", crash, 6, pause_bar_s=0.6),
    Event("the primary crashes, with priority set", crash_with_priority, 10, pause_bar_s=1, keys=MANY_KEYS,
          has_priority=True),
    Event("network fault of 1 s while a replica restarts", fault_during_restart, 10, pause_bar_s=1.5, keys=MANY_KEYS),
    Event("all members stall for 0.2 to 0.4 s", stall_all, 20, idle_bar_percent=5),
    Event("members 300 ms apart", delay_300_ms, 20, idle_bar_percent=5),
    Event("failover with members 80 ms apart", failover_at_80_ms, 10, pause_bar_s=2),
    Event("the primary is lost while a replica restarts", loss_during_restart, 12),
)


# --- measuring ---

class Writer(threading.Thread):
    def __init__(self, store: Store, first_host: str) -> None:
        super().__init__(daemon=True)
        self.store, self.first_host = store, first_host
        self.acknowledged: dict[str, float] = {}  # the time of each key's reply
        self.last_reply_s = 0.0
        self.stopping = threading.Event()

    def run(self) -> None:
        hosts = itertools.islice(itertools.cycle(HOSTS), HOSTS.index(self.first_host), None)
        while not self.stopping.wait(WRITE_PAUSE_S):
            with contextlib.suppress(*REQUEST_ERRORS), self.store.connect(next(hosts)) as put:
                while not self.stopping.is_set():
                    key = f"written/{len(self.acknowledged)}"
                    put(key)
                    self.acknowledged[key] = self.last_reply_s = time.monotonic()
                    time.sleep(WRITE_PAUSE_S)

    def await_write(self) -> None:
        since_s = time.monotonic()
        wait_until(lambda: self.last_reply_s > since_s, f"{self.store.name} acknowledges no write")

    def stop(self) -> None:
        self.stopping.set()
        self.join()


class Result(NamedTuple):
    written_percent: float  # of the seconds
    pause_s: float
    has_resumed: bool  # False if the longest pause lasted until the end of the event
    elections: int
    acknowledged: int
    lost: int

    def cells(self) -> list[str]:
        return [f"{self.written_percent:.0f} %", f"{'' if self.has_resumed else '> '}{self.pause_s:.2f}",
                str(self.elections), str(self.acknowledged), str(self.lost)]


def prepare(store: Store, event: Event, scale: float) -> None:
    store.has_priority = event.has_priority
    store.begin()
    store.await_complete()
    if event.keys:
        store.fill(int(event.keys * scale))
        store.await_complete()


def measure(store: Store, event: Event) -> Result:
    trial, first_epoch = Trial(store, event.seconds), store.epoch()
    writer = Writer(store, trial.primary)
    writer.start()
    try:
        writer.await_write()
        with trial.cleanup:
            trial.start_s = time.monotonic()
            event.inject(trial)
            time.sleep(trial.remaining_s())
        store.await_recovery()
        writer.await_write()
    finally:
        writer.stop()
    offsets_s = [reply_s - trial.start_s for reply_s in writer.acknowledged.values()]
    writes_s = [offset_s for offset_s in offsets_s if 0 <= offset_s < event.seconds]
    pauses_s = [later - earlier for earlier, later in itertools.pairwise([0, *writes_s, event.seconds])]
    return Result(written_percent=100 * len(set(map(int, writes_s))) / event.seconds, pause_s=max(pauses_s),
                  has_resumed=max(pauses_s) > pauses_s[-1], elections=store.epoch() - first_epoch,
                  acknowledged=len(writer.acknowledged), lost=store.count_missing(list(writer.acknowledged)))


def in_parallel(stores: Sequence[Store], function: Callable[[Store], T]) -> list[T]:
    """Calls the function for each store, on that store's client host."""
    def call(store: Store) -> T:
        try:
            return store.network.hosts[CLIENTS].call(lambda: function(store))
        except REQUEST_ERRORS as error:
            raise SystemExit(f"bench: a request to {store.name} failed outside the event: {error}") from error

    with ThreadPoolExecutor(len(stores)) as pool:
        return list(pool.map(call, stores))


@contextlib.contextmanager
def deployed(runner: Runner, new_store: NewStore, logs: str) -> Iterator[Store]:
    with contextlib.closing(Disk()) as disk, contextlib.closing(Network(runner)) as network:
        with contextlib.closing(new_store(network, disk)) as store:
            try:
                yield store
            finally:
                store.keep_logs(f"{logs}/{store.name.replace(' ', '-')}")


def run_events(runner: Runner, options: Namespace, part: str,
               systems: Sequence[NewStore]) -> list[tuple[Event, dict[str, Result]]]:
    """Prints a table for each event. Returns each event with its results, by the name of the store."""
    shutil.rmtree(f"{LOGS}/{part}", ignore_errors=True)
    print(f"Logs: {LOGS}/{part}", flush=True)
    outcomes = []
    for event in (event for event in EVENTS if re.search(options.rows, event.title)):
        progress(f"{part}: {event.title}")
        with contextlib.ExitStack() as stack:
            logs = f"{LOGS}/{part}/{event.inject.__name__}"
            stores = [stack.enter_context(deployed(runner, system, logs)) for system in systems]
            in_parallel(stores, functools.partial(prepare, event=event, scale=options.scale))
            runner.wait_until_idle()
            results = in_parallel(stores, functools.partial(measure, event=event))
        outcomes.append((event, {store.name: result for store, result in zip(stores, results)}))
        progress("")
        print_table(f"{event.title} ({event.seconds} s)",
                    [COLUMNS, *([store.name, *result.cells()] for store, result in zip(stores, results))])
    return outcomes


def kvfs(name: str, programs: Sequence[str]) -> NewStore:
    return functools.partial(KvfsStore, name=name, programs=programs)


def run(runner: Runner, options: Namespace, report: Report) -> None:
    systems = [kvfs("kvfs", [harness.BIN] * len(HOSTS))]
    if options.against:
        systems.append(kvfs("other build", [options.against] * len(HOSTS)))
    peers: dict[str, NewStore] = {"etcd": EtcdStore, harness.PEER: ValkeyStore}
    for program, system in peers.items():
        if shutil.which(program):
            systems.append(system)
        else:
            print(f"Skipping the rows of {program}, which was not found: install it, and add its directory to PATH")
    for event, results in run_events(runner, options, "disturbances", systems):
        ours = results["kvfs"]
        report.at_most(f"{event.title}: longest pause, s", ours.pause_s, event.pause_bar_s)
        report.at_most(f"{event.title}: seconds without a write, %", 100 - ours.written_percent, event.idle_bar_percent)
        report.at_most(f"{event.title}: acknowledged writes lost", ours.lost, 0)


def run_mixed(runner: Runner, options: Namespace, report: Report) -> None:
    old = options.against or runner.run(os.path.join(harness.TOP, "tests/released/programs")).strip()
    programs = {"old": old, "new": harness.BIN}
    print(f"Old programs: {old}")
    systems = [kvfs(mix, [programs[release] for release in mix.split()]) for mix in MIXES]
    lost = 0
    for event, results in run_events(runner, options, "mixed", systems):
        for mix, result in results.items():
            report.at_most(f"{event.title}: {mix}: acknowledged writes lost", result.lost, 0)
            lost += result.lost
    if lost:
        raise SystemExit(f"bench: stores of mixed releases lost {lost} acknowledged writes; see {LOGS}/mixed")
