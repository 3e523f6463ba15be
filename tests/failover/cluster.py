"""Three hosts for rounds.py, each with a node and a sentinel.

tests/crash/hosts.bash creates the hosts, and this process runs on `clients`. All processes address each other by name.
"""
import ctypes
import os
import signal
import subprocess

from links import Plaintext, Tls
from harness import BIN, wait_until
from raw_client import RawClient

PASSWORD = "sesame"
NODE_PORT, SENTINEL_PORT, ETCD_PORT = 7400, 27400, 2379
TIMEOUT_S = 60
DISK = "1g"
ETCD = f"http://10.77.0.100:{ETCD_PORT}"  # on `clients`
CLONE_NEWNET = 0x40000000


def choose_links(tls, workdir, logs, names):
    """Selects plaintext or TLS. The choice also applies to `connect`, in this process and in its children."""
    links = (Tls if tls else Plaintext)(workdir, logs, names)
    connect.context = links.context
    return links


def connect(host, port=NODE_PORT, timeout_s=2, **hello):
    """Returns a connection and its hello reply. Raises OSError if there is no reply or the hello is rejected."""
    peer = RawClient(f"kv://{host}:{port}", timeout_s)
    if connect.context:
        peer.socket = connect.context.wrap_socket(peer.socket)
    return peer, call(peer, "hello", {"password": PASSWORD, **hello})


class ErrorReply(OSError):
    """An error reply."""

    def __init__(self, error):
        super().__init__(f"{error[0]}: {error[1]}")
        self.code = error[0]


def result_of(peer):
    reply = peer.receive()
    if reply is None:
        raise ConnectionResetError("the connection has ended")
    if reply[2]:
        raise ErrorReply(reply[2])
    return reply[3]


def call(peer, *request):
    peer.send(peer.request(*request))
    return result_of(peer)


class Daemon:
    """A node or a sentinel. Its group id equals its port, so that nft can tell the two apart."""

    def __init__(self, host, kind, port, command):
        self.host, self.kind, self.port, self.command, self.process = host, kind, port, command, None
        self.disk = f"{host.workdir}/{host.name}.{kind}"
        self.log = f"{host.logs}/{host.name}.{kind}.log"
        self.disk_faults = []
        os.mkdir(self.disk)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK}", "tmpfs", self.disk], check=True)

    def __str__(self):
        return f"the {self.kind} on {self.host.name}"

    def start(self):
        if not self.process:
            with open(self.log, "a", encoding="utf-8") as log:
                self.process = subprocess.Popen(self.host.there + self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                                group=self.port, env=self.environment())

    def environment(self):
        """Preloads tests/lib/slow_disk.c, which rounds.bash has built."""
        return dict(os.environ, LD_PRELOAD=f"{self.host.workdir}/slow_disk.so", SLOW_DISK=f"{self.disk}.disk",
                    SLOW_DISK_REPORT=f"{self.host.workdir}/loop-syncs",
                    ASAN_OPTIONS=os.environ.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0")

    def apply_disk_faults(self):
        """Applies the worst of `disk_faults`, each of which is "hang" or the milliseconds that a sync takes."""
        with open(f"{self.disk}.new", "w", encoding="ascii") as file:
            print("hang" if "hang" in self.disk_faults else max(self.disk_faults, default=0), file=file)
        os.rename(file.name, f"{self.disk}.disk")

    def check(self):
        if self.process and self.process.poll() is not None:
            raise SystemExit(f"{self} has exited unexpectedly with status {self.process.returncode}")

    def send(self, number):
        self.check()
        if self.process:
            self.process.send_signal(number)

    def end(self, number=signal.SIGKILL):
        self.send(number)
        if self.process:
            self.process.send_signal(signal.SIGCONT)
            if self.process.wait(TIMEOUT_S) not in (0, -number):
                self.check()
        self.process = None


class Host:
    def __init__(self, cluster, name, netns_pid):
        self.name, self.workdir, self.logs = name, cluster.workdir, cluster.logs
        self.namespace = f"/proc/{netns_pid}/ns/net"
        self.there = ["nsenter", f"--net={self.namespace}"]
        settings, names = f"{self.workdir}/{name}.conf", ", ".join(cluster.names)
        command = [f"{BIN}/kvcored", "--listen", f"0.0.0.0:{NODE_PORT}", "--announce", f"{name}:{NODE_PORT}",
                   "--dir", f"{self.workdir}/{name}.node/data", "--password-file", f"{self.workdir}/password",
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
            if cluster.uses_etcd:
                file.write(f'etcd = {{"{ETCD}"}}\n')
            if not cluster.inside:  # a hosted sentinel uses the node's TLS settings
                file.writelines(f'{word} = "{value}"\n' for word, value in cluster.links.settings(name).items())

    def run(self, command, given=None):
        subprocess.run(self.there + command.split(), input=given, text=True, check=True)

    def enter(self):
        """Moves the caller into this host's network namespace."""
        with open(self.namespace, "rb") as namespace:
            if ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET):
                raise SystemExit(f"cannot enter the network of {self.name}")

    def query_sentinel(self, what):
        """Returns the rows of the sentinel's reply, or an empty list if there is no reply."""
        try:
            return call(connect(self.name, SENTINEL_PORT)[0], what)
        except OSError:
            return []


class Cluster:
    def __init__(self, workdir, logs, netns_pids, inside, tls, uses_etcd=False):
        """`netns_pids` maps each host name to a process in its network namespace. `inside`: the nodes host the
        sentinels."""
        self.workdir, self.logs, self.inside, self.names = workdir, logs, inside, sorted(netns_pids)
        self.uses_etcd, self.etcd = uses_etcd, None
        self.links = choose_links(tls, workdir, logs, self.names)
        self.watched = f"{self.links.scheme}+sentinel://{','.join(self.names)}/cache"
        self.listed = f"{self.links.scheme}://{','.join(self.names)}"
        self.log = open(f"{logs}/mounts.log", "a", encoding="utf-8")
        os.environ["KV_PASSWORD"] = PASSWORD
        with open(f"{workdir}/password", "w", encoding="ascii") as file:
            file.write(PASSWORD)
        self.hosts = [Host(self, name, netns_pids[name]) for name in self.names]
        self.daemons = [daemon for host in self.hosts for daemon in host.daemons]
        self.mounts = []

    def start(self):
        self.links.start_capture(self.hosts)
        if self.uses_etcd:
            with open(f"{self.logs}/etcd.log", "a", encoding="utf-8") as log:
                self.etcd = subprocess.Popen(["etcd", "--data-dir", f"{self.workdir}/etcd", "--listen-client-urls", ETCD,
                                              "--advertise-client-urls", ETCD], stdout=log, stderr=log,
                                             env={"PATH": os.environ["PATH"]})
        for daemon in self.daemons:
            daemon.start()
        wait_until(self.primary_if_healthy, self.state, TIMEOUT_S)
        self.links.mount(self, self.watched, self.listed)

    def check(self):
        for daemon in self.daemons:
            daemon.check()

    def primary_if_healthy(self):
        """Returns the primary's host if all sentinels are up, agree on the primary and report all members in sync, or
        else None."""
        self.check()
        named = set()
        for host in self.hosts:
            shards = host.query_sentinel("shards")
            if not shards or shards[0]["state"] != "ok" or shards[0]["in_sync"] != len(self.hosts):
                return None
            if any(row["state"] == "silent" or row["note"] for row in host.query_sentinel("sentinels")):
                return None
            named.add(shards[0]["primary"].partition(":")[0])
        return self.hosts[self.names.index(named.pop())] if len(named) == 1 else None

    def state(self):
        return "the sentinels report:" + "".join(f"\n  {host.name}: {row}" for host in self.hosts
                                                 for what in ("shards", "nodes", "sentinels")
                                                 for row in host.query_sentinel(what))

    def close(self):
        self.links.close()
        for process in filter(None, [each.process for each in self.mounts + self.daemons] + [self.etcd]):
            process.kill()
            process.wait()
        for path in [mount.path for mount in self.mounts] + [daemon.disk for daemon in self.daemons]:
            subprocess.run(["umount", "--lazy", "--no-canonicalize", path], check=False)
