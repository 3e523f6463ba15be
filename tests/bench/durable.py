"""Durability benchmarks: the log against the AOF of Valkey or Redis, snapshots under load, and restarts.

Unlike in the other parts, the data is on the file system of KV_BENCH_DISK (default: /var/tmp), not in memory.
"""
import json
import os
import shutil
import socket
import statistics
import subprocess
import tempfile
import threading
import time

import harness
import keyload
from harness import progress, resident_bytes
from keyload import Case
from stores import PER_DIRECTORY, fill, key_of, kvcored_mset

PIPELINES = (1, 16)
LEVELS = [("written", "everysec", 1.3), ("synced", "always", 1.0)]
KEYS = 1000000
RATE, LOAD_SECONDS = 20000, 5
START_SECONDS = 120


class Disk:
    """Temporary directories on the disk, which are removed when the part ends."""

    def __init__(self, parent=None):
        self.top = tempfile.mkdtemp(prefix="kvfs-bench.", dir=parent or os.environ.get("KV_BENCH_DISK", "/var/tmp"))

    def workdir(self, name):
        path = os.path.join(self.top, name)
        shutil.rmtree(path, ignore_errors=True)
        os.makedirs(path)
        return path

    def close(self):
        shutil.rmtree(self.top, ignore_errors=True)


def kvcored(runner, workdir, *options):
    process = runner.start(os.path.join(harness.BIN, "kvcored"), "--listen", "127.0.0.1:0", "--dir", workdir, *options)
    return harness.ready_address(process), process


def redis(runner, workdir, *options):
    return runner.peer("--dir", workdir, *options)


def stop(runner, process):
    runner.processes.remove(process)
    harness.end(process)


def host_port(address):
    host, port = address.rsplit("/", 1)[-1].rsplit(":", 1)
    return host, int(port)


# --- writing ---

def rates(runner, disk, options, report):
    first = len(report.rows)
    for level, fsync, bar in LEVELS:
        port, theirs = redis(runner, disk.workdir("redis"), "--appendonly", "yes", "--appendfsync", fsync)
        address, ours = kvcored(runner, disk.workdir("kvcored"), f"--durability={level}")
        keyload.compare(runner, options, report, f", {level} / appendfsync {fsync}",
                        (keyload.kvcored(address, [ours]), keyload.peer(port, [theirs])),
                        [Case("set", pipeline, bar) for pipeline in PIPELINES])
        runner.kill([ours, theirs])
    report.table("Writing to a log: requests per second, 50 connections", first)


# --- snapshots under load ---

def openload(runner, address, keys):
    host, port = host_port(address)
    args = runner.run(harness.tool("openload"), host, str(port), str(RATE), str(LOAD_SECONDS), str(keys)).split()
    return float(args[2]), float(args[3])  # p99.9 and maximum, excluding delays caused by the host


def kv(runner, address, *args):
    return runner.run(os.path.join(harness.BIN, "kv"), "-s", address, "--timeout", "120s", *args)


def snapshots_taken(runner, address):
    return json.loads(kv(runner, address, "--json", "info"))["persistence"]["snapshots_taken"]


def load_with_snapshots(runner, address, keys):
    """Takes snapshots back to back while the load runs."""
    ended = threading.Event()
    before = snapshots_taken(runner, address)

    def take():
        while not ended.is_set():
            kv(runner, address, "snapshot", "--wait")

    taker = threading.Thread(target=take)
    taker.start()
    try:
        results = openload(runner, address, keys)
    finally:
        ended.set()
        taker.join()
    return *results, snapshots_taken(runner, address) - before


def extra_memory(runner, address, process, keys):
    """Returns the peak memory growth, as a fraction, while a snapshot is taken and every key is overwritten."""
    host, port = host_port(address)
    with open(f"/proc/{process.pid}/clear_refs", "w", encoding="ascii") as file:
        file.write("5")  # resets the peak RSS
    before = resident_bytes(process.pid, "VmRSS")
    kv(runner, address, "snapshot")
    fill(host, port, kvcored_mset, keys)
    kv(runner, address, "snapshot", "--wait")
    return (resident_bytes(process.pid, "VmHWM") - before) / before


def serving(runner, disk, options, report):
    first = len(report.rows)
    keys = int(KEYS * min(1, options.scale)) // PER_DIRECTORY * PER_DIRECTORY
    address, process = kvcored(runner, disk.workdir("kvcored"), "--save", "")
    host, port = host_port(address)
    fill(host, port, kvcored_mset, keys)
    kv(runner, address, "snapshot", "--wait")
    idle, idle_longest, busy, longest, taken = [], [], [], [], 0
    for _ in range(options.rounds):
        progress("durable: 20,000 sets a second, idle")
        p999, most = openload(runner, address, keys)
        idle.append(p999)
        idle_longest.append(most)
        progress("durable: 20,000 sets a second during snapshots")
        p999, most, more = load_with_snapshots(runner, address, keys)
        busy.append(p999)
        longest.append(most)
        taken += more
    progress("durable: memory during a snapshot")
    extra = extra_memory(runner, address, process, keys)
    progress("")
    report.add("p99.9 of 20,000 sets/s, ms: during snapshots / idle", busy, idle, 0.5, note=f"{taken} snapshots")
    report.at_most("longest wait during snapshots, ms", longest, 5,
                   note=f"idle: {statistics.median(idle_longest):.2f}")
    report.at_most("extra memory while every key is overwritten, %", extra * 100, 15)
    report.table(f"A snapshot of {keys:,} keys while serving", first)
    stop(runner, process)


# --- restarts ---

def wait_loaded(is_loaded, process):
    deadline = time.monotonic() + START_SECONDS
    while not is_loaded():
        if process.poll() is not None or time.monotonic() > deadline:
            raise SystemExit("bench: a store did not start again")
        time.sleep(0.002)


def redis_has(port, key):
    try:
        with socket.create_connection(("127.0.0.1", port)) as sock:
            sock.sendall(b"*2\r\n$6\r\nEXISTS\r\n$%d\r\n%s\r\n" % (len(key), key))
            return sock.recv(64) == b":1\r\n"
    except OSError:
        return False


def kvcored_has(address, key):
    with socket.create_connection(host_port(address)) as sock:
        sock.sendall(b"\x94\x00\x01\xa6exists\x91" + bytes([0xa0 + len(key)]) + key)
        return sock.recv(4096).endswith(b"\xc0\x01")


def redis_start_s(runner, workdir, keys, *options):
    start = time.monotonic()
    port, process = redis(runner, workdir, *options)
    wait_loaded(lambda: redis_has(port, key_of(keys - 1)), process)
    took = time.monotonic() - start
    stop(runner, process)
    return took


def kvcored_start_s(runner, workdir, keys):
    start = time.monotonic()
    address, process = kvcored(runner, workdir, "--save", "")
    wait_loaded(lambda: kvcored_has(address, key_of(keys - 1)), process)
    took = time.monotonic() - start
    stop(runner, process)
    return took


def prepare_starts(runner, disk, keys):
    """Prepares a log and a snapshot for each server. Returns the four directories and Redis's AOF options."""
    aof = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]
    workdirs = {name: disk.workdir(name) for name in ("redis.log", "redis.rdb", "kvcored.log", "kvcored.rdb")}
    port, process = redis(runner, workdirs["redis.log"], *aof)
    keyload.fill(runner, keyload.peer(port, [process]), keys)
    stop(runner, process)
    port, process = redis(runner, workdirs["redis.rdb"])
    keyload.fill(runner, keyload.peer(port, [process]), keys)
    runner.run("redis-cli", "-p", str(port), "save")
    stop(runner, process)
    for name in ("kvcored.log", "kvcored.rdb"):
        address, process = kvcored(runner, workdirs[name], "--save", "")
        keyload.fill(runner, keyload.kvcored(address, [process]), keys)
        if name.endswith("rdb"):
            kv(runner, address, "snapshot", "--wait")
        stop(runner, process)
    return workdirs, aof


def starts(runner, disk, options, report):
    first = len(report.rows)
    keys = int(KEYS * min(1, options.scale)) // PER_DIRECTORY * PER_DIRECTORY
    progress("durable: filling stores to start from")
    workdirs, aof = prepare_starts(runner, disk, keys)
    seen = {"rdb": ([], []), "log": ([], [])}
    for _ in range(options.rounds):
        for kind, extra in (("rdb", []), ("log", aof)):
            progress(f"durable: starting from a {kind}")
            seen[kind][0].append(kvcored_start_s(runner, workdirs["kvcored." + kind], keys))
            seen[kind][1].append(redis_start_s(runner, workdirs["redis." + kind], keys, *extra))
    progress("")
    report.add(f"kvcored / peer: start from a snapshot of {keys:,} keys, s", *seen["rdb"], 1.0)
    report.add(f"kvcored / peer: start from a log of {keys:,} sets, s", *seen["log"], 1.5)
    report.table("Starting again", first)


# --- the mount ---

def mounts(runner, disk, options, report):
    first = len(report.rows)
    fsload = runner.build(os.path.join(harness.TOP, "tests/bench/fsload.c"))
    count = str(max(100, int(5000 * options.scale)))
    took = {}
    for level in ("written", "memory"):
        subject = runner.mount("mount-" + level, os.path.join(harness.BIN, "kvfs"), "-f", "-o", f"durability={level}",
                               disk.workdir("mount-" + level))
        took[level] = subject, []
    for _ in range(options.rounds):
        for level, (subject, times) in took.items():
            progress(f"durable: create, {level}")
            times.append(float(runner.run(fsload, subject.path, "create", count)))
            runner.run(fsload, subject.path, "unlink", count)
    progress("")
    report.add("embedded mount: create, write 4 KiB, close: written / memory, us", took["written"][1],
               took["memory"][1], 0.9)
    report.table("A mount with a log", first)
    for subject, _ in took.values():
        runner.unmount(subject)


def run(runner, options, report):
    disk = Disk()
    try:
        serving(runner, disk, options, report)
        starts(runner, disk, options, report)
        if os.geteuid() == 0:
            mounts(runner, disk, options, report)
    finally:
        subprocess.run(["sync", "-f", disk.top], check=False)
        disk.close()
