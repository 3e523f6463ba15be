"""Three hosts with a node and a sentinel each, for rounds.py. The hosts are those of tests/crash/hosts.bash, and this
process runs on `clients`. Everybody knows the others by name only."""
import ctypes
import os
import signal
import subprocess

from links import Plaintext, Tls
from rig import BIN, await_for
from raw_client import RawClient

PASSWORD = "sesame"
NODE_PORT, SENTINEL_PORT = 7400, 27400
PATIENCE_S = 60
DISK = "1g"
CLONE_NEWNET = 0x40000000


def choose_links(tls, folder, logs, names):
    """Also for `connect`, in this process and those that it starts."""
    links = (Tls if tls else Plaintext)(folder, logs, names)
    connect.context = links.context
    return links


def connect(host, port=NODE_PORT, timeout_s=2, **hello):
    """A connection and the answer to its hello. OSError: there is none, or it was refused."""
    peer = RawClient(f"kv://{host}:{port}", timeout_s)
    if connect.context:
        peer.socket = connect.context.wrap_socket(peer.socket)
    return peer, call(peer, "hello", {"password": PASSWORD, **hello})


class Refused(OSError):
    """An answer that is an error."""

    def __init__(self, error):
        super().__init__(f"{error[0]}: {error[1]}")
        self.code = error[0]


def result_of(peer):
    answer = peer.receive()
    if answer is None:
        raise ConnectionResetError("the connection has ended")
    if answer[2]:
        raise Refused(answer[2])
    return answer[3]


def call(peer, *request):
    peer.send(peer.request(*request))
    return result_of(peer)


class Daemon:
    """A node or a sentinel. Its group id is its port, by which nft tells its packets from those of the other."""

    def __init__(self, host, kind, port, command):
        self.host, self.kind, self.port, self.command, self.process = host, kind, port, command, None
        self.disk = f"{host.folder}/{host.name}.{kind}"
        self.log = f"{host.logs}/{host.name}.{kind}.log"
        os.mkdir(self.disk)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK}", "tmpfs", self.disk], check=True)

    def __str__(self):
        return f"the {self.kind} on {self.host.name}"

    def start(self):
        if not self.process:
            with open(self.log, "a", encoding="utf-8") as log:
                self.process = subprocess.Popen(self.host.there + self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                                group=self.port)

    def check(self):
        if self.process and self.process.poll() is not None:
            raise SystemExit(f"{self} has ended by itself, with status {self.process.returncode}")

    def send(self, number):
        self.check()
        if self.process:
            self.process.send_signal(number)

    def end(self, number=signal.SIGKILL):
        self.send(number)
        if self.process:
            self.process.send_signal(signal.SIGCONT)
            if self.process.wait(PATIENCE_S) not in (0, -number):
                self.check()
        self.process = None


class Host:
    def __init__(self, cluster, name, keeper):
        self.name, self.folder, self.logs = name, cluster.folder, cluster.logs
        self.namespace = f"/proc/{keeper}/ns/net"
        self.there = ["nsenter", f"--net={self.namespace}"]
        settings, names = f"{self.folder}/{name}.conf", ", ".join(cluster.names)
        command = [f"{BIN}/kvcored", "--listen", f"0.0.0.0:{NODE_PORT}", "--announce", f"{name}:{NODE_PORT}",
                   "--dir", f"{self.folder}/{name}.node/data", "--password-file", f"{self.folder}/password",
                   *cluster.links.options(name)]
        command += ["--replica-of", cluster.names[0]] * (name != cluster.names[0]) + ["--sentinel", settings] * cluster.inside
        self.node = self.sentinel = Daemon(self, "node", NODE_PORT, command)
        self.daemons = [self.node]
        if not cluster.inside:
            self.sentinel = Daemon(self, "sentinel", SENTINEL_PORT, [f"{BIN}/kvsentinel", "-c", settings])
            self.daemons.append(self.sentinel)
        with open(settings, "w", encoding="ascii") as file:
            file.write(f'listen = {{"0.0.0.0:{SENTINEL_PORT}"}}\ndir = "{self.sentinel.disk}/sentinel"\npassword = {PASSWORD}\n'
                       f"sentinels = {{{names}}}\nmonitor cache {{\nnodes = {{{names}}}\n}}\n")
            if not cluster.inside:  # else it has the node's
                file.writelines(f'{word} = "{value}"\n' for word, value in cluster.links.settings(name).items())

    def run(self, command, given=None):
        subprocess.run(self.there + command.split(), input=given, text=True, check=True)

    def enter(self):
        """The caller's connections begin on this host from now on."""
        with open(self.namespace, "rb") as namespace:
            if ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET):
                raise SystemExit(f"cannot enter the network of {self.name}")

    def ask_sentinel(self, what):
        """Its rows; none where it does not answer."""
        try:
            return call(connect(self.name, SENTINEL_PORT)[0], what)
        except OSError:
            return []


class Cluster:
    def __init__(self, folder, logs, keepers, inside, tls):
        """keepers: by each host's name the process that keeps its network. inside: the sentinels run in the nodes."""
        self.folder, self.logs, self.inside, self.names = folder, logs, inside, sorted(keepers)
        self.links = choose_links(tls, folder, logs, self.names)
        self.watched = f"{self.links.scheme}+sentinel://{','.join(self.names)}/cache"
        self.listed = f"{self.links.scheme}://{','.join(self.names)}"
        self.log = open(f"{logs}/mounts.log", "a", encoding="utf-8")
        os.environ["KV_PASSWORD"] = PASSWORD
        with open(f"{folder}/password", "w", encoding="ascii") as file:
            file.write(PASSWORD)
        self.hosts = [Host(self, name, keepers[name]) for name in self.names]
        self.daemons = [daemon for host in self.hosts for daemon in host.daemons]
        self.mounts = []

    def start(self):
        self.links.watch(self.hosts)
        for daemon in self.daemons:
            daemon.start()
        await_for(self.primary_if_healthy, self.state, PATIENCE_S)
        self.links.mount(self, self.watched, self.listed)

    def check(self):
        for daemon in self.daemons:
            daemon.check()

    def primary_if_healthy(self):
        """Its host, if all sentinels are at work and say the same: it serves, and all are in sync."""
        self.check()
        named = set()
        for host in self.hosts:
            shards = host.ask_sentinel("shards")
            if not shards or shards[0]["state"] != "ok" or shards[0]["in_sync"] != len(self.hosts):
                return None
            if any(row["state"] == "silent" or row["note"] for row in host.ask_sentinel("sentinels")):
                return None
            named.add(shards[0]["primary"].partition(":")[0])
        return self.hosts[self.names.index(named.pop())] if len(named) == 1 else None

    def state(self):
        return "the sentinels say:" + "".join(f"\n  {host.name}: {row}" for host in self.hosts
                                              for what in ("shards", "nodes", "sentinels") for row in host.ask_sentinel(what))

    def close(self):
        self.links.close()
        for process in [each.process for each in self.mounts + self.daemons if each.process]:
            process.kill()
            process.wait()
        for path in [mount.path for mount in self.mounts] + [daemon.disk for daemon in self.daemons]:
            subprocess.run(["umount", "--lazy", "--no-canonicalize", path], check=False)
