"""Three hosts and one for the clients, in a network of their own: network namespaces, which end with their processes.

The bridge that joins them is at the clients' host. Nothing else listens in this network, so ports are counted out."""
import ctypes
import fcntl
import itertools
import os
import socket
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor

from rig import Rig, await_for

HOSTS = ("a", "b", "c")
CLIENTS = "clients"
ADDRESS = {"a": "10.77.0.1", "b": "10.77.0.2", "c": "10.77.0.3", CLIENTS: "10.77.0.100"}
FIRST_PORT, LAST_PORT = 2000, 32000  # below those of outgoing connections
SIOCGIFFLAGS, SIOCSIFFLAGS, IFF_UP, IFREQ = 0x8913, 0x8914, 1, struct.Struct("16sH22x")  # netdevice(7)


class Network:
    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        self.ports = itertools.cycle(range(FIRST_PORT, LAST_PORT))
        self.keepers = {host: self.begin_host() for host in ADDRESS}
        self.ip(CLIENTS, "link set lo up", "link add name lan type bridge", f"addr add {ADDRESS[CLIENTS]}/24 dev lan",
                "link set lan address 02:00:00:00:00:64 up")
        for host in HOSTS:
            self.ip(CLIENTS, f"link add name {host} type veth peer name cable netns {self.keepers[host].pid}",
                    f"link set dev {host} master lan up")
            self.ip(host, "link set lo up", f"addr add {ADDRESS[host]}/24 dev cable", "link set cable up")
        with ThreadPoolExecutor(1) as thread:
            self.switch = thread.submit(self.socket_at, CLIENTS).result()

    def socket_at(self, host: str) -> socket.socket:
        """Moves the calling thread to that host for good."""
        with open(f"/proc/{self.keepers[host].pid}/ns/net", "rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                raise SystemExit(f"bench: cannot enter the host {host}: {os.strerror(ctypes.get_errno())}")
        return socket.socket()

    def begin_host(self) -> subprocess.Popen[str]:
        keeper = self.rig.start("unshare", "--net", "sleep", "infinity")
        await_for(lambda: os.readlink(f"/proc/{keeper.pid}/ns/net") != os.readlink("/proc/self/ns/net"), keeper,
                  "unshare makes no network namespace")
        return keeper

    def at(self, host: str) -> tuple[str, str]:
        """The words that run the command behind them on that host, in the same process."""
        return "nsenter", f"--net=/proc/{self.keepers[host].pid}/ns/net"

    def ip(self, host: str, *commands: str) -> None:
        for command in commands:
            self.rig.run(*self.at(host), "ip", *command.split())

    def unplug(self, host: str) -> None:
        """Without ip(8), since the time that it takes to start would count as part of the failover."""
        name, flags = IFREQ.unpack(fcntl.ioctl(self.switch, SIOCGIFFLAGS, IFREQ.pack(host.encode(), 0)))
        fcntl.ioctl(self.switch, SIOCSIFFLAGS, IFREQ.pack(name, flags & ~IFF_UP))

    def plug(self, host: str) -> None:
        self.ip(CLIENTS, f"link set dev {host} up")

    def close(self) -> None:
        self.switch.close()
        self.rig.kill(list(self.keepers.values()))
