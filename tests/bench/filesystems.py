"""Starts the servers of kvfs, sshfs and MooseFS on a host, and mounts them from that host or from another one."""
import json
import os
import shutil

import harness
from harness import Runner, Subject, is_listening, wait_for_process
from network import Host

KVFS, KVCORED, KV = (os.path.join(harness.BIN, name) for name in ("kvfs", "kvcored", "kv"))


def has_mount_option(runner: Runner, option: str) -> bool:
    """Returns whether the programs under test, which may be an older release, have this option."""
    return option in runner.run(KVFS, "--help").replace(",", " ").split()


class Kvfs:
    PORT = 7400
    PASSWORD = "bench"  # a node accepts remote clients only with a password

    def __init__(self, runner: Runner, host: Host) -> None:
        self.runner, self.host = runner, host
        workdir = runner.workdir("kvcored")
        password = harness.write_lines(f"{workdir}/password", self.PASSWORD)
        process = runner.start(*host.enter, KVCORED, "--listen", f"{host.address}:{self.PORT}", "--password-file",
                               password, "--dir", f"{workdir}/data")
        wait_for_process(lambda: is_listening(process, self.PORT), process, "kvcored does not listen")
        self.address = f"kv://:{self.PASSWORD}@{host.address}:{self.PORT}"

    def mount(self, name: str, client: Host, *options: str) -> Subject:
        return self.runner.mount(name, *client.enter, KVFS, "-f", *options, self.address)

    def requests(self) -> int:
        """Returns the number of requests other than pings that the server has received, with those of this query."""
        info = json.loads(self.runner.run(*self.host.enter, KV, "-s", self.address, "--json", "info"))
        return int(info["stats"]["requests"]) - int(info["calls"].get("ping", 0))


class Sshfs:
    """A private sshd with temporary keys, which exports `directory`."""

    def __init__(self, runner: Runner, host: Host) -> None:
        self.runner, self.host = runner, host
        self.options = runner.sshd(host.address, host.enter)
        self.directory = runner.workdir("sshfs.src")

    def mount(self, name: str, client: Host) -> Subject:
        return self.runner.mount(name, *client.enter, "sshfs", "-f", *self.options,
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
