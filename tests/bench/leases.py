"""Measures what leases cost a mount with a million cached inodes. fleet.py has the node's side."""
import contextlib
import os
import re
import signal
import sys
import time

import harness
from harness import cpu_ns, progress, resident_bytes

sys.path.insert(0, os.path.join(harness.TOP, "tests/lib"))
from raw_client import RawClient  # pylint: disable=wrong-import-position

INODES, FILES_PER_DIR = 1000000, 1000
IDLE_S = PAUSE_S = 3
MIB = 1 << 20


def fill(client, directories):
    for directory in range(directories):
        client.call("mset", *(word for file in range(FILES_PER_DIR) for word in (f"d{directory}/f{file}", "x")))


@contextlib.contextmanager
def cpu_row(report, what, pid, divisor=1):
    """Adds a row with the CPU time that the process and its children use during the block."""
    before_ns = cpu_ns(pid)
    yield
    report.at_most(f"{what}, CPU ms", (cpu_ns(pid) - before_ns) / 1e6 / divisor, None, digits=1)


def read_number(path, name):
    with open(path, encoding="ascii") as file:
        return int(re.search(rf"^{re.escape(name)}\W+(\d+)", file.read(), re.MULTILINE)[1])


def many_inodes(runner, directories, report):
    progress(f"{directories * FILES_PER_DIR} cached inodes")
    address, server = runner.kvcored()
    client, first = RawClient(address), len(report.rows)
    fill(client, directories)
    client.socket.close()
    mount = runner.mount("leases", os.path.join(harness.BIN, "kvfs"), "-f", address)
    server_bytes, slab_kib = resident_bytes(server.pid), read_number("/proc/meminfo", "Slab")

    def walk(what):
        with cpu_row(report, f"stat of all files, {what}", mount.started_pid):
            runner.run("find", mount.path, "-type", "f", "-size", "+1")

    def pause():
        os.kill(mount.pid, signal.SIGSTOP)
        try:
            time.sleep(PAUSE_S)
        finally:
            os.kill(mount.pid, signal.SIGCONT)

    def reconnect():
        if not runner.run("ss", "-HKtn", "state", "established", "dst", address.removeprefix("kv://")):
            raise SystemExit("bench: ss -K has not reset the mount's connection")

    walk("first time")
    report.at_most("cached inodes", read_number(f"{mount.path}/.kvfs/stats", "cache.inodes"), None, digits=0)
    for what, size_bytes in (("memory of kvfs", resident_bytes(mount.pid)),
                             ("growth of the kernel's slabs", (read_number("/proc/meminfo", "Slab") - slab_kib) * 1024),
                             ("growth of the server", resident_bytes(server.pid) - server_bytes)):
        report.at_most(f"{what}, MiB", size_bytes / MIB, None, digits=0)
    walk("second time")
    with cpu_row(report, "an idle second", mount.started_pid, IDLE_S):
        time.sleep(IDLE_S)
    for fault in (pause, reconnect):
        with cpu_row(report, f"a {fault.__name__}", mount.started_pid):
            fault()
            start_s = time.monotonic()
            runner.run("cat", f"{mount.path}/d0/f0")
            waited_s = time.monotonic() - start_s
            time.sleep(IDLE_S)
            runner.wait_until_idle()
        report.at_most(f"first read after the {fault.__name__}, seconds", waited_s, None)
        walk(f"after the {fault.__name__}")
    progress("")
    report.table(f"A mount of {directories * FILES_PER_DIR:,} files; CPU time of kvfs and its keeper", first)


def run(runner, options, report):
    many_inodes(runner, max(1, int(INODES * options.scale) // FILES_PER_DIR), report)
