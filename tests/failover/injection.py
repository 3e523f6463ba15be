"""What goes wrong in a round of rounds.py. A fault strikes a node, a sentinel or a whole host, and lasts until it is mended.

    kill      SIGKILL; started again when it is mended
    pause     SIGSTOP
    restart   SIGTERM or SIGKILL, and started again at once
    cut       no packet comes or leaves; deaf: none comes; mute: none leaves
    full      the disk has no room
  of hosts only:
    link      it and one other host do not reach each other, and everybody else reaches both
    isolate   it reaches the clients but no other host, so a primary there cannot learn that it has been replaced
    power     it vanishes: nobody is told that its connections have ended
    move      the same, and it comes back with another IP address under its name

Each function below is a generator: it strikes, yields, and mends.
"""
import contextlib
import itertools
import os
import signal
import socket
import subprocess

from cluster import DISK

TABLES = itertools.count()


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
        daemon.end(fault.signal)
        daemon.start()
    yield


def dropping(host, coming, leaving):
    """Packets on its cable that match one of these."""
    table = f"inet fault{next(TABLES)}"
    lines = [f"add table {table}"]
    for hook, cable, matches in (("input", "iifname", coming), ("output", "oifname", leaving)):
        lines.append(f"add chain {table} {hook} {{ type filter hook {hook} priority 0; }}")
        lines += [f"add rule {table} {hook} meta {cable} cable {match} drop" for match in matches]
    host.run("nft -f -", "\n".join(lines) + "\n")
    yield
    host.run(f"nft delete table {table}")


def packets_of(fault):
    """(those that come, those that leave)"""
    if fault.part == "host":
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


def power(fault):
    with contextlib.contextmanager(cut)(fault):
        for daemon in fault.daemons:
            daemon.end()
        yield
        # A machine that starts knows nothing of its old connections.
        subprocess.run(fault.host.there + ["ss", "-Kt", "state", "connected"], check=False, capture_output=True)
        if fault.kind == "move":
            renumber(fault.host)
    for daemon in fault.daemons:
        daemon.start()


move = power


def renumber(host):
    """From 10.77.0.1 to .11, .21 and so on. /etc/hosts is written in one piece and never shrinks: others are reading it."""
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
KINDS = OF_DAEMONS + ("link", "isolate", "power", "move")


class Fault:
    def __init__(self, chance, kind, cluster, primary, at_primary):
        others = [host for host in cluster.hosts if host is not primary]
        self.kind, self.host = kind, primary if at_primary else chance.choice(others)
        self.part = chance.choice(("node", "node", "sentinel", "host", "host"))
        if cluster.inside or kind not in OF_DAEMONS:
            self.part = "host"
        self.daemons = self.host.daemons if self.part == "host" else [getattr(self.host, self.part)]
        self.other = chance.choice([host for host in cluster.hosts if host is not self.host])
        self.signal = chance.choice((signal.SIGTERM, signal.SIGKILL))
        self.role = "primary" if at_primary else "replica"
        self.steps = globals()[kind](self)

    def __str__(self):
        detail = {"link": f" to {self.other.name}", "restart": f" by {self.signal.name}"}.get(self.kind, "")
        return f"{self.kind} {self.part} {self.host.name} ({self.role}){detail}"

    def strike(self):
        next(self.steps)

    def mend(self):
        next(self.steps, None)
