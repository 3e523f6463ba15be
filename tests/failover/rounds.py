"""Checks that a shard with sentinels heals by itself and loses nothing, with real processes on three hosts.

    make failover ROUNDS=300 SEED=1 FAULTS="kill pause" TLS=yes

failover.bats makes the hosts and runs this. Clients work all the time and check each answer (loads.py). Each round has one
fault or two at once (injection.py). Where the shard should bear them, most rounds wait for every client to get on while they
last; the others mend them at a random moment, perhaps in the middle of a failover. Then the shard must become healthy, and each
node must have all that was acknowledged. A seed gives the same faults again, though not their moments.
"""
import argparse
import os
import random
import signal
import subprocess
import sys
import time

sys.path += [os.path.join(os.path.dirname(__file__), "..", folder) for folder in ("coherence", "lib")]

import loads
import strikes
from cluster import BIN, PATIENCE_S, Cluster, call, connect
from rig import await_for


class Clients(loads.Crowd):
    def __init__(self, cluster):
        self.cluster = cluster
        proxy = cluster.links.start_proxy(cluster.listed)
        cluster.links.add_mount(cluster, "C", proxy)
        first, second, proxied = cluster.mounts
        self.counters = [loads.Counter("by-sentinels", ["-s", cluster.watched]),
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
        served = self.counters + self.lines + [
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
        await_for(lambda: "waiting:3" in self.kv("info", "watch").split(), "the watchers do not ask", PATIENCE_S)
        for load in self.served + self.others:
            load.process.start()

    def check_nodes(self, everything=False):
        """Each node has what was acknowledged up to now. A replica may take a moment."""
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
            await_for(lambda: not lack(name), lambda: f"{name} lacks something: {lack(name)}", PATIENCE_S)
        self.checked = counts


def is_bearable(faults):
    """Must the shard serve while these last? Not without two sentinels, nor where cuts of links add up. A primary with a
    full disk refuses changes, and hands over only once a minute."""
    if any(fault.kind == "full" and fault.part != "sentinel" and (fault.role == "primary" or faults[1:]) for fault in faults):
        return False
    if len(faults) > 1 and any(fault.kind == "link" for fault in faults):
        return False
    return len({fault.host for fault in faults if fault.part != "node"}) <= 1


def none_in_sync_is_left(cluster, faults, since):
    """A false alarm on a busy machine may have taken the others out just before. Then to wait is right."""
    if time.monotonic() < since + 3:
        return False
    struck = {fault.host.name for fault in faults if fault.part != "sentinel"}
    witness = next(host for host in cluster.hosts if all(fault.host is not host for fault in faults))
    nodes = witness.ask_sentinel("nodes")
    in_sync = {row["address"].partition(":")[0] for row in nodes if row["in_sync"]}
    return nodes and in_sync <= struck and not any(row["state"] == "serving" for row in nodes)


def use_up_room():
    """Sends more than a node has set aside for its log. Another fault may keep the shard from taking it."""
    loads.Ballast.owed.value, give_up = 64, time.monotonic() + 3
    while loads.Ballast.owed.value > 0 and time.monotonic() < give_up:
        time.sleep(0.02)


def await_health(cluster):
    found = []
    await_for(lambda: found.append(cluster.primary_if_healthy()) or found[-1] or time.sleep(0.05), cluster.state, PATIENCE_S)
    return found[-1]


def play(cluster, clients, chance, kind, options, say):
    """One round. Returns a name for its faults if the shard has served while they lasted."""
    primary = await_health(cluster)
    kinds = [kind] + [chance.choice(options.faults)] * (chance.random() < 0.35)
    faults = [strikes.Fault(chance, each, cluster, primary, chance.random() < odds) for each, odds in zip(kinds, (0.75, 0.3))]
    awaited = chance.random() < 0.75 and is_bearable(faults)
    between_s, lasting_s = chance.choice((0, chance.random())), chance.uniform(0, 0.5 if awaited else 2)
    say(" and ".join(map(str, faults)) + (", until all are served" if awaited else f", for {lasting_s:.1f} s"))
    loads.Load.no_room.value = "full" in kinds
    clients.longest_pause()
    for fault in faults:
        fault.strike()
        time.sleep(between_s * (fault is not faults[-1]))
    since = time.monotonic()
    if "full" in kinds:
        use_up_room()
    if awaited:
        clients.await_progress(lambda: none_in_sync_is_left(cluster, faults, since))
    time.sleep(lasting_s)
    for fault in chance.sample(faults, len(faults)):
        fault.mend()
    loads.Ballast.owed.value = 0
    await_health(cluster)
    clients.await_progress()
    if "full" in kinds:
        clients.kv("rm", "-rf", "ballast")
    loads.Load.no_room.value = 0
    clients.check_nodes()
    if not awaited:
        return "mended at a random moment"
    return "two at once" if len(faults) > 1 else f"{kind}, " + ("sentinel" if faults[0].part == "sentinel" else faults[0].role)


def play_all(cluster, clients, options):
    pauses, kinds = {}, random.Random(options.seed).sample(options.faults, len(options.faults))
    with open(f"{options.logs}/rounds.log", "a", encoding="ascii", buffering=1) as log:
        for number in range(1, options.rounds + 1):
            def say(text):
                now = time.time()
                print(f"{time.strftime('%T', time.gmtime(now))}.{int(now % 1 * 1000):03} round {number}: {text}", file=log)

            name = play(cluster, clients, random.Random(f"{options.seed} {number}"), kinds[number % len(kinds)], options, say)
            pause_s, whose = clients.longest_pause()
            pauses.setdefault(name, []).append(pause_s)
            say(f"healthy; the longest pause was {pause_s:.2f} s ({whose})")
    clients.check_nodes(everything=True)
    clients.check()
    print(f"{options.rounds} rounds, {loads.NodeReader.changes.value} failovers, "
          f"{sum(load.done.value for load in clients.all if load.writes)} changes checked, none lost or repeated")
    print(f"{'longest pause of a client':28} rounds  median     most")
    for name, each in sorted(pauses.items()):
        print(f"{name:28} {len(each):6} {sorted(each)[len(each) // 2]:5.2f} s {max(each):6.2f} s")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--folder", required=True, help="for disks and mounts")
    parser.add_argument("--logs", required=True, help="a folder for the logs")
    parser.add_argument("--hosts", nargs=3, required=True, metavar="NAME=PROCESS", help="each with who keeps its network")
    parser.add_argument("--inside", action="store_true", help="the sentinels run in the nodes")
    parser.add_argument("--tls", action="store_true", help="with TLS, a user, a proxy and a capture; see links.py")
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--faults", nargs="+", choices=strikes.KINDS, default=strikes.KINDS)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"seed {options.seed}, sentinels {'in' if options.inside else 'beside'} the nodes", flush=True)
    cluster = Cluster(options.folder, options.logs, dict(host.split("=") for host in options.hosts), options.inside,
                      options.tls)
    clients = None
    try:
        cluster.start()
        clients = Clients(cluster)
        clients.start()
        clients.await_progress()
        play_all(cluster, clients, options)
        clients.close()
        cluster.links.check(clients.secrets())
    finally:
        if clients:
            clients.close()
        cluster.close()


main()
