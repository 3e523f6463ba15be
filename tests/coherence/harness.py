"""Starts and stops the nodes, sentinels and mounts that run.py tests."""
import contextlib
import json
import multiprocessing
import os
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time

import users
from model import HELD, is_prefix, key_in

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../lib"))
import mount_processes  # pylint: disable=wrong-import-position

TOP = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
BIN = os.environ.get("KV_BIN", os.path.join(TOP, "build/bin"))
START_S = 30
CALL_TIMEOUT_S = 60  # a call that takes longer is a failure
CAN_MAP_DIRECT = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= (6, 9)  # O_RDWR handles are direct
# A loopback address that only this run uses, so that no other process takes the port of a node that is not running.
HOST = socket.inet_ntoa((0x7F010000 + os.getpid()).to_bytes(4, "big"))
PASSWORD = "coherence"  # required because the server listens beyond loopback for the fault `link`


def wait_until(condition, what, timeout_s=START_S):
    """Polls the condition and exits on timeout. `what` describes the failure: a string, or a function that returns
    one."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out after {timeout_s} s: {what() if callable(what) else what}")
        time.sleep(0.005)


def await_exit(process, send_signal):
    try:
        process.wait(10)
    except subprocess.TimeoutExpired:
        send_signal(signal.SIGKILL)
        process.wait()


class Mount:
    def __init__(self, harness, name, namespace=None, options=(), address=None):
        self.options, self.address = options, address  # without an address, the mount uses the harness's
        self.harness, self.name, self.path, self.namespace = harness, name, f"{harness.workdir}/{name}", namespace
        # 1: the mount's workers must not start calls. -1: they may, and the mount has been killed before.
        self.suspension = multiprocessing.Value("b", 0, lock=False)
        self.was_killed, self.earlier_unverified = False, 0
        self.user = users.user_of(len(harness.mounts)) if harness.has_users else ""
        self.busy = []  # one flag per worker: a call is in progress
        os.mkdir(self.path)
        self.start()

    def start(self):
        device = os.stat(self.harness.workdir).st_dev
        command = os.environ.get("KV_MOUNT_PREFIX", "").split()
        command += [f"{BIN}/kvfs", "-f", self.address or self.harness.address_as(self.user, self.namespace), self.path]
        command += ["-o", self.harness.mount_options] if self.harness.mount_options else []
        command += self.options
        self.process = subprocess.Popen(self.in_namespace(command), stdin=subprocess.DEVNULL, stderr=self.harness.log,
                                        env={**os.environ, "TMPDIR": self.harness.workdir})
        wait_until(lambda: os.stat(self.path).st_dev != device, f"nothing is mounted at {self.path}")
        self.pid = mount_processes.find_daemon(self.process.pid)

    def in_namespace(self, command):
        """Avoids `ip netns exec`, which creates a mount namespace."""
        return ["nsenter", f"--net=/run/netns/{self.namespace.name}", *command] if self.namespace else command

    def send_signal(self, number):
        if self.process.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self):
        self.was_killed = True
        mount_processes.kill_all(self.process.pid)
        self.process.wait()
        subprocess.run(["fusermount3", "-u", "-z", self.path], check=True)

    def crash(self, number):
        with self.restarting():
            resource.prlimit(self.pid, resource.RLIMIT_CORE, (0, 0))
            os.kill(self.pid, number)

    def upgrade(self):
        command = [*os.environ.get("KV_MOUNT_PREFIX", "").split(), f"{BIN}/kvfs", "--restart", self.path]
        with self.restarting():
            subprocess.run(self.in_namespace(command), check=True)

    @contextlib.contextmanager
    def restarting(self):
        """Waits after the block until another daemon serves the mount."""
        keeper = mount_processes.find_all(self.process.pid)[0]
        self.earlier_unverified = self.count_unverified()
        yield
        wait_until(lambda: mount_processes.find_daemon(self.process.pid) not in (keeper, self.pid),
                   f"the keeper of {self.name} starts no daemon")
        self.wait_for_daemon()
        self.pid = mount_processes.find_daemon(self.process.pid)

    @contextlib.contextmanager
    def suspended(self):
        self.suspension.value = 1
        wait_until(lambda: not any(busy.value for busy in self.busy), f"a call on {self.name} does not end")
        yield
        self.suspension.value = -1 if self.was_killed else 0

    def wait_for_daemon(self):
        """Waits for a reply from the daemon. Its loop runs timers first, so by then it has noticed an expired lease."""
        self.read_stats()

    @contextlib.contextmanager
    def expecting_reply(self):
        """Fails the run if the block's calls on the mount hang. Only the end of the mount can interrupt them."""
        def kill_hung_mount():
            is_hung.set()
            mount_processes.kill_all(self.process.pid)

        is_hung, timer = threading.Event(), threading.Timer(CALL_TIMEOUT_S, kill_hung_mount)
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()
            if is_hung.is_set():
                raise SystemExit(f"mount {self.name} has not replied for {CALL_TIMEOUT_S} s")

    def read_stats(self):
        with self.expecting_reply(), open(f"{self.path}/.kvfs/stats", encoding="ascii") as stats:
            return stats.read()

    def count_unverified(self):
        """Returns the number of calls that may have used a stale inode."""
        return self.earlier_unverified + int(re.search(r"^cache\.unverified\W+(\d+)", self.read_stats(), re.MULTILINE)[1])

    def cut(self):
        shown = subprocess.check_output(self.in_namespace(["ss", "-Htnp", "state", "established"]), text=True)
        ours = next((line for line in shown.splitlines() if f"pid={self.pid}," in line), None)
        if ours:
            source, destination = ours.split()[2:4]  # another program's connection may have the same source port
            subprocess.run(self.in_namespace(["ss", "-Kt", "src", source, "dst", destination]), check=True,
                           stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def link(self, state):
        subprocess.run(["ip", "link", "set", self.namespace.ours, state], check=True)


class Namespace:
    """A network namespace with a veth link to the current namespace."""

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
    """A kvcored with its own data directory. It keeps its ports across restarts."""

    prefix, options = (), ()  # like Harness.node_prefix, and further options, for this node only

    def __init__(self, harness, number, is_replica):
        self.harness, self.number, self.is_replica, self.ports, self.process = harness, number, is_replica, [0], None

    @property
    def address(self):
        """With a namespace, all clients use the link's address, which stays reachable here while the link is down."""
        return f"{self.harness.namespace.here if self.harness.namespace else HOST}:{self.ports[0]}"

    def start(self):
        harness = self.harness
        command = [f"{BIN}/kvcored", "--listen", self.address, "--lease", f"{harness.lease_s * 1000:.0f}ms",
                   "--dir", f"{harness.workdir}/data{self.number}", "--password-file", f"{harness.workdir}/password"]
        command += [*harness.users_option(), *self.options]
        if harness.replicas and not harness.has_sentinels:  # every acknowledged write is on two nodes
            command += ["--min-in-sync", "2"]
        if self.is_replica:
            command += ["--replica-of", harness.nodes[0].address]
        self.process = subprocess.Popen([*harness.node_prefix, *self.prefix, *command], stdin=subprocess.DEVNULL,
                                        stdout=subprocess.PIPE, stderr=harness.log, text=True)
        ready = self.process.stdout.readline()
        if " ready: " not in ready:
            raise SystemExit("kvcored did not start")
        self.ports = [int(port) for port in re.findall(r":(\d+)\b", ready)]

    def kill(self):
        self.process.kill()
        self.process.wait()

    def run_kv(self, *command):
        """Runs `kv` against this node. Returns its output and whether it succeeded."""
        base = [f"{BIN}/kv", "-s", f"kv://{self.address}", "--password-file", f"{self.harness.workdir}/password",
                "--timeout", "10s"]
        done = subprocess.run(base + list(command), check=False, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        return done.stdout + done.stderr, done.returncode == 0

    def members(self):
        """Returns the shard's members as this node reports them."""
        text, succeeded = self.run_kv("--json", "replicas")
        return json.loads(text) if succeeded and text.strip() else []


class Harness:
    shards = ()  # see shards.py
    has_users = False  # see users.py
    mount_options = ""
    node_prefix = ()  # a command that executes kvcored
    bucket, held_padding = None, b""  # see bucket.py
    subdir = ""  # the directory that the mounts show, if not the root
    allows_unverified = False

    def __init__(self, mounts, lease_s, link=False, replicas=0, has_sentinels=False):
        self.workdir = tempfile.mkdtemp(prefix="kvfs-coherence.")
        os.environ["KV_ADDRESS_CACHE"] = f"{self.workdir}/address-cache"
        self.log = open(f"{self.workdir}/log", "w+", encoding="utf-8")
        self.wanted, self.lease_s = mounts, lease_s
        self.mounts, self.nodes, self.namespace, self.wants_link, self.replicas = [], [], None, link, replicas
        self.has_sentinels, self.sentinels = has_sentinels, {}  # address -> process

    def __enter__(self):
        try:
            self.namespace = Namespace() if self.wants_link else None
            self.start_nodes()
            if self.has_sentinels:
                self.start_sentinels()
            if self.subdir:
                self.run_kv("mkdir", self.subdir)
            for name in "ABCDEFGH"[: self.wanted]:
                self.mounts.append(Mount(self, name, self.namespace if name == "A" else None))
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def write_password(self):
        with open(f"{self.workdir}/password", "w", encoding="ascii") as file:
            file.write(PASSWORD)
        if self.has_users:
            users.write_file(f"{BIN}/kv", f"{self.workdir}/users", PASSWORD)

    def users_option(self):
        return ["--users-file", f"{self.workdir}/users"] * self.has_users

    def start_nodes(self):
        self.write_password()
        for number in range(1 + self.replicas):
            node = Node(self, number, is_replica=number > 0)
            node.start()
            self.nodes.append(node)
        self.await_all_in_sync()

    def start_sentinels(self):
        """Starts three sentinels. Their ports must be known in advance."""
        addresses = [f"{HOST}:{each.getsockname()[1]}" for each in [socket.create_server((HOST, 0)) for _ in range(3)]]
        for number, address in enumerate(addresses):
            path = f"{self.workdir}/sentinel{number}"
            with open(f"{path}.conf", "w", encoding="ascii") as file:
                file.write(f'listen = {{{address}}}\ndir = "{path}"\npassword = {PASSWORD}\n'
                           + f'users-file = "{self.workdir}/users"\n' * self.has_users +
                           f"sentinels = {{{','.join(addresses)}}}\n"
                           f"monitor cache {{\nnodes = {{{self.nodes[0].address}}}\n}}\n")
            self.sentinels[address] = subprocess.Popen([f"{BIN}/kvsentinel", "-c", f"{path}.conf"], stdin=subprocess.DEVNULL,
                                                       stdout=self.log, stderr=self.log)
        wait_until(lambda: all("monitor:cache" in node.run_kv("info", "replication")[0] for node in self.nodes),
                   "the sentinels do not monitor the shard")

    def await_all_in_sync(self):
        wait_until(lambda: not self.replicas or any(
            [member["state"] == "serving" for member in node.members() if member["role"] == "primary"] and
            len(node.members()) == len(self.nodes) and all(member["in_sync"] for member in node.members())
            for node in self.nodes), lambda: "the replicas are not in sync:\n" + "\n".join(
                f"{node.address}\n{node.run_kv('replicas')[0]}" for node in self.nodes))

    def primary(self):
        """Waits until a node serves as primary, and returns it."""
        found = []
        wait_until(lambda: found.append(self.serving(self.nodes)) or found[-1], "no node serves")
        return found[-1]

    def serving(self, nodes):
        """Returns the serving primary among these nodes, or None."""
        for node in nodes:
            for member in node.members():
                if member["address"] == node.address and member["role"] == "primary" and member["state"] == "serving":
                    return node
        return None

    def address_for(self, namespace):
        """Returns the store's address for clients that follow the primary: all sentinels, or else all nodes."""
        if self.sentinels and not namespace:
            return f"kv+sentinel://:{PASSWORD}@{','.join(self.sentinels)}/cache"
        return f"kv://:{PASSWORD}@" + ",".join(node.address for node in self.nodes)

    def address_as(self, user, namespace):
        return self.address_for(namespace).replace("://:", f"://{user}:") + (self.subdir and f"/{self.subdir}")

    def all_nodes(self):
        return self.nodes

    def key_addresses(self):
        return [f"kv://{node.address}" for node in self.all_nodes()]

    def processes(self):
        return [node.process for node in self.all_nodes()[::-1]] + list(self.sentinels.values())

    def run_kv(self, *command, stdin=b""):
        return subprocess.check_output([f"{BIN}/kv", *command], input=stdin,
                                       env={**os.environ, "KV_STORE": self.address_for(None)})

    def has_option(self, name):
        return name in self.mount_options.split(",")

    def has_handles(self):
        return self.has_option("direct_io") or (bool(self.all_nodes()) and not self.has_option("nolock"))

    def caches_changing_files(self):
        """Returns whether files that are being written use the page cache, with the races under LIMITS in kvfs(8)."""
        return not CAN_MAP_DIRECT or not self.has_handles()

    def check_unverified(self, round_name):
        if not self.allows_unverified and any(mount.count_unverified() for mount in self.mounts):
            print(f"\nround {round_name}: a mount has sent an unverified reply")
            raise SystemExit(1)

    @contextlib.contextmanager
    def dead_host(self, key):
        """Adds a mount that has cached the key and never responds again. Its connection stays open."""
        mount = Mount(self, f"dead-{key}", options=("-o", "longlease"))  # so that writes wait beyond all deadlines
        try:
            with open(f"{mount.path}/{key}", "rb") as file:
                file.read()
            mount.send_signal(signal.SIGSTOP)
            yield
        finally:
            mount.kill()

    def create_round(self, name):
        """Creates a round's directory and files in the initial state of model.py."""
        if not is_prefix(name):
            self.run_kv("mkdir", name)
        for held in HELD:
            self.run_kv("set", key_in(name, (held,)), stdin=self.held_padding)
        if self.has_users:
            self.run_kv("set", users.hidden_sibling(name), "")

    def __exit__(self, kind, error, trace):
        for mount in self.mounts:
            subprocess.run(["fusermount3", "-u", "-z", mount.path], check=False)
            mount.send_signal(signal.SIGTERM)
            await_exit(mount.process, lambda _: mount_processes.kill_all(mount.process.pid))
        for process in self.processes():
            process.terminate()
            await_exit(process, process.send_signal)
        if self.namespace:
            self.namespace.close()
        self.log.seek(0)
        if kind:
            sys.stdout.write(self.log.read()[-4000:])
        self.log.close()
        self.remove_workdir()

    def remove_workdir(self) -> None:
        shutil.rmtree(self.workdir, ignore_errors=True)


class EmbeddedHarness(Harness):
    """One mount with an embedded store, which also serves the key-value clients."""

    def __init__(self):
        super().__init__(mounts=1, lease_s=None)

    def start_nodes(self):
        pass

    def address_for(self, namespace):
        return f"{self.workdir}/data"

    def key_addresses(self):
        return [f"kv+unix://{self.workdir}/data/kvfs.sock"]
