"""Measures a mount of the peer with a million keys: the first listing, a later one, memory, and round trips."""
import argparse
import contextlib
import os
import queue
import re
import socket
import statistics
import subprocess
import threading
import time

import harness
from harness import Runner, progress
from report import Report

KEYS, DIRECTORY_KEYS, LISTINGS, READS = 1000000, 100, 200, 20
SCAN_BAR, LIST_BAR_MS, MEMORY_BAR_BYTES, TRIPS_BAR = 1 / 1.5, 5, 150, 3
PAUSE_MS = 20  # of the relay, for each reply


def fill(port: int, keys: int) -> None:
    commands = "".join(f"SET user:{i // DIRECTORY_KEYS}:item{i} {i:064}\r\n" for i in range(keys))
    subprocess.run(["redis-cli", "-p", str(port), "--pipe"], input=commands, text=True, check=True,
                   stdout=subprocess.DEVNULL)


def count_scans(runner: Runner, port: int) -> int:
    match = re.search(r"cmdstat_scan:calls=(\d+)", runner.run("redis-cli", "-p", str(port), "info", "commandstats"))
    return int(match.group(1)) if match else 0


def time_s(runner: Runner, *command: str) -> float:
    start = time.monotonic()
    subprocess.run(runner.command(command), check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - start


def mount(runner: Runner, name: str, port_and_db: str) -> harness.Subject:
    return runner.mount(name, os.path.join(harness.BIN, "kvfs"), "-f", "-o", "sep=:",
                        f"redis://127.0.0.1:{port_and_db}")


def forward(source: socket.socket, target: socket.socket, pause_s: float) -> None:
    """Forwards bytes until the connection ends, each piece `pause_s` after its own arrival."""
    pieces: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

    def send() -> None:
        with contextlib.suppress(OSError):
            while (piece := pieces.get())[1]:
                time.sleep(max(0, piece[0] - time.monotonic()))
                target.sendall(piece[1])
            target.shutdown(socket.SHUT_RDWR)

    threading.Thread(target=send, daemon=True).start()
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            pieces.put((time.monotonic() + pause_s, data))
    pieces.put((0, b""))


def relay(listener: socket.socket, port: int) -> None:
    with contextlib.suppress(OSError):
        while True:
            client, server = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
            for source, target, pause_s in (client, server, 0.0), (server, client, PAUSE_MS / 1000):
                target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=forward, args=(source, target, pause_s), daemon=True).start()


def count_round_trips(runner: Runner, port: int) -> int:
    """Returns how many replies `cat` waits for in sequence, from its time behind a relay that delays each."""
    runner.run("redis-cli", "-p", str(port), "-n", "1", "set", "user:7:name", "ann")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=relay, args=(listener, port), daemon=True).start()
        subject = mount(runner, "relayed", f"{listener.getsockname()[1]}/1")
        times = [time_s(runner, "cat", os.path.join(subject.path, "user/7/name")) for _ in range(READS)]
        runner.unmount(subject)
        listener.shutdown(socket.SHUT_RDWR)
    return int(statistics.median(times) * 1000 / PAUSE_MS)


def run(runner: Runner, options: argparse.Namespace, report: Report) -> None:
    keys = max(int(KEYS * min(1, options.scale)), DIRECTORY_KEYS)
    port, _ = runner.peer()
    progress(f"setting {keys} keys")
    fill(port, keys)
    ours, theirs, listings, memory, scans = [], [], [], [], 0
    for number in range(options.rounds):
        progress(f"round {number + 1}")
        theirs.append(time_s(runner, "redis-cli", "-p", str(port), "--scan"))
        start = time.monotonic()
        subject = mount(runner, f"redis{number}", f"{port}/0")
        names = runner.run("ls", os.path.join(subject.path, "user")).split()
        ours.append(time.monotonic() - start)
        if len(names) != -(-keys // DIRECTORY_KEYS):
            raise SystemExit(f"bench: the first listing has {len(names)} names")
        scans -= count_scans(runner, port)
        listings += [time_s(runner, "ls", os.path.join(subject.path, "user", name)) for name in names[:LISTINGS]]
        scans += count_scans(runner, port)
        memory.append(harness.resident_bytes(subject.pid) / keys)
        runner.unmount(subject)
    progress("")
    first = len(report.rows)
    report.add("from mounting to the first listing / redis-cli --scan, seconds", ours, theirs, SCAN_BAR)
    report.at_most(f"ls of {DIRECTORY_KEYS} names, with the start of ls, ms", [took * 1000 for took in listings],
                   LIST_BAR_MS)
    report.at_most("SCAN commands during those listings", scans, 0, digits=0)
    report.at_most("the daemon's resident memory, bytes per key", memory, MEMORY_BAR_BYTES, digits=0)
    report.at_most("cat of a small key in a subdirectory, round trips", count_round_trips(runner, port), TRIPS_BAR,
                   digits=0)
    report.table(f"A mount of {harness.peer_version()} with {keys:,} keys", first)
