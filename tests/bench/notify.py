"""Measures the delay of the inotify events that the option notify raises, and its cost to the mount and to writers."""
import argparse
import contextlib
import ctypes
import os
import select
import statistics
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import harness
from filesystems import Kvfs
from harness import Runner, Subject, progress
from leases import MIB, read_number
from network import DelayedLink
from report import Report

IN_MODIFY, IN_MOVED_TO, IN_CREATE, IN_DELETE, IN_ALL_EVENTS = 0x2, 0x80, 0x100, 0x200, 0xfff
EVENT = struct.Struct("iIII")  # struct inotify_event, without its name
ROUND_TRIPS_US = (200, 20_000)
DELAY_BAR_MS, DELAY_BAR_TRIPS = 20, 3
CHANGES, BURST, PIPELINE, TIMEOUT_S = 30, 100_000, 1000, 60
STEPS = (("create", IN_CREATE, "SET config/new 1"), ("modify", IN_MODIFY, "SET config/app 22"),
         ("rename", IN_MOVED_TO, "RENAME config/new config/old"), ("delete", IN_DELETE, "DEL config/old"))
DEPLOYED_FILES, NEXT_EVENT_BAR_MS, REWRITE_BAR_MS = 500, 1000, 1
DEPLOYMENTS = (("new files", ["SET {} 1"]), ("rewritten files", ["SET {} 22"]),
               ("files replaced by rename", ["SET {}.tmp 333", "RENAME {0}.tmp {0}"]), ("removed files", ["DEL {}"]))


class Writer:
    """A Redis client on the server's host."""

    def __init__(self, server: Kvfs) -> None:
        self.socket = server.host.new_socket()
        self.socket.connect((server.host.address, server.PORT))
        self.replies = self.socket.makefile("rb")
        self.run([f"AUTH {server.PASSWORD}", "SET config/app 1"])

    def run(self, commands: list[str]) -> None:
        requests = ([f"*{len(words)}", *(f"${len(word)}\r\n{word}" for word in words), ""]
                    for words in map(str.split, commands))
        self.socket.sendall("".join("\r\n".join(request) for request in requests).encode())
        for command in commands:
            if (reply := self.replies.readline())[:1] not in (b"+", b":"):
                raise SystemExit(f"bench: {command}: {reply!r}")


def await_event(events: int, mask: int) -> None:
    while select.select([events], [], [], TIMEOUT_S)[0]:
        data = os.read(events, 1 << 16)
        while data:
            _, found, _, name_bytes = EVENT.unpack_from(data)
            if found & mask:
                return
            data = data[EVENT.size + name_bytes:]
    raise SystemExit(f"bench: no inotify event {mask:#x} within {TIMEOUT_S} s")


def await_idle(mount: Subject) -> None:
    calls = -1
    while calls != (calls := read_number(f"{mount.path}/.kvfs/stats", "notify.calls")):
        time.sleep(0.1)


def measure_delays(writer: Writer, mount: Subject, link: DelayedLink, changes: int, report: Report) -> None:
    libc, trip_ms = ctypes.CDLL(None), link.measure_ms()
    delays_ms: dict[str, list[float]] = {name: [] for name, _, _ in STEPS}
    events = libc.inotify_init()
    libc.inotify_add_watch(events, f"{mount.path}/config".encode(), IN_MODIFY | IN_MOVED_TO | IN_CREATE | IN_DELETE)
    for _ in range(changes):
        for name, mask, command in STEPS:
            await_idle(mount)
            while select.select([events], [], [], 0)[0]:
                os.read(events, 1 << 16)
            writer.run([command])
            start_s = time.monotonic()
            await_event(events, mask)
            delays_ms[name].append((time.monotonic() - start_s) * 1000)
    os.close(events)
    for name, delays in delays_ms.items():
        report.at_most(f"{name}, round trip {trip_ms:.1f} ms: from the write's reply to the event, ms",
                       statistics.median(delays), DELAY_BAR_MS + DELAY_BAR_TRIPS * trip_ms, note=f"at most {max(delays):.1f}")


def measure_next_event(writer: Writer, mount: Subject, count: int, report: Report) -> None:
    """The watching host has read each file that exists before a deployment, and watches it and its directory."""
    libc, keys = ctypes.CDLL(None), [f"config/site/{number}" for number in range(count)]
    writer.run(["SET config/site/index 1"])
    site = Path(mount.path, "config/site")
    for what, commands in DEPLOYMENTS:
        await_idle(mount)
        with ThreadPoolExecutor(16) as threads:
            list(threads.map(Path.read_bytes, files := list(site.iterdir())))
        site_events, events = libc.inotify_init(), libc.inotify_init()
        for path in site, *files:
            libc.inotify_add_watch(site_events, bytes(path), IN_ALL_EVENTS)
        libc.inotify_add_watch(events, f"{mount.path}/config".encode(), IN_MODIFY)
        first_s = time.monotonic()
        writer.run([command.format(key) for key in keys for command in commands] + ["SET config/app 1"])
        start_s = time.monotonic()
        await_event(events, IN_MODIFY)
        report.at_most(f"after {count} {what} across {ROUND_TRIPS_US[1] // 1000} ms, the next event, ms",
                       (time.monotonic() - start_s) * 1000, NEXT_EVENT_BAR_MS, 0, f"written in {start_s - first_s:.2f} s")
        os.close(site_events)
        os.close(events)


def measure_rewrites(server: Kvfs, link: DelayedLink, changes: int, report: Report) -> None:
    file, medians_ms = Path(server.mount("writer", link.server).path, "state"), []
    for name, options in ("plain", "rw"), ("idle", "notify=state"):
        server.mount(name, link.client, "-o", options)
        times_ms = []
        for _ in range(changes):
            time.sleep(0.15)  # lets the distant mount raise the previous event
            start_s = time.monotonic()
            file.write_bytes(b"x")
            times_ms.append((time.monotonic() - start_s) * 1000)
        medians_ms.append(statistics.median(times_ms))
    report.beside(f"a rewrite beside an idle watching host {ROUND_TRIPS_US[1] // 1000} ms away, ms", medians_ms[1],
                  medians_ms[0], round(medians_ms[0] + REWRITE_BAR_MS, 2), note="theirs: that host without notify")


def measure_bursts(writer: Writer, mount: Subject, count: int, report: Report) -> None:
    for what, key in ("one key", "config/app"), ("new keys", "config/burst/{}"):
        before = harness.resident_bytes(mount.pid, "VmHWM")
        for first in range(0, count, PIPELINE):
            writer.run([f"SET {key.format(number)} {number}" for number in range(first, first + PIPELINE)])
        await_idle(mount)
        report.at_most(f"{count:,} changes of {what}: growth of the mount's peak memory, MiB",
                       (harness.resident_bytes(mount.pid, "VmHWM") - before) / MIB, None)


def run(runner: Runner, options: argparse.Namespace, report: Report) -> None:
    first = len(report.rows)
    for round_trip_us in ROUND_TRIPS_US:
        progress(f"inotify events across {round_trip_us} us")
        with contextlib.closing(Runner(runner.pinned)) as private:
            link = DelayedLink(private, round_trip_us)
            server = Kvfs(private, link.server)
            writer, mount = Writer(server), server.mount("watcher", link.client, "-o", "notify=config")
            changes = max(1, int(CHANGES * options.scale))
            measure_delays(writer, mount, link, changes, report)
            if round_trip_us == ROUND_TRIPS_US[0]:
                measure_bursts(writer, mount, int(BURST * options.scale), report)
            else:
                measure_next_event(writer, mount, max(1, int(DEPLOYED_FILES * options.scale)), report)
                measure_rewrites(server, link, changes, report)
            writer.socket.close()
    progress("")
    report.table("inotify events for the changes of a Redis client", first)
