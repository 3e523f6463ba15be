"""Checks that several hosts have a coherent view of one store. Mounts and key-value clients make random calls on a few
names, and some order of all mutations must explain every result.

    make coherence SECONDS=60 SEED=1 FAULTS="stop cut"        or: /usr/bin/python3 tests/coherence/run.py --help

The script starts and stops its own servers and mounts. The workers run in rounds, each in a new directory below varying
top-level names. While one round runs, search.py checks the previous round's history against the rules in model.py. On a
violation, the script prints the few calls that prove it, saves the round's history and exits with status 1. A seed
reproduces the calls but not their timing, so a race may take several runs to recur. faults.py lists the faults that can
be injected.

A run without faults starts with rounds on locks, mappings, appends and disjoint writes (record_rounds.py).

In some rounds, programs abandon listings, call exec and exit (programs.py). In the rounds with quiet files, mincore(2)
must show that the readers use the page cache, unless the mounts have direct_io.

A call without a reply for 60 seconds is a failure. So are EINTR, a short write, SIGBUS at a constant size and a nonzero
cache.unverified. The exceptions follow "Limits" in docs/reference/filesystem.md:

- Before Linux 6.9, and on an embedded or nolock mount without direct_io, the checker repeats interrupted reads and
  writes, and only prints cache.unverified.
- It also only prints that counter with a fault that stops a mount's daemon.

With --shards, two of three rounds put their names directly in the root, so that the names belong to different shards.
The same applies with --users (users.py), where no user sees the whole root. With the fault `spread`, all rounds are
in spread directories (spread.py).

Useful arguments of `make coherence`, and what they check:

    REPLICAS=2 SENTINELS=yes LEASE=5 FAULTS="primary pause"
        failovers
    REPLICAS=2 SENTINELS=yes LEASE=5 FAULTS="crash upgrade primary"
        crashes and upgrades of the mounts' daemons, also during failovers
    SHARDS=3 REPLICAS=1 LEASE=5 FAULTS="move primary"
        slot migrations; PROXY=yes adds kvproxy
    SHARDS=3 REPLICAS=1 LEASE=5 FAULTS="spread move primary"
        nested directories that are being spread, including their mode, link count and mtime
    LEASE=10 FAULTS="stop daemon link"
        pauses of 0.5 to 12 s, around both the cache lease and the lease
    SHARDS=3 REPLICAS=1 LEASE=10 FAULTS="stop daemon spread"
        the same pauses in spread directories
    EMBEDDED=yes
        one mount with an embedded store, and its key-value clients. OPTIONS defaults to direct_io since Linux 6.9.
    BUCKET=yes, also with FAULTS=server
        cold files in a bucket that is slow and fails (bucket.py)
    SUBDIR=yes, USERS=yes
        mounts of a subdirectory; users with different permissions
    OPTIONS=lazydirtimes
        permission leases. Only the first mount makes random listings. A directory's mtime may lag, and its link count
        is not checked.
    OPTIONS=notify=/
        each mount replays the changes of the others
    OPTIONS=writeback
        buffered changes, each of which counts once its close or fsync has returned. Reads that overlap a truncation on
        the same mount are not checked.
"""
import argparse
import collections
import contextlib
import multiprocessing
import os
import random
import re
import shlex
import signal
import sys
import tempfile
import time

import exclusion
import faults
import mtime
import programs
import record_rounds
import search
import syscalls
import users
from bucket import BucketHarness
from harness import CALL_TIMEOUT_S, CAN_MAP_DIRECT, PASSWORD, EmbeddedHarness, Harness
from model import UNKNOWN
from shards import ClusterHarness
from spread import SpreadHarness
from users import TOPS
from worker import SHORT_WRITE, ByKey, ByMount, ByShard, ByWritebackMount, Client, Worker

RECORDS_SHARE = 1 / 2  # of the run's duration
UNDECIDED_MAX = 10  # a run fails if it starts with this many inconclusive rounds
FOREVER_S = 1 << 40
LOCKS_LEASE_S = 3  # with a shorter lease, a mount on a busy machine may reclaim its locks too late


def worker_main(worker, pipe):
    """The main loop of a worker process: calls each method of Worker that the parent requests."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    random.seed(worker.seed)  # for the choice of a node, which must not affect the sequence of calls
    while True:
        method, argument = pipe.recv()
        pipe.send(getattr(worker, method)(argument))


class Workers:
    def __init__(self, harness, options):
        self.until = multiprocessing.Value("d", 0, lock=False)
        never = multiprocessing.Value("b", 0, lock=False)
        by_mount = ByWritebackMount if harness.has_option("writeback") else ByMount
        clients = [(f"{mount.name}.{i + 1}", by_mount(mount.path, f"{mount.name}{i}", harness.subdir), mount, mount.user)
                   for mount in harness.mounts for i in range(options.workers)]
        by_key = ByShard if options.shards and not options.proxy else ByKey
        for i in range(options.keys):
            login = {"password": PASSWORD, **({"user": users.user_of(i)} if options.users else {})}
            clients.append((f"kv.{i + 1}", by_key(harness.key_addresses(), login), None, login.get("user")))
        self.readers = {who for who, _, _, user in clients if user == "reader"}
        self.on_mounts = [who for who, _, mount, _ in clients if mount]
        self.pipes, self.processes, self.round, self.round_s = {}, {}, None, options.round_seconds
        for number, (who, by, mount, _) in enumerate(clients):
            ours, theirs = multiprocessing.Pipe()
            worker = Worker(who, by, options.seed, number, len(clients), self.until,
                            mount.suspension if mount else never, options.faults, options.program_period)
            if mount and who in self.readers:
                worker.exclude(users.NOT_FOR_READERS)
            if mount in harness.mounts[1:] and harness.has_option("lazydirtimes"):
                worker.avoid_listings()
            if mount:
                mount.busy.append(worker.busy)
            self.processes[who] = multiprocessing.Process(target=worker_main, args=(worker, theirs), daemon=True)
            self.processes[who].start()
            theirs.close()
            self.pipes[who] = ours

    def request(self, who, method, argument):
        self.round = argument
        self.pipes[who].send((method, argument))
        return self.receive(who)

    def receive(self, who):
        if not self.pipes[who].poll(max(self.until.value - time.monotonic(), 0) + CALL_TIMEOUT_S):
            raise SystemExit(f"round {self.round}: {who} has waited for a reply for more than {CALL_TIMEOUT_S} s")
        try:
            return self.pipes[who].recv()
        except EOFError:
            self.processes[who].join()
            status = self.processes[who].exitcode
            print(f"\nround {self.round}: {who} " + (f"was killed by {signal.Signals(-status).name}" if status < 0 else "failed"))
            raise SystemExit(1) from None

    def begin(self, method, argument):
        self.until.value, self.round = FOREVER_S, argument
        for pipe in self.pipes.values():
            pipe.send((method, argument))

    def end_soon(self, extra_s=0):
        self.until.value = time.monotonic() + self.round_s + extra_s

    def calls(self):
        """Waits for the round to end and returns all its calls."""
        return users.without_denied([call for who in self.pipes for call in self.receive(who)], self.readers)


def check_exdev(harness, name, fault, calls):
    """Checks that EXDEV occurred only across shards. The model checks the file types for which it is allowed."""
    for call in calls:
        if call.error == "EXDEV" and not (harness.shards and call.other and harness.may_cross_shards(name, call, calls)):
            raise SystemExit(f"\nround {name}{fault and f' ({fault})'}: EXDEV within one shard: {call}")


def save_history(calls):
    """Writes the calls to a new temporary file, in the order of their start. Returns its path."""
    calls = sorted(calls, key=lambda call: call.start)
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", prefix="kvfs-history.", delete=False) as file:
        file.writelines(search.line_of(call, calls[0].start) + "\n" for call in calls)
    return file.name


def repeat_command(options):
    variables = {"SECONDS": f"{options.seconds:g}", "SEED": str(options.seed), "FAULTS": " ".join(options.faults),
                 "REPLICAS": options.replicas, "SENTINELS": "yes" * options.sentinels, "SHARDS": options.shards,
                 "PROXY": "yes" * options.proxy, "USERS": "yes" * options.users, "EMBEDDED": "yes" * options.embedded,
                 "SUBDIR": "yes" * options.subdir, "OPTIONS": options.mount_options, "LEASE": f"{options.lease:g}",
                 "BUCKET": "yes" * options.bucket}
    setting = os.environ.get("KV_SETTING")
    return f"sudo tests/in-setting {setting} " * bool(setting) + "make coherence " + " ".join(
        f"{name}={shlex.quote(str(value))}" for name, value in variables.items() if value)


def failed_by_restart(fault, calls):
    """Returns the calls on mounts that failed in a round with a restart, except for the changes of a crashed mount."""
    restart = re.search(r"\b(crash|upgrade) ([A-H]+)", fault)
    return [call._replace(error="EIO or a lost connection") for call in calls
            if restart and call.error == UNKNOWN and search.host_of(call) != "kv" and not (
                restart[1] == "crash" and search.host_of(call) in restart[2] and call.is_mutation())]


def check(name, fault, calls, options):
    """Checks one round. Returns False if the search was inconclusive.

    A mount that is disconnected for longer than a lease loses its locks silently. Locks are therefore checked only in
    rounds without a fault, or with a fault in faults.KEEP_LOCKS.
    """
    failed = [call for call in calls if call.error in ("EINTR", "EIO", SHORT_WRITE)] + failed_by_restart(fault, calls)
    calls, program_calls = programs.split(calls)
    if failed := failed + [call for call in program_calls if call.error not in (None, UNKNOWN)]:
        print(f"\nround {name}{fault and f' ({fault})'}: {failed[0].what} by {failed[0].who} ended with {failed[0].error}")
        print(f"\nAll calls of the round are in {save_history(exclusion.split(calls)[0])}")
        raise SystemExit(1)
    calls, locks = exclusion.split(calls)
    kept = not fault or (fault.split()[0] in faults.KEEP_LOCKS and options.lease >= LOCKS_LEASE_S)
    both = kept and exclusion.overlap(locks)
    if both:
        print(f"\nround {name}{fault and f' ({fault})'}: two processes held conflicting locks at the same time:")
        print("\n".join("  " + exclusion.line_of(lock, both[0].since) for lock in both))
        raise SystemExit(1)
    is_lazy = "lazydirtimes" in options.mount_options.split(",")
    if is_lazy:
        calls = mtime.without_link_counts(calls)
    if stale := mtime.find_stale(calls, is_lazy):
        print(f"\nround {name}{fault and f' ({fault})'}: the directory's mtime does not show a completed change:")
        print("\n".join("  " + search.line_of(call, stale[0].start) for call in stale))
        print(f"\nAll calls of the round are in {save_history(calls)}")
        raise SystemExit(1)
    if "writeback" in options.mount_options.split(","):
        calls = search.without_buffered_views(calls)
    try:
        search.check_with_pauses(calls)
        return True
    except search.Undecided:
        print(f"round {name}{fault and f' ({fault})'}: too many orders to try", flush=True)
        return False
    except search.Violation as violation:
        print(f"\nround {name}{fault and f' ({fault})'}: no order of the calls explains the last:")
        print("\n".join("  " + line for line in search.excerpt(calls, violation.call)))
        print(f"\nAll calls of the round are in {save_history(calls)}")
        raise SystemExit(1) from None


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--round-seconds", type=float, default=0.3, help="longer rounds suit a slow machine (0.3)")
    parser.add_argument("--program-period", type=int, default=4, metavar="N", help="run programs in every Nth round (4)")
    parser.add_argument("--seed", type=int, default=os.environ.get("KV_TEST_SEED", "1"))
    parser.add_argument("--mounts", type=int, default=3)
    parser.add_argument("--workers", type=int, help="processes on each mount (2, or 4 with --embedded)")
    parser.add_argument("--embedded", action="store_true", help="use one mount with an embedded store, and no server")
    parser.add_argument("--keys", type=int, default=2, help="key-value clients (2)")
    parser.add_argument("--lease", type=float, help="the server's --lease, in seconds (3, or 1 with --faults)")
    parser.add_argument("--replicas", type=int, default=0, help="number of replicas; replication faults need 2 (0)")
    parser.add_argument("--sentinels", action="store_true", help="monitor the store with three sentinels; needs replicas")
    parser.add_argument("--shards", type=int, default=0, help="use a cluster of this many shards, each with --replicas")
    parser.add_argument("--proxy", action="store_true", help="mounts and key clients reach the cluster through kvproxy")
    parser.add_argument("--users", action="store_true", help="mounts and key clients are users with different permissions")
    parser.add_argument("--subdir", action="store_true", help="mount a subdirectory; omits the rounds on records")
    parser.add_argument("--bucket", action="store_true", help="give the server a bucket that is slow and fails")
    parser.add_argument("--mount-options", help="as for kvfs -o (direct_io with --embedded, since Linux 6.9)")
    parser.add_argument("--faults", nargs="*", choices=[[], *faults.KINDS], default=[], metavar="FAULT",
                        help=f"inject one of these per round: {' '.join(faults.KINDS)}")
    parser.add_argument("--records", nargs="*", choices=[[], *record_rounds.KINDS], metavar="ROUND",
                        help=f"the rounds on records: {' '.join(record_rounds.KINDS)} (all, or none with --faults)")
    parser.add_argument("--variants", nargs="+", choices=record_rounds.VARIANTS, metavar="VARIANT",
                        help=f"of the rounds on records: {' '.join(record_rounds.VARIANTS)} (all that apply)")
    options = parser.parse_args()
    if options.lease is None:  # a write must wait for a dead host beyond the mount's deadline of one second
        options.lease = 1 if options.faults else 3
    if options.mount_options is None:
        options.mount_options = "direct_io" * (options.embedded and CAN_MAP_DIRECT)
    if options.variants is None:
        options.variants = [each for each in record_rounds.VARIANTS if each != record_rounds.DEAD_HOST or not options.embedded]
    if options.embedded and record_rounds.DEAD_HOST in options.variants:
        parser.error("the variant dead-host needs a server, which --embedded does not have")
    if options.records is None:
        options.records = () if options.faults or options.subdir else record_rounds.KINDS
    if options.workers is None:
        options.workers = 4 if options.embedded else 2
    if options.embedded and (options.replicas or options.shards or options.users or options.faults):
        parser.error("--replicas, --shards, --users and --faults need a server, which --embedded does not have")
    if options.subdir and (options.embedded or options.users or options.records or "spread" in options.faults):
        parser.error("--subdir cannot be combined with --embedded, --users, --records or the fault spread")
    if options.bucket and (options.embedded or options.replicas or options.shards or options.users or
                           "writeback" in options.mount_options.split(",")):
        parser.error("--bucket cannot be combined with --embedded, --replicas, --shards, --users or writeback")
    if options.sentinels and not options.replicas:
        parser.error("--sentinels needs --replicas")
    if options.shards < 2 and (options.shards or options.proxy or set(options.faults) & set(faults.MIGRATIONS)):
        parser.error("a cluster, --proxy and the faults move and spread need --shards 2 or more")
    if "proxy" in options.faults and not options.proxy:
        parser.error("the fault proxy needs --proxy")
    if options.shards and "link" in options.faults:
        parser.error("the fault link is for one shard; tests/failover has clusters on several hosts")
    if os.geteuid() != 0 and set(options.faults) & set(faults.NEED_ROOT):
        parser.error(f"these faults need root: {' '.join(faults.NEED_ROOT)}")
    return options


def needs_cold_reads(harness, deadline):
    return harness.bucket and not harness.bucket.is_covered() and time.monotonic() < deadline + CALL_TIMEOUT_S


def rounds(harness, workers, options, seconds, has_result):
    """Yields (name, fault, calls) for each round. On a slow machine, continues past the deadline until each kind of
    fault has been injected and has_result() is true."""
    injector = faults.Faults(harness, options.faults, options.seed)
    for top in range(0 if "spread" in options.faults else TOPS):
        harness.create_round(os.path.join(harness.subdir, f"top{top}"))
    if "crash" in options.faults:  # a lock call that creates the file would be a change, which may fail
        os.close(os.open(f"{harness.mounts[0].path}/{exclusion.FILE}", os.O_CREAT, 0o644))
    deadline, number, last = time.monotonic() + seconds, 0, None
    while time.monotonic() < deadline or injector.unused or not has_result() or needs_cold_reads(harness, deadline):
        if number == UNDECIDED_MAX and not has_result():
            raise SystemExit("no round could be checked: each had too many orders to try")
        number += 1
        # Every other round uses a new top-level name, which is in no mount's lease scope yet.
        name = f"r{number}" if number % 2 else f"top{number // 2 % TOPS}/r{number}"
        if "spread" in options.faults:
            name = harness.choose_round(number)
        elif (options.shards or options.users) and number % 3:
            name = f"r{number}-"
        name = os.path.join(harness.subdir, name)
        harness.create_round(name)
        if options.users:
            users.check_listings(harness.mounts, name)
        workers.begin("round", name)
        fault = injector.inject(time.monotonic() >= deadline) if options.faults else ""
        workers.end_soon()
        if last:
            yield last
        last = name, fault, workers.calls()
    yield last
    if restarts := injector.restarts:
        print(f"{restarts['crash']} kills and {restarts['upgrade']} upgrades of a mount's daemon")
    if pauses_s := injector.pauses_s:
        print(f"{len(pauses_s)} pauses of {min(pauses_s):.1f} to {max(pauses_s):.1f} s")


def describe_caller(call, fault):
    """Separates the mount that had the fault, whose calls may wait until it ends, from the healthy ones."""
    host = call.who.partition(".")[0]
    is_faulty = re.match(rf"\w+ [A-H]*{host}[A-H]*\b", fault)
    return "by key" if host == "kv" else "on the faulty mount" if is_faulty else "on a mount"


def create_harness(options):
    if options.embedded:
        return EmbeddedHarness()
    if options.bucket:
        return BucketHarness(options)
    if options.shards:
        return SpreadHarness(options) if "spread" in options.faults else ClusterHarness(options)
    return Harness(options.mounts, options.lease, "link" in options.faults, options.replicas, options.sentinels)


def report_unverified(harness):
    print("cache.unverified: " + ", ".join(f"{mount.count_unverified()} on {mount.name}" for mount in harness.mounts))
    with open(harness.log.name, encoding="utf-8") as log:
        sys.stdout.writelines(line for line in log if "cache.unverified" in line)


@contextlib.contextmanager
def explaining_violations(harness, options):
    try:
        yield
    except SystemExit as failure:
        if failure.code == 1:  # a timeout has a message instead, and its mount may not reply
            report_unverified(harness)
            print(f"\nTo reproduce: {repeat_command(options)}")
        raise


def main():
    options = parse_options()
    os.umask(0o022)  # model.py expects these modes
    multiprocessing.set_start_method("fork")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    print(f"seed {options.seed}", flush=True)
    count, longest, undecided, done = 0, {}, 0, 0
    across, program_counts = collections.Counter(), collections.Counter()
    Harness.has_users, Harness.mount_options = options.users, options.mount_options
    Harness.subdir = "subdir" * options.subdir
    with create_harness(options) as harness:
        syscalls.retries_io = harness.caches_changing_files()
        harness.allows_unverified = syscalls.retries_io or bool(set(options.faults) & set(faults.STOP_DAEMON))
        Client.held_padding = harness.held_padding
        workers, records_s = Workers(harness, options), options.seconds * RECORDS_SHARE * bool(options.records)
        if options.records:
            with explaining_violations(harness, options):
                record_rounds.RecordRounds(harness, workers, options).run(records_s)
        for name, fault, calls in rounds(harness, workers, options, options.seconds - records_s, lambda: done > undecided):
            calls = harness.without_failed_reads(calls) if options.bucket else calls
            check_exdev(harness, name, fault, calls)
            across.update(call.error for call in calls if options.shards and call.what == "rename" and
                          call.error in (None, "EXDEV") and harness.may_cross_shards(name, call, ()))
            with explaining_violations(harness, options):
                undecided += not check(name, fault, calls, options)
                harness.check_unverified(name)
            count, done = count + len(calls), done + 1
            program_counts.update(call.what for call in programs.split(calls)[1])
            kind = fault.partition(" ")[0]
            for call in calls:  # these simple key-value clients wait for a stopped primary to resume
                where = (kind + " " if kind else "") + describe_caller(call, fault)
                longest[where] = max(longest.get(where, (0, "")), (call.end - call.start, call.what))
        report_unverified(harness)
        if options.bucket:
            print(f"{harness.bucket.finish()}; {harness.failed_reads} reads failed with EIO")
        if options.shards:
            harness.check()
            print(f"{harness.summary()}; between shards {across[None]} renames were done, "
                  f"and {across['EXDEV']} refused")
    print("programs: " + ", ".join(f"{program_counts[kind]} ({kind})" for kind in programs.KINDS))
    print(f"{count} calls are all explained, in {done} rounds; the longest took " +
          ", ".join(f"{took / 1e6:.0f} ms ({where}: {what})" for where, (took, what) in sorted(longest.items())))
    if undecided:
        print(f"except for {undecided} rounds that had too many orders to try")


main()
