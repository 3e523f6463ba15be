"""Replication benchmarks: a kvcored with two replicas against Valkey or Redis with two replicas.

Every kvcored writes a log to the file system of KV_BENCH_DISK. The peers write none.
"""
import json
import os
import signal
import statistics
import subprocess
import time

import durable
import harness
import keyload
from durable import KEYS, kv, kvcored, redis, stop
from harness import progress, resident_bytes
from keyload import Case
from stores import PER_DIRECTORY, fill, kvcored_mset, redis_mset

PIPELINES = (1, 16)
REPLICAS = 2
AWAIT_SECONDS = 120
NO_SYNC_DELAY = ("--repl-diskless-sync-delay", "0")  # otherwise Redis waits five seconds for more replicas
NONE_BAR, WAIT_BAR, COPY_BAR, MEMORY_BAR, APPLY_BAR, MOUNT_BAR, IDLE_BAR = 1.1, 1.5, 1.5, 5, 1.2, 0.6, 0.5
PAUSE_BAR_MS = 100
LARGE_VALUE = b"v" * 1000  # a million values are 1 GB
FOLLOW_SECONDS = 3


def wait_until(condition, what, pause_s=0.005):
    deadline = time.monotonic() + AWAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"bench: {what}")
        time.sleep(pause_s)


# --- shards ---

def in_sync(runner, address):
    """Returns the number of replicas that are caught up."""
    rows = json.loads(kv(runner, address, "--json", "replicas"))
    return sum(row["role"] == "replica" and row["in_sync"] and row.get("behind_records") == 0 for row in rows)


def kvcored_shard(runner, disk, replicas=REPLICAS):
    """Starts a shard. Returns the primary's address and all processes, with the primary last."""
    address, primary = kvcored(runner, disk.workdir("kvcored"))
    others = [kvcored(runner, disk.workdir(f"kvcored.{number}"), "--replica-of", address)[1] for number in range(replicas)]
    wait_until(lambda: in_sync(runner, address) == replicas, "the replicas of kvcored are not in sync")
    return address, others + [primary]


def redis_link(runner, port):
    """Returns whether the replica has completed its initial sync."""
    return "master_link_status:up" in runner.run("redis-cli", "-p", str(port), "info", "replication")


def redis_shard(runner, disk):
    port, primary = redis(runner, disk.workdir("redis"), *NO_SYNC_DELAY)
    others = [redis(runner, disk.workdir(f"redis.{number}"), "--replicaof", "127.0.0.1", str(port))
              for number in range(REPLICAS)]
    wait_until(lambda: all(redis_link(runner, other) for other, _ in others), "the replicas of redis are not in sync")
    return port, [process for _, process in others] + [primary]


def stop_all(runner, processes):
    for process in processes:
        stop(runner, process)


# --- writing ---

def rates(runner, disk, options, report):
    first = len(report.rows)
    port, theirs = redis_shard(runner, disk)
    address, ours = kvcored_shard(runner, disk)
    servers = [keyload.kvcored(address, ours), keyload.peer(port, theirs), keyload.peer(port, theirs, f"-w{REPLICAS}")]
    for server in servers[:2]:
        keyload.fill(runner, server)
    for pipeline in PIPELINES:
        progress(f"replicas: sets, pipeline {pipeline}")
        rate, none, wait = keyload.measure(runner, options, servers, Case("set", pipeline, None))
        # Without a pipeline, each set waits for the replicas, and the peer's does not.
        keyload.add_row(report, f"set 64 B, pipeline {pipeline}, asynchronous peer", rate, none,
                        NONE_BAR if pipeline > 1 else None)
        keyload.add_row(report, f"set 64 B, pipeline {pipeline}, peer with WAIT {REPLICAS}", rate, wait, WAIT_BAR)
    progress("")
    report.table(f"{REPLICAS} replicas: sets per second, 50 connections", first)
    runner.kill(theirs + ours)


# --- full sync ---

class Peak:
    """Measures the peak memory growth of a process, as a fraction of its initial memory."""

    def __init__(self, pid):
        self.pid = pid
        with open(f"/proc/{pid}/clear_refs", "w", encoding="ascii") as file:
            file.write("5")  # resets the peak RSS
        self.before = resident_bytes(pid, "VmRSS")

    def growth(self):
        return (resident_bytes(self.pid, "VmHWM") - self.before) / self.before


def kvcored_full_sync(runner, disk, keys):
    """Returns the duration of a full sync to an empty replica, and the primary's memory growth during it. No snapshot
    exists yet, so the primary must take one, as Redis does."""
    address, primary = kvcored(runner, disk.workdir("kvcored"), "--save", "")
    other, replica = kvcored(runner, disk.workdir("kvcored.0"))
    fill(*durable.host_port(address), kvcored_mset, keys)
    peak, start = Peak(primary.pid), time.monotonic()
    kv(runner, other, "replicaof", address)
    wait_until(lambda: in_sync(runner, address) == 1, "the copy of a kvcored does not end")
    took = time.monotonic() - start
    growth = peak.growth()
    stop_all(runner, [replica, primary])
    return took, growth


def redis_full_sync(runner, disk, keys):
    port, primary = redis(runner, disk.workdir("redis"), *NO_SYNC_DELAY)
    other, replica = redis(runner, disk.workdir("redis.0"))
    fill("127.0.0.1", port, redis_mset, keys)
    start = time.monotonic()
    runner.run("redis-cli", "-p", str(other), "replicaof", "127.0.0.1", str(port))
    wait_until(lambda: redis_link(runner, other), "the copy of a redis does not end")
    took = time.monotonic() - start
    stop_all(runner, [replica, primary])
    return took


def full_syncs(runner, disk, options, report):
    first = len(report.rows)
    keys = int(KEYS * min(1, options.scale)) // PER_DIRECTORY * PER_DIRECTORY
    ours, theirs, grown = [], [], []
    for _ in range(options.rounds):
        progress(f"replicas: {keys} keys to an empty one")
        took, growth = kvcored_full_sync(runner, disk, keys)
        ours.append(took)
        grown.append(growth * 100)
        theirs.append(redis_full_sync(runner, disk, keys))
    progress("")
    report.add(f"kvcored / peer: {keys:,} keys to an empty replica, s", ours, theirs, COPY_BAR)
    report.at_most("the primary's memory meanwhile, % more", grown, MEMORY_BAR)
    report.table("A whole copy", first)


# --- catching up ---

def applying(runner, disk, options, report):
    """Stops the replica while the primary writes records, then measures how fast it catches up without other load."""
    first = len(report.rows)
    address, processes = kvcored_shard(runner, disk, 1)
    replica = processes[0]
    applied, made = [], []
    count = int(KEYS * min(1, options.scale))
    primary = keyload.kvcored(address, processes[-1:])
    for _ in range(options.rounds):
        progress("replicas: a replica catches up")
        replica.send_signal(signal.SIGSTOP)
        wait_until(lambda: "primary" in in_sync_roles(runner, address) and len(in_sync_roles(runner, address)) == 1,
                   "a replica that is stopped stays in the set")
        made.append(keyload.run(runner, primary, "set", "-P64", f"-n{count}").rate)
        replica.send_signal(signal.SIGCONT)
        start = time.monotonic()
        wait_until(lambda: in_sync(runner, address) == 1, "the replica does not catch up")
        applied.append(count / (time.monotonic() - start))
    progress("")
    report.add("records a second: a replica that catches up / a primary alone", applied, made, APPLY_BAR, better="more",
               digits=0)
    report.table("Applying records", first)
    stop_all(runner, processes)


def in_sync_roles(runner, address):
    """Returns the roles of the members that are in sync."""
    return [row["role"] for row in json.loads(kv(runner, address, "--json", "replicas")) if row["in_sync"]]


# --- a mount ---

def mounts(runner, disk, options, report):
    first = len(report.rows)
    fsload = runner.build(os.path.join(harness.TOP, "tests/bench/fsload.c"))
    count = str(max(100, int(5000 * options.scale)))
    alone_address, alone = kvcored(runner, disk.workdir("alone"))
    address, processes = kvcored_shard(runner, disk, 1)
    subjects = [runner.mount(name, os.path.join(harness.BIN, "kvfs"), "-f", where)
                for name, where in (("shard", address), ("single", alone_address))]
    took = [], []
    for _ in range(options.rounds):
        for subject, times in zip(subjects, took):
            progress("replicas: create on a mount")
            times.append(float(runner.run(fsload, subject.path, "create", count)))
            runner.run(fsload, subject.path, "unlink", count)
    progress("")
    report.add("create, write 4 KiB, close: with a replica / without, us", *took, MOUNT_BAR)
    report.table("A mount of a kvcored", first)
    for subject in subjects:
        runner.unmount(subject)
    stop_all(runner, processes + [alone])


# --- write latency during a full sync ---

def longest_waits(runner, disk, keys):
    """Returns the longest latency when idle, next to a CPU-bound process, while the first replica syncs, and once it is
    in sync."""
    address, primary = kvcored(runner, disk.workdir("kvcored"), "--save", "")
    fill(*durable.host_port(address), kvcored_mset, keys)
    kv(runner, address, "snapshot", "--wait")
    idle = durable.openload(runner, address, keys)[1]
    spinner = runner.start("sh", "-c", "while :; do :; done")
    beside = durable.openload(runner, address, keys)[1]
    stop(runner, spinner)
    _, replica = kvcored(runner, disk.workdir("kvcored.0"), "--replica-of", address)
    copying = []

    def has_joined_under_load():
        copying.append(durable.openload(runner, address, keys)[1])
        return len(in_sync_roles(runner, address)) == 2

    wait_until(has_joined_under_load, "the copy does not end")
    joined = durable.openload(runner, address, keys)[1]
    stop_all(runner, [replica, primary])
    return idle, beside, max(copying), joined


def serving(runner, disk, options, report):
    first = len(report.rows)
    keys = int(KEYS * min(1, options.scale)) // PER_DIRECTORY * PER_DIRECTORY
    seen = []
    for _ in range(options.rounds):
        progress("replicas: 20,000 sets a second")
        seen.append(longest_waits(runner, disk, keys))
    idle, beside, copying, joined = zip(*seen)
    progress("")
    report.add("longest wait of 20,000 sets/s, ms: during a copy / idle", copying, idle, IDLE_BAR,
               note=f"beside a busy process: {statistics.median(beside):.2f}, "
                    f"with the replica in sync: {statistics.median(joined):.2f}")
    report.table(f"{keys:,} keys are copied while the primary serves", first)


# --- switchover ---

def pause_at(runner, address, directory, disturb):
    """Runs `disturb` under load. Returns the longest wait in ms, the errors, and the writes lost or applied twice."""
    load = runner.start(harness.tool("followload"), address, str(durable.RATE), str(FOLLOW_SECONDS), directory)
    if load.stdout.readline() != "running\n":
        raise SystemExit(f"bench: followload does not run against {address}")
    disturb()
    results = load.stdout.readline().split()
    stop(runner, load)
    if not results:
        raise SystemExit(f"bench: followload could not read its counters at {address}")
    return float(results[0]), int(results[1]), int(results[2])


def primary_of(runner, address):
    return "kv://" + next(row["address"] for row in json.loads(kv(runner, address, "--json", "replicas"))
                          if row["role"] == "primary")


def switchovers(runner, disk, options, report):
    """Reports the worst round, since the bar applies to every switchover."""
    first = len(report.rows)
    keys = int(KEYS * min(1, options.scale)) // PER_DIRECTORY * PER_DIRECTORY
    address, processes = kvcored_shard(runner, disk)
    progress("replicas: filling a shard")
    fill(*durable.host_port(address), lambda numbers: kvcored_mset(numbers, LARGE_VALUE), keys)
    wait_until(lambda: in_sync(runner, address) == REPLICAS, "the replicas do not catch up with the filling")
    subprocess.run(["sync", "-f", disk.top], check=False)
    calm = pause_at(runner, address, "calm", lambda: None)[0]
    seen = []
    for number in range(options.rounds):
        progress("replicas: a switchover")
        seen.append(pause_at(runner, address, f"round{number}", lambda: kv(runner, address, "failover")))
        before, address = address, primary_of(runner, address)
        if address == before:
            raise SystemExit(f"bench: {address} is still the primary after kv failover")
        wait_until(lambda: in_sync(runner, address) == REPLICAS, "the replicas do not follow the new primary")
    pauses, errors, miscounted = zip(*seen)
    progress("")
    report.at_most("longest pause of 20,000 writes/s at a switchover, ms", max(pauses), PAUSE_BAR_MS,
                   note=f"median: {statistics.median(pauses):.2f}, without a switchover: {calm:.2f}")
    report.at_most("errors at a switchover", sum(errors), 0, digits=0)
    report.at_most("changes lost or made twice at a switchover", sum(miscounted), 0, digits=0)
    report.table(f"kv failover with {keys * len(LARGE_VALUE) / 1e9:.2g} GB of data", first)
    stop_all(runner, processes)


def run(runner, options, report):
    disk = durable.Disk()
    try:
        full_syncs(runner, disk, options, report)
        applying(runner, disk, options, report)
        if os.geteuid() == 0:
            mounts(runner, disk, options, report)
        serving(runner, disk, options, report)
        switchovers(runner, disk, options, report)
    finally:
        subprocess.run(["sync", "-f", disk.top], check=False)
        disk.close()
