"""A cluster for run.py. Starts the nodes, migrates slots, and tracks when a rename or a link may fail with EXDEV."""
import json
import subprocess
import threading
import time
from typing import NamedTuple

from exclusion import FILE
from model import HELD, NAMES, key_in
from harness import BIN, HOST, PASSWORD, START_S, Node, Harness, wait_until

FOREVER = 1 << 62
LEARN_NS = 6 * 10 ** 9  # after a failover, a primary may need this long to learn that a migration has ended


class Period(NamedTuple):
    """From `start` to `end`, `owners` maps keys to shards. The names in `moving` are being migrated."""

    start: int
    end: int
    owners: dict
    moving: frozenset = frozenset()


class ClusterHarness(Harness):
    """A harness whose `nodes` are the members of the shard that the next fault targets."""

    def __init__(self, options):
        super().__init__(options.mounts, options.lease, replicas=options.replicas, has_sentinels=True)
        self.shards, self.shard_count, self.wants_proxy = [], options.shards, options.proxy
        self.proxy, self.proxy_address, self.round, self.periods = None, f"{HOST}:0", None, []
        self.moves = 0

    def start_nodes(self):
        self.write_password()
        for shard in range(self.shard_count):
            self.shards.append([])
            for member in range(1 + self.replicas):
                node = Node(self, f"{shard + 1}{'abcdefgh'[member]}", is_replica=False)
                node.start()
                self.shards[-1].append(node)
        self.nodes = self.shards[0]
        self.kv_checked("cluster", "create", *(",".join(node.address for node in shard) for shard in self.shards))
        self.await_all_in_sync()
        if self.wants_proxy:
            self.start_proxy()

    def start_sentinels(self):
        """Does nothing, because the nodes of a cluster host the sentinels."""

    def start_proxy(self):
        self.proxy = subprocess.Popen([f"{BIN}/kvproxy", "--listen", self.proxy_address, "--password-file",
                                       f"{self.workdir}/password", *self.users_option(), self.direct()],
                                      stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=self.log, text=True)
        ready = self.proxy.stdout.readline()
        if " ready: " not in ready:
            raise SystemExit("kvproxy did not start")
        self.proxy_address = next(word[5:] for word in ready.partition(" ready: ")[2].split() if word.startswith("kv://"))

    def all_nodes(self):
        return [node for shard in self.shards for node in shard]

    def processes(self):
        return [self.proxy] * bool(self.proxy) + super().processes()

    def direct(self):
        return f"kv://:{PASSWORD}@" + ",".join(node.address for node in self.all_nodes()[:16])

    def address_for(self, namespace):
        return f"kv://:{PASSWORD}@{self.proxy_address}" if self.proxy else self.direct()

    def key_addresses(self):
        return [f"kv://{self.proxy_address}"] if self.proxy else super().key_addresses()

    def kv(self, *command):
        return subprocess.run([f"{BIN}/kv", "-s", self.direct(), *command], check=False, text=True, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, timeout=4 * START_S)

    def kv_checked(self, *command):
        done = self.kv(*command)
        if done.returncode:
            raise SystemExit(f"kv {' '.join(command)}: {done.stdout}")
        return done.stdout

    def select_shard(self, rng):
        self.nodes = rng.choice(self.shards)

    def await_all_in_sync(self):
        """Also waits for the sentinels, since the next failover needs two of them."""
        def is_healthy():
            done = self.kv("--json", "cluster", "status")
            status = json.loads(done.stdout) if done.returncode == 0 else {}
            return status and all(each["state"] == "up" and not each["note"] for each in status["sentinels"]) and all(
                shard["state"] == "ok" and len(shard["members"]) == 1 + self.replicas for shard in status["shards"])

        wait_until(is_healthy, lambda: "the cluster is not healthy:\n" + self.kv("cluster", "status").stdout)

    def check(self):
        self.kv_checked("cluster", "check")

    def summary(self):
        return f"{self.moves} moves"

    # --- which shard owns the names of a round ---

    def owners(self):
        lines = self.kv_checked("cluster", "locate", *sorted(self.movable_keys())).splitlines()
        return {line.split()[5]: int(line.split()[3]) for line in lines if line.startswith("slot ")}

    def movable_keys(self):
        return {top_of(self.round, (name,)) for name in NAMES + HELD} | {FILE}

    def create_round(self, name):
        super().create_round(name)
        self.round = name
        self.periods = [period._replace(end=min(period.end, time.monotonic_ns())) for period in self.periods[-100:]]
        self.periods.append(Period(time.monotonic_ns(), FOREVER, self.owners()))

    def move(self, rng):
        """Migrates one of the round's names to another shard, together with its hard-link group."""
        before = self.periods[-1].owners
        top = rng.choice(sorted(before))
        to = rng.choice([shard for shard in range(1, self.shard_count + 1) if shard != before[top]])
        start = time.monotonic_ns()
        done = self.kv("cluster", "move", "--to", str(to), "--key", top)
        if done.returncode and "link" not in done.stdout:
            raise SystemExit(f"kv cluster move --to {to} --key {top}: {done.stdout}")
        after, end = self.owners(), time.monotonic_ns()
        self.moves += after != before
        is_clear = "cancelled" not in done.stdout
        moving = {name for name in before if before[name] != after[name] or (not is_clear and before[name] == before[top])}
        self.periods[-1] = self.periods[-1]._replace(end=end)
        self.periods += [Period(start, end + LEARN_NS * (not is_clear), before, frozenset(moving)), Period(start, FOREVER, after)]
        return f"{top} to shard {to}" + " (refused)" * bool(done.returncode)

    def start_migration(self, migrate, rng):
        """Calls `migrate` in the background. Returns a function that waits for it to finish."""
        failures = []

        def run():
            try:
                migrate(rng)
            except BaseException as failure:
                failures.append(failure)

        def finish():
            thread.join()
            if failures:
                raise failures[0]

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return finish

    def may_cross_shards(self, name, call, calls):
        """Returns whether the call's two paths may have been on different shards, or migrating. A concurrent rename may
        have moved a path to another shard after the call resolved it."""
        tops = {top_of(name, call.path), top_of(name, call.other)}
        for other in calls:
            if other.what == "rename" and other.is_mutation() and other.start < call.end and call.start < other.end:
                ends = {top_of(name, other.path), top_of(name, other.other)}
                tops |= ends if ends & tops else set()
        return len(tops) > 1 and any(
            len({period.owners[top] for top in tops}) > 1 or tops & period.moving
            for period in self.periods if period.start < call.end and call.start < period.end and tops <= set(period.owners))


def top_of(round_name, path):
    return key_in(round_name, path[:1])
