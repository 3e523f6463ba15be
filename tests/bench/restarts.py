"""Measures how long programs pause when a mount's daemon is killed or upgraded, and the size of the mount's journal."""
import argparse
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Callable

import harness
from harness import Runner, progress
from leases import FILES_PER_DIR, MIB, RawClient, fill, read_number
from report import Report

KVFS = os.path.join(harness.BIN, "kvfs")
INODES = (10_000, 100_000, 1_000_000)
PAUSE_BAR_S = 0.3  # for each INODES[0] cached inodes
RESTARTS = 3
OPENS = 200_000


def longest_pause_s(runner: Runner, path: str, restart: Callable[[], None]) -> float:
    """Returns the longest time that a program takes to open and read the file, until the restart's work is done."""
    done = threading.Event()

    def read_until_done() -> float:
        longest_s = 0.0
        while not done.is_set():
            start_s = time.monotonic()
            with open(path, "rb") as file:
                file.read()
            longest_s = max(longest_s, time.monotonic() - start_s)
            time.sleep(0.002)
        return longest_s

    with ThreadPoolExecutor(1) as pool:
        reader = pool.submit(read_until_done)
        try:
            restart()
            runner.wait_until_idle()
        finally:
            done.set()
        return reader.result()


def measure(runner: Runner, directories: int, opens: int, report: Report) -> None:
    inodes, first = directories * FILES_PER_DIR, len(report.rows)
    progress(f"restarts with {inodes} cached inodes")
    address, server = runner.kvcored()
    client = RawClient(address)
    fill(client, directories)
    client.socket.close()
    mount = runner.mount(f"restarts-{first}", KVFS, "-f", address)
    stats, file = f"{mount.path}/.kvfs/stats", f"{mount.path}/d0/f0"

    def cache_all() -> None:
        runner.run("find", mount.path, "-type", "f", "-size", "+1")
        runner.wait_until_idle()

    def crash() -> None:
        os.kill(read_number(stats, "pid"), signal.SIGKILL)
        os.statvfs(mount.path)

    def upgrade() -> None:
        runner.run(KVFS, "--restart", mount.path)

    cache_all()
    report.at_most("cached inodes", read_number(stats, "cache.inodes"), None, digits=0)
    report.at_most("journal, MiB", read_number(stats, "journal.bytes") / MIB, None)
    for what, restart in (("kill -9", crash), ("an upgrade", upgrade)):
        pauses_s = []
        for _ in range(RESTARTS):
            pauses_s.append(longest_pause_s(runner, file, restart))
            cache_all()
        report.at_most(f"pause at {what}, seconds", pauses_s, PAUSE_BAR_S * max(1, inodes / INODES[0]), digits=3)
    largest_bytes = 0
    for number in range(opens):
        os.close(os.open(file, os.O_RDONLY))
        if number % 1000 == 0:
            largest_bytes = max(largest_bytes, read_number(stats, "journal.bytes"))
    report.at_most(f"largest journal during {opens:,} more opens, MiB", largest_bytes / MIB, None)
    runner.unmount(mount)
    runner.kill([server])
    progress("")
    report.table(f"Restarts of a mount of {inodes:,} files", first)


def run(runner: Runner, options: argparse.Namespace, report: Report) -> None:
    for inodes in INODES:
        measure(runner, max(1, int(inodes * options.scale) // FILES_PER_DIR), int(OPENS * options.scale), report)
