"""Starts the servers of kvfs, sshfs and MooseFS on a host, and mounts them from that host or from another one."""
import json
import os
import shutil
import subprocess
from collections.abc import Sequence

import harness
from harness import GID, UID, Runner, Subject, is_listening, wait_for_process
from network import Host
from raw_client import RawClient
from replicas import wait_until

KVFS, KVCORED, KV = (os.path.join(harness.BIN, name) for name in ("kvfs", "kvcored", "kv"))


def has_mount_option(runner: Runner, option: str) -> bool:
    """Returns whether the programs under test, which may be an older release, have this option."""
    summary = runner.run(KVFS, "--help")
    text = runner.run(KVFS, "--help=all") if "--help=all" in summary else summary
    return option in text.replace(",", " ").split()


def mount_as_user(runner: Runner, name: str, *arguments: str, prefix: Sequence[str] = (), kvfs: str = KVFS) -> Subject:
    """Mounts kvfs as the ordinary user, who owns all its files. Only jobs in Runner.as_user() can access the mount."""
    return runner.mount(name, *prefix, "setpriv", f"--reuid={UID}", f"--regid={GID}", "--clear-groups", "env", "-C", "/",
                        f"HOME={runner.home}", runner.user_program(kvfs), "-f", "-o", f"uid={UID},gid={GID}", *arguments,
                        by_user=True)


class Kvfs:
    PORT, TIMEOUT_S = 7400, 120
    PASSWORD = "bench"  # a node accepts remote clients only with a password

    def __init__(self, runner: Runner, host: Host) -> None:
        self.runner, self.host = runner, host
        workdir = runner.workdir("kvcored")
        password = harness.write_lines(f"{workdir}/password", self.PASSWORD)
        process = runner.start(*host.enter, KVCORED, "--listen", f"{host.address}:{self.PORT}", "--password-file",
                               password, "--dir", f"{workdir}/data")
        wait_for_process(lambda: is_listening(process, self.PORT), process, "kvcored does not listen")
        self.address, self.processes = f"kv://:{self.PASSWORD}@{host.address}:{self.PORT}", [process]
        self.kv("ls")  # waits while the node is loading
        self.client = self.connect(host)

    def kv(self, *arguments: str) -> None:
        self.runner.run(*self.host.enter, KV, "-s", self.address, *arguments)

    def connect(self, host: Host) -> RawClient:
        client = host.call(lambda: RawClient(f"kv://{self.host.address}:{self.PORT}", self.TIMEOUT_S))
        client.call("hello", {"password": self.PASSWORD})
        return client

    def mount(self, name: str, client: Host, *options: str) -> Subject:
        return self.runner.mount(name, *client.enter, KVFS, "-f", *options, self.address)

    def mount_as_user(self, name: str, client: Host, *options: str) -> Subject:
        return mount_as_user(self.runner, name, *options, self.address, prefix=client.enter)

    def requests(self) -> int:
        """Returns the number of requests that the server has received, without pings and these queries."""
        info = self.client.call("info")
        return info["stats"]["requests"] - sum(info["calls"].get(operation, 0) for operation in ("ping", "info"))


class KvfsMembers(Kvfs):
    """The tutorial's store: three members with TLS and a password. All three run on one host."""

    MEMBERS, POLL_S = 3, 0.1
    REPLICA_TIMEOUT = "5s"  # the members share the CPUs with the load, which must not cause a failover

    def __init__(self, runner: Runner, host: Host, programs: str = harness.BIN) -> None:
        self.runner, self.host, self.programs = runner, host, programs
        self.workdir = runner.workdir("members")
        runner.run(os.path.join(harness.TOP, "tests/failover/certify"), self.workdir, host.address)
        harness.write_lines(f"{self.workdir}/password", self.PASSWORD)
        self.members = self.shard_members(0)
        self.address = f"kvs://:{self.PASSWORD}@{','.join(self.members)}"
        self.authority = f"tls-ca-cert-file={self.workdir}/ca.crt"
        self.processes = [self.start_member(member, self.members) for member in self.members]
        self.wait_until_in_sync()
        self.connect_to_primary()

    def shard_members(self, index: int) -> list[str]:
        return [f"{self.host.address}:{self.PORT + index * self.MEMBERS + number}" for number in range(self.MEMBERS)]

    def start_member(self, member: str, members: list[str], *options: str) -> subprocess.Popen:
        workdir = self.workdir
        return self.runner.start(
            *self.host.enter, f"{self.programs}/kvcored", "--members", ",".join(members), "--listen", member,
            "--dir", f"{workdir}/{member}", "--password-file", f"{workdir}/password", f"--{self.authority}",
            "--tls-cert-file", f"{workdir}/{self.host.address}.pem", "--tls-auth-clients", "no",
            "--replica-timeout", self.REPLICA_TIMEOUT, "--unix", f"{workdir}/{member}.sock", *options)

    def wait_until_in_sync(self) -> None:
        wait_until(lambda: len(self.members_in_sync()) == self.MEMBERS, "the members are not in sync", self.POLL_S)

    def connect_to_primary(self) -> None:
        self.primary = next(row["address"] for row in self.members_in_sync() if row["role"] == "primary")
        self.client = self.connect(self.host)

    def kv_command(self, *arguments: str) -> list[str]:
        return [*self.host.enter, f"{self.programs}/kv", "-s", self.address, f"--{self.authority}", *arguments]

    def kv(self, *arguments: str) -> None:
        self.runner.run(*self.kv_command(*arguments))

    def members_in_sync(self) -> list[dict]:
        """Returns no rows while the store has no primary."""
        output = subprocess.run(self.kv_command("--json", "replicas"), capture_output=True, text=True, check=False).stdout
        return [row for row in json.loads(output or "[]") if row["in_sync"]]

    def connect(self, host: Host) -> RawClient:
        return self.connect_to_member(self.primary)

    def connect_to_member(self, member: str) -> RawClient:
        """Bypasses the network and TLS, because a forked job could not share the state of a TLS connection."""
        client = RawClient(f"kv+unix://{self.workdir}/{member}.sock", self.TIMEOUT_S)
        client.call("hello", {"password": self.PASSWORD})
        return client

    def mount(self, name: str, client: Host, *options: str) -> Subject:
        """Mounts as root, who also owns the root directory. The ordinary user may create files there."""
        subject = self.runner.mount(name, *client.enter, f"{self.programs}/kvfs", "-f", "-o", self.authority, *options,
                                    self.address)
        os.chmod(subject.path, 0o1777)
        os.chmod(self.runner.temp, 0o711)
        return subject


class Sshfs:
    """A private sshd with temporary keys, which exports `directory`. The ordinary user can use its mounts."""

    def __init__(self, runner: Runner, host: Host) -> None:
        self.runner, self.host = runner, host
        self.options = runner.sshd(host.address, host.enter)
        self.directory = runner.user_workdir("sshfs.src")

    def mount(self, name: str, client: Host) -> Subject:
        return self.runner.mount(name, *client.enter, "sshfs", "-f", *self.options, "-o", "allow_other",
                                 f"root@{self.host.address}:{self.directory}")


class MooseFs:
    """One master and one chunkserver. MooseFS does not support 127.0.0.1 between the two, so it needs a Host."""

    MASTER_PORT, CHUNKSERVER_PORT = 9421, 9422
    EMPTY_METADATA = "/var/lib/mfs/metadata.mfs.empty"

    def __init__(self, runner: Runner, host: Host) -> None:
        self.runner, self.host = runner, host
        self.nice = os.nice(0)  # MooseFS would otherwise give itself the highest priority
        master, chunkserver, chunks = map(runner.workdir, ("mfsmaster", "mfschunkserver", "chunks"))
        shutil.copy(self.EMPTY_METADATA, f"{master}/metadata.mfs")
        exports = harness.write_lines(f"{master}/exports", "* / rw,alldirs,admin,maproot=0:0")
        self.start("mfsmaster", master, self.MASTER_PORT, f"EXPORTS_FILENAME = {exports}",
                   f"TOPOLOGY_FILENAME = {os.devnull}",
                   *(f"{service}_LISTEN_HOST = {host.address}" for service in ("MATOML", "MATOCS", "MATOCL")))
        disks = harness.write_lines(f"{chunkserver}/disks", chunks)
        self.start("mfschunkserver", chunkserver, self.CHUNKSERVER_PORT, f"HDD_CONF_FILENAME = {disks}",
                   f"MASTER_HOST = {host.address}", f"CSSERV_LISTEN_HOST = {host.address}")

    def start(self, program: str, workdir: str, port: int, *settings: str) -> None:
        config = harness.write_lines(f"{workdir}/config", "WORKING_USER = root", "WORKING_GROUP = root",
                                     f"NICE_LEVEL = {self.nice}", "DISABLE_OOM_KILLER = 0", f"DATA_PATH = {workdir}",
                                     *settings)
        process = self.runner.start(*self.host.enter, f"/usr/sbin/{program}", "-f", "-n", "-c", config, "start")
        self.runner.slow_to_exit.add(process.pid)
        wait_for_process(lambda: is_listening(process, port), process, f"{program} does not listen")

    def mount(self, name: str, client: Host) -> Subject:
        subject = self.runner.mount(name, *client.enter, "mfsmount", "-f", "-H", self.host.address,
                                    "-o", f"mfsnice={self.nice},mfsallowoomkiller")
        self.runner.slow_to_exit.add(subject.pid)
        # The first write waits until the chunkserver has registered.
        os.unlink(harness.write_lines(f"{subject.path}/ready", "ready"))
        return subject
