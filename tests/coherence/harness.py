"""The nodes of a store and its mounts for run.py: started here, ended here."""
import contextlib
import json
import multiprocessing
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time

import users
from model import HELD, is_in_root, key_in

TOP = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
BIN = os.environ.get("KV_BIN", os.path.join(TOP, "build/bin"))
START_S = 30
PASSWORD = "coherence"  # the server listens on more than loopback where there is a link to take down


def await_for(condition, what, patience_s=START_S):
    """`what` failed: a text, or a function that finds out."""
    give_up = time.monotonic() + patience_s
    while not condition():
        if time.monotonic() > give_up:
            raise SystemExit(f"waited {patience_s} s in vain: {what() if callable(what) else what}")
        time.sleep(0.005)


class Mount:
    def __init__(self, rig, name, namespace=None):
        self.rig, self.name, self.path, self.namespace = rig, name, f"{rig.folder}/{name}", namespace
        # 1: the processes on it are to make no calls; -1: they may again, and it has been killed before
        self.resting = multiprocessing.Value("b", 0, lock=False)
        self.was_killed = False
        self.user = users.user_of(len(rig.mounts)) if rig.has_users else ""
        self.busy = []  # of each of them: it makes one
        os.mkdir(self.path)
        self.start()

    def start(self):
        device = os.stat(self.rig.folder).st_dev
        command = [f"{BIN}/kvfs", "-f", self.rig.address_as(self.user, self.namespace), self.path]
        if self.namespace:  # not `ip netns exec`, which has mounts of its own
            command = ["nsenter", f"--net=/run/netns/{self.namespace.name}"] + command
        self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=self.rig.log)
        await_for(lambda: os.stat(self.path).st_dev != device, f"nothing is mounted at {self.path}")

    def kill(self):
        self.was_killed = True
        self.process.kill()
        self.process.wait()
        subprocess.run(["fusermount3", "-u", "-z", self.path], check=True)

    @contextlib.contextmanager
    def at_rest(self):
        self.resting.value = 1
        await_for(lambda: not any(busy.value for busy in self.busy), f"a call on {self.name} does not end")
        yield
        self.resting.value = -1 if self.was_killed else 0

    def has_woken(self):
        """Timers come first in its loop: once it answers, it knows whether its lease is over."""
        with open(f"{self.path}/.kvfs/stats", encoding="ascii") as stats:
            stats.read()

    def cut(self):
        shown = subprocess.run(["ss", "-Htnp", "state", "established"], check=True, text=True, stdout=subprocess.PIPE).stdout
        ours = next((line for line in shown.splitlines() if f"pid={self.process.pid}," in line), None)
        if ours:
            port = ours.split()[2].rpartition(":")[2]
            subprocess.run(["ss", "-K", "sport", "=", port], check=True, stdout=subprocess.DEVNULL,
                           stderr=subprocess.DEVNULL)  # it complains of the protocols that have no connection of ours

    def link(self, state):
        subprocess.run(["ip", "link", "set", self.namespace.ours, state], check=True)


class Namespace:
    """A network namespace with one link to here."""

    def __init__(self, number=os.getpid() % 10_000):
        self.name, self.ours, theirs = f"kvcoh{number}", f"kvcoh{number}a", f"kvcoh{number}b"
        self.here, there = (f"10.213.{number % 250}.{host}" for host in (1, 2))
        for command in (f"ip netns add {self.name}", f"ip link add {self.ours} type veth peer name {theirs} netns {self.name}",
                        f"ip addr add {self.here}/24 dev {self.ours}", f"ip link set {self.ours} up",
                        f"ip -n {self.name} addr add {there}/24 dev {theirs}", f"ip -n {self.name} link set {theirs} up"):
            subprocess.run(command.split(), check=True)

    def close(self):
        subprocess.run(["ip", "netns", "del", self.name], check=False)


class Node:
    """A kvcored with a directory of its own. It listens at the same ports each time."""

    def __init__(self, rig, number, follows):
        self.rig, self.number, self.follows, self.ports, self.process = rig, number, follows, [0, 0], None

    @property
    def address(self):
        return f"127.0.0.1:{self.ports[0]}"

    def start(self):
        rig = self.rig
        command = [f"{BIN}/kvcored", "--listen", self.address, "--lease", f"{rig.lease_s * 1000:.0f}ms",
                   "--dir", f"{rig.folder}/data{self.number}", "--password-file", f"{rig.folder}/password"]
        command += rig.users_option()
        if rig.namespace:
            command += ["--listen", f"{rig.namespace.here}:{self.ports[1]}"]
        if rig.replicas and not rig.watched:  # an acknowledged change is with two of them
            command += ["--min-in-sync", "2"]
        if self.follows:
            command += ["--replica-of", rig.nodes[0].address]
        self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=rig.log, text=True)
        ready = self.process.stdout.readline()
        if " ready: " not in ready:
            raise SystemExit("kvcored did not start")
        self.ports = [int(port) for port in re.findall(r":(\d+)\b", ready)]

    def kill(self):
        self.process.kill()
        self.process.wait()

    def ask(self, *command):
        """What `kv` prints, and whether it succeeded."""
        base = [f"{BIN}/kv", "-s", f"kv://{self.address}", "--password-file", f"{self.rig.folder}/password", "--timeout", "10s"]
        done = subprocess.run(base + list(command), check=False, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        return done.stdout + done.stderr, done.returncode == 0

    def members(self):
        """As this node knows them."""
        text, succeeded = self.ask("--json", "replicas")
        return json.loads(text) if succeeded and text.strip() else []


class Rig:
    shards = ()  # see shards.py
    has_users = False  # see users.py

    def __init__(self, mounts, lease_s, link=False, replicas=0, watched=False):
        self.folder = tempfile.mkdtemp(prefix="kvfs-coherence.")
        self.log = open(f"{self.folder}/log", "w+", encoding="utf-8")
        self.wanted, self.lease_s = mounts, lease_s
        self.mounts, self.nodes, self.namespace, self.wants_link, self.replicas = [], [], None, link, replicas
        self.watched, self.sentinels = watched, {}  # each process by its address

    def __enter__(self):
        try:
            self.namespace = Namespace() if self.wants_link else None
            self.start_nodes()
            if self.watched:
                self.start_sentinels()
            for name in "ABCDEFGH"[: self.wanted]:
                self.mounts.append(Mount(self, name, self.namespace if name == "A" else None))
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def write_password(self):
        with open(f"{self.folder}/password", "w", encoding="ascii") as file:
            file.write(PASSWORD)
        if self.has_users:
            users.write_file(f"{BIN}/kv", f"{self.folder}/users", PASSWORD)

    def users_option(self):
        return ["--users-file", f"{self.folder}/users"] * self.has_users

    def start_nodes(self):
        self.write_password()
        for number in range(1 + self.replicas):
            node = Node(self, number, follows=number > 0)
            node.start()
            self.nodes.append(node)
        self.await_all_in_sync()

    def start_sentinels(self):
        """They must know each other's ports before they start. On an address of our own nobody takes those meanwhile."""
        host = "127." + ".".join(str(byte % 254 + 1) for byte in os.urandom(3))
        addresses = [f"{host}:{each.getsockname()[1]}" for each in [socket.create_server((host, 0)) for _ in range(3)]]
        for number, address in enumerate(addresses):
            path = f"{self.folder}/sentinel{number}"
            with open(f"{path}.conf", "w", encoding="ascii") as file:
                file.write(f'listen = {{{address}}}\ndir = "{path}"\npassword = {PASSWORD}\n'
                           + f'users-file = "{self.folder}/users"\n' * self.has_users +
                           f"sentinels = {{{','.join(addresses)}}}\n"
                           f"monitor cache {{\nnodes = {{{self.nodes[0].address}}}\n}}\n")
            self.sentinels[address] = subprocess.Popen([f"{BIN}/kvsentinel", "-c", f"{path}.conf"], stdin=subprocess.DEVNULL,
                                                       stdout=self.log, stderr=self.log)
        await_for(lambda: all("monitor:cache" in node.ask("info", "replication")[0] for node in self.nodes),
                  "the sentinels do not watch the shard")

    def await_all_in_sync(self):
        await_for(lambda: not self.replicas or any(
            [member["state"] == "serving" for member in node.members() if member["role"] == "primary"] and
            len(node.members()) == len(self.nodes) and all(member["in_sync"] for member in node.members())
            for node in self.nodes), lambda: "the replicas are not in sync:\n" + "\n".join(
                f"{node.address}\n{node.ask('replicas')[0]}" for node in self.nodes))

    def primary(self):
        """The node that serves, as soon as one does."""
        found = []
        await_for(lambda: found.append(self.serving(self.nodes)) or found[-1], "no node serves")
        return found[-1]

    def serving(self, nodes):
        """None: none of these does."""
        for node in nodes:
            for member in node.members():
                if member["address"] == node.address and member["role"] == "primary" and member["state"] == "serving":
                    return node
        return None

    def address_for(self, namespace):
        """Of all sentinels or all nodes, for whoever follows the primary."""
        if self.sentinels and not namespace:
            return f"kv+sentinel://:{PASSWORD}@{','.join(self.sentinels)}/cache"
        places = (f"{namespace.here}:{node.ports[1]}" if namespace else node.address for node in self.nodes)
        return f"kv://:{PASSWORD}@" + ",".join(places)

    def address_as(self, user, namespace):
        return self.address_for(namespace).replace("://:", f"://{user}:")

    def all_nodes(self):
        return self.nodes

    def key_addresses(self):
        return [f"kv://{node.address}" for node in self.all_nodes()]

    def processes(self):
        return [node.process for node in self.all_nodes()[::-1]] + list(self.sentinels.values())

    def make_folder(self, name):
        """As model.py has it at the beginning."""
        env = {**os.environ, "KV_STORE": self.address_for(None)}
        if not is_in_root(name):
            subprocess.run([f"{BIN}/kv", "mkdir", name], env=env, check=True)
        for key in [key_in(name, (held,)) for held in HELD] + [users.hidden_beside(name)] * self.has_users:
            subprocess.run([f"{BIN}/kv", "set", key, ""], env=env, check=True, stdout=subprocess.DEVNULL)

    def __exit__(self, kind, error, trace):
        for mount in self.mounts:
            subprocess.run(["fusermount3", "-u", "-z", mount.path], check=False)
        for process in [mount.process for mount in self.mounts] + self.processes():
            process.terminate()
            try:
                process.wait(10)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        if self.namespace:
            self.namespace.close()
        self.log.seek(0)
        if kind:
            sys.stdout.write(self.log.read()[-4000:])
        self.log.close()
        shutil.rmtree(self.folder, ignore_errors=True)
