"""A private network of three server hosts and one client host. Each host is a network namespace that ends with its
processes.

The bridge is on the client host. Nothing else listens on this network, so ports are assigned sequentially.
"""
import ctypes
import fcntl
import itertools
import os
import socket
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor

from harness import Runner, wait_for_process

HOSTS = ("a", "b", "c")
CLIENTS = "clients"
ADDRESS = {"a": "10.77.0.1", "b": "10.77.0.2", "c": "10.77.0.3", CLIENTS: "10.77.0.100"}
FIRST_PORT, LAST_PORT = 2000, 32000  # below the ephemeral port range
SIOCGIFFLAGS, SIOCSIFFLAGS, IFF_UP, IFREQ = 0x8913, 0x8914, 1, struct.Struct("16sH22x")  # netdevice(7)


class Network:
    def __init__(self, runner: Runner) -> None:
        self.runner = runner
        self.ports = itertools.cycle(range(FIRST_PORT, LAST_PORT))
        self.holders = {host: self.start_host() for host in ADDRESS}
        self.ip(CLIENTS, "link set lo up", "link add name lan type bridge", f"addr add {ADDRESS[CLIENTS]}/24 dev lan",
                "link set lan address 02:00:00:00:00:64 up")
        for host in HOSTS:
            self.ip(CLIENTS, f"link add name {host} type veth peer name cable netns {self.holders[host].pid}",
                    f"link set dev {host} master lan up")
            self.ip(host, "link set lo up", f"addr add {ADDRESS[host]}/24 dev cable", "link set cable up")
        with ThreadPoolExecutor(1) as thread:
            self.switch = thread.submit(self.socket_at, CLIENTS).result()

    def socket_at(self, host: str) -> socket.socket:
        """Permanently moves the calling thread to the host, and returns a socket there."""
        with open(f"/proc/{self.holders[host].pid}/ns/net", "rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                raise SystemExit(f"bench: cannot enter the host {host}: {os.strerror(ctypes.get_errno())}")
        return socket.socket()

    def start_host(self) -> subprocess.Popen[str]:
        holder = self.runner.start("unshare", "--net", "sleep", "infinity")
        wait_for_process(lambda: os.readlink(f"/proc/{holder.pid}/ns/net") != os.readlink("/proc/self/ns/net"), holder,
                         "unshare makes no network namespace")
        return holder

    def at(self, host: str) -> tuple[str, str]:
        """Returns the command prefix that runs a command on the host, without forking."""
        return "nsenter", f"--net=/proc/{self.holders[host].pid}/ns/net"

    def ip(self, host: str, *commands: str) -> None:
        for command in commands:
            self.runner.run(*self.at(host), "ip", *command.split())

    def unplug(self, host: str) -> None:
        """Takes the host's link down. Avoids ip(8), whose startup time would count as part of the failover."""
        name, flags = IFREQ.unpack(fcntl.ioctl(self.switch, SIOCGIFFLAGS, IFREQ.pack(host.encode(), 0)))
        fcntl.ioctl(self.switch, SIOCSIFFLAGS, IFREQ.pack(name, flags & ~IFF_UP))

    def plug(self, host: str) -> None:
        self.ip(CLIENTS, f"link set dev {host} up")

    def close(self) -> None:
        self.switch.close()
        self.runner.kill(list(self.holders.values()))
