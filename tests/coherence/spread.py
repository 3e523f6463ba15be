"""A cluster for run.py whose rounds are in spread directories.

    r7             a directory in the root
    top1/r7        below a directory that may be spread, or a mere ancestor
    top1/mid/r7    below two of them
    top1/r7-       no directory: the names are r7-a, r7-b, ... in top1, of which a user sees only a part

Most rounds start in a directory that is already spread. The fault `spread` spreads it or one of its ancestors, or
undoes that, while the workers run. Each round also has the directory VIA, with a symlink to each of the round's names
and one to their parent, so that a path may lead from one shard to another without passing the root.
"""
import collections
import os
import random
import time

from harness import wait_until
from model import NAMES, UP, VIA, is_prefix, key_in
from shards import FOREVER, LEARN_NS, ClusterHarness, Period
from users import TOPS, hidden_sibling


class SpreadHarness(ClusterHarness):
    def __init__(self, options):
        super().__init__(options)
        self.rng = random.Random(f"{options.seed} rounds")
        self.spread_dirs, self.counts = set(), collections.Counter()

    def start_nodes(self):
        super().start_nodes()
        self.kv_checked("mkdir", "-p", *(f"top{top}/mid" for top in range(TOPS)))

    def choose_round(self, number):
        top = f"top{self.rng.randrange(TOPS)}"
        return self.rng.choice((f"r{number}", f"{top}/r{number}", f"{top}/mid/r{number}", f"{top}/r{number}-"))

    def create_round(self, name):
        if self.round:
            self.remove_round()
        super().create_round(name)
        via = f"{self.mounts[0].path}/{key_in(name, (VIA,))}"
        os.mkdir(via)
        os.symlink("..", f"{via}/{UP}")
        for each in NAMES:
            os.symlink("../" + os.path.basename(key_in(name, (each,))), f"{via}/{each}")
        if key_in(name, ()) not in self.spread_dirs and self.rng.random() < 0.7:
            self.toggle(key_in(name, ()))

    def remove_round(self):
        """Frees the round's entry in the slot map, and the slots that its hard links tie. No name may get lost."""
        directory = key_in(self.round, ())
        before = self.kv_checked("ls", directory).split()
        if not is_prefix(self.round):
            self.await_link_count(directory, before)
            self.kv_checked("cluster", "spread", "--undo", directory)
            self.spread_dirs.discard(directory)
            if (after := self.kv_checked("ls", directory).split()) != before:
                raise SystemExit(f"\nround {self.round}: the directory had {before} before the undo, and then {after}")
        keys = [f"{directory}/{name}" for name in before if f"{directory}/{name}".startswith(self.round)]
        self.kv_checked("rm", "-r", *(keys if is_prefix(self.round) else [directory]),
                        *[hidden_sibling(self.round)] * self.has_users)

    def await_link_count(self, directory, names):
        def counts():
            return {mount.name: os.stat(f"{mount.path}/{directory}").st_nlink for mount in self.mounts}

        exact = 2 + sum(os.path.isdir(f"{self.mounts[0].path}/{directory}/{name}") for name in names)
        wait_until(lambda: set(counts().values()) == {exact},
                   lambda: f"the link count of {directory} is {exact}, but the mounts show {counts()}")

    def directories(self):
        """Returns the round's directory and its ancestors, without the root."""
        names = key_in(self.round, ()).split("/")
        return ["/".join(names[:depth]) for depth in range(len(names), 0, -1)]

    def movable_keys(self):
        return super().movable_keys() | {key_in(self.round, (VIA,)), *self.directories()}

    def spread(self, rng):
        directories = self.directories()
        return self.toggle(directories[0] if rng.random() < 0.6 else rng.choice(directories))

    def toggle(self, directory):
        """Spreads the directory, or undoes that. Hard links that the workers create may keep slots from migrating."""
        command = ["spread", *["--undo"] * (directory in self.spread_dirs), directory]
        before, start = self.periods[-1].owners, time.monotonic_ns()
        done = self.kv("cluster", *command)
        if done.returncode and "link" not in done.stdout.splitlines()[-1]:
            raise SystemExit(f"kv cluster {' '.join(command)}: {done.stdout}")
        if not done.returncode:
            self.spread_dirs ^= {directory}
            self.counts[" ".join(command[:-1])] += 1
        after, end = self.owners(), time.monotonic_ns()
        self.periods[-1] = self.periods[-1]._replace(end=end)
        self.periods += [Period(start, end + LEARN_NS * ("cancelled" in done.stdout), before, frozenset(before)),
                         Period(start, FOREVER, after)]
        return " ".join(command[1:]) + " (refused)" * bool(done.returncode)

    def summary(self):
        return f"{super().summary()}, {self.counts['spread']} directories spread, {self.counts['spread --undo']} undone"
