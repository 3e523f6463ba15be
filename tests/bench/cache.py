"""Hit ratios of a full cache: Zipf-distributed reads, where a miss writes the entry, on a store one tenth of the data.

Every store has allkeys-lru and MAXMEMORY_BYTES, and default settings otherwise. One request is in flight at a time, and the
trace has a fixed seed. Its first third fills the store and is not counted.

The reference for files is an exact LRU that is fed the same trace and holds as many entries as the store does when full.
That measures the choice of victims alone. The reference for keys is the peer with the same maxmemory, so memory per entry
counts too; each row says how many entries each side held, and how it compares with an exact LRU of that size.

The same trace then runs in a directory with a limit of LIMIT_BYTES, beside a million keys that nothing reads. That store
is far from full, so only the limit evicts.
"""
import collections
import contextlib
import itertools
import json
import os
import random
import socket
import statistics
import sys
import time
from typing import Any, Optional

import harness
import keyload
from report import Report

sys.path.insert(0, os.path.join(harness.TOP, "tests/lib"))
from raw_client import RawClient  # pylint: disable=wrong-import-position

MAXMEMORY_BYTES = 16 << 20
VALUE_BYTES = 4000  # with a header, still one allocation of 4 KiB in every store
ENTRIES = 10 * MAXMEMORY_BYTES // VALUE_BYTES
DIRECTORIES = 16
ZIPF_EXPONENT = 0.99  # as in YCSB
READS, MIN_READS = 120_000, 45_000
SEED = 1
SAMPLE_EVERY = 1000  # reads between two counts of a store's entries
# Redis records the last use in whole seconds. At full speed a store of this size is replaced within one, and Redis would
# evict at random.
REDIS_READS_PER_S = 4000
LRU_BAR, REDIS_BAR = 0.95, 1.0
LIMIT_BYTES, NEIGHBORS, ROOMY_MAXMEMORY_BYTES = 2 << 20, 1_000_000, 1 << 30
LIMIT_BAR_POINTS = 2


def key_of(entry: int) -> str:
    """Even and odd entries are in separate trees, which the mixed run uses as files and as keys."""
    return f"{'odd' if entry % 2 else 'even'}/{entry // 2 % DIRECTORIES:x}/{entry}"


def value_of(entry: int) -> bytes:
    return b"%08d" % entry * (VALUE_BYTES // 8)


def zipf_trace(reads: int) -> list[int]:
    """Entries 2n and 2n + 1 are equally popular, so that the halves of the mixed run are alike."""
    weights = itertools.accumulate((entry // 2 * 2 + 1.5) ** -ZIPF_EXPONENT for entry in range(ENTRIES))
    return random.Random(SEED).choices(range(ENTRIES), cum_weights=list(weights), k=reads)


def exact_lru_hits(trace: list[int], capacity: int) -> list[bool]:
    cached: collections.OrderedDict[int, None] = collections.OrderedDict()
    hits = []
    for entry in trace:
        hits.append(entry in cached)
        cached[entry] = None
        cached.move_to_end(entry)
        if len(cached) > capacity:
            cached.popitem(last=False)
    return hits


class Cache:
    """A store under test, with the result of each read so far."""

    def __init__(self) -> None:
        self.hits: list[bool] = []
        self.counts: list[int] = []
        self.errors: list[str] = []

    def get(self, entry: int) -> Optional[bytes]:
        raise NotImplementedError

    def put(self, entry: int) -> None:
        raise NotImplementedError

    def count_entries(self) -> int:
        raise NotImplementedError

    def read(self, entry: int) -> None:
        value = None
        try:
            value = self.get(entry)
            if value is None:
                self.put(entry)
            elif value != value_of(entry):
                raise OSError(f"{key_of(entry)} has a wrong value of {len(value)} bytes")
        except OSError as error:
            self.errors.append(error.strerror or str(error))
        self.hits.append(value == value_of(entry))

    def capacity(self) -> int:
        """Returns the highest entry count, not the mean: a store that empties itself must not get a smaller
        reference."""
        return max(self.counts)


def start_store(runner: harness.Runner, maxmemory_bytes: int, *options: str) -> str:
    return runner.kvcored("--maxmemory", str(maxmemory_bytes), "--maxmemory-policy", "allkeys-lru", *options)[0]


class Kvfs(Cache):
    """Entries whose parity is in `file_parities` go through one of two mounts, chosen at random; the others are keys.

    Without an address, starts a store. `prefix` precedes each key.
    """

    def __init__(self, runner: harness.Runner, name: str, file_parities: tuple[int, ...], address: str = "",
                 prefix: str = "") -> None:
        super().__init__()
        address = address or start_store(runner, MAXMEMORY_BYTES, "--dir", runner.workdir(name))
        self.client, self.file_parities, self.random = RawClient(address), file_parities, random.Random(SEED)
        self.mounts = [runner.mount(f"{name}-{number}", os.path.join(harness.BIN, "kvfs"), "-f", address).path
                       for number in range(2 if file_parities else 0)]
        self.path, self.prefix, self.other_inodes = "", prefix, self.count_inodes()

    def call(self, method: str, *params: Any) -> Any:
        error, result = self.client.try_call(method, *params)
        if error and (method, error[0]) != ("get", "ENOENT"):
            raise OSError(f"{method} {params[0]}: {error[1]}")
        return result

    def get(self, entry: int) -> Optional[bytes]:
        if entry % 2 not in self.file_parities:
            return self.call("get", self.prefix + key_of(entry))
        self.path = os.path.join(self.random.choice(self.mounts), self.prefix + key_of(entry))
        with contextlib.suppress(FileNotFoundError), open(self.path, "rb", buffering=0) as file:
            return file.read()
        return None

    def put(self, entry: int) -> None:
        if entry % 2 not in self.file_parities:
            self.call("set", self.prefix + key_of(entry), value_of(entry))
            return
        os.makedirs(os.path.dirname(self.path), exist_ok=True)
        with open(self.path, "wb") as file:
            file.write(value_of(entry))

    def count_inodes(self) -> int:
        return self.call("info", "keyspace")["keyspace"]["nodes"]

    def count_entries(self) -> int:
        directories = 2 * (1 + DIRECTORIES)
        return max(0, self.count_inodes() - self.other_inodes - directories)


class Redis(Cache):
    def __init__(self, runner: harness.Runner) -> None:
        super().__init__()
        port = runner.peer("--maxmemory", str(MAXMEMORY_BYTES), "--maxmemory-policy", "allkeys-lru")[0]
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.replies = self.socket.makefile("rb")

    def call(self, *arguments: bytes) -> Optional[bytes]:
        self.socket.sendall(b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%s\r\n" % (len(each), each) for each in arguments))
        line = self.replies.readline().rstrip()
        if line[:1] in (b"-", b""):
            raise SystemExit(f"bench: Redis: {line.decode() or 'connection closed'}")
        if line[:1] != b"$":
            return line[1:]
        return None if line == b"$-1" else self.replies.read(int(line[1:]) + 2)[:-2]

    def get(self, entry: int) -> Optional[bytes]:
        return self.call(b"GET", key_of(entry).encode())

    def put(self, entry: int) -> None:
        self.call(b"SET", key_of(entry).encode(), value_of(entry))

    def count_entries(self) -> int:
        return int(self.call(b"DBSIZE") or 0)


class Trace:
    def __init__(self, reads: int) -> None:
        self.entries, self.warmup = zipf_trace(reads), reads // 3

    def replay(self, title: str, caches: list[Cache], reads_per_s: float = float("inf")) -> None:
        start_s = time.monotonic()
        for number, entry in enumerate(self.entries):
            for cache in caches:
                cache.read(entry)
            if number % SAMPLE_EVERY == 0:
                harness.progress(f"cache: {title}: {number:,} of {len(self.entries):,} reads")
                for cache in caches if number >= self.warmup else []:
                    cache.counts.append(cache.count_entries())
            if (ahead_s := start_s + number / reads_per_s - time.monotonic()) > 0.005:
                time.sleep(ahead_s)
        harness.progress("")

    def hit_ratio(self, hits: list[bool], parities: tuple[int, ...] = (0, 1)) -> float:
        counted = zip(self.entries[self.warmup:], hits[self.warmup:])
        return statistics.fmean(hit for entry, hit in counted if entry % 2 in parities)

    def lru_hit_ratio(self, cache: Cache, parities: tuple[int, ...] = (0, 1)) -> float:
        return self.hit_ratio(exact_lru_hits(self.entries, max(1, cache.capacity())), parities)


def add_lru_row(report: Report, what: str, trace: Trace, cache: Cache, parities: tuple[int, ...] = (0, 1)) -> None:
    ours, exact = trace.hit_ratio(cache.hits, parities), trace.lru_hit_ratio(cache, parities)
    report.append(f"{what} / exact LRU", ours, exact, ours / exact, LRU_BAR, 3,
                  f"{min(cache.counts):,} to {cache.capacity():,} entries")


def run_in_limit(runner: harness.Runner, trace: Trace, report: Report) -> None:
    address, first = start_store(runner, ROOMY_MAXMEMORY_BYTES), len(report.rows)
    client, errors = RawClient(address), []
    for name in ("keys", "files"):
        client.call("mkdir", name)
        if error := client.try_call("setxattr", name, "user.kv.limit", str(LIMIT_BYTES))[0]:
            print(f"Skipping the rows of a directory's limit: {error[1]}")
            return
    keyload.run(runner, keyload.kvcored(address, []), "fill", "-P64", f"-r{NEIGHBORS}", "-kneighbors/")

    for what, name, file_parities in (("keys", "keys", ()), ("files through two mounts", "files", (0, 1))):
        cache = Kvfs(runner, f"limit-{name}", file_parities, address, f"{name}/")
        trace.replay(f"{name} in a limit", [cache])
        add_lru_row(report, f"{what} in a limit", trace, cache)
        report.at_most(f"{what} in a limit: points below the exact LRU",
                       100 * (trace.lru_hit_ratio(cache) - trace.hit_ratio(cache.hits)), LIMIT_BAR_POINTS)
        report.at_most(f"{what} in a limit: values held, KiB", cache.capacity() * VALUE_BYTES / 1024, LIMIT_BYTES >> 10, 0)
        errors += cache.errors

    output = runner.run(os.path.join(harness.BIN, "kv"), "-s", address, "--json", "du", "-d0", "neighbors")
    report.at_most("keys evicted outside the limits", NEIGHBORS - json.loads(output)["keys"], 0, digits=0)
    report.at_most("failed reads and writes in a limit", len(errors), 0, digits=0, note=errors[0] if errors else "")
    report.table(f"Hit ratio: the same reads in a limit of {LIMIT_BYTES >> 20} MiB, beside {NEIGHBORS:,} keys", first)


def run(runner: harness.Runner, options: Any, report: Report) -> None:
    trace, first = Trace(max(MIN_READS, int(READS * options.scale))), len(report.rows)

    files = Kvfs(runner, "cache-files", (0, 1))
    trace.replay("files", [files])
    add_lru_row(report, "files through two mounts", trace, files)

    mixed = Kvfs(runner, "cache-mixed", (0,))
    trace.replay("files and keys", [mixed])
    add_lru_row(report, "half files, half keys: the files", trace, mixed, (0,))
    add_lru_row(report, "half files, half keys: the keys", trace, mixed, (1,))

    keys = Kvfs(runner, "cache-keys", ())
    peer = Redis(runner)
    trace.replay("keys", [keys, peer], REDIS_READS_PER_S)
    add_lru_row(report, "keys", trace, keys)
    ours, theirs = trace.hit_ratio(keys.hits), trace.hit_ratio(peer.hits)
    report.append("keys / peer", ours, theirs, ours / theirs, REDIS_BAR, 3,
                  f"theirs: {peer.capacity():,} entries, {theirs / trace.lru_hit_ratio(peer):.2f} of exact LRU")

    errors = files.errors + mixed.errors + keys.errors
    report.at_most("failed reads and writes", len(errors), 0, digits=0, note=errors[0] if errors else "")
    report.table(f"Hit ratio: {len(trace.entries):,} reads of {ENTRIES:,} entries of {VALUE_BYTES:,} bytes, "
                 f"maxmemory {MAXMEMORY_BYTES >> 20} MiB", first)
    run_in_limit(runner, trace, report)
