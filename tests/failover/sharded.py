"""Checks that a cluster of three shards with a replica each loses nothing, with real processes on six hosts.

    make cluster-faults ROUNDS=100 SEED=1 FAULTS="source target" TLS=yes

sharded.bats makes the hosts and runs this. Clients work all the time and check each answer (loads.py); some rename files
from shard to shard. Each round is one of these:

    host      a host loses its power, each in turn; all clients have to get on without it
    move      the slots that the clients use move to another shard
    source, target, sentinel
              the same, and at a random moment the primary of that side, or a node that runs a sentinel, is killed
    calm      nothing happens, which shows the pauses that the machine itself causes

After each round the cluster has to become healthy, `kv cluster check` has to find nothing, and all that was acknowledged has
to be there.
"""
import argparse
import json
import os
import random
import signal
import subprocess
import sys
import time

sys.path += [os.path.join(os.path.dirname(__file__), "..", folder) for folder in ("coherence", "lib")]

import loads
from cluster import BIN, NODE_PORT, PASSWORD, PATIENCE_S, Daemon, call, choose_links, connect
from rig import await_for

KINDS = ("host", "move", "source", "target", "sentinel", "calm")
BALLAST_KEYS = 5000  # in a slot that moves along, so that a kill may find the copy under way


class Host:
    def __init__(self, cluster, name, keeper):
        self.name, self.folder, self.logs = name, cluster.folder, cluster.logs
        self.there = ["nsenter", f"--net=/proc/{keeper}/ns/net"]
        self.node = Daemon(self, "node", NODE_PORT, [
            f"{BIN}/kvcored", "--listen", f"0.0.0.0:{NODE_PORT}", "--announce", f"{name}:{NODE_PORT}",
            "--dir", f"{self.folder}/{name}.node/data", "--password-file", f"{self.folder}/password",
            *cluster.links.options(name)])

    def cable(self, state):
        subprocess.run(["ip", "link", "set", "dev", self.name, state], check=True)


class Cluster:
    def __init__(self, folder, logs, keepers, tls):
        self.folder, self.logs, self.mounts = folder, logs, []
        self.log = open(f"{logs}/mounts.log", "a", encoding="utf-8")
        os.environ["KV_PASSWORD"] = PASSWORD
        with open(f"{folder}/password", "w", encoding="ascii") as file:
            file.write(PASSWORD)
        self.links = choose_links(tls, folder, logs, sorted(keepers))
        self.hosts = {name: Host(self, name, keepers[name]) for name in sorted(keepers)}
        self.address = f"{self.links.scheme}://{','.join(self.hosts)}"
        # For `kv`, which shakes hands with each node that it is given. Only one host fails at a time.
        self.brief = f"{self.links.scheme}://{','.join(list(self.hosts)[:3:2])}" if tls else self.address

    def start(self):
        names = list(self.hosts)
        self.links.watch(list(self.hosts.values()))
        for host in self.hosts.values():
            host.node.start()
        for name in names:
            await_for(lambda: self.run("-s", f"{self.links.scheme}://{name}", "ls").returncode == 0,
                      f"the node on {name} does not start")
        self.kv("cluster", "create", *(f"{one}:{NODE_PORT},{other}:{NODE_PORT}" for one, other in zip(names[::2], names[1::2])))
        self.await_health()
        self.links.mount(self, self.address, self.address)

    def run(self, *command, given=None):
        return subprocess.run(loads.WITH_US + [f"{BIN}/kv", "-s", self.brief, *command], input=given, capture_output=True,
                              text=True, check=False, timeout=2 * PATIENCE_S)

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
        found, rest_s = [], max(0.05, self.links.kv_rest_s)
        await_for(lambda: found.append(self.status_if_healthy()) or found[-1] or time.sleep(rest_s), self.state, PATIENCE_S)
        return found[-1]

    def host_at(self, address):
        return self.hosts[address.partition(":")[0]]

    def locate(self, names):
        """(slot, shard) of each."""
        return [(line.split()[1], int(line.split()[3])) for line in self.kv("cluster", "locate", *names).splitlines()]

    def close(self):
        self.links.close()
        daemons = [host.node for host in self.hosts.values()]
        for process in [each.process for each in self.mounts + daemons if each.process]:
            process.kill()
            process.wait()
        for path in [mount.path for mount in self.mounts] + [daemon.disk for daemon in daemons]:
            subprocess.run(["umount", "--lazy", "--no-canonicalize", path], check=False)


class Clients(loads.Crowd):
    def __init__(self, cluster):
        first, second = cluster.mounts
        candidates = [f"place{number}" for number in range(40)]
        spread = list({shard: name for name, (_, shard) in zip(candidates, cluster.locate(candidates))}.values())
        self.counters = [loads.Counter("moving", cluster.links.by_proxy(cluster.address))]
        self.counters += [loads.Counter(name, ["-s", cluster.brief]) for name in spread]
        self.lines = loads.MountLines("by-mount", first)
        self.lines.rest_s = 0.002
        for counter in self.counters:
            cluster.kv("set", counter.name, "0")
        cluster.kv("mkdir", self.lines.name)
        cluster.kv("import", "--lines", given="".join(f"ballast/{number} {'x' * 500}\n" for number in range(BALLAST_KEYS)))
        holder, saver = loads.Holder("the holder", first), loads.Saver("config", first)
        tokens = [[f"{{{name}}}{by}" for name in spread + ["moving"]] for by in ("mount", "kv")]
        since = cluster.kv("watch", "--index").strip()
        watch = [f"{BIN}/kv", "-s", cluster.address, "watch", "--since", since]
        followed = f"{first.path}/.kvfs/watch/moving"
        self.followed = os.open(followed, os.O_RDONLY)  # the mount watches from here on
        watchers = [loads.Watcher("the mount's watcher", self.counters[0], ["tail", "-n", "+1", "-s", "0.05", "-f", followed]),
                    loads.WideWatcher("kv watch of everything", self.counters[0], watch),
                    loads.Watcher("kv watch", self.counters[1], watch + [self.counters[1].name])]
        super().__init__(cluster, watchers, self.counters + [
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

    def lose_host(self, say):
        host = list(self.cluster.hosts.values())[self.lost % len(self.cluster.hosts)]
        self.lost += 1
        say(f"{host.name} loses its power")
        host.cable("down")
        host.node.end()
        self.clients.await_progress()
        host.cable("up")
        host.node.start()

    def move(self, kind, status, chance, say):
        places = self.cluster.locate(self.clients.moving)
        source = places[1][1]  # the ballast's
        target = chance.choice([shard["shard"] for shard in status["shards"] if shard["shard"] != source])
        primaries = {shard["shard"]: shard["primary"] for shard in status["shards"]}
        victim = {"source": primaries[source], "target": primaries[target],
                  "sentinel": chance.choice(status["sentinels"])["address"]}.get(kind)
        say(f"slots move to shard {target}" + (f", and {victim} is killed ({kind})" if victim else ""))
        command = [f"{BIN}/kv", "-s", self.cluster.address, "cluster", "move", "--to", str(target)]
        with subprocess.Popen(command + [slot for slot, _ in places], stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              text=True) as mover:
            if victim:
                self.await_moment(self.cluster.host_at(primaries[source]), mover, chance)
                self.kill(self.cluster.host_at(victim).node, chance)
            said = mover.communicate(timeout=2 * PATIENCE_S)[0]
        if mover.returncode:
            raise SystemExit(f"kv cluster move ended with {mover.returncode}: {said}")
        self.cancelled += said.count("cancelled")
        loads.expect("the shards", {shard for _, shard in self.cluster.locate(self.clients.moving)}, {target})

    @staticmethod
    def await_moment(source, mover, chance):
        """Somewhere in the copy, or in the few milliseconds of the freeze and the swap."""
        stage, within_s = chance.choice((("sending", 0.05), ("frozen", 0), ("frozen", 0.02)))
        peer = connect(source.name, timeout_s=PATIENCE_S, replica=True)[0]
        while mover.poll() is None and call(peer, "info", "cluster")["cluster"]["stage"] not in (stage, "frozen"):
            time.sleep(0.001)
        time.sleep(chance.uniform(0, within_s))

    def kill(self, node, chance):
        """It is back at once, or when the others have got on without it."""
        node.end()
        if chance.random() < 0.5:
            self.clients.await_progress()
        node.start()

    def play(self, kind, chance, say):
        """Returns the longest pause of a client, and whose it was."""
        status = self.cluster.await_health()
        self.clients.longest_pause()
        self.clients.lines.longest_s.value = 0
        if kind == "host":
            self.lose_host(say)
        elif kind == "calm":
            time.sleep(0.5)
        else:
            self.move(kind, status, chance, say)
        self.clients.await_progress()
        pauses = self.clients.lines.longest_s.value, *self.clients.longest_pause()
        self.cluster.await_health()
        self.cluster.kv("cluster", "check")
        self.clients.check_store()
        return pauses


def play_all(cluster, clients, options):
    rounds, pauses = Rounds(cluster, clients), {}
    rounds.lost = 2 * options.seed  # the first is one that began as a primary, so a short run has a failover
    with open(f"{options.logs}/rounds.log", "a", encoding="ascii", buffering=1) as log:
        for number in range(options.rounds):
            def say(text):
                now = time.time()
                print(f"{time.strftime('%T', time.gmtime(now))}.{int(now % 1 * 1000):03} round {number + 1}: {text}", file=log)

            kind = options.faults[number % len(options.faults)]
            writer_s, any_s, whose = rounds.play(kind, random.Random(f"{options.seed} {number}"), say)
            pauses.setdefault(kind, []).append((writer_s, any_s))
            say(f"healthy; the longest pause was {any_s:.3f} s ({whose})")
    clients.check()
    print(f"{options.rounds} rounds, {rounds.cancelled} moves cancelled and begun again, "
          f"{sum(load.done.value for load in clients.all if load.writes)} changes checked, none lost or repeated")
    print("longest pause in ms   of a writer in the moving slot   of any client")
    print("           rounds                 median      most   median      most")
    for kind, each in pauses.items():
        writer, anybody = ([round(1000 * pause) for pause in sorted(column)] for column in zip(*each))
        print(f"{kind:10} {len(each):6} {writer[len(each) // 2]:22} {writer[-1]:9} {anybody[len(each) // 2]:8} {anybody[-1]:9}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--folder", required=True, help="for disks and mounts")
    parser.add_argument("--logs", required=True, help="a folder for the logs")
    parser.add_argument("--hosts", nargs=6, required=True, metavar="NAME=PROCESS", help="each with who keeps its network")
    parser.add_argument("--tls", action="store_true", help="with TLS, a user, a proxy and a capture; see links.py")
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--faults", nargs="+", choices=KINDS, default=KINDS, help="the rounds take turns with these")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"seed {options.seed}", flush=True)
    cluster = Cluster(options.folder, options.logs, dict(host.split("=") for host in options.hosts), options.tls)
    clients = None
    try:
        cluster.start()
        clients = Clients(cluster)
        for load in clients.all:
            load.process.start()
        clients.await_progress()
        play_all(cluster, clients, options)
        clients.close()
        cluster.links.check(clients.secrets() + ["ballast", "x" * 16, "rename on a mount"])
    finally:
        if clients:
            clients.close()
        cluster.close()


main()
