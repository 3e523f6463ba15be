"""The faults that rounds.py injects. A fault targets a node, a sentinel or a whole host, and lasts until it is removed.

    kill      SIGKILL; the process is restarted when the fault is removed
    pause     SIGSTOP
    restart   SIGTERM or SIGKILL, followed by an immediate restart
    cut       all packets are dropped; deaf: only incoming packets; mute: only outgoing packets
    full      the disk is full
    hang      no sync returns
  for the primary only:
    slow      like kill, while each sync of every node and sentinel takes 0.3 to 2 s
  for hosts only:
    link      the host and one other host cannot reach each other, but all others reach both
    isolate   the host reaches only the clients, so a primary on it cannot learn that it has been replaced
    inbound   the host's ports are closed, but its own connections work; outbound: the reverse
    large     packets above 1,000 bytes are dropped
    lossy     a fifth of the packets is dropped, in each direction; mild: a hundredth
    power     the host disappears without closing its connections
    move      like power, but the host returns with a new IP address under the same name

Each fault is a generator that injects the fault, yields, and then removes it.
"""
import contextlib
import itertools
import os
import signal
import socket
import subprocess

from cluster import DISK, ETCD_PORT, NODE_PORT, SENTINEL_PORT

TABLES = itertools.count()
TO_SERVERS = f"tcp dport {{ {NODE_PORT}, {SENTINEL_PORT}, {ETCD_PORT} }}"


def kill(fault):
    for daemon in fault.daemons:
        daemon.end()
    yield
    for daemon in fault.daemons:
        daemon.start()


def pause(fault):
    for daemon in fault.daemons:
        daemon.send(signal.SIGSTOP)
    yield
    for daemon in fault.daemons:
        daemon.send(signal.SIGCONT)


def restart(fault):
    for daemon in fault.daemons:
        daemon.end(signal.SIGKILL if "hang" in daemon.disk_faults else fault.signal)  # a shutdown needs the disk
        daemon.start()
    yield


def dropping(host, incoming, outgoing):
    """Drops the packets on the host's interface that match one of these nft expressions."""
    table = f"inet fault{next(TABLES)}"
    lines = [f"add table {table}"]
    for hook, cable, matches in (("input", "iifname", incoming), ("output", "oifname", outgoing)):
        lines.append(f"add chain {table} {hook} {{ type filter hook {hook} priority 0; }}")
        lines += [f"add rule {table} {hook} meta {cable} cable {match} drop" for match in matches]
    host.run("nft -f -", "\n".join(lines) + "\n")
    yield
    host.run(f"nft delete table {table}")


def packets_of(fault):
    """Returns the nft expressions for the target's (incoming, outgoing) packets."""
    if fault.target == "host":
        return [""], [""]
    port = fault.daemons[0].port
    return [f"meta skgid {port}", f"tcp dport {port}"], [f"meta skgid {port}", f"tcp sport {port}"]


def cut(fault):
    return dropping(fault.host, *packets_of(fault))


def deaf(fault):
    return dropping(fault.host, packets_of(fault)[0], [])


def mute(fault):
    return dropping(fault.host, [], packets_of(fault)[1])


def link(fault):
    other = socket.gethostbyname(fault.other.name)
    return dropping(fault.host, [f"ip saddr {other}"], [f"ip daddr {other}"])


def isolate(fault):
    clients = socket.gethostbyname("clients")
    return dropping(fault.host, [f"ip saddr != {clients}"], [f"ip daddr != {clients}"])


def inbound(fault):
    return dropping(fault.host, [TO_SERVERS], [])


def outbound(fault):
    return dropping(fault.host, [], [TO_SERVERS])


def losing(host, match):
    """Drops packets in both directions. Outgoing ones vanish at the bridge, because TCP notices a local drop."""
    table = f"netdev fault{next(TABLES)}"
    chain = f'chain ingress {{ type filter hook ingress device "{host.name}" priority 0; ip protocol tcp {match} drop; }}'
    subprocess.run(["nft", f"table {table} {{ {chain}; }}"], check=True)
    yield from dropping(host, [match], [])
    subprocess.run(["nft", f"delete table {table}"], check=True)


def large(fault):
    return losing(fault.host, "meta length > 1000")


def lossy(fault):
    return losing(fault.host, "numgen random mod 5 == 0")


def mild(fault):
    return losing(fault.host, "numgen random mod 100 == 0")


def resize(disk, size):
    subprocess.run(["mount", "-o", f"remount,size={size}", disk], check=True)


def full(fault):
    for daemon in fault.daemons:
        disk = os.statvfs(daemon.disk)
        resize(daemon.disk, (disk.f_blocks - disk.f_bfree) * disk.f_frsize + (32 << 20))
        with contextlib.suppress(OSError), open(f"{daemon.disk}/filler", "ab", buffering=0) as filler:
            os.posix_fallocate(filler.fileno(), 0, 24 << 20)
            while True:
                filler.write(bytes(1 << 20))
    yield
    for daemon in fault.daemons:
        resize(daemon.disk, DISK)
        os.truncate(f"{daemon.disk}/filler", 0)


@contextlib.contextmanager
def disk_fault(daemons, setting):
    for daemon in daemons:
        daemon.disk_faults.append(setting)
        daemon.apply_disk_faults()
    yield
    for daemon in daemons:
        daemon.disk_faults.remove(setting)
        daemon.apply_disk_faults()


def hang(fault):
    with disk_fault(fault.daemons, "hang"):
        yield


def slow(fault):
    with disk_fault(fault.cluster.daemons, fault.sync_ms):
        yield from kill(fault)


def power(fault):
    with contextlib.contextmanager(cut)(fault):
        for daemon in fault.daemons:
            daemon.end()
        yield
        # A rebooted machine has none of its old connections.
        subprocess.run(fault.host.there + ["ss", "-Kt", "state", "connected"], check=False, capture_output=True)
        if fault.kind == "move":
            renumber(fault.host)
    for daemon in fault.daemons:
        daemon.start()


move = power


def renumber(host):
    """Changes 10.77.0.1 to .11, .21 and so on. Others read /etc/hosts, so it is updated by one write and never
    shrinks."""
    old = socket.gethostbyname(host.name)
    network, _, number = old.rpartition(".")
    new = f"{network}.{(int(number) + 10) % 100}"
    host.run(f"ip addr del {old}/24 dev cable")
    host.run(f"ip addr add {new}/24 dev cable")
    with open("/etc/hosts", "r+", encoding="ascii") as hosts:
        text = hosts.read()
        hosts.seek(0)
        hosts.write(text.replace(f"{old} {host.name}\n", f"{new} {host.name}\n").ljust(len(text), "\n"))


OF_DAEMONS = ("kill", "pause", "restart", "cut", "deaf", "mute", "full")
OF_HOSTS = ("link", "isolate", "power", "move")
OF_NETWORKS = ("inbound", "outbound", "large", "lossy", "mild")
QUICK_KINDS = OF_DAEMONS + OF_HOSTS
KINDS = QUICK_KINDS + ("hang", "slow") + OF_NETWORKS


class Fault:
    def __init__(self, rng, kind, cluster, primary, at_primary, target=None):
        if kind == "slow":
            at_primary, target = True, rng.choice(("node", "host"))
        self.cluster, self.sync_ms = cluster, rng.randint(300, 2000) if kind == "slow" else 0
        others = [host for host in cluster.hosts if host is not primary]
        self.kind, self.host = kind, primary if at_primary else rng.choice(others)
        self.target = target or rng.choice(("node", "node", "sentinel", "host", "host"))
        if cluster.inside or kind in OF_HOSTS + OF_NETWORKS:
            self.target = "host"
        self.daemons = self.host.daemons if self.target == "host" else [getattr(self.host, self.target)]
        self.other = rng.choice([host for host in cluster.hosts if host is not self.host])
        self.signal = rng.choice((signal.SIGTERM, signal.SIGKILL))
        self.role = "primary" if at_primary else "replica"
        self.steps = globals()[kind](self)

    def __str__(self):
        detail = {"link": f" to {self.other.name}", "restart": f" by {self.signal.name}",
                  "slow": f" with syncs of {self.sync_ms} ms"}.get(self.kind, "")
        return f"{self.kind} {self.target} {self.host.name} ({self.role}){detail}"

    def inject(self):
        next(self.steps)

    def remove(self):
        next(self.steps, None)
