"""A shard with sentinels, of kvfs or of Redis. Each of three hosts runs a node and a sentinel, and `a` starts as
primary.

Every kvcored and kvsentinel keeps its files on the file system of KV_BENCH_DISK. The peers write no log.
"""
import abc
import json
import os
import shutil
import signal
import subprocess
import sys
from typing import Any, NamedTuple, Optional

import redisload
import harness
from durable import Disk
from network import ADDRESS, CLIENTS, HOSTS, Network
from replicas import wait_until

Process = subprocess.Popen[str]
NAME = "cache"
PASSWORD = "bench"  # a node accepts remote clients only with a password


class Outcome(NamedTuple):
    longest_ms: float
    errors: int
    lost: int  # acknowledged writes that are missing; for kvfs, also writes applied twice
    resumed_s: float  # time.monotonic() when the first write sent after the fault was acknowledged


class Load:
    """A running followload or redisload.py, which have the same interface."""

    def __init__(self, process: Process, log: str) -> None:
        self.process, self.log = process, log

    def line(self) -> list[str]:
        assert self.process.stdout
        args = self.process.stdout.readline().split()
        if not args:
            with open(self.log, encoding="utf-8") as file:
                raise SystemExit(f"bench: a load has failed: {file.read().strip()}")
        return args

    def signal_fault(self) -> None:
        self.process.send_signal(signal.SIGUSR1)

    def outcome(self) -> Outcome:
        longest_ms, errors, lost, resumed_s = self.line()
        return Outcome(float(longest_ms), int(errors), int(lost), float(resumed_s))


class Deployment(abc.ABC):
    """The processes, files and logs of one system on the network's hosts."""

    def __init__(self, network: Network, disk: Disk) -> None:
        self.network, self.runner = network, network.runner
        self.node_port, self.sentinel_port = next(network.ports), next(network.ports)
        self.workdir = disk.workdir(f"shard.{self.node_port}")
        self.sentinel_addresses = ",".join(f"{ADDRESS[host]}:{self.sentinel_port}" for host in HOSTS)
        self.nodes: dict[str, Process] = {}
        self.sentinels: dict[str, Process] = {}
        self.processes: list[Process] = []
        self.mounts: list[harness.Subject] = []

    @abc.abstractmethod
    def begin(self) -> None:
        """Starts nodes and sentinels."""

    def start(self, host: str, name: str, *command: str) -> Process:
        process = self.runner.start(*self.network.at(host), *command, log=f"{self.workdir}/{name}.log")
        self.processes.append(process)
        return process

    def output_of(self, *command: str) -> str:
        """Runs the command on the client host and returns its output, which is empty if the server is not listening
        yet."""
        return subprocess.run([*self.network.at(CLIENTS), *command], capture_output=True, text=True, check=False).stdout

    def write(self, name: str, *lines: str) -> str:
        path = f"{self.workdir}/{name}"
        with open(path, "w", encoding="utf-8") as file:
            file.writelines(line + "\n" for line in lines)
        return path

    def keep_logs(self, where: str) -> None:
        os.makedirs(where, exist_ok=True)
        for name in os.listdir(self.workdir):
            if name.endswith(".log"):
                shutil.copy(f"{self.workdir}/{name}", where)

    def close(self) -> None:
        for subject in self.mounts:
            subject.kill()  # otherwise the mount would wait for its server
            self.runner.unmount(subject)
        self.runner.kill(self.processes)
        shutil.rmtree(self.workdir)


class Shard(Deployment):
    @abc.abstractmethod
    def is_healthy_at(self, host: str) -> bool:
        """Returns whether the host's sentinel sees a primary and two replicas that could take over."""

    @abc.abstractmethod
    def primary(self) -> str:
        """Returns the primary's HOST:PORT according to the sentinel on `b`."""

    @abc.abstractmethod
    def load_command(self, rate: int, seconds: int) -> list[str]:
        pass

    def await_healthy(self) -> None:
        for host in HOSTS:
            wait_until(lambda: self.is_healthy_at(host), f"the sentinel of {host} finds no three nodes in sync")

    def has_first_primary(self) -> bool:
        return self.primary() == f"{ADDRESS['a']}:{self.node_port}"

    def load(self, rate: int, seconds: int) -> Load:
        return Load(self.start(CLIENTS, "load", *self.load_command(rate, seconds)), f"{self.workdir}/load.log")


class KvfsShard(Shard):
    def __init__(self, network: Network, disk: Disk, down_after_s: Optional[int] = None) -> None:
        super().__init__(network, disk)
        self.setting = f"down-after = {down_after_s}s" if down_after_s else ""
        self.address = f"kv+sentinel://:{PASSWORD}@{self.sentinel_addresses}/{NAME}"

    def begin(self) -> None:
        password, first = self.write("password", PASSWORD), f"{ADDRESS['a']}:{self.node_port}"
        os.chmod(password, 0o600)
        for host in HOSTS:
            node = self.start(host, f"node.{host}", f"{harness.BIN}/kvcored", "--listen", f"{ADDRESS[host]}:{self.node_port}",
                              "--dir", f"{self.workdir}/node.{host}", "--password-file", password,
                              *([] if host == "a" else ["--replica-of", first]))
            self.nodes[host] = node
            if not node.stdout or not node.stdout.readline():
                raise SystemExit(f"bench: kvcored does not start on the host {host}")
        for host in HOSTS:
            settings = self.write(f"sentinel.{host}.conf", f"listen = {{{ADDRESS[host]}:{self.sentinel_port}}}",
                                  f'dir = "{self.workdir}/sentinel.{host}"', f'password-file = "{password}"',
                                  f"sentinels = {{{self.sentinel_addresses}}}",
                                  f"monitor {NAME} {{ nodes = {{{first}}} {self.setting} }}")
            self.sentinels[host] = self.start(host, f"sentinel.{host}", f"{harness.BIN}/kvsentinel", "-c", settings)

    def query_sentinel(self, host: str, verb: str) -> Any:
        address = f"kv+sentinel://:{PASSWORD}@{ADDRESS[host]}:{self.sentinel_port}/{NAME}"
        return json.loads(self.output_of(f"{harness.BIN}/kv", "-s", address, "--json", "sentinel", verb) or "{}")

    def is_healthy_at(self, host: str) -> bool:
        return any(row["state"] == "ok" and row["in_sync"] == len(HOSTS)
                   for row in self.query_sentinel(host, "status").get("shards", []))

    def primary(self) -> str:
        return str(self.query_sentinel("b", "status")["shards"][0]["primary"])

    def load_command(self, rate: int, seconds: int) -> list[str]:
        return [harness.tool("followload"), self.address, str(rate), str(seconds), "counters"]

    def mount(self, host: str) -> harness.Subject:
        self.mounts.append(self.runner.mount(f"{host}.{self.node_port}", *self.network.at(host), f"{harness.BIN}/kvfs", "-f",
                                             self.address, log=f"{self.workdir}/mount.{host}.log"))
        return self.mounts[-1]

    def kv(self, *args: str) -> str:
        return str(self.runner.run(*self.network.at(CLIENTS), f"{harness.BIN}/kv", "-s", self.address, *args))


class RedisShard(Shard):
    """A Redis shard. The sentinels' files already list the peers and replicas, as after a restart, which saves seconds
    per round."""

    FAILOVER_TIMEOUT_MS = 2000  # after a split vote, sentinels wait twice this long (by default six minutes)

    def __init__(self, network: Network, disk: Disk, down_after_s: int) -> None:
        super().__init__(network, disk)
        self.down_after_s = down_after_s

    def begin(self) -> None:
        for host in HOSTS:
            os.makedirs(f"{self.workdir}/{host}", exist_ok=True)
            role = [] if host == "a" else [f"replicaof {ADDRESS['a']} {self.node_port}"]
            settings = self.write(f"node.{host}.conf", *self.base_settings(host, "node", self.node_port), 'save ""',
                                  "repl-diskless-sync no", *role)  # a diskless sync adds a second's pause
            self.nodes[host] = self.start(host, f"node.{host}", harness.PEER, settings)
            wait_until(lambda: self.node_is_ready(host), f"{harness.PEER} does not start on the host {host}")
        for host in HOSTS:
            settings = self.write(
                f"sentinel.{host}.conf", *self.base_settings(host, "sentinel", self.sentinel_port), f"sentinel myid {host * 40}",
                f"sentinel monitor {NAME} {ADDRESS['a']} {self.node_port} 2",
                f"sentinel down-after-milliseconds {NAME} {self.down_after_s * 1000}",
                f"sentinel failover-timeout {NAME} {self.FAILOVER_TIMEOUT_MS}",
                *(f"sentinel known-replica {NAME} {ADDRESS[other]} {self.node_port}" for other in HOSTS[1:]),
                *(f"sentinel known-sentinel {NAME} {ADDRESS[other]} {self.sentinel_port} {other * 40}"
                  for other in HOSTS if other != host))
            self.sentinels[host] = self.start(host, f"sentinel.{host}", harness.PEER, settings, "--sentinel")

    def base_settings(self, host: str, kind: str, port: int) -> list[str]:
        return [f"bind {ADDRESS[host]}", f"port {port}", "protected-mode no", f'dir "{self.workdir}/{host}"',
                f'logfile "{self.workdir}/{kind}.{host}.log"']

    def cli(self, host: str, port: int, *args: str) -> str:
        return self.output_of("redis-cli", "-h", ADDRESS[host], "-p", str(port), *args)

    def node_is_ready(self, host: str) -> bool:
        return ("role:master" if host == "a" else "master_link_status:up") in self.cli(host, self.node_port, "info")

    def is_healthy_at(self, host: str) -> bool:
        return self.cli(host, self.sentinel_port, "sentinel", "replicas", NAME).count("master-link-status\nok\n") == 2

    def await_peers(self) -> None:
        """Waits until the sentinels are connected. A sentinel connects to a peer that started later only after a
        second."""
        for host in HOSTS:
            wait_until(lambda: self.cli(host, self.sentinel_port, "sentinel", "sentinels", NAME).count("flags\nsentinel\n") == 2,
                       f"the peer's sentinel on {host} does not reach the others")

    def primary(self) -> str:
        return ":".join(self.cli("b", self.sentinel_port, "sentinel", "get-master-addr-by-name", NAME).split())

    def load_command(self, rate: int, seconds: int) -> list[str]:
        return [sys.executable, redisload.__file__, self.sentinel_addresses, NAME, str(rate), str(seconds)]
