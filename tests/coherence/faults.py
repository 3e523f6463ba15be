"""The faults that run.py injects while the workers run, one per round. Each method returns after recovery.

    stop      a host is paused: its workers are suspended and its daemon is stopped (SIGSTOP)
    daemon    only the daemon is stopped; programs continue and may see stale data, as kvfs(8) documents
    cut       a mount's connection is reset (ss -K)
    link      a mount's network link goes down for a while; the mount runs in its own network namespace
    server    the server is killed and restarts from its data directory
    mount     a mount is killed with its keeper, and mounted again
    crash     the daemons of some mounts get SIGSEGV, SIGABRT or SIGKILL, and are restarted; only their changes may fail
    upgrade   the daemons of some mounts are replaced with kvfs --restart; no call may fail
    proxy     kvproxy is killed and restarted

With replicas, where killed nodes are restarted and all nodes are in sync afterwards:

    handover  a switchover
    primary   the primary is killed, and a replica is promoted
    pause     the primary is stopped (SIGSTOP) until a replica has been promoted
    replica   a replica is killed
    host      the primary and a mount are killed together, and a replica is promoted
    frozen    the primary is killed while a mount's daemon is stopped, and a replica is promoted

On a cluster:

    move      the slot of one of the round's names migrates
    spread    the round's directory or one above it is spread, or that is undone (spread.py)

Half of the other faults then overlap one of these two.

If crash or upgrade is selected, one of them also overlaps each handover, primary, pause, replica and move.

With sentinels, the sentinels promote the replica instead of this module.
"""
import collections
import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from harness import wait_until

KINDS = ("stop", "daemon", "cut", "link", "server", "mount", "handover", "primary", "pause", "replica", "host", "frozen", "move",
         "spread", "proxy", "crash", "upgrade")
MIGRATIONS = ("move", "spread")
RESTARTS = ("crash", "upgrade")
OVERLAP_RESTARTS = ("handover", "primary", "pause", "replica", "move")
KEEP_LOCKS = (*OVERLAP_RESTARTS, "spread", *RESTARTS)  # every mount can still reach the current primary
STOP_DAEMON = ("stop", "daemon", "frozen")  # a stopped daemon misses its deadlines
NEED_ROOT = ("cut", "link")
FAILOVER_S = 0.8
LONG_LEASE_S = 5
STABLE_S = 11  # a keeper delays the next daemon by up to 2 s if the previous crash is more recent
PAUSES_S = (0.5, 0.7, 0.9, 1.2, 2, 4, 9.5, 12)  # around the default cache lease and the default lease


class Faults:
    def __init__(self, harness, kinds, seed):
        self.harness, self.kinds, self.rng = harness, kinds, random.Random(f"{seed} faults")
        self.unused, self.unused_pauses_s, self.pauses_s = set(kinds), [], []
        self.restarts, self.last_crash_s = collections.Counter(), {}

    def inject(self, prefers_unused):
        """Injects a random fault and returns its description."""
        kind = self.rng.choice(sorted(self.unused) if prefers_unused and self.unused else self.kinds)
        self.unused.discard(kind)
        mounts = [mount for mount in self.harness.mounts if kind != "link" or mount.namespace]
        finish = None
        if self.harness.shards:
            self.harness.select_shard(self.rng)
        migrations = [each for each in self.kinds if each in MIGRATIONS]
        if kind not in MIGRATIONS and migrations and self.rng.random() < 0.5:
            migration = self.rng.choice(migrations)
            finish = self.harness.start_migration(getattr(self.harness, migration), random.Random(self.rng.random()))
        time.sleep(self.rng.uniform(0, 0.1))
        restarts = [each for each in self.kinds if each in RESTARTS]
        if restarts and kind in OVERLAP_RESTARTS:
            output = self.overlap_restart(kind, self.rng.choice(restarts))
        else:
            output = getattr(self, kind)(self.rng.choice(mounts)) or ""
        if finish:
            finish()
        return f"{kind} {output}" + (f" during a {migration}" if finish else "")

    def overlap_restart(self, kind, restart):
        with ThreadPoolExecutor(1) as pool:
            names = pool.submit(self.restart, restart, random.Random(self.rng.random()), FAILOVER_S)
            return f"{getattr(self, kind)(None) or ''} with {restart} {names.result()}"

    def restart(self, kind, rng, within_s=0.1):
        """Restarts no daemon twice, because a mount fails a request that has outlived several daemons."""
        mounts = rng.sample(self.harness.mounts, rng.choice((1, len(self.harness.mounts), len(self.harness.mounts))))
        for mount in mounts:
            time.sleep(rng.uniform(0, within_s / len(mounts)))
            if kind == "crash":
                mount.crash(self.choose_crash_signal(mount, rng))
            else:
                mount.upgrade()
            self.restarts[kind] += 1
        return "".join(mount.name for mount in mounts)

    def choose_crash_signal(self, mount, rng):
        """Returns SIGKILL if the keeper's delay could outlast the lease, or if a sanitizer would report the signal."""
        number = rng.choice((signal.SIGSEGV, signal.SIGABRT, signal.SIGKILL))
        is_recent = time.monotonic() - self.last_crash_s.get(mount.name, -STABLE_S) < STABLE_S
        if number == signal.SIGKILL or os.environ.get("SAN") or (is_recent and self.harness.lease_s < LONG_LEASE_S):
            return signal.SIGKILL
        self.last_crash_s[mount.name] = time.monotonic()
        return number

    def crash(self, _):
        return self.restart("crash", self.rng)

    def upgrade(self, _):
        return self.restart("upgrade", self.rng)

    def move(self, _):
        return ", ".join(self.harness.move(self.rng) for _ in range(self.rng.randint(1, 3)))

    def spread(self, _):
        return ", ".join(self.harness.spread(self.rng) for _ in range(self.rng.randint(1, 3)))

    def proxy(self, _):
        self.harness.proxy.kill()
        self.harness.proxy.wait()
        self.harness.start_proxy()

    def random_duration_s(self):
        """Returns a random duration, which may be shorter or longer than a lease and than a cache lease. With a
        long lease a run has few pauses, so each of PAUSES_S occurs before any is repeated."""
        if self.harness.lease_s >= LONG_LEASE_S:
            self.unused_pauses_s = self.unused_pauses_s or self.rng.sample(PAUSES_S, len(PAUSES_S))
            self.pauses_s.append(self.unused_pauses_s.pop())
        else:
            self.pauses_s.append(self.rng.uniform(0, 2.5 * self.harness.lease_s))
        return self.pauses_s[-1]

    def stop(self, mount):
        with mount.suspended():
            self.daemon(mount)
            mount.wait_for_daemon()
        return mount.name

    def daemon(self, mount):
        mount.send_signal(signal.SIGSTOP)
        time.sleep(self.random_duration_s())
        mount.send_signal(signal.SIGCONT)
        return mount.name

    def cut(self, mount):
        mount.cut()
        return mount.name

    def link(self, mount):
        mount.link("down")
        time.sleep(self.random_duration_s())
        mount.link("up")
        return mount.name

    def server(self, _):
        if self.harness.bucket:
            self.harness.bucket.save_counts()
        self.harness.nodes[0].kill()
        time.sleep(self.rng.choice((0, self.rng.random())))
        self.harness.nodes[0].start()

    def handover(self, _):
        output, succeeded = self.harness.primary().run_kv("failover")
        self.harness.await_all_in_sync()
        return output.strip() if succeeded else f"rejected: {output}"

    def promote(self, failed):
        """Promotes a replica. At least one has every acknowledged write, since each write is on two of the three
        nodes."""
        others = [node for node in self.harness.nodes if node is not failed]
        if self.harness.has_sentinels:
            wait_until(lambda: self.harness.serving(others), "the sentinels do not fail over")
            return
        self.rng.shuffle(others)
        output = []

        def succeeds(node):
            text, succeeded = node.run_kv("promote")
            output.append(f"{node.address}: {text}")
            return succeeded

        wait_until(lambda: any(map(succeeds, others)), lambda: "no replica can be promoted:\n" + "".join(output[-4:]))

    def primary(self, _):
        self.replace(self.harness.primary())

    def replace(self, primary):
        primary.kill()
        self.promote(primary)
        time.sleep(self.rng.choice((0, self.rng.random())))
        primary.start()
        self.harness.await_all_in_sync()

    def pause(self, _):
        primary = self.harness.primary()
        primary.process.send_signal(signal.SIGSTOP)
        self.promote(primary)
        time.sleep(self.rng.choice((0, self.rng.random())))
        primary.process.send_signal(signal.SIGCONT)
        self.harness.await_all_in_sync()

    def replica(self, _):
        primary = self.harness.primary()
        replica = self.rng.choice([node for node in self.harness.nodes if node is not primary])
        replica.kill()
        time.sleep(self.rng.choice((0, self.rng.random())))
        replica.start()
        self.harness.await_all_in_sync()

    def mount(self, mount):
        with mount.suspended():
            mount.kill()
            mount.start()
        return mount.name

    def host(self, mount):
        primary = self.harness.primary()
        with mount.suspended():
            primary.process.send_signal(signal.SIGSTOP)  # so that it does not see the mount disconnect
            mount.kill()
            self.replace(primary)
            mount.start()
        return mount.name

    def frozen(self, mount):
        """Lets the host's programs resume before its daemon, so that they read from their kernel's cache."""
        primary = self.harness.primary()
        with mount.suspended():
            mount.send_signal(signal.SIGSTOP)
            self.replace(primary)
        time.sleep(self.random_duration_s())
        mount.send_signal(signal.SIGCONT)
        return mount.name
