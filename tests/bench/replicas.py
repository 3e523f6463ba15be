"""The rows of replicas: a kvcored with two replicas beside a redis-server with two.

Every kvcored of a shard keeps a log, on the file system of KV_BENCH_DISK; the redis-servers keep none."""
import json
import os
import signal
import statistics
import subprocess
import time

import durable
import rig as rigs
from durable import KEYS, kv, kv_rate, kvcored, redis, redis_rate, resident_bytes, stop
from rig import progress
from stores import PER_DIRECTORY, fill, kvcored_mset, redis_mset

PIPELINES = (1, 16)
REPLICAS = 2
AWAIT_SECONDS = 120
AT_ONCE = ("--repl-diskless-sync-delay", "0")  # redis otherwise waits five seconds for further replicas
NONE_BAR, WAIT_BAR, COPY_BAR, MEMORY_BAR, APPLY_BAR, MOUNT_BAR, CALM_BAR = 0.7, 1.5, 1.5, 5, 1.2, 0.6, 0.5
PAUSE_BAR_MS = 100
LARGE_VALUE = b"v" * 1000  # a million of them are 1 GB
FOLLOW_SECONDS = 3


def await_that(condition, what):
    give_up = time.monotonic() + AWAIT_SECONDS
    while not condition():
        if time.monotonic() > give_up:
            raise SystemExit(f"bench: {what}")
        time.sleep(0.005)


# --- shards ---

def in_sync(rig, address):
    """How many replicas have everything."""
    rows = json.loads(kv(rig, address, "--json", "replicas"))
    return sum(row["role"] == "replica" and row["in_sync"] and row.get("behind_records") == 0 for row in rows)


def kvcored_shard(rig, disk, replicas=REPLICAS):
    """The primary's address, and the processes, the primary's last."""
    address, primary = kvcored(rig, disk.folder("kvcored"))
    others = [kvcored(rig, disk.folder(f"kvcored.{number}"), "--replica-of", address)[1] for number in range(replicas)]
    await_that(lambda: in_sync(rig, address) == replicas, "the replicas of kvcored are not in sync")
    return address, others + [primary]


def redis_link(rig, port):
    """Has this replica all that its primary had when it connected?"""
    return "master_link_status:up" in rig.run("redis-cli", "-p", str(port), "info", "replication")


def redis_shard(rig, disk):
    port, primary = redis(rig, disk.folder("redis"), *AT_ONCE)
    others = [redis(rig, disk.folder(f"redis.{number}"), "--replicaof", "127.0.0.1", str(port))
              for number in range(REPLICAS)]
    await_that(lambda: all(redis_link(rig, other) for other, _ in others), "the replicas of redis are not in sync")
    return port, [process for _, process in others] + [primary]


def stop_all(rig, processes):
    for process in processes:
        stop(rig, process)


# --- writing ---

def rates(rig, disk, options, report):
    first = len(report.rows)
    port, theirs = redis_shard(rig, disk)
    address, ours = kvcored_shard(rig, disk)
    seen = {pipeline: ([], [], []) for pipeline in PIPELINES}
    for _ in range(options.rounds):
        for pipeline in PIPELINES:
            progress(f"replicas: sets, pipeline {pipeline}")
            count = str(int((100000 if pipeline == 1 else 400000) * options.scale))
            words = ["-t", "set", "-c", "50", "-P", str(pipeline), "-d", "64", "-n", count, "-r", "100000"]
            seen[pipeline][0].append(kv_rate(rig, address, words))
            seen[pipeline][1].append(redis_rate(rig, port, words))
            seen[pipeline][2].append(float(rig.run(rigs.tool("waitload"), str(port), "50", str(pipeline),
                                                   str(int(count) // 4), "100000", str(REPLICAS))))
    for pipeline in PIPELINES:
        rate, none, wait = seen[pipeline]
        report.add(f"kvcored / redis that waits for none: set 64 B, pipeline {pipeline}", rate, none, NONE_BAR,
                   better="more", digits=0)
        report.add(f"kvcored / redis with WAIT {REPLICAS} behind each set, pipeline {pipeline}", rate, wait, WAIT_BAR,
                   better="more", digits=0)
    progress("")
    report.table(f"{REPLICAS} replicas: sets per second, 50 connections", first)
    stop_all(rig, theirs + ours)


# --- a whole copy ---

class Peak:
    """How much a process grows, at most, in parts of its memory."""

    def __init__(self, pid):
        self.pid = pid
        with open(f"/proc/{pid}/clear_refs", "w", encoding="ascii") as file:
            file.write("5")  # the peak is from now on
        self.before = resident_bytes(pid, "VmRSS")

    def growth(self):
        return (resident_bytes(self.pid, "VmHWM") - self.before) / self.before


def kvcored_copy(rig, disk, keys):
    """How long an empty replica takes to have everything, and how much the primary grows meanwhile. There is no snapshot
    yet, so that the primary has to make one, as redis does."""
    address, primary = kvcored(rig, disk.folder("kvcored"), "--save", "")
    other, replica = kvcored(rig, disk.folder("kvcored.0"))
    fill(*durable.host_port(address), kvcored_mset, keys)
    peak, start = Peak(primary.pid), time.monotonic()
    kv(rig, other, "replicaof", address)
    await_that(lambda: in_sync(rig, address) == 1, "the copy of a kvcored does not end")
    took = time.monotonic() - start
    growth = peak.growth()
    stop_all(rig, [replica, primary])
    return took, growth


def redis_copy(rig, disk, keys):
    port, primary = redis(rig, disk.folder("redis"), *AT_ONCE)
    other, replica = redis(rig, disk.folder("redis.0"))
    fill("127.0.0.1", port, redis_mset, keys)
    start = time.monotonic()
    rig.run("redis-cli", "-p", str(other), "replicaof", "127.0.0.1", str(port))
    await_that(lambda: redis_link(rig, other), "the copy of a redis does not end")
    took = time.monotonic() - start
    stop_all(rig, [replica, primary])
    return took


def copies(rig, disk, options, report):
    first = len(report.rows)
    keys = int(KEYS * min(1, options.scale)) // PER_DIRECTORY * PER_DIRECTORY
    ours, theirs, grown = [], [], []
    for _ in range(options.rounds):
        progress(f"replicas: {keys} keys to an empty one")
        took, growth = kvcored_copy(rig, disk, keys)
        ours.append(took)
        grown.append(growth * 100)
        theirs.append(redis_copy(rig, disk, keys))
    progress("")
    report.add(f"kvcored / redis: {keys:,} keys to an empty replica, s", ours, theirs, COPY_BAR)
    report.at_most("the primary's memory meanwhile, % more", statistics.median(grown), MEMORY_BAR)
    report.table("A whole copy", first)


# --- catching up ---

def applying(rig, disk, options, report):
    """The replica is stopped while the primary makes records, and goes on without other load."""
    first = len(report.rows)
    address, processes = kvcored_shard(rig, disk, 1)
    replica = processes[0]
    applied, made = [], []
    count = int(KEYS * min(1, options.scale))
    words = ["-t", "set", "-c", "50", "-P", "64", "-d", "64", "-n", str(count), "-r", "100000"]
    for _ in range(options.rounds):
        progress("replicas: a replica catches up")
        replica.send_signal(signal.SIGSTOP)
        await_that(lambda: "primary" in set_of(rig, address) and len(set_of(rig, address)) == 1,
                   "a replica that is stopped stays in the set")
        made.append(kv_rate(rig, address, words))
        replica.send_signal(signal.SIGCONT)
        start = time.monotonic()
        await_that(lambda: in_sync(rig, address) == 1, "the replica does not catch up")
        applied.append(count / (time.monotonic() - start))
    progress("")
    report.add("records a second: a replica that catches up / a primary alone", applied, made, APPLY_BAR, better="more",
               digits=0)
    report.table("Applying records", first)
    stop_all(rig, processes)


def set_of(rig, address):
    """The roles of the members that are in sync."""
    return [row["role"] for row in json.loads(kv(rig, address, "--json", "replicas")) if row["in_sync"]]


# --- a mount ---

def mounts(rig, disk, options, report):
    first = len(report.rows)
    fsload = rig.build(os.path.join(rigs.TOP, "tests/bench/fsload.c"))
    count = str(max(100, int(5000 * options.scale)))
    alone_address, alone = kvcored(rig, disk.folder("alone"))
    address, processes = kvcored_shard(rig, disk, 1)
    subjects = [rig.mount(name, os.path.join(rigs.BIN, "kvfs"), "-f", where)
                for name, where in (("shard", address), ("single", alone_address))]
    took = [], []
    for _ in range(options.rounds):
        for subject, times in zip(subjects, took):
            progress("replicas: create on a mount")
            times.append(float(rig.run(fsload, subject.path, "create", count)))
            rig.run(fsload, subject.path, "unlink", count)
    progress("")
    report.add("create, write 4 KiB, close: with a replica / without, us", *took, MOUNT_BAR)
    report.table("A mount of a kvcored", first)
    for subject in subjects:
        rig.unmount(subject)
    stop_all(rig, processes + [alone])


# --- writers while a replica is copied ---

def longest_waits(rig, disk, keys):
    """Idle, beside a process that does nothing but use a processor, while the first replica gets its copy and catches
    up, and when it is in sync."""
    address, primary = kvcored(rig, disk.folder("kvcored"), "--save", "")
    fill(*durable.host_port(address), kvcored_mset, keys)
    kv(rig, address, "snapshot", "--wait")
    idle = durable.openload(rig, address, keys)[1]
    spinner = rig.start("sh", "-c", "while :; do :; done")
    beside = durable.openload(rig, address, keys)[1]
    stop(rig, spinner)
    _, replica = kvcored(rig, disk.folder("kvcored.0"), "--replica-of", address)
    copying = []

    def has_joined_under_load():
        copying.append(durable.openload(rig, address, keys)[1])
        return len(set_of(rig, address)) == 2

    await_that(has_joined_under_load, "the copy does not end")
    joined = durable.openload(rig, address, keys)[1]
    stop_all(rig, [replica, primary])
    return idle, beside, max(copying), joined


def serving(rig, disk, options, report):
    first = len(report.rows)
    keys = int(KEYS * min(1, options.scale)) // PER_DIRECTORY * PER_DIRECTORY
    seen = []
    for _ in range(options.rounds):
        progress("replicas: 20,000 sets a second")
        seen.append(longest_waits(rig, disk, keys))
    idle, beside, copying, joined = zip(*seen)
    progress("")
    report.add("longest wait of 20,000 sets/s, ms: during a copy / idle", copying, idle, CALM_BAR,
               note=f"beside a busy process: {statistics.median(beside):.2f}, "
                    f"with the replica in sync: {statistics.median(joined):.2f}")
    report.table(f"{keys:,} keys are copied while the primary serves", first)


# --- a hand-over ---

def pause_at(rig, address, directory, disturb):
    """The longest wait in ms, the errors, and the changes that were lost or made twice, while `disturb` is called."""
    load = rig.start(rigs.tool("followload"), address, str(durable.RATE), str(FOLLOW_SECONDS), directory)
    if load.stdout.readline() != "running\n":
        raise SystemExit(f"bench: followload does not run against {address}")
    disturb()
    figures = load.stdout.readline().split()
    stop(rig, load)
    if not figures:
        raise SystemExit(f"bench: followload could not read its counters at {address}")
    return float(figures[0]), int(figures[1]), int(figures[2])


def primary_of(rig, address):
    return "kv://" + next(row["address"] for row in json.loads(kv(rig, address, "--json", "replicas"))
                          if row["role"] == "primary")


def hand_overs(rig, disk, options, report):
    """The row shows the worst of all rounds, since the bar is a promise for each hand-over."""
    first = len(report.rows)
    keys = int(KEYS * min(1, options.scale)) // PER_DIRECTORY * PER_DIRECTORY
    address, processes = kvcored_shard(rig, disk)
    progress("replicas: filling a shard")
    fill(*durable.host_port(address), lambda numbers: kvcored_mset(numbers, LARGE_VALUE), keys)
    await_that(lambda: in_sync(rig, address) == REPLICAS, "the replicas do not catch up with the filling")
    subprocess.run(["sync", "-f", disk.top], check=False)
    calm = pause_at(rig, address, "calm", lambda: None)[0]
    seen = []
    for number in range(options.rounds):
        progress("replicas: a hand-over")
        seen.append(pause_at(rig, address, f"round{number}", lambda: kv(rig, address, "failover")))
        before, address = address, primary_of(rig, address)
        if address == before:
            raise SystemExit(f"bench: {address} is still the primary after kv failover")
        await_that(lambda: in_sync(rig, address) == REPLICAS, "the replicas do not follow the new primary")
    pauses, errors, miscounted = zip(*seen)
    progress("")
    report.at_most("longest pause of 20,000 writes/s at a hand-over, ms", max(pauses), PAUSE_BAR_MS,
                   note=f"median: {statistics.median(pauses):.2f}, without a hand-over: {calm:.2f}")
    report.at_most("errors at a hand-over", sum(errors), 0, digits=0)
    report.at_most("changes lost or made twice at a hand-over", sum(miscounted), 0, digits=0)
    report.table(f"kv failover with {keys * len(LARGE_VALUE) / 1e9:.2g} GB of data", first)
    stop_all(rig, processes)


def run(rig, options, report):
    disk = durable.Disk()
    try:
        rates(rig, disk, options, report)
        copies(rig, disk, options, report)
        applying(rig, disk, options, report)
        if os.geteuid() == 0:
            mounts(rig, disk, options, report)
        serving(rig, disk, options, report)
        hand_overs(rig, disk, options, report)
    finally:
        subprocess.run(["sync", "-f", disk.top], check=False)
        disk.close()
