"""Checks that several hosts have a coherent view of one store. Mounts and key clients make random calls on a few names, and
some order of all changes must explain every result.

    make coherence SECONDS=60 SEED=1 FAULTS="stop cut"        or: /usr/bin/python3 tests/coherence/run.py --help

A server and the mounts are started for it, and ended. The processes act in rounds, each in a directory of its own below
changing top-level names; while one runs, the history of the last is checked (search.py, by the rules of model.py). What
cannot be is shown as the few calls that it follows from, and the exit status is 1. A seed gives the same calls again,
though not their moments: a race may take a few runs to come back. What can go wrong meanwhile is in faults.py.

On a cluster (--shards) two of three rounds have their names in the root itself, so that these lie on different shards. So
they have with --users (users.py), of whom none sees the whole root.
"""
import argparse
import collections
import multiprocessing
import os
import random
import signal
import sys
import time

import exclusion
import faults
import search
import users
from rig import PASSWORD, Rig
from shards import ClusterRig
from users import TOPS
from worker import ByKey, ByMount, ByShard, Worker

ROUND_S = 0.3
FOREVER_S = 1 << 40
LOCKS_LEASE_S = 3  # with a shorter lease a mount on a busy machine may reach a new primary too late for its locks
ANSWER_S = 60  # a call that takes longer is a failure


def act(worker, orders):
    """A process: a round for each order."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    while order := orders.recv():
        orders.send(worker.round(order))


class Actors:
    def __init__(self, rig, options):
        self.until = multiprocessing.Value("d", 0, lock=False)
        never = multiprocessing.Value("b", 0, lock=False)
        makers = [(f"{mount.name}.{i + 1}", ByMount(mount.path, f"{mount.name}{i}"), mount, mount.user)
                  for mount in rig.mounts for i in range(options.workers)]
        by_key = ByShard if options.shards and not options.proxy else ByKey
        for i in range(options.keys):
            login = {"password": PASSWORD, **({"user": users.user_of(i)} if options.users else {})}
            makers.append((f"kv.{i + 1}", by_key(rig.key_addresses(), login), None, login.get("user")))
        self.readers = {who for who, _, _, user in makers if user == "reader"}
        self.pipes = {}
        for number, (who, by, mount, _) in enumerate(makers):
            ours, theirs = multiprocessing.Pipe()
            worker = Worker(who, by, options.seed, number, len(makers), self.until, mount.resting if mount else never)
            if mount and who in self.readers:
                worker.leave_out(users.NOT_FOR_READERS)
            if mount:
                mount.busy.append(worker.busy)
            multiprocessing.Process(target=act, args=(worker, theirs), daemon=True).start()
            theirs.close()
            self.pipes[who] = ours

    def begin(self, name):
        self.until.value = FOREVER_S
        for pipe in self.pipes.values():
            pipe.send(name)

    def end_soon(self):
        self.until.value = time.monotonic() + ROUND_S

    def calls(self):
        """All of the round."""
        calls = []
        for who, pipe in self.pipes.items():
            if not pipe.poll(max(self.until.value - time.monotonic(), 0) + ANSWER_S):
                raise SystemExit(f"{who} has waited for an answer for more than {ANSWER_S} s")
            calls += pipe.recv()
        return users.without_refused(calls, self.readers)


def check_apart(rig, name, fault, calls):
    """The model says which kinds of node may give EXDEV; this says where."""
    for call in calls:
        if call.error == "EXDEV" and not (rig.shards and call.other and rig.may_be_apart(name, call, calls)):
            raise SystemExit(f"\nround {name}{fault and f' ({fault})'}: EXDEV within one shard: {call}")


def check(name, fault, calls, options):
    """False: it could not be decided. Who is cut off for longer than a lease loses locks without a word, so they are looked
    at where nothing went wrong, or only with a node of a shard."""
    calls, locks = exclusion.split(calls)
    kept = not fault or (fault.split()[0] in faults.KEEP_LOCKS and options.lease >= LOCKS_LEASE_S)
    both = kept and exclusion.overlap(locks)
    if both:
        print(f"\nround {name}{fault and f' ({fault})'}: two processes had a lock at once, and it was not shared by both:")
        print("\n".join("  " + exclusion.line_of(lock, both[0].since) for lock in both))
        raise SystemExit(1)
    try:
        search.check(calls)
        return True
    except search.Undecided:
        return False
    except search.Violation as violation:
        print(f"\nround {name}{fault and f' ({fault})'}: no order of the calls explains the last:")
        print("\n".join("  " + line for line in search.excerpt(calls, violation.call)))
        again = f' FAULTS="{" ".join(options.faults)}"' if options.faults else ""
        again += f" REPLICAS={options.replicas}" * bool(options.replicas) + " SENTINELS=yes" * options.sentinels
        again += f" SHARDS={options.shards}" * bool(options.shards) + " PROXY=yes" * options.proxy
        again += " USERS=yes" * options.users + f" LEASE={options.lease:g}"
        print(f"\nTo look for it again: make coherence SECONDS={options.seconds:g} SEED={options.seed}{again}")
        raise SystemExit(1) from None


def options_of_command_line():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--mounts", type=int, default=3)
    parser.add_argument("--workers", type=int, default=2, help="processes on each mount (2)")
    parser.add_argument("--keys", type=int, default=2, help="key clients (2)")
    parser.add_argument("--lease", type=float, default=1, help="the server's --lease, in seconds (1)")
    parser.add_argument("--replicas", type=int, default=0, help="of the store: 2 for the faults that are about them (0)")
    parser.add_argument("--sentinels", action="store_true", help="three of them watch the store, which needs replicas")
    parser.add_argument("--shards", type=int, default=0, help="the store is a cluster of so many, each with --replicas")
    parser.add_argument("--proxy", action="store_true", help="mounts and key clients reach the cluster through kvproxy")
    parser.add_argument("--users", action="store_true", help="mounts and key clients are users with different rights")
    parser.add_argument("--faults", nargs="*", choices=[[], *faults.KINDS], default=[], metavar="FAULT",
                        help=f"one a round, of these: {' '.join(faults.KINDS)}")
    options = parser.parse_args()
    if options.sentinels and not options.replicas:
        parser.error("--sentinels needs --replicas")
    if options.shards < 2 and (options.shards or options.proxy or "move" in options.faults):
        parser.error("a cluster, --proxy and the fault move need --shards 2 or more")
    if "proxy" in options.faults and not options.proxy:
        parser.error("the fault proxy needs --proxy")
    if options.shards and "link" in options.faults:
        parser.error("the fault link is for one shard; tests/failover has clusters on several hosts")
    if os.geteuid() != 0 and set(options.faults) & set(faults.NEED_ROOT):
        parser.error(f"only root can do these: {' '.join(faults.NEED_ROOT)}")
    return options


def rounds(rig, options):
    """(name, fault, calls) of each."""
    actors, striking = Actors(rig, options), faults.Faults(rig, options.faults, options.seed)
    for top in range(TOPS):
        rig.make_folder(f"top{top}")
    give_up, number, last = time.monotonic() + options.seconds, 0, None
    while time.monotonic() < give_up:
        number += 1
        # Every other round has a new top-level name, which no mount has looked below yet.
        name = f"r{number}" if number % 2 else f"top{number // 2 % TOPS}/r{number}"
        if (options.shards or options.users) and number % 3:
            name = f"r{number}-"
        rig.make_folder(name)
        if options.users:
            users.check_listings(rig.mounts, name)
        actors.begin(name)
        fault = striking.strike() if options.faults else ""
        actors.end_soon()
        if last:
            yield last
        last = name, fault, actors.calls()
    yield last


def main():
    options = options_of_command_line()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"seed {options.seed}", flush=True)
    count, longest, undecided, done = 0, {}, 0, 0
    across = collections.Counter()
    Rig.has_users = options.users
    with ClusterRig(options) if options.shards else Rig(
            options.mounts, options.lease, "link" in options.faults, options.replicas, options.sentinels) as rig:
        for name, fault, calls in rounds(rig, options):
            check_apart(rig, name, fault, calls)
            across.update(call.error for call in calls if options.shards and call.what == "rename" and
                          call.error in (None, "EXDEV") and rig.may_be_apart(name, call, ()))
            undecided += not check(name, fault, calls, options)
            count, done = count + len(calls), done + 1
            kind = fault.partition(" ")[0]
            for call in calls:  # the key clients here are simple: they stay with a stopped primary until it wakes
                where = (kind + " " if kind else "") + ("by key" if call.who.startswith("kv.") else "on a mount")
                longest[where] = max(longest.get(where, 0), call.end - call.start)
        if options.shards:
            rig.check()
            print(f"{rig.moves} moves; between shards {across[None]} renames were done, and {across['EXDEV']} refused")
    print(f"{count} calls are all explained, in {done} rounds; the longest took " +
          ", ".join(f"{took / 1e6:.0f} ms ({where})" for where, took in sorted(longest.items())))
    if undecided:
        print(f"but for {undecided} rounds that had too many orders to try")


main()
