"""Checks that three hosts that write to mapped files never lose a write without an error.

    make mappings SECONDS=60 SEED=1 FAULTS=all        or: /usr/bin/python3 tests/coherence/mappings.py --help

Each round runs one load, or all of them together, on new files, with at most one fault. The files are then read from
the store and through each mount, and compared with the acknowledged writes by the rules in mapping_model.py.

    rows        workers fill interleaved rows of a mapping without a lock; the rows share pages
    pwrite      the same, but some workers use pwrite and fsync, both on a host that maps the file and on others
    flock       counters under flock(2) on a separate file, which an unlock or a close releases; some use pread and pwrite
    fcntl       the same with fcntl(2)
    row-locks   counters under fcntl(2) locks on their rows of the mapped file; some use pread and pwrite
    mkdir       counters in a mapping, with the existence of a directory as their lock

Beside each load, some hosts only read a writable mapping of its file. With nolock, the loads with locks are left out.

faults.py describes the faults. Open files stay in use during all of them, also while a mount is killed.

A run fails at once if an acknowledged write is lost, or if a worker hangs. It then saves the round's history. Errors
and SIGBUS are counted by load and fault. A run fails at its end in these cases:

- A load has too few acknowledged writes.
- Without mount options, there was an error in a round without a fault. The load mkdir is exempt before Linux 6.9,
  where hosts do not hand pages over, so that one of two conflicting write-backs must fail.
- Without mount options, a failover alone has caused an error in rows or pwrite.

One loss is accepted, as "Lost locks" in docs/reference/filesystem.md describes: a host that has lost its lock on a lock
file can still write the counter that it had read.
"""
import argparse
import collections
import contextlib
import dataclasses
import multiprocessing
import os
import random
import shlex
import signal
import sys
import tempfile
import time
from pathlib import Path

import faults
import mapping_loads
import mapping_model
from harness import CALL_TIMEOUT_S, CAN_MAP_DIRECT, Harness
from mapping_loads import LOADS, LOCK_FILES, NEED_STORE_LOCKS, WITHOUT_LOCK

MOUNTS = 3
FAILOVERS = ("handover", "primary", "pause", "replica")
KILL_MOUNT = ("mount", "host")
ISOLATE_MOUNT = ("daemon", "link", "frozen")
NEED_REPLICAS = (*FAILOVERS, "host", "frozen")
ALL_FAULTS = (*faults.RESTARTS, "cut", *FAILOVERS, *KILL_MOUNT, *ISOLATE_MOUNT)
HANG_S = 1.5 * CALL_TIMEOUT_S  # a wait for a turn fails by itself after a minute
ROUND_MAX_S = 600  # ends the workers of a checker that was killed
ACKNOWLEDGED_PER_ROUND_MIN = 3  # on average, for each load; a busy machine makes about ten increments in a short round
LOSSES_SHOWN = 8
NO_FAULT = "no fault"


@dataclasses.dataclass
class Fault:
    description: str = NO_FAULT
    kind: str = NO_FAULT  # such as "primary", or "primary with crash"
    host: str = ""
    start_s: float = 0
    end_s: float = 0

    def may_end_lock(self, host, increment, lease_s):
        if host != self.host or increment.released_s < self.start_s or increment.requested_s > self.end_s + lease_s:
            return False
        if self.kind in KILL_MOUNT:
            return True

        # The lease runs from the last renewal, which precedes the fault.
        return increment.released_s - self.start_s > lease_s / 2


class Injector:
    """Faults overlaps each failover with a restart, if it has both. Here, half of the failovers happen alone."""

    def __init__(self, harness, options):
        self.faults, self.kinds = faults.Faults(harness, options.faults, options.seed), options.faults
        self.rng, self.pending = random.Random(f"{options.seed} kinds"), []

    def inject(self):
        self.pending = self.pending or self.rng.sample(self.kinds, len(self.kinds))
        kind, start_s = self.pending.pop(), time.monotonic()
        restarts = [each for each in self.kinds if each in faults.RESTARTS]
        if kind in FAILOVERS and restarts and self.rng.random() < 0.5:
            restart = self.rng.choice(restarts)
            output, kind = self.faults.overlap_restart(kind, restart), f"{kind} with {restart}"
            return Fault(f"{kind.split()[0]} {output.strip()}", kind, "", start_s, time.monotonic())

        mounts = [mount for mount in self.faults.harness.mounts if kind != "link" or mount.namespace]
        output = getattr(self.faults, kind)(self.rng.choice(mounts)) or ""
        host = output if kind in (*KILL_MOUNT, *ISOLATE_MOUNT) else ""
        return Fault(f"{kind} {output}".strip(), kind, host, start_s, time.monotonic())


class Totals:
    def __init__(self):
        self.rounds, self.acknowledged, self.uncertain, self.faults = (collections.Counter() for _ in range(4))
        self.errors = collections.Counter()  # by (load, error, kind of fault)

    def print(self):
        for load, rounds in sorted(self.rounds.items()):
            print(f"{load}: {self.acknowledged[load]} acknowledged and {self.uncertain[load]} other writes in {rounds} rounds")
        print("rounds: " + ", ".join(f"{count} ({kind})" for kind, count in sorted(self.faults.items())))
        for title, errors in self.group_errors().items():
            print(f"errors {title}: {sum(errors.values())}")
            causes = collections.defaultdict(list)
            for (load, error, fault), count in sorted(errors.items()):
                causes[load, error].append(f"{count} ({fault})")
            for (load, error), counts in causes.items():
                print(f"  {load}: {error}: {', '.join(counts)}")

    def group_errors(self):
        """The first two groups must be empty on a default mount."""
        unprovoked, in_failovers, others = {}, {}, {}
        for (load, error, fault), count in self.errors.items():
            is_failover = fault in FAILOVERS and load in WITHOUT_LOCK
            (unprovoked if fault == NO_FAULT else in_failovers if is_failover else others)[load, error, fault] = count
        return {"without a fault": unprovoked, "of rows and pwrite in failovers": in_failovers, "in other faults": others}

    def find_failures(self, options):
        for load, rounds in self.rounds.items():
            if self.acknowledged[load] < ACKNOWLEDGED_PER_ROUND_MIN * rounds:
                yield f"{load} has too few acknowledged writes"
        for title, errors in list(self.group_errors().items())[:2]:
            if not options.mount_options and any(CAN_MAP_DIRECT or not load.endswith("mkdir") for load, _, _ in errors):
                yield f"there were errors {title}"


class Round:
    def __init__(self, harness, options, number, loads):
        self.harness, self.options, self.name, self.fault = harness, options, f"r{number}", Fault()
        self.rng = random.Random(f"{options.seed} round {number}")
        self.files = [mapping_loads.plan_file(load, self.name, self.rng) for load in loads]
        self.workers = [worker for file in self.files for worker in mapping_loads.plan_workers(file, harness.mounts, self.rng)]

    def create_files(self):
        """A file from a key client is quiet from the start. One from a mount is fresh, and sparse."""
        self.harness.run_kv("mkdir", self.name)
        for file in self.files:
            if file.load in LOCK_FILES:
                self.harness.run_kv("set", f"{file.key}.lock", "")
            mount = self.rng.choice(self.harness.mounts)
            if self.rng.random() < 0.5:
                self.harness.run_kv("set", file.key, stdin=bytes(file.size_bytes))
                continue
            with mount.expecting_reply(), open(f"{mount.path}/{file.key}", "wb") as created:
                created.truncate(file.size_bytes)
                os.fsync(created.fileno())

    def run(self, injector):
        self.create_files()
        until = multiprocessing.Value("d", time.monotonic() + ROUND_MAX_S, lock=False)
        round_s = self.options.round_seconds * len(self.files) ** 0.5  # the loads share the CPUs
        try:
            for worker in self.workers:
                worker.start(until, self.options.seed)
            time.sleep(round_s * self.rng.uniform(0.3, 0.7))
            if injector:
                self.fault = injector.inject()
            time.sleep(round_s / 2)
            until.value = time.monotonic()
            self.await_workers()
        finally:
            for worker in self.workers:
                worker.kill()

    def await_workers(self):
        deadline = time.monotonic() + HANG_S
        for worker in self.workers:
            worker.process.join(max(0, deadline - time.monotonic()))
        if unfinished := [worker for worker in self.workers if worker.process.exitcode != 0]:
            self.fail([f"{worker.file.load}: {worker.who} " +
                       ("has failed" if worker.process.exitcode else f"hangs in {find_wait(worker.process.pid)}")
                       for worker in unfinished])

    def read_views(self, file, totals):
        views = {"the store": self.harness.run_kv("get", file.key)}
        for mount in self.harness.mounts:
            try:
                with mount.expecting_reply():
                    views[f"mount {mount.name}"] = Path(mount.path, file.key).read_bytes()
            except OSError as error:
                totals.errors[file.load, f"{error.strerror} from the last read", self.fault.kind] += 1
        for view, content in views.items():
            if len(content) != file.size_bytes:
                self.fail([f"{file.load}: {view} has {len(content)} bytes instead of {file.size_bytes}"])

        # Equal views need only one check.
        return {view: content for view, content in views.items() if view == "the store" or content != views["the store"]}

    def read_writes(self, file, totals):
        all_writes = []
        for worker in (worker for worker in self.workers if worker.file is file):
            writes, errors = worker.read_history()
            for write in writes if file.load in LOCK_FILES else ():
                write.may_be_unlocked = self.fault.may_end_lock(worker.host, write, self.options.lease)
            load = f"readers of {file.load}" if isinstance(worker, mapping_loads.Reader) else file.load
            totals.errors.update((load, error, self.fault.kind) for error in errors)
            all_writes += writes
        return all_writes

    def check(self, totals):
        totals.faults[self.fault.kind] += 1
        messages = []
        for file in self.files:
            writes = self.read_writes(file, totals)
            totals.rounds[file.load] += 1
            totals.acknowledged[file.load] += sum(write.is_acknowledged for write in writes)
            totals.uncertain[file.load] += sum(not write.is_acknowledged for write in writes)

            find = mapping_model.find_lost_rows if file.load in WITHOUT_LOCK else mapping_model.find_lost_increments
            if losses := list(dict.fromkeys(find(writes, file.row_bytes, self.read_views(file, totals)))):
                messages.append(f"{file.load}: SILENT LOSS in {len(losses)} places; {file.rows} rows of {file.row_bytes} bytes")
                messages += [f"  {loss}" for loss in losses[:LOSSES_SHOWN]]
        if messages:
            self.fail(messages)

    def fail(self, messages):
        during = f" from {self.fault.start_s:.4f} to {self.fault.end_s:.4f}" * (self.fault.kind != NO_FAULT)
        print(f"\nround {self.name} ({self.fault.description}{during}):", *messages, sep="\n")
        events = sorted((time_s, worker.file.load, worker.who, str(event)) for worker in self.workers
                        for time_s, *event in worker.read_events())
        with tempfile.NamedTemporaryFile("w", encoding="utf-8", prefix="kvfs-history.", delete=False) as file:
            file.writelines(f"{time_s:.4f} {load} {who} {event[:200]}\n" for time_s, load, who, event in events)
            file.write(Path(self.harness.log.name).read_text("utf-8"))
        print(f"\nThe round's history and the daemons' log are in {file.name}")
        raise SystemExit(1)


def find_wait(supervisor):
    """Returns the kernel function in which a worker waits."""
    with contextlib.suppress(OSError, IndexError):
        child = Path(f"/proc/{supervisor}/task/{supervisor}/children").read_text().split()[0]
        return Path(f"/proc/{child}/wchan").read_text()
    return "an unknown call"


def plan_rounds(options):
    """Yields the loads of each round. They run alone too, because one load's unlocks write the mappings of all back."""
    rng, deadline = random.Random(f"{options.seed} loads"), time.monotonic() + options.seconds
    choices = [[load] for load in options.loads] + [options.loads] * (len(options.loads) // 3)
    unused = set(options.loads)
    while True:
        for loads in rng.sample(choices, len(choices)):
            if time.monotonic() >= deadline and not unused:
                return
            if time.monotonic() >= deadline:
                loads = sorted(unused)
            unused -= set(loads)
            yield loads


def repeat_command(options):
    variables = {"SECONDS": f"{options.seconds:g}", "SEED": str(options.seed), "FAULTS": " ".join(options.faults),
                 "ON": " ".join(options.loads), "SENTINELS": "yes" * options.sentinels, "OPTIONS": options.mount_options,
                 "LEASE": f"{options.lease:g}"}
    return "make mappings " + " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items() if value)


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=20)
    parser.add_argument("--round-seconds", type=float, default=1, help="for one load; more suits a slow machine (1)")
    parser.add_argument("--seed", type=int, default=os.environ.get("KV_TEST_SEED", "1"))
    parser.add_argument("--lease", type=float, help="the server's --lease, in seconds (10, or 3 with --faults)")
    parser.add_argument("--sentinels", action="store_true", help="let three sentinels perform the failovers")
    parser.add_argument("--mount-options", default="", help="as for kvfs -o")
    parser.add_argument("--loads", nargs="+", choices=LOADS, metavar="LOAD", help=f"{' '.join(LOADS)} (all that apply)")
    parser.add_argument("--faults", nargs="+", choices=["all", "server", *ALL_FAULTS], default=[], metavar="FAULT",
                        help=f"inject one of these per round: {' '.join(ALL_FAULTS)}; all of those; or server")
    options = parser.parse_args()

    is_root = os.geteuid() == 0
    if "all" in options.faults:
        options.faults = [kind for kind in ALL_FAULTS if is_root or kind not in faults.NEED_ROOT]
    if not is_root and set(options.faults) & set(faults.NEED_ROOT):
        parser.error(f"these faults need root: {' '.join(faults.NEED_ROOT)}")
    options.replicas = 2 if options.sentinels or set(options.faults) & set(NEED_REPLICAS) else 0
    if options.replicas and "server" in options.faults:
        parser.error("the fault server is for a store without replicas; use primary and replica")
    options.lease = options.lease or (3 if options.faults else 10)

    possible = [load for load in LOADS if load not in NEED_STORE_LOCKS or "nolock" not in options.mount_options.split(",")]
    options.loads = options.loads or possible
    if not set(options.loads) <= set(possible):
        parser.error(f"with nolock, the loads are {' '.join(possible)}")
    return options


def main():
    options, totals = parse_options(), Totals()
    multiprocessing.set_start_method("fork")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    sys.stdout.reconfigure(line_buffering=True)
    print(f"seed {options.seed}")
    Harness.mount_options = options.mount_options
    with Harness(MOUNTS, options.lease, "link" in options.faults, options.replicas, options.sentinels) as harness:
        injector = Injector(harness, options) if options.faults else None
        try:
            for number, loads in enumerate(plan_rounds(options), 1):
                current = Round(harness, options, number, loads)
                current.run(injector)
                current.check(totals)
        except SystemExit:
            print(f"To reproduce: {repeat_command(options)}\n")
            raise
        finally:
            totals.print()
        if failures := list(totals.find_failures(options)):
            print(f"\nNo write was lost silently, but {', and '.join(failures)}.\nTo reproduce: {repeat_command(options)}\n")
            raise SystemExit(1)
    print(f"none of {totals.acknowledged.total()} acknowledged writes was lost")


main()
