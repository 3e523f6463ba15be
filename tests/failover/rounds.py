"""Checks that a shard with sentinels recovers automatically and loses nothing, with real processes on three hosts.

    make failover ROUNDS=300 SEED=1 FAULTS="kill pause" TLS=yes

failover.bats creates the hosts and runs this script. Clients run continuously and verify each reply (loads.py). Each
round injects one or two faults (injection.py). If the shard should tolerate the faults, most rounds keep them until
every client has made progress. The other rounds remove them at a random moment, possibly during a failover. The shard
must then become healthy, and each node must have every acknowledged write. A seed reproduces the faults but not their
timing.

A single fault of a host's network lasts 10 s, and its round reports two targets: a mount writes again within 3 s, and
at the end writes run at half their earlier rate or better. A miss is no error, because load can cause it.
"""
import argparse
import os
import random
import signal
import subprocess
import sys
import time

sys.path += [os.path.join(os.path.dirname(__file__), "..", name) for name in ("coherence", "lib")]

import loads
import injection
from cluster import BIN, TIMEOUT_S, Cluster, call, connect
from harness import wait_until
from recovery import RecoveryMeter


class Clients(loads.ClientGroup):
    def __init__(self, cluster):
        self.cluster = cluster
        proxy = cluster.links.start_proxy(cluster.listed)
        cluster.links.add_mount(cluster, "C", proxy)
        first, second, proxied = cluster.mounts
        self.counters = [loads.Counter("by-sentinels", ["-s", cluster.watched, "--durability", "synced"]),
                         loads.Counter("by-nodes", cluster.links.by_proxy(cluster.listed)),
                         loads.Counter("by-proxy", ["-s", proxy])]
        self.lines = [loads.SessionLines("by-session", cluster.names), loads.MountLines("by-mount", first)]
        for counter in self.counters:
            self.kv("set", counter.name, "0")
        self.kv("mkdir", "by-mount")
        holder = loads.Holder("the holder", first)
        watchers = [
            loads.Watcher("kv watch", self.counters[0], [f"{BIN}/kv", "-s", cluster.watched, "watch", "by-sentinels"]),
            loads.Watcher("kv watch by the proxy", self.counters[2], [f"{BIN}/kv", "-s", proxy, "watch", "by-proxy"]),
            loads.Watcher("the mount's watcher", self.counters[1],
                          ["tail", "-n", "+1", "-s", "0.05", "-f", f"{first.path}/.kvfs/watch/by-nodes"])]
        self.pages = loads.PageWriter("pages", first)
        self.meter = RecoveryMeter(self.pages)
        served = self.counters + self.lines + [
            self.pages,
            holder, loads.Rival("the rival", second, holder), loads.MountReader("the mount's reader", self.lines[1], second),
            loads.MountReader("the reader behind the proxy", self.lines[1], proxied)]
        self.others = [loads.NodeReader(host, self.lines[0]) for host in cluster.hosts]
        self.others.append(loads.Ballast("ballast", cluster.names))
        super().__init__(cluster, watchers, served, self.others)
        self.checked = [0] * len(self.lines)

    def kv(self, *command):
        return subprocess.check_output([f"{BIN}/kv", "-s", self.cluster.watched, *command], text=True)

    def start(self):
        for load in self.watchers:
            load.process.start()
        wait_until(lambda: "waiting:3" in self.kv("info", "watch").split(), "the watchers have not started", TIMEOUT_S)
        for load in self.served + self.others:
            load.process.start()

    def check_nodes(self, everything=False):
        """Checks that each node has every write acknowledged so far. A replica may need a moment."""
        counts, sums = [load.done.value for load in self.lines], [load.done.value for load in self.counters]

        def lack(name):
            try:
                peer = connect(name, replica=True)[0]
                for load, first, count in zip(self.lines, self.checked, counts):
                    if wrong := load.check(lambda key: call(peer, "get", key), 0 if everything else first, count):
                        return wrong
                return [load.name for load, least in zip(self.counters, sums) if int(call(peer, "get", load.name)) < least]
            except OSError as error:
                return repr(error)

        for name in self.cluster.names:
            wait_until(lambda: not lack(name), lambda: f"{name} lacks something: {lack(name)}", TIMEOUT_S)
        self.checked = counts


def is_tolerable(faults):
    """Returns whether the shard must stay available during these faults.

    It need not if two sentinels are affected, or if a broken link combines with another fault. A primary with a full
    disk rejects writes, and attempts a switchover only once a minute.
    """
    if any(fault.kind == "full" and fault.target != "sentinel" and (fault.role == "primary" or faults[1:]) for fault in faults):
        return False
    if len(faults) > 1 and any(fault.kind in ("link", *injection.OF_NETWORKS) for fault in faults):
        return False
    return len({fault.host for fault in faults if fault.target != "node"}) <= 1


def no_in_sync_member_left(cluster, faults, since):
    """Returns whether the faults hit every in-sync member, in which case the shard must wait. This can happen on a busy
    machine, if a false alarm has just removed the other members from the in-sync set."""
    if time.monotonic() < since + 3:
        return False
    affected = {fault.host.name for fault in faults if fault.target != "sentinel"}
    witness = next(host for host in cluster.hosts if all(fault.host is not host for fault in faults))
    nodes = witness.query_sentinel("nodes")
    in_sync = {row["address"].partition(":")[0] for row in nodes if row["in_sync"]}
    return nodes and in_sync <= affected and not any(row["state"] == "serving" for row in nodes)


def exhaust_log_space():
    """Writes more than a node has preallocated for its log. Another fault may keep the shard from accepting the
    writes."""
    loads.Ballast.remaining.value, deadline = 64, time.monotonic() + 3
    while loads.Ballast.remaining.value > 0 and time.monotonic() < deadline:
        time.sleep(0.02)


def await_health(cluster):
    found = []
    wait_until(lambda: found.append(cluster.primary_if_healthy()) or found[-1] or time.sleep(0.05), cluster.state, TIMEOUT_S)
    return found[-1]


def run_round(cluster, clients, rng, kind, options, report):
    """Runs one round. Returns the category under which its pause is reported."""
    primary = await_health(cluster)
    kinds = [kind] + [rng.choice(options.faults)] * (rng.random() < 0.35)
    faults = [injection.Fault(rng, each, cluster, primary, rng.random() < odds) for each, odds in zip(kinds, (0.75, 0.3))]
    if kinds == ["hang"] and faults[0].target == "sentinel":  # a sentinel syncs only when it votes
        faults.append(injection.Fault(rng, "kill", cluster, primary, True, "node"))
    is_measured = len(faults) == 1 and kind in injection.OF_NETWORKS
    writes_before = clients.meter.count_writes()[0] if is_measured else 0
    awaited = (rng.random() < 0.75 or is_measured) and is_tolerable(faults)
    between_s, duration_s = rng.choice((0, rng.random())), rng.uniform(0, 0.5 if awaited else 2)
    report(" and ".join(map(str, faults)) + (", until all are served" if awaited else f", for {duration_s:.1f} s"))
    loads.Load.disk_full.value = "full" in kinds
    clients.longest_pause()
    for fault in faults:
        fault.inject()
        time.sleep(between_s * (fault is not faults[-1]))
    since = time.monotonic()
    if "full" in kinds:
        exhaust_log_space()
    if is_measured:
        clients.meter.measure(faults[0], writes_before)
    if awaited:
        clients.await_progress(lambda: not is_measured and no_in_sync_member_left(cluster, faults, since))
    time.sleep(duration_s)
    for fault in rng.sample(faults, len(faults)):
        fault.remove()
    loads.Ballast.remaining.value = 0
    await_health(cluster)
    clients.await_progress()
    if "full" in kinds:
        clients.kv("rm", "-rf", "ballast")
    loads.Load.disk_full.value = 0
    clients.check_nodes()
    if not awaited:
        return "removed at a random moment"
    if len(kinds) > 1:
        return "two at once"
    return f"{kind}, " + ("sentinel" if faults[0].target == "sentinel" else faults[0].role)


def run_rounds(cluster, clients, options):
    pauses, kinds = {}, random.Random(options.seed).sample(options.faults, len(options.faults))
    with open(f"{options.logs}/rounds.log", "a", encoding="ascii", buffering=1) as log:
        for number in range(1, options.rounds + 1):
            def report(text):
                now = time.time()
                print(f"{time.strftime('%T', time.gmtime(now))}.{int(now % 1 * 1000):03} round {number}: {text}", file=log)

            name = run_round(cluster, clients, random.Random(f"{options.seed} {number}"), kinds[number % len(kinds)],
                             options, report)
            pause_s, whose = clients.longest_pause()
            pauses.setdefault(name, []).append(pause_s)
            report(f"healthy; the longest pause was {pause_s:.2f} s ({whose})")
    clients.check_nodes(everything=True)
    clients.check()
    print(f"{options.rounds} rounds, {loads.NodeReader.changes.value} failovers, "
          f"{sum(load.done.value for load in clients.all if load.writes)} writes checked, none lost or repeated")
    print(f"{'longest pause of a client':28} rounds  median     most")
    for name, each in sorted(pauses.items()):
        print(f"{name:28} {len(each):6} {sorted(each)[len(each) // 2]:5.2f} s {max(each):6.2f} s")
    clients.meter.report()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workdir", required=True, help="for disks and mounts")
    parser.add_argument("--logs", required=True, help="directory for the logs")
    parser.add_argument("--hosts", nargs=3, required=True, metavar="NAME=PROCESS",
                        help="each with a pid in its network namespace")
    parser.add_argument("--inside", action="store_true", help="the sentinels run in the nodes")
    parser.add_argument("--etcd", action="store_true", help="the register is in etcd, on the host of the clients")
    parser.add_argument("--tls", action="store_true", help="with TLS, a user, a proxy and a capture; see links.py")
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--faults", nargs="+", choices=injection.KINDS, default=injection.KINDS)
    parser.add_argument("--quick", dest="faults", action="store_const", const=injection.QUICK_KINDS,
                        help="without bad disks and partial network faults, whose rounds take longest")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"seed {options.seed}, sentinels {'in' if options.inside else 'beside'} the nodes", flush=True)
    cluster = Cluster(options.workdir, options.logs, dict(host.split("=") for host in options.hosts), options.inside,
                      options.tls, options.etcd)
    clients = None
    try:
        cluster.start()
        clients = Clients(cluster)
        clients.start()
        clients.await_progress()
        run_rounds(cluster, clients, options)
        clients.close()
        cluster.links.check(clients.secrets())
    finally:
        if clients:
            clients.close()
        cluster.close()


main()
