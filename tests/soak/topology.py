"""The cluster under the soak test: three shards with a replica each, two mounts, and the events that disturb them.

The nodes of shard 1 are never restarted, since a restart would hide a leak; they fail over by switchover and by SIGSTOP. The
nodes of shard 2 are killed and replaced.
"""
import contextlib
import itertools
import json
import os
import random
import shutil
import sys
import types
from pathlib import Path
from typing import NamedTuple

sys.path += [str(Path(__file__).resolve().parents[1] / name) for name in ("coherence", "lib")]
from faults import Faults
from harness import BIN, PASSWORD, wait_until
from shards import ClusterHarness
from raw_client import RawClient
from slow_disk import SlowDisk

__all__ = ["BIN", "CACHE", "PASSWORD", "SHARDS", "CacheCluster", "Events", "connect"]

SHARDS, MOUNTS = 3, 2
CACHE = "cache"  # the spread directory that has all data
DEFAULT_LEASE_S = 10
UNUSED_BYTES = 4096
MOVED_SLOTS = 16  # of the 256 that CACHE has
INFO_TIMEOUT_S = 0.5
SLOW_DISK_PROGRAM, SLOW_DISK_MIB = f"{BIN}/../tests/bench/slowdisk", 4096


def connect(address, timeout_s):
    client = RawClient(f"kv://{address}", timeout_s)
    client.call("hello", {"password": PASSWORD})
    return client


class CacheCluster(ClusterHarness):
    def __init__(self, store_bytes, with_proxy, nested_dirs, disk_mb_per_s=0):
        super().__init__(types.SimpleNamespace(mounts=MOUNTS, lease=DEFAULT_LEASE_S, replicas=1, shards=SHARDS, proxy=False))
        self.shard_bytes, self.with_proxy = store_bytes // SHARDS, with_proxy
        self.spread_dirs = [CACHE, *(f"{CACHE}/{name}" for name in nested_dirs)]
        self.node_options = ["--maxmemory", str(self.shard_bytes), "--maxmemory-policy", "allkeys-lru"]
        self.disk_mb_per_s, self.disks = disk_mb_per_s, []

    def users_option(self):
        """The harness appends the result to the command line of each node and of the proxy."""
        return self.node_options

    def start_nodes(self):
        if self.disk_mb_per_s:
            self.mount_slow_disks()
        super().start_nodes()
        self.kv_checked("mkdir", *self.spread_dirs)
        self.kv_checked("cluster", "spread", *self.spread_dirs)
        self.fill()
        for disk in self.disks:
            disk.limit()
        if self.with_proxy:
            node_options, self.node_options = self.node_options, []
            self.start_proxy()
            self.node_options = node_options

    def mount_slow_disks(self) -> None:
        """Gives each node a disk of its own as its data directory."""
        for shard, member in itertools.product(range(1, SHARDS + 1), "ab"):
            self.disks.append(SlowDisk(SLOW_DISK_PROGRAM, f"{self.workdir}/data{shard}{member}", SLOW_DISK_MIB,
                                       self.disk_mb_per_s))

    def remove_workdir(self) -> None:
        for disk in self.disks:
            disk.close()
        super().remove_workdir()

    def fill(self):
        """Fills the cache with keys that no program reads, so that it is full however slowly the programs write."""
        path = Path(self.workdir, "unused")
        count = SHARDS * self.shard_bytes * 5 // 4 // UNUSED_BYTES
        lines = (f"unused:{number}\t{'x' * UNUSED_BYTES}\n" for number in range(count))
        path.write_text("".join(lines), encoding="ascii")
        done = self.kv("import", "--lines", str(path), CACHE)
        if "was full and evicted" not in done.stdout:
            raise SystemExit(f"kv import did not fill the cache: {done.stdout}")

    def address_for(self, namespace):
        """Only key-value clients use the proxy."""
        return self.direct()

    def pids(self):
        """Returns the pid of every daemon, under a name that survives a restart."""
        pids = {f"node {node.number}": node.process.pid for node in self.all_nodes()}
        for mount in self.mounts:
            pids[f"mount {mount.name}"], pids[f"keeper {mount.name}"] = mount.pid, mount.process.pid
        return {**pids, "proxy": self.proxy.pid} if self.proxy else pids

    def measure_resources(self):
        """Returns {(daemon, resource): value}. A node that is down is omitted."""
        values = {}
        for name, pid in self.pids().items():
            with contextlib.suppress(OSError):
                if pages := int(Path(f"/proc/{pid}/statm").read_text().split()[1]):
                    values[name, "memory"] = pages * os.sysconf("SC_PAGESIZE")
                    values[name, "descriptors"] = len(os.listdir(f"/proc/{pid}/fd"))
        for node in self.all_nodes():
            values[f"node {node.number}", "disk"] = disk_bytes(f"{self.workdir}/data{node.number}")
        return values

    def primary_infos(self):
        """Returns the `info` reply of each shard's primary. A shard that is failing over is omitted."""
        infos = {}
        for number, shard in enumerate(self.shards):
            for node in shard:
                with contextlib.suppress(OSError, AssertionError, TypeError):  # TypeError: the connection was closed
                    client = connect(node.address, INFO_TIMEOUT_S)
                    with client.socket:
                        info = {name: client.call("info", name)[name] for name in ("replication", "memory", "keyspace")}
                    if info["replication"]["role"] == "primary":
                        infos[number] = info
        return list(infos.values())

    def cache_bytes(self):
        """Returns the memory that the keys in CACHE use, or 0 if a shard is failing over."""
        done = self.kv("--json", "--timeout", "2s", "du", CACHE)
        return 0 if done.returncode else json.loads(done.stdout[done.stdout.index("{"):])["bytes"]

    def exited_daemons(self):
        processes = self.processes() + [mount.process for mount in self.mounts]
        return [f"{os.path.basename(each.args[0])} exited with status {each.returncode}" for each in processes
                if each.poll() is not None]


def empty_directory(directory: str) -> None:
    """Keeps the directory itself, which may be a mount point."""
    for path in Path(directory).iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def disk_bytes(directory):
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.lstat(os.path.join(parent, name)).st_blocks * 512
    return total


class Move(NamedTuple):
    name: str
    slots: list
    source: int
    target: int


def other_shard(shard):
    return shard % SHARDS + 1


class Events:
    """Each event returns a description once the cluster is healthy again, or raises SystemExit.

    Every move is reversed within its cycle. So each shard has the same load in each third of a run, and its memory and
    disk use are comparable.
    """

    def __init__(self, cluster, directories, seed):
        self.cluster, self.random, self.faults = cluster, random.Random(f"{seed} events"), Faults(cluster, (), seed)
        self.cycle = (self.snapshot, self.move_directory, self.switch_over, self.move_back, self.kill_primary,
                      self.snapshot, self.move_slots, self.pause_primary, self.move_back, self.replace_replica)
        self.last_move = None
        self.directories = itertools.cycle(self.random.sample(directories, len(directories)))

    def locate(self, names):
        """Returns the slot and the shard of each of these names in CACHE."""
        keys = (f"{CACHE}/{name}" for name in names)
        rows = json.loads(self.cluster.kv_checked("--json", "cluster", "locate", *keys))
        return [(str(row["slot"]), row["shard"]) for row in rows]

    def select_shard(self, number):
        self.cluster.nodes = self.cluster.shards[number - 1]

    def command(self, node, *command):
        text, succeeded = node.run_kv(*command)
        if not succeeded:
            raise SystemExit(f"kv {' '.join(command)} on node {node.number}: {text.strip()}")

    def snapshot(self):
        for node in self.cluster.all_nodes():
            self.command(node, "snapshot")
        return "snapshot on every node"

    def move(self, move):
        self.last_move = move
        self.cluster.kv_checked("cluster", "move", "--to", str(move.target), *move.slots)
        return f"move of {move.name} to shard {move.target}"

    def move_directory(self):
        name = next(self.directories)
        (slot, source), = self.locate([name])
        return self.move(Move(name, [slot], source, other_shard(source)))

    def move_slots(self):
        source = self.random.randint(1, SHARDS)
        owned = sorted({slot for slot, shard in self.locate(range(256)) if shard == source})
        slots = self.random.sample(owned, MOVED_SLOTS)
        return self.move(Move(f"{MOVED_SLOTS} slots", slots, source, other_shard(source)))

    def move_back(self):
        return self.move(self.last_move._replace(source=self.last_move.target, target=self.last_move.source))

    def switch_over(self):
        self.select_shard(1)
        self.command(self.cluster.primary(), "failover")
        self.cluster.await_all_in_sync()
        return "failover of shard 1 by switchover"

    def pause_primary(self):
        self.select_shard(1)
        self.faults.pause(None)
        return "failover of shard 1 after SIGSTOP"

    def kill_primary(self):
        self.select_shard(2)
        self.faults.primary(None)
        return "failover of shard 2 after SIGKILL"

    def replace_replica(self):
        """An empty node joins the full shard by a full sync. It replaces a node that runs no sentinel."""
        self.select_shard(2)
        primary, replica = self.cluster.nodes
        if self.cluster.primary() is replica:
            self.command(replica, "failover")
            self.cluster.await_all_in_sync()
        replica.kill()
        empty_directory(f"{self.cluster.workdir}/data{replica.number}")
        try:
            wait_until(lambda: primary.run_kv("forget", replica.address)[1], "the primary does not forget its dead replica")
        finally:
            replica.start()
        self.cluster.kv_checked("cluster", "add", f"{primary.address},{replica.address}")
        self.cluster.await_all_in_sync()
        return "full sync of a new replica of shard 2"
