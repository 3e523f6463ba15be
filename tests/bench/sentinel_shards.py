"""A shard with sentinels, ours or Redis's: a node and a sentinel on each of three hosts, the first primary on `a`.

Every kvcored and kvsentinel keeps its files on the file system of KV_BENCH_DISK; the redis-servers keep no log."""
import abc
import json
import os
import shutil
import signal
import subprocess
import sys
from typing import Any, NamedTuple, Optional

import redisload
import rig as rigs
from durable import Disk
from network import ADDRESS, CLIENTS, HOSTS, Network
from replicas import await_that

Process = subprocess.Popen[str]
NAME = "cache"
PASSWORD = "bench"  # a node takes other hosts only with one


class Outcome(NamedTuple):
    longest_ms: float
    errors: int
    lost: int  # acknowledged, and missing afterwards; of ours also what was made twice
    resumed_s: float  # by time.monotonic: when the first write that was sent after the fault was acknowledged


class Load:
    """followload or redisload.py, which are used alike."""

    def __init__(self, process: Process, log: str) -> None:
        self.process, self.log = process, log

    def line(self) -> list[str]:
        assert self.process.stdout
        words = self.process.stdout.readline().split()
        if not words:
            with open(self.log, encoding="utf-8") as file:
                raise SystemExit(f"bench: a load has failed: {file.read().strip()}")
        return words

    def tell_of_fault(self) -> None:
        self.process.send_signal(signal.SIGUSR1)

    def outcome(self) -> Outcome:
        longest_ms, errors, lost, resumed_s = self.line()
        return Outcome(float(longest_ms), int(errors), int(lost), float(resumed_s))


class Shard(abc.ABC):
    def __init__(self, network: Network, disk: Disk) -> None:
        self.network, self.rig = network, network.rig
        self.node_port, self.sentinel_port = next(network.ports), next(network.ports)
        self.folder = disk.folder(f"shard.{self.node_port}")
        self.sentinel_addresses = ",".join(f"{ADDRESS[host]}:{self.sentinel_port}" for host in HOSTS)
        self.nodes: dict[str, Process] = {}
        self.sentinels: dict[str, Process] = {}
        self.processes: list[Process] = []
        self.mounts: list[rigs.Subject] = []

    @abc.abstractmethod
    def begin(self) -> None:
        """Starts nodes and sentinels."""

    @abc.abstractmethod
    def is_well_at(self, host: str) -> bool:
        """Does that host's sentinel know a primary and two replicas that could take over?"""

    @abc.abstractmethod
    def primary(self) -> str:
        """Its HOST:PORT, as the sentinel of `b` has it."""

    @abc.abstractmethod
    def load_command(self, rate: int, seconds: int) -> list[str]:
        pass

    def await_well(self) -> None:
        for host in HOSTS:
            await_that(lambda: self.is_well_at(host), f"the sentinel of {host} finds no three nodes in sync")

    def has_first_primary(self) -> bool:
        return self.primary() == f"{ADDRESS['a']}:{self.node_port}"

    def start(self, host: str, name: str, *command: str) -> Process:
        process = self.rig.start(*self.network.at(host), *command, log=f"{self.folder}/{name}.log")
        self.processes.append(process)
        return process

    def load(self, rate: int, seconds: int) -> Load:
        return Load(self.start(CLIENTS, "load", *self.load_command(rate, seconds)), f"{self.folder}/load.log")

    def ask(self, *command: str) -> str:
        """What it prints at the clients' host, which is nothing if the server does not listen yet."""
        return subprocess.run([*self.network.at(CLIENTS), *command], capture_output=True, text=True, check=False).stdout

    def write(self, name: str, *lines: str) -> str:
        path = f"{self.folder}/{name}"
        with open(path, "w", encoding="utf-8") as file:
            file.writelines(line + "\n" for line in lines)
        return path

    def keep_logs(self, where: str) -> None:
        os.makedirs(where, exist_ok=True)
        for name in os.listdir(self.folder):
            if name.endswith(".log"):
                shutil.copy(f"{self.folder}/{name}", where)

    def close(self) -> None:
        for subject in self.mounts:
            os.kill(subject.pid, signal.SIGKILL)  # it would wait for its server
            self.rig.unmount(subject)
        self.rig.kill(self.processes)
        shutil.rmtree(self.folder)


class Ours(Shard):
    def __init__(self, network: Network, disk: Disk, down_after_s: Optional[int] = None) -> None:
        super().__init__(network, disk)
        self.setting = f"down-after = {down_after_s}s" if down_after_s else ""
        self.address = f"kv+sentinel://:{PASSWORD}@{self.sentinel_addresses}/{NAME}"

    def begin(self) -> None:
        password, first = self.write("password", PASSWORD), f"{ADDRESS['a']}:{self.node_port}"
        os.chmod(password, 0o600)
        for host in HOSTS:
            node = self.start(host, f"node.{host}", f"{rigs.BIN}/kvcored", "--listen", f"{ADDRESS[host]}:{self.node_port}",
                              "--dir", f"{self.folder}/node.{host}", "--password-file", password,
                              *([] if host == "a" else ["--replica-of", first]))
            self.nodes[host] = node
            if not node.stdout or not node.stdout.readline():
                raise SystemExit(f"bench: kvcored does not start on the host {host}")
        for host in HOSTS:
            settings = self.write(f"sentinel.{host}.conf", f"listen = {{{ADDRESS[host]}:{self.sentinel_port}}}",
                                  f'dir = "{self.folder}/sentinel.{host}"', f'password-file = "{password}"',
                                  f"sentinels = {{{self.sentinel_addresses}}}",
                                  f"monitor {NAME} {{ nodes = {{{first}}} {self.setting} }}")
            self.sentinels[host] = self.start(host, f"sentinel.{host}", f"{rigs.BIN}/kvsentinel", "-c", settings)

    def sentinel_says(self, host: str, verb: str) -> Any:
        address = f"kv+sentinel://:{PASSWORD}@{ADDRESS[host]}:{self.sentinel_port}/{NAME}"
        return json.loads(self.ask(f"{rigs.BIN}/kv", "-s", address, "--json", "sentinel", verb) or "{}")

    def is_well_at(self, host: str) -> bool:
        return any(row["state"] == "ok" and row["in_sync"] == len(HOSTS)
                   for row in self.sentinel_says(host, "status").get("shards", []))

    def primary(self) -> str:
        return str(self.sentinel_says("b", "status")["shards"][0]["primary"])

    def load_command(self, rate: int, seconds: int) -> list[str]:
        return [rigs.tool("followload"), self.address, str(rate), str(seconds), "counters"]

    def mount(self, host: str) -> rigs.Subject:
        self.mounts.append(self.rig.mount(f"{host}.{self.node_port}", *self.network.at(host), f"{rigs.BIN}/kvfs", "-f",
                                          self.address, log=f"{self.folder}/mount.{host}.log"))
        return self.mounts[-1]

    def kv(self, *words: str) -> str:
        return str(self.rig.run(*self.network.at(CLIENTS), f"{rigs.BIN}/kv", "-s", self.address, *words))


class Theirs(Shard):
    """The sentinels find each other and the replicas in their files, as after a restart: that saves seconds a round."""

    FAILOVER_TIMEOUT_MS = 2000  # after a split vote they wait twice that; by default, six minutes

    def __init__(self, network: Network, disk: Disk, down_after_s: int) -> None:
        super().__init__(network, disk)
        self.down_after_s = down_after_s

    def begin(self) -> None:
        for host in HOSTS:
            os.mkdir(f"{self.folder}/{host}")
            role = [] if host == "a" else [f"replicaof {ADDRESS['a']} {self.node_port}"]
            settings = self.write(f"node.{host}.conf", *self.place(host, "node", self.node_port), 'save ""',
                                  "repl-diskless-sync no", *role)  # a diskless copy is followed by a second's rest
            self.nodes[host] = self.start(host, f"node.{host}", "redis-server", settings)
            await_that(lambda: self.node_is_ready(host), f"redis-server does not start on the host {host}")
        for host in HOSTS:
            settings = self.write(
                f"sentinel.{host}.conf", *self.place(host, "sentinel", self.sentinel_port), f"sentinel myid {host * 40}",
                f"sentinel monitor {NAME} {ADDRESS['a']} {self.node_port} 2",
                f"sentinel down-after-milliseconds {NAME} {self.down_after_s * 1000}",
                f"sentinel failover-timeout {NAME} {self.FAILOVER_TIMEOUT_MS}",
                *(f"sentinel known-replica {NAME} {ADDRESS[other]} {self.node_port}" for other in HOSTS[1:]),
                *(f"sentinel known-sentinel {NAME} {ADDRESS[other]} {self.sentinel_port} {other * 40}"
                  for other in HOSTS if other != host))
            self.sentinels[host] = self.start(host, f"sentinel.{host}", "redis-sentinel", settings)

    def place(self, host: str, kind: str, port: int) -> list[str]:
        return [f"bind {ADDRESS[host]}", f"port {port}", "protected-mode no", f'dir "{self.folder}/{host}"',
                f'logfile "{self.folder}/{kind}.{host}.log"']

    def cli(self, host: str, port: int, *words: str) -> str:
        return self.ask("redis-cli", "-h", ADDRESS[host], "-p", str(port), *words)

    def node_is_ready(self, host: str) -> bool:
        return ("role:master" if host == "a" else "master_link_status:up") in self.cli(host, self.node_port, "info")

    def is_well_at(self, host: str) -> bool:
        return self.cli(host, self.sentinel_port, "sentinel", "replicas", NAME).count("master-link-status\nok\n") == 2

    def await_fellows(self) -> None:
        """A sentinel that was started before another one connects to it a second later."""
        for host in HOSTS:
            await_that(lambda: self.cli(host, self.sentinel_port, "sentinel", "sentinels", NAME).count("flags\nsentinel\n") == 2,
                       f"the redis-sentinel of {host} does not reach the others")

    def primary(self) -> str:
        return ":".join(self.cli("b", self.sentinel_port, "sentinel", "get-master-addr-by-name", NAME).split())

    def load_command(self, rate: int, seconds: int) -> list[str]:
        return [sys.executable, redisload.__file__, self.sentinel_addresses, NAME, str(rate), str(seconds)]
