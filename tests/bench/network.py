"""Private networks for benchmarks. Each host is a network namespace that ends with its processes."""
import contextlib
import ctypes
import fcntl
import itertools
import os
import signal
import socket
import statistics
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import LIBC, TOP, UID, Runner, T, wait_for_process

HOSTS = ("a", "b", "c")
CLIENTS = "clients"
ADDRESS = {"a": "10.77.0.1", "b": "10.77.0.2", "c": "10.77.0.3", CLIENTS: "10.77.0.100"}
FIRST_PORT, LAST_PORT = 2000, 32000  # below the ephemeral port range
SIOCGIFFLAGS, SIOCSIFFLAGS, IFF_UP, IFREQ = 0x8913, 0x8914, 1, struct.Struct("16sH22x")  # netdevice(7)
ECHOES = 200
WIDE_WINDOW_BYTES = 64 << 20


class Host:
    """A network namespace without routes to the outside. Its address is on its loopback device."""

    def __init__(self, runner: Runner, address: str) -> None:
        self.runner, self.address = runner, address
        self.holder = runner.start("unshare", "--net", "sleep", "infinity")
        self.namespace = f"/proc/{self.holder.pid}/ns/net"
        wait_for_process(lambda: os.readlink(self.namespace) != os.readlink("/proc/self/ns/net"), self.holder,
                         "unshare did not create a network namespace")
        self.enter = "nsenter", f"--net={self.namespace}"  # a command prefix; it does not fork
        self.ip("link set lo up", f"addr add {address}/32 dev lo")

    def ip(self, *commands: str) -> None:
        for command in commands:
            self.runner.run(*self.enter, "ip", *command.split())

    def call(self, function: Callable[[], T]) -> T:
        """Calls the function on this host. The sockets that it creates stay there."""
        def enter_and_call() -> T:
            with open(self.namespace, "rb") as namespace:
                if LIBC.setns(namespace.fileno(), 0):
                    raise SystemExit(f"bench: cannot enter the host {self.address}: {os.strerror(ctypes.get_errno())}")
            return function()

        with ThreadPoolExecutor(1) as thread:  # setns moves only the calling thread
            return thread.submit(enter_and_call).result()

    def new_socket(self) -> socket.socket:
        return self.call(socket.socket)


def build_relay(runner: Runner) -> str:
    return runner.build(os.path.join(TOP, "tests/bench/relay.c"), "-D_GNU_SOURCE")


def start_relay(ends: dict[str, Host], round_trip_us: int, program: str = "", log: str = "") -> subprocess.Popen:
    """Routes the packets between two hosts through relay.c. Each key of `ends` names the new device on its host."""
    (first_device, first), (second_device, second) = ends.items()
    # The real user ID lets the ordinary user's jobs signal the relay.
    relay = first.runner.start(*first.enter, "setpriv", f"--ruid={UID}", program or build_relay(first.runner),
                               str(round_trip_us), *([log] if log else []))
    if relay.stdout.readline() != "ready\n":
        raise SystemExit("bench: the relay did not start; it needs /dev/net/tun")
    first.ip(f"link set dev client name {first_device}",
             f"link set dev server netns {second.holder.pid} name {second_device}")
    # Large packets take the place of a network card's segmentation offload.
    for device, host, other in (first_device, first, second), (second_device, second, first):
        host.ip(f"link set dev {device} mtu 65000 up", f"route add {other.address} dev {device} src {host.address}")
    return relay


class DelayedLink:
    """A client host and a server host, connected by relay.c. `program` is the relay, if it is already built, and
    `log` is the file for the times of its round trips."""

    def __init__(self, runner: Runner, round_trip_us: int, program: str = "", log: str = "") -> None:
        self.client, self.server = Host(runner, "10.77.1.2"), Host(runner, "10.77.1.1")
        self.relay = start_relay({"client": self.client, "server": self.server}, round_trip_us, program, log)

    def limit_rate(self, mbit_per_s: int) -> None:
        for host, device in (self.client, "client"), (self.server, "server"):
            host.runner.run(*host.enter, "tc", "qdisc", "add", "dev", device, "root", "tbf", "rate", f"{mbit_per_s}mbit",
                            "burst", "200kb", "latency", "20ms")

    def widen_tcp_windows(self) -> None:
        """Keeps TCP from limiting a later connection. With Linux's defaults, it carries at most 4 MiB per round trip."""
        buffers = f"4096 {WIDE_WINDOW_BYTES} {WIDE_WINDOW_BYTES}"
        settings = {"wmem": buffers, "rmem": buffers, "slow_start_after_idle": "0", "congestion_control": "reno"}
        for host in self.client, self.server:
            for name, value in settings.items():
                host.call(lambda: Path(f"/proc/sys/net/ipv4/tcp_{name}").write_text(value, "ascii"))

    def add_second_client(self) -> Host:
        """Returns a host whose packets the first client forwards, so that a chain of round trips can include both."""
        first, second = self.client, Host(self.client.runner, "10.77.1.3")
        first.runner.run(*first.enter, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
        first.ip(f"link add name second up mtu 65000 type veth peer name first netns {second.holder.pid}",
                 f"route add {second.address} dev second")
        second.ip("link set dev first mtu 65000 up", f"route add {first.address} dev first",
                  f"route add {self.server.address} via {first.address} src {second.address}")
        self.server.ip(f"route add {second.address} dev server")
        return second

    def round_trips(self) -> int:
        """Returns the number of sequential round trips so far."""
        os.kill(self.relay.pid, signal.SIGUSR1)
        assert self.relay.stdout
        return int(self.relay.stdout.readline())

    def transferred_bytes(self) -> int:
        """Returns the bytes of all IP packets so far, in both directions."""
        devices = Path(f"/proc/{self.client.holder.pid}/net/dev").read_text("ascii")
        counters = devices.partition("client:")[2].split()
        return int(counters[0]) + int(counters[8])  # received and sent

    def measure_ms(self) -> float:
        """Returns the median time in which one byte crosses the link and returns, over TCP."""
        with self.server.new_socket() as listener, self.client.new_socket() as near:
            listener.bind((self.server.address, 0))
            listener.listen()
            near.settimeout(10)
            near.connect(listener.getsockname())
            with listener.accept()[0] as far:
                times_ms = []
                for _ in range(ECHOES):
                    start_s = time.monotonic()
                    near.sendall(b"x")
                    far.sendall(far.recv(1))
                    near.recv(1)
                    times_ms.append((time.monotonic() - start_s) * 1000)
        return statistics.median(times_ms)


class Network:
    """Three server hosts and one client host, which has the bridge. Nothing else listens on this network, so ports are
    assigned sequentially."""

    def __init__(self, runner: Runner) -> None:
        self.runner = runner
        self.ports = itertools.cycle(range(FIRST_PORT, LAST_PORT))
        self.hosts = {name: Host(runner, address) for name, address in ADDRESS.items()}
        clients = self.hosts[CLIENTS]
        clients.ip("link add name lan type bridge", f"addr add {clients.address}/24 dev lan",
                   "link set lan address 02:00:00:00:00:64 up")
        for name in HOSTS:
            host = self.hosts[name]
            clients.ip(f"link add name {name} type veth peer name cable netns {host.holder.pid}",
                       f"link set dev {name} master lan up")
            host.ip(f"addr add {host.address}/24 dev cable", "link set cable up")
        self.switch = clients.new_socket()
        self.relays: dict[tuple[str, str], subprocess.Popen] = {}

    def at(self, host: str) -> tuple[str, str]:
        """Returns the command prefix that runs a command on the host, without forking."""
        return self.hosts[host].enter

    def unplug(self, host: str) -> None:
        """Takes the host's link down. Avoids ip(8), whose startup time would count as part of the failover."""
        name, flags = IFREQ.unpack(fcntl.ioctl(self.switch, SIOCGIFFLAGS, IFREQ.pack(host.encode(), 0)))
        fcntl.ioctl(self.switch, SIOCSIFFLAGS, IFREQ.pack(name, flags & ~IFF_UP))

    def plug(self, host: str) -> None:
        self.hosts[CLIENTS].ip(f"link set dev {host} up")

    @contextlib.contextmanager
    def delayed(self, round_trip_us: int, program: str) -> Iterator[None]:
        """Delays the packets between the server hosts. The clients' packets are not delayed."""
        for first, second in itertools.combinations(HOSTS, 2):
            ends = {f"to_{second}": self.hosts[first], f"to_{first}": self.hosts[second]}
            self.relays[first, second] = start_relay(ends, round_trip_us, program)
        yield
        self.runner.kill(list(self.relays.values()))  # their devices and routes disappear with them
        self.relays.clear()

    @contextlib.contextmanager
    def isolated(self, host: str) -> Iterator[None]:
        """Passes no packet to or from the host. Unlike with `unplug`, its link stays up, so it keeps its ARP cache."""
        relays = [relay for pair, relay in self.relays.items() if host in pair]
        self.hosts[CLIENTS].ip(f"link set dev {host} nomaster")
        for relay in relays:
            relay.send_signal(signal.SIGSTOP)
        yield
        for relay in relays:
            relay.send_signal(signal.SIGCONT)
        self.hosts[CLIENTS].ip(f"link set dev {host} master lan")

    def close(self) -> None:
        self.switch.close()
        self.runner.kill([*self.relays.values(), *(host.holder for host in self.hosts.values())])
