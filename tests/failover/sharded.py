"""Checks that a cluster of three shards with one replica each loses nothing, with real processes on six hosts.

    make cluster-faults ROUNDS=100 SEED=1 FAULTS="source target" TLS=yes

sharded.bats creates the hosts and runs this script. Clients run continuously and verify each reply (loads.py). Some of
them rename files across shards. Each round is one of these:

    host      a host loses power, each in turn; all clients must make progress without it
    move      the slots that the clients use migrate to another shard
    source, target, sentinel
              a migration during which the source's or target's primary, or a node that hosts a sentinel, is killed
    inbound, outbound, large, lossy, mild
              the network of a primary's or a replica's host fails in part (injection.py)
    calm      no fault, which measures the pauses caused by the machine itself

After each round, the cluster must become healthy, `kv cluster check` must pass, and every acknowledged write must
exist.
"""
import argparse
import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import time
import types

sys.path += [os.path.join(os.path.dirname(__file__), "..", name) for name in ("coherence", "lib")]

import injection
import loads
from cluster import BIN, NODE_PORT, PASSWORD, TIMEOUT_S, Daemon, call, choose_links, connect
from harness import wait_until
from recovery import RecoveryMeter

KINDS = ("host", "move", "source", "target", "sentinel", "calm") + injection.OF_NETWORKS
BALLAST_KEYS = 5000  # in a migrating slot, so that a kill can hit the copy phase


class Host:
    def __init__(self, cluster, name, netns_pid):
        self.name, self.workdir, self.logs = name, cluster.workdir, cluster.logs
        self.there = ["nsenter", f"--net=/proc/{netns_pid}/ns/net"]
        self.node = Daemon(self, "node", NODE_PORT, [
            f"{BIN}/kvcored", "--listen", f"0.0.0.0:{NODE_PORT}", "--announce", f"{name}:{NODE_PORT}",
            "--dir", f"{self.workdir}/{name}.node/data", "--password-file", f"{self.workdir}/password",
            *cluster.links.options(name)])

    def run(self, command, given=None):
        subprocess.run(self.there + command.split(), input=given, text=True, check=True)

    def cable(self, state):
        subprocess.run(["ip", "link", "set", "dev", self.name, state], check=True)


class Cluster:
    def __init__(self, workdir, logs, netns_pids, tls):
        self.workdir, self.logs, self.mounts = workdir, logs, []
        self.log = open(f"{logs}/mounts.log", "a", encoding="utf-8")
        os.environ["KV_PASSWORD"] = PASSWORD
        with open(f"{workdir}/password", "w", encoding="ascii") as file:
            file.write(PASSWORD)
        self.links = choose_links(tls, workdir, logs, sorted(netns_pids))
        self.hosts = {name: Host(self, name, netns_pids[name]) for name in sorted(netns_pids)}
        self.address = f"{self.links.scheme}://{','.join(self.hosts)}"
        # A shorter address for `kv`, which handshakes with every listed node. Only one host fails at a time.
        self.brief = f"{self.links.scheme}://{','.join(list(self.hosts)[:3:2])}" if tls else self.address

    def start(self):
        names = list(self.hosts)
        self.links.start_capture(list(self.hosts.values()))
        for host in self.hosts.values():
            host.node.start()
        for name in names:
            wait_until(lambda: self.run("-s", f"{self.links.scheme}://{name}", "ls").returncode == 0,
                       f"the node on {name} does not start")
        self.kv("cluster", "create", *(f"{one}:{NODE_PORT},{other}:{NODE_PORT}" for one, other in zip(names[::2], names[1::2])))
        self.await_health()
        self.links.mount(self, self.address, self.address)

    def run(self, *command, given=None):
        return subprocess.run(loads.die_with_parent() + [f"{BIN}/kv", "-s", self.brief, *command], input=given,
                              capture_output=True, text=True, check=False, timeout=2 * TIMEOUT_S)

    def kv(self, *command, given=None):
        ran = self.run(*command, given=given)
        if ran.returncode:
            raise SystemExit(f"kv {' '.join(command)} ended with {ran.returncode}: {ran.stdout}{ran.stderr}")
        return ran.stdout

    def check(self):
        for host in self.hosts.values():
            host.node.check()

    def state(self):
        ran = self.run("cluster", "status")
        return ran.stdout + ran.stderr

    def status_if_healthy(self):
        self.check()
        ran = self.run("--json", "cluster", "status")
        status = json.loads(ran.stdout) if ran.returncode == 0 else None
        if status and all(each["state"] == "up" and not each["note"] for each in status["sentinels"]) and all(
                shard["state"] == "ok" and len(shard["members"]) == 2 for shard in status["shards"]):
            return status
        return None

    def await_health(self):
        found, sleep_s = [], max(0.05, self.links.kv_sleep_s)
        wait_until(lambda: found.append(self.status_if_healthy()) or found[-1] or time.sleep(sleep_s), self.state, TIMEOUT_S)
        return found[-1]

    def host_at(self, address):
        return self.hosts[address.partition(":")[0]]

    def locate(self, names):
        """Returns (slot, shard) for each name."""
        return [(line.split()[1], int(line.split()[3])) for line in self.kv("cluster", "locate", *names).splitlines()]

    def close(self):
        self.links.close()
        daemons = [host.node for host in self.hosts.values()]
        for process in [each.process for each in self.mounts + daemons if each.process]:
            process.kill()
            process.wait()
        for path in [mount.path for mount in self.mounts] + [daemon.disk for daemon in daemons]:
            subprocess.run(["umount", "--lazy", "--no-canonicalize", path], check=False)


class Clients(loads.ClientGroup):
    def __init__(self, cluster, measures_recovery):
        first, second = cluster.mounts
        candidates = [f"place{number}" for number in range(40)]
        spread = list({shard: name for name, (_, shard) in zip(candidates, cluster.locate(candidates))}.values())
        self.counters = [loads.Counter("moving", cluster.links.by_proxy(cluster.address))]
        self.counters += [loads.Counter(name, ["-s", cluster.brief]) for name in spread]
        self.lines = loads.MountLines("by-mount", first)
        self.lines.sleep_s = 0.002
        for counter in self.counters:
            cluster.kv("set", counter.name, "0")
        cluster.kv("mkdir", self.lines.name)
        cluster.kv("import", "--lines", given="".join(f"ballast/{number} {'x' * 500}\n" for number in range(BALLAST_KEYS)))
        holder, saver = loads.Holder("the holder", first), loads.Saver("config", first)
        tokens = [[f"{{{name}}}{by}" for name in spread + ["moving"]] for by in ("mount", "kv")]
        since = cluster.kv("watch", "--index").strip()
        watch = [f"{BIN}/kv", "-s", cluster.address, "watch", "--since", since]
        followed = f"{first.path}/.kvfs/watch/moving"
        self.followed = os.open(followed, os.O_RDONLY)  # the mount's watch starts here
        watchers = [loads.Watcher("the mount's watcher", self.counters[0], ["tail", "-n", "+1", "-s", "0.05", "-f", followed]),
                    loads.WideWatcher("kv watch of everything", self.counters[0], watch),
                    loads.Watcher("kv watch", self.counters[1], watch + [self.counters[1].name])]
        self.meter = RecoveryMeter(loads.PageWriter("pages", first))
        super().__init__(cluster, watchers, self.counters + [self.meter.writer] * measures_recovery + [
            self.lines, loads.MountReader("the mount's reader", self.lines, second), holder,
            loads.Rival("the rival", second, holder), saver, loads.SavedReader("the reader of config", saver, second),
            loads.Renamer("rename on a mount", tokens[0], second,
                          lambda old, new: os.rename(f"{first.path}/{old}", f"{first.path}/{new}")),
            loads.Renamer("kv mv", tokens[1], second, lambda old, new: cluster.kv("--timeout", "2m", "mv", old, new),
                          runs_kv=True)])
        self.moving = ["moving", "ballast", self.lines.name, "lock", "nameless", saver.name]

    def check_store(self):
        count = self.lines.done.value
        if wrong := self.lines.check(lambda key: self.cluster.kv("get", key).encode(), 0, count):
            raise SystemExit(wrong)
        loads.expect("the number of keys in the ballast", len(self.cluster.kv("ls", "ballast").split()), BALLAST_KEYS)


class Rounds:
    def __init__(self, cluster, clients):
        self.cluster, self.clients, self.lost, self.cancelled = cluster, clients, 0, 0
        self.last_roles = {}

    def lose_host(self, report):
        host = list(self.cluster.hosts.values())[self.lost % len(self.cluster.hosts)]
        self.lost += 1
        report(f"{host.name} loses its power")
        host.cable("down")
        host.node.end()
        self.clients.await_progress()
        host.cable("up")
        host.node.start()

    def fail_network(self, kind, status, report):
        """The rounds of each kind alternate between the primary and the replica of the measured writer's shard."""
        meter = self.clients.meter
        number = self.cluster.locate([meter.writer.name])[0][1]
        shard = next(shard for shard in status["shards"] if shard["shard"] == number)
        role = self.last_roles[kind] = "replica" if self.last_roles.get(kind) == "primary" else "primary"
        replica = next(member["address"] for member in shard["members"] if member["address"] != shard["primary"])
        host = self.cluster.host_at(shard["primary"] if role == "primary" else replica)
        fault = types.SimpleNamespace(kind=kind, role=role, host=host)
        writes_before = meter.count_writes()[0]
        report(f"{kind} host {host.name} ({role})")
        with contextlib.contextmanager(getattr(injection, kind))(fault):
            meter.measure(fault, writes_before)
            self.clients.await_progress()

    def move(self, kind, status, rng, report):
        locations = self.cluster.locate(self.clients.moving)
        source = locations[1][1]  # the shard that owns the ballast
        target = rng.choice([shard["shard"] for shard in status["shards"] if shard["shard"] != source])
        primaries = {shard["shard"]: shard["primary"] for shard in status["shards"]}
        victim = {"source": primaries[source], "target": primaries[target],
                  "sentinel": rng.choice(status["sentinels"])["address"]}.get(kind)
        report(f"slots move to shard {target}" + (f", and {victim} is killed ({kind})" if victim else ""))
        command = [f"{BIN}/kv", "-s", self.cluster.address, "cluster", "move", "--to", str(target)]
        with subprocess.Popen(command + [slot for slot, _ in locations], stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              text=True) as migration:
            if victim:
                self.await_moment(self.cluster.host_at(primaries[source]), migration, rng)
                self.kill(self.cluster.host_at(victim).node, rng)
            output = migration.communicate(timeout=2 * TIMEOUT_S)[0]
        if migration.returncode:
            raise SystemExit(f"kv cluster move ended with {migration.returncode}: {output}")
        self.cancelled += output.count("cancelled")
        loads.expect("the shards", {shard for _, shard in self.cluster.locate(self.clients.moving)}, {target})

    @staticmethod
    def await_moment(source, migration, rng):
        """Waits until the migration is in its copy phase, or in the few milliseconds of the freeze and the slot map
        update."""
        stage, within_s = rng.choice((("sending", 0.05), ("frozen", 0), ("frozen", 0.02)))
        peer = connect(source.name, timeout_s=TIMEOUT_S, replica=True)[0]
        # On a busy machine the sentinels may start an epoch, which closes the connection. That is as good a moment.
        with contextlib.suppress(ConnectionError):
            while migration.poll() is None and call(peer, "info", "cluster")["cluster"]["stage"] not in (stage, "frozen"):
                time.sleep(0.001)
        time.sleep(rng.uniform(0, within_s))

    def kill(self, node, rng):
        """Kills the node, and restarts it either immediately or after the clients have made progress without it."""
        node.end()
        if rng.random() < 0.5:
            self.clients.await_progress()
        node.start()

    def run_round(self, kind, rng, report):
        """Runs one round. Returns the longest pause of the migrating slot's writer, that of any client, and that
        client's name."""
        status = self.cluster.await_health()
        self.clients.longest_pause()
        self.clients.lines.longest_s.value = 0
        if kind == "host":
            self.lose_host(report)
        elif kind in injection.OF_NETWORKS:
            self.fail_network(kind, status, report)
        elif kind == "calm":
            time.sleep(0.5)
        else:
            self.move(kind, status, rng, report)
        self.clients.await_progress()
        pauses = self.clients.lines.longest_s.value, *self.clients.longest_pause()
        self.cluster.await_health()
        self.cluster.kv("cluster", "check")
        self.clients.check_store()
        return pauses


def run_rounds(cluster, clients, options):
    rounds, pauses = Rounds(cluster, clients), {}
    rounds.lost = 2 * options.seed  # start with a host that was initially a primary, so that a short run has a failover
    with open(f"{options.logs}/rounds.log", "a", encoding="ascii", buffering=1) as log:
        for number in range(options.rounds):
            def report(text):
                now = time.time()
                print(f"{time.strftime('%T', time.gmtime(now))}.{int(now % 1 * 1000):03} round {number + 1}: {text}", file=log)

            kind = options.faults[number % len(options.faults)]
            writer_s, any_s, whose = rounds.run_round(kind, random.Random(f"{options.seed} {number}"), report)
            pauses.setdefault(kind, []).append((writer_s, any_s))
            report(f"healthy; the longest pause was {any_s:.3f} s ({whose})")
    clients.check()
    print(f"{options.rounds} rounds, {rounds.cancelled} migrations cancelled and restarted, "
          f"{sum(load.done.value for load in clients.all if load.writes)} writes checked, none lost or repeated")
    print("longest pause in ms   of a writer in the moving slot   of any client")
    print("           rounds                 median      most   median      most")
    for kind, each in pauses.items():
        writer, anybody = ([round(1000 * pause) for pause in sorted(column)] for column in zip(*each))
        print(f"{kind:10} {len(each):6} {writer[len(each) // 2]:22} {writer[-1]:9} {anybody[len(each) // 2]:8} {anybody[-1]:9}")
    clients.meter.report()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workdir", required=True, help="for disks and mounts")
    parser.add_argument("--logs", required=True, help="directory for the logs")
    parser.add_argument("--hosts", nargs=6, required=True, metavar="NAME=PROCESS",
                        help="each with a pid in its network namespace")
    parser.add_argument("--tls", action="store_true", help="with TLS, a user, a proxy and a capture; see links.py")
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--faults", nargs="+", choices=KINDS, default=KINDS, help="the rounds cycle through these")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"seed {options.seed}", flush=True)
    cluster = Cluster(options.workdir, options.logs, dict(host.split("=") for host in options.hosts), options.tls)
    clients = None
    try:
        cluster.start()
        clients = Clients(cluster, any(kind in injection.OF_NETWORKS for kind in options.faults))
        for load in clients.all:
            load.process.start()
        clients.await_progress()
        run_rounds(cluster, clients, options)
        clients.close()
        cluster.links.check(clients.secrets() + ["ballast", "x" * 16, "rename on a mount"])
    finally:
        if clients:
            clients.close()
        cluster.close()


main()
