"""Stores of three members of kvfs, etcd and Valkey, behind one interface for disturbances.py and disks.py.

A store has a network of its own, so that a fault affects no other store. Its methods open sockets, so they must run on
the client host: see Host.call.
"""
import abc
import base64
import contextlib
import http.client
import json
import os
import signal
import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import redis  # type: ignore[import]

import harness
from durable import Disk
from network import ADDRESS, CLIENTS, HOSTS, Network
from replicas import wait_until
from sentinel_shards import NAME, PASSWORD, Deployment, RedisShard

CONNECT_TIMEOUT_S, REPLY_TIMEOUT_S, READ_BACK_TIMEOUT_S = 0.2, 1.0, 30.0
POLL_S = 0.25
REQUEST_ERRORS = (OSError, http.client.HTTPException, redis.RedisError)
HOST_OF = {address: host for host, address in ADDRESS.items()}
FIRST_PRIMARY, PREFERRED_REPLICA = "a", "b"
PREFERRED_PRIORITY, DEFAULT_PRIORITY = 10, 100
MSET_KEYS = 10  # in kv bench and redis-benchmark

Put = Callable[[str], object]


class Store(Deployment):
    name: str
    has_priority = False  # gives PREFERRED_REPLICA a better priority; set it before `begin`
    has_tls = True  # etcd always has it

    def __init__(self, network: Network, disk: Disk) -> None:
        super().__init__(network, disk)
        self.settings: dict[str, str] = {}  # further settings of kvfs's or Valkey's nodes, for `begin`
        # The system's openssl.cnf marks the issuer as a CA, which etcd requires.
        self.runner.run("env", "-u", "OPENSSL_CONF", os.path.join(harness.TOP, "tests/failover/certify"), self.workdir,
                        *(ADDRESS[host] for host in HOSTS))
        self.authority = f"{self.workdir}/ca.crt"
        self.tls = ssl.create_default_context(cafile=self.authority)

    @abc.abstractmethod
    def connect(self, host: str) -> contextlib.AbstractContextManager[Put]:
        """Connects with the help of this member. The result writes a key, or raises one of REQUEST_ERRORS."""

    @abc.abstractmethod
    def primary_host(self) -> str:
        pass

    @abc.abstractmethod
    def epoch(self) -> int:
        pass

    @abc.abstractmethod
    def is_complete(self) -> bool:
        """Returns whether all three members take part, and have loaded their data."""

    @abc.abstractmethod
    def fill(self, keys: int) -> None:
        pass

    @abc.abstractmethod
    def count_missing(self, keys: Sequence[str]) -> int:
        pass

    def await_complete(self) -> None:
        self.await_state(self.is_complete, "does not have three working members")

    def await_recovery(self) -> None:
        """Waits after an event, until no further change of the primary is due."""
        self.await_complete()

    def await_state(self, check: Callable[[], bool], failure: str) -> None:
        def is_reached() -> bool:
            for host, node in self.nodes.items():
                if node.poll() is not None:
                    raise SystemExit(f"bench: the member {host} of {self.name} has exited with status {node.returncode}")
            with contextlib.suppress(*REQUEST_ERRORS):
                return check()
            return False

        wait_until(is_reached, f"{self.name} {failure}", pause_s=POLL_S)

    def open_socket(self, host: str, port: int, timeout_s: float) -> socket.socket:
        """All clients connect here, so that they have the same timeouts and the same cost of TLS."""
        with socket.create_connection((ADDRESS[host], port), CONNECT_TIMEOUT_S) as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            plain.settimeout(timeout_s)
            return self.tls.wrap_socket(plain, server_hostname=ADDRESS[host]) if self.has_tls else plain.dup()

    def identity(self, host: str) -> str:
        return f"{self.workdir}/{ADDRESS[host]}.pem"

    def priority(self, host: str) -> int:
        return PREFERRED_PRIORITY if self.has_priority and host == PREFERRED_REPLICA else DEFAULT_PRIORITY

    def send_signal(self, host: str, number: signal.Signals) -> None:
        for processes in self.nodes, self.sentinels:
            if host in processes:
                processes[host].send_signal(number)

    def kill(self, host: str) -> None:
        self.send_signal(host, signal.SIGKILL)

    def restart(self, host: str) -> None:
        """Kills the host's processes if they still run, and starts them on their old data."""
        self.kill(host)
        for kind, processes in ("node", self.nodes), ("sentinel", self.sentinels):
            if host in processes:
                processes[host].wait()
                command = processes[host].args
                assert isinstance(command, list)
                processes[host] = self.start(host, f"{kind}.{host}", *command[len(self.network.at(host)):])


class RedisConnection(redis.Connection):
    def __init__(self, open_socket: Callable[[], socket.socket], **options: Any) -> None:
        super().__init__(**options)
        self.open_socket = open_socket

    def _connect(self) -> socket.socket:
        return self.open_socket()


class SentinelStore(Store):
    """A store that speaks the protocols of Redis and Redis Sentinel. kvfs and Valkey thus have the same client."""

    shard_name, password = NAME, ""

    @contextlib.contextmanager
    def client(self, host: str, port: int, timeout_s: float = REPLY_TIMEOUT_S) -> Iterator[redis.Redis]:
        pool = redis.ConnectionPool(RedisConnection, open_socket=lambda: self.open_socket(host, port, timeout_s),
                                    password=self.password or None, socket_timeout=timeout_s, decode_responses=True)
        try:
            yield redis.Redis(connection_pool=pool)
        finally:
            pool.disconnect()

    def primary_known_to(self, host: str) -> str:
        with self.client(host, self.sentinel_port) as sentinel:
            primary = sentinel.sentinel_get_master_addr_by_name(self.shard_name)
        if not primary:
            raise ConnectionError(f"the sentinel on {host} knows no primary")
        return HOST_OF[primary[0]]

    @contextlib.contextmanager
    def connect(self, host: str) -> Iterator[Put]:
        with self.client(self.primary_known_to(host), self.node_port) as primary:
            yield lambda key: primary.set(key, "x")

    def primary_host(self) -> str:
        return self.primary_known_to(HOSTS[0])

    def epoch(self) -> int:
        with self.client(HOSTS[0], self.sentinel_port) as sentinel:
            return int(sentinel.sentinel_master(self.shard_name)["config-epoch"])

    def sentinels_agree(self) -> bool:
        return len({self.primary_known_to(host) for host in HOSTS}) == 1

    def count_missing(self, keys: Sequence[str]) -> int:
        with self.client(self.primary_host(), self.node_port, READ_BACK_TIMEOUT_S) as primary:
            pipeline = primary.pipeline(transaction=False)
            for key in keys:
                pipeline.get(key)
            return pipeline.execute().count(None)


def fill_options(keys: int) -> list[str]:
    """Returns the options of kv bench and redis-benchmark that write about this many new keys."""
    return ["-q", "-t", "mset", "-c", "2", "-P", "50", "-d", "8", "-r", "1000000000", "-n", str(keys // MSET_KEYS)]


class KvfsStore(SentinelStore):
    """`programs` has a directory for each member, so the members can be of different releases."""

    shard_name, password = "shard-1", PASSWORD
    SENTINEL_PORT_OFFSET = 20000  # of a sentinel that a node hosts

    def __init__(self, network: Network, disk: Disk, name: str, programs: Sequence[str]) -> None:
        super().__init__(network, disk)
        self.name, self.programs = name, programs
        self.sentinel_port = self.node_port + self.SENTINEL_PORT_OFFSET
        self.addresses = {host: f"{ADDRESS[host]}:{self.node_port}" for host in HOSTS}

    def begin(self) -> None:
        password = harness.write_lines(f"{self.workdir}/password", PASSWORD)
        for host, programs in zip(HOSTS, self.programs):
            self.nodes[host] = self.start(
                host, f"node.{host}", f"{programs}/kvcored", "--members", ",".join(self.addresses.values()),
                "--listen", self.addresses[host], "--dir", f"{self.workdir}/{host}", "--password-file", password,
                "--priority", str(self.priority(host)), *self.node_options(host))
        self.await_complete()
        if self.primary_host() != FIRST_PRIMARY:
            self.runner.run(*self.network.at(CLIENTS), *self.kv(self.primary_host()), "failover",
                            self.addresses[FIRST_PRIMARY])

    def node_options(self, host: str) -> list[str]:
        tls = {"tls-ca-cert-file": self.authority, "tls-cert-file": self.identity(host), "tls-auth-clients": "no"}
        return [f"--{name}={value}" for name, value in (self.settings | (tls if self.has_tls else {})).items()]

    def url(self, *hosts: str) -> str:
        return f"{'kvs' if self.has_tls else 'kv'}://:{PASSWORD}@{','.join(self.addresses[host] for host in hosts)}"

    def kv(self, host: str) -> list[str]:
        return [f"{harness.BIN}/kv", "-s", self.url(host), *["--tls-ca-cert-file", self.authority] * self.has_tls]

    def mount(self, options: str) -> harness.Subject:
        """Mounts the store on the client host."""
        options += f",tls-ca-cert-file={self.authority}" * self.has_tls
        self.mounts.append(self.runner.mount(os.path.relpath(self.workdir, "/").replace("/", "_"),
                                             *self.network.at(CLIENTS), f"{harness.BIN}/kvfs", "-f", "-o", options,
                                             self.url(*HOSTS), log=f"{self.workdir}/mount.log"))
        return self.mounts[-1]

    def is_complete(self) -> bool:
        if not self.sentinels_agree():
            return False
        status = json.loads(self.output_of(*self.kv(HOSTS[0]), "--json", "sentinel", "status") or "{}")
        return any(row["state"] == "ok" and row["in_sync"] == len(HOSTS) for row in status.get("shards", []))

    def fill(self, keys: int) -> None:
        self.runner.run(*self.network.at(CLIENTS), *self.kv(self.primary_host()), "--timeout", "60s", "bench",
                        *fill_options(keys), "-k", "fill/")


class ValkeyStore(RedisShard, SentinelStore):
    """The peer's shard of the part `sentinels`, with an AOF."""

    DOWN_AFTER_S = 1

    def __init__(self, network: Network, disk: Disk) -> None:
        super().__init__(network, disk, self.DOWN_AFTER_S)
        self.name = harness.peer_version()

    def base_settings(self, host: str, kind: str, port: int) -> list[str]:
        settings = super().base_settings(host, kind, 0 if self.has_tls else port)
        if self.has_tls:
            settings += [f"tls-port {port}", "tls-replication yes", "tls-auth-clients no",
                         f'tls-cert-file "{self.identity(host)}"', f'tls-key-file "{self.identity(host)}"',
                         f'tls-ca-cert-file "{self.authority}"']
        if kind == "node":
            settings += ["appendonly yes", f"replica-priority {self.priority(host)}",
                         *(f"{name} {value}" for name, value in self.settings.items())]
        return settings

    def cli(self, host: str, port: int, *args: str) -> str:
        return super().cli(host, port, *["--tls", "--cacert", self.authority] * self.has_tls, *args)

    def is_complete(self) -> bool:
        for host in HOSTS:
            with self.client(host, self.sentinel_port) as sentinel:
                replicas = sentinel.sentinel_slaves(NAME)
                peers = sentinel.sentinel_sentinels(NAME)
            if [replica.get("master-link-status") for replica in replicas] != ["ok", "ok"]:
                return False
            if any(peer["is_disconnected"] for peer in peers):
                return False
        return self.sentinels_agree()

    def await_recovery(self) -> None:
        """Does not wait for a former primary, which the sentinels turn into a replica only after about 10 s."""
        self.await_state(self.sentinels_agree, "has sentinels that disagree about the primary")

    def fill(self, keys: int) -> None:
        self.runner.run(*self.network.at(CLIENTS), "redis-benchmark", "--tls", "--cacert", self.authority,
                        "-h", ADDRESS[self.primary_host()], "-p", str(self.node_port), *fill_options(keys))
        self.await_state(self.has_equal_sizes, "has replicas that do not catch up")

    def has_equal_sizes(self) -> bool:
        sizes = set()
        for host in HOSTS:
            with self.client(host, self.node_port) as node:
                sizes.add(node.dbsize())
        return len(sizes) == 1


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class EtcdStore(Store):
    """etcd with its default timeouts, through its JSON gateway. It has no priorities."""

    FILL_DIVISOR = 50  # etcd takes keys much more slowly
    TRANSACTION_KEYS = 128  # the default of --max-txn-ops

    def __init__(self, network: Network, disk: Disk) -> None:
        super().__init__(network, disk)
        self.name = "etcd " + self.runner.run("etcd", "--version").split()[2]
        self.peer_port = next(network.ports)

    def begin(self) -> None:
        peer_urls = {host: f"https://{ADDRESS[host]}:{self.peer_port}" for host in HOSTS}
        for host in HOSTS:
            client_url, identity = f"https://{ADDRESS[host]}:{self.node_port}", self.identity(host)
            self.nodes[host] = self.start(
                host, f"node.{host}", "etcd", "--name", host, "--data-dir", f"{self.workdir}/{host}",
                "--initial-cluster", ",".join(f"{name}={url}" for name, url in peer_urls.items()),
                "--listen-peer-urls", peer_urls[host], "--initial-advertise-peer-urls", peer_urls[host],
                "--listen-client-urls", client_url, "--advertise-client-urls", client_url,
                "--cert-file", identity, "--key-file", identity, "--peer-cert-file", identity,
                "--peer-key-file", identity, "--peer-trusted-ca-file", self.authority)

    @contextlib.contextmanager
    def gateway(self, host: str, timeout_s: float = REPLY_TIMEOUT_S) -> Iterator[Callable[..., Any]]:
        connection = http.client.HTTPConnection(ADDRESS[host], self.node_port)

        def call(method: str, **request: object) -> Any:
            connection.request("POST", f"/v3/{method}", json.dumps(request).encode())
            reply = connection.getresponse()
            body = reply.read()
            if reply.status != http.client.OK:
                raise http.client.HTTPException(body)
            return json.loads(body)

        with contextlib.closing(connection):
            connection.sock = self.open_socket(host, self.node_port, timeout_s)
            yield call

    @contextlib.contextmanager
    def connect(self, host: str) -> Iterator[Put]:
        with self.gateway(host) as call:
            yield lambda key: call("kv/put", key=encode(key), value=encode("x"))

    def status(self, host: str) -> Any:
        with self.gateway(host) as call:
            return call("maintenance/status")

    def primary_host(self) -> str:
        for host in HOSTS:
            status = self.status(host)
            if status.get("leader") == status["header"]["member_id"]:
                return host
        raise ConnectionError("etcd has no leader")

    def epoch(self) -> int:
        return int(self.status(self.primary_host())["raftTerm"])

    def is_complete(self) -> bool:
        for host in HOSTS:
            with self.gateway(host) as call:
                call("kv/range", key=encode("x"))  # linearizable, so it fails on a member that lags
        return True

    def fill(self, keys: int) -> None:
        with self.gateway(self.primary_host(), READ_BACK_TIMEOUT_S) as call:
            for first in range(0, keys // self.FILL_DIVISOR, self.TRANSACTION_KEYS):
                call("kv/txn", success=[{"requestPut": {"key": encode(f"fill/{number}"), "value": encode("x" * 8)}}
                                        for number in range(first, first + self.TRANSACTION_KEYS)])

    def count_missing(self, keys: Sequence[str]) -> int:
        with self.gateway(self.primary_host(), READ_BACK_TIMEOUT_S) as call:
            rows = call("kv/range", key=encode(min(keys)), range_end=encode(max(keys) + "\0"), keys_only=True)
        return len(set(map(encode, keys)) - {row["key"] for row in rows.get("kvs", [])})
