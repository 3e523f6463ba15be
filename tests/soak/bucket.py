"""make soak ON=bucket: one server with 256 MiB serves a cache of 2.5 GB to ccache, npm and uv on two mounts.

The server runs in a memory cgroup, with the default maxmemory. The cache starts full of files that no program reads, so
it evicts from the start. Meanwhile, the server is killed at random. The bucket is also renamed for a while, and every
second such outage includes a kill. In the end, a new mount reads every file. The run fails if
  - wrong contents reach a program, or an error does outside an outage (bucket_programs.py),
  - a file has wrong contents in the end, or a package is partial,
  - an outage costs more than a tenth of the objects,
  - an object is lost, or the bucket keeps one that no file refers to,
  - the cache is not full, or exceeds max-size by more than its allowance,
  - nothing was evicted or fetched, or a program had no hit,
  - a daemon exits, or the kernel kills the server for lack of memory.

The test needs root for the cgroup, and 4 GB in TMPDIR. The top of packages.py says how to get uv.
"""
import argparse
import collections
import contextlib
import functools
import hashlib
import math
import os
import random
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

from bucket_programs import PROGRAMS
from package_managers import PACKAGE_NUMBER, PART_NAME, PARTS, Uv
from programs import COMMAND_TIMEOUT_S, WRONG_CONTENTS, Settings
from registry import find_tarball, start_registry
from run import FULL_RUN_S, MIB, ROWS, Worker, hit_ratio, run_and_report
from topology import CACHE, DEFAULT_LEASE_S, MOUNTS, connect, disk_bytes
import cgroup  # topology has extended sys.path
from harness import Harness, Mount, wait_until

DATA_PER_CACHE_BYTE = 2  # for each program
FILLER_BYTES = 4 * MIB
FULL_SHARE = 0.95  # of max-size
EXCESS_SHARE = 1 / 8  # of maxmemory, for the writes that a cache accepts before it evicts (docs/reference/memory.md)
SURVIVING_SHARE = 0.9  # of the objects' bytes, after an outage
EVENT_GAP_MAX_S, OUTAGE_MAX_S, DOWN_MAX_S = 60, 45, 2
NOTICE_TIMEOUT_S = 90  # an idle server checks the bucket every 30 s, and a check times out after as long
COUNTERS = (("keyspace", "evicted"), ("bucket", "put_bytes"), ("bucket", "get_bytes"), ("bucket", "lost"))


def filler(number):
    return random.Random(f"filler {number}").randbytes(FILLER_BYTES)


def find_package(path):
    match = re.match(r"/soak(\d+)", path)
    return Uv.publish(int(match[1])).get(path) if match else find_tarball(path)


class Store(Harness):
    NODE_COUNT = 1
    GARBAGE_TIMEOUT_S = 30

    def __init__(self, groups, max_bytes):
        super().__init__(mounts=MOUNTS, lease_s=DEFAULT_LEASE_S)
        self.groups, self.mount_options = groups, "lazydirtimes"
        self.bucket, self.max_bytes = Path(self.workdir, "bucket"), max_bytes
        self.earlier_counts, self.peak_resident_bytes = collections.Counter(), 0  # of the killed processes

    def start_nodes(self):
        self.node_prefix = cgroup.command_prefix(self.groups[0])
        super().start_nodes()

    def users_option(self):
        """The harness appends the result to the node's command line."""
        return ["--maxmemory-policy", "allkeys-lru", "--bucket", str(self.bucket), "--max-size", str(self.max_bytes)]

    def primary(self):
        return self.nodes[0]

    @contextlib.contextmanager
    def client(self, node=None):
        client = connect((node or self.primary()).address, COMMAND_TIMEOUT_S)
        with client.socket:
            yield client

    def info(self, section):
        with self.client() as client:
            return client.call("info", section)[section]

    def counts(self):
        """Returns COUNTERS, summed over all starts of the server since the cache was filled."""
        return collections.Counter({name: self.earlier_counts[name] + self.info(section)[name] for section, name in COUNTERS})

    def measure_peak(self):
        for node in self.nodes:
            status = Path(f"/proc/{node.process.pid}/status").read_text("ascii")
            peak_bytes = int(re.search(r"VmHWM:\s*(\d+)", status)[1]) << 10
            self.peak_resident_bytes = max(self.peak_resident_bytes, peak_bytes)
        return self.peak_resident_bytes

    def measure_disk(self):
        return sum(map(disk_bytes, (f"{self.workdir}/data0", self.bucket, f"{self.bucket}.away")))

    def poll(self):
        for node in self.nodes:
            if node.process.poll() is not None:
                raise SystemExit(f"kvcored exited with status {node.process.returncode}")

    def restart(self, down_s):
        """Returns the seconds that the start took."""
        self.earlier_counts = self.counts()
        self.measure_peak()
        self.nodes[0].kill()
        time.sleep(down_s)

        start_s = time.monotonic()
        self.nodes[0].start()
        return time.monotonic() - start_s

    def fill(self):
        """All data is below one top-level name, because a restart keeps the order of eviction only within a slot."""
        self.run_kv("mkdir", CACHE)
        with self.client() as client:
            for number in range(self.max_bytes // FILLER_BYTES):
                client.call("set", f"{CACHE}/filler/{number}", filler(number))
        self.earlier_counts.subtract(self.counts())

    def count_objects(self):
        return sum(name != "owner" for _, _, names in os.walk(self.bucket) for name in names)

    def cut_off_bucket(self):
        self.bucket.rename(f"{self.bucket}.away")

    def restore_bucket(self):
        Path(f"{self.bucket}.away").rename(self.bucket)


class OutageFilter:
    """Passes the workers' steps to the results, without the errors that an outage explains."""

    def __init__(self, results):
        self.results, self.fail = results, results.fail
        self.outage_end_s, self.excused_steps = -math.inf, 0  # infinite during an outage

    def add_step(self, program, hits, misses, took_s, errors):
        if errors and time.monotonic() - took_s < self.outage_end_s:
            self.results.log_line(f"{program} during an outage: {' '.join(errors[0].split())}")
            self.excused_steps += 1
            errors = [message for message in errors if message.startswith(WRONG_CONTENTS)]
        self.results.add_step(program, hits, misses, took_s, errors)


class Trial:
    """Injects the faults, and prints a row for each interval."""

    EVENTS = ("kill", "outage", "kill", "kill", "kill", "outage_with_kill", "kill", "kill")
    PROGRAMS = tuple(PROGRAMS)

    def __init__(self, options, store, results):
        self.options, self.store, self.results = options, store, results
        self.random, self.filter = random.Random(f"{options.seed} events"), OutageFilter(results)
        self.events, self.rows, self.counts_at_row = collections.Counter(), 0, collections.Counter()

    def run(self):
        print_cells("s", "errors", "events", *self.PROGRAMS, "size MiB", "used MiB", "peak MiB", "disk MiB", "objects")
        gap_s = min(EVENT_GAP_MAX_S, self.options.seconds / len(self.EVENTS) / 2)
        last_start_s = self.options.seconds - 2 * gap_s - OUTAGE_MAX_S
        while self.events.total() < len(self.EVENTS) or self.results.elapsed_s() < last_start_s:
            self.wait(self.random.uniform(0, 2 * gap_s))
            name = self.EVENTS[self.events.total() % len(self.EVENTS)]
            self.results.log_line(getattr(self, name)())
            self.events[name] += 1
        self.wait(self.options.seconds - self.results.elapsed_s())

    def wait(self, seconds):
        row_s = self.options.seconds / min(ROWS, math.ceil(self.options.seconds / 10))
        end_s = self.results.elapsed_s() + seconds
        while (now_s := self.results.elapsed_s()) < end_s:
            time.sleep(min(1, end_s - now_s))
            self.store.poll()
            if self.results.elapsed_s() >= (self.rows + 1) * row_s:
                self.print_row()

    def print_row(self):
        bucket, memory, counts = self.store.info("bucket"), self.store.info("memory"), self.results.copy_counts()
        sizes = (bucket["size_bytes"], memory["used_bytes"], self.store.measure_peak(), self.store.measure_disk())
        print_cells(f"{self.results.elapsed_s():.0f}", sum(self.results.failures.values()), self.events.total(),
                    *(hit_ratio(counts - self.counts_at_row, program) for program in self.PROGRAMS),
                    *(size // MIB for size in sizes), bucket["objects"])
        self.rows, self.counts_at_row = self.rows + 1, counts
        if bucket["size_bytes"] > self.store.max_bytes + memory["max_bytes"] * EXCESS_SHARE:
            self.results.fail("store", f"the cache has {bucket['size_bytes']} bytes, more than max-size allows")

    def kill(self):
        return f"kill, and a start of {self.store.restart(self.random.uniform(0, DOWN_MAX_S)):.1f} s"

    def outage_with_kill(self):
        return self.outage(has_kill=True)

    def outage(self, has_kill=False):
        half_s = min(OUTAGE_MAX_S, self.options.seconds / 10) / 2
        before_bytes = self.store.info("bucket")["object_bytes"]
        self.filter.outage_end_s = math.inf
        self.store.cut_off_bucket()
        self.wait(half_s)
        if has_kill:
            self.kill()
        self.wait(half_s)
        wait_until(lambda: self.store.info("bucket")["state"] == "failing", "the server does not notice the outage",
                   NOTICE_TIMEOUT_S)

        self.store.restore_bucket()
        wait_until(lambda: self.store.info("bucket")["state"] == "ok", "the server does not notice the bucket's return",
                   NOTICE_TIMEOUT_S)
        self.filter.outage_end_s = time.monotonic()
        share = self.store.info("bucket")["object_bytes"] / before_bytes
        if share < SURVIVING_SHARE:
            self.results.fail("store", f"only {share:.0%} of the bucket's data has survived an outage")
        return f"outage{' with a kill' * has_kill}, after which the bucket has {share:.1%} of its data"


def print_cells(*cells):
    print("".join(f"{cell:>9}" for cell in cells), flush=True)


def is_intact(key, path):
    """Returns None for a file without a known checksum, which only has to be readable."""
    data = path.read_bytes()
    if key.startswith("filler/"):
        return data == filler(int(path.name))
    if key.startswith("npm/_cacache/content-v2/sha512/"):
        return hashlib.sha512(data).hexdigest() == "".join(path.parts[-3:])
    if key.startswith("uv/archive") and PART_NAME.search(key):
        package = int(PACKAGE_NUMBER.findall(key)[-1])
        return data.decode(errors="replace") == Uv.modules(package)[key[key.rindex("soak"):]]
    if re.fullmatch(r"ccache/\w/\w/\w+[MR]", key):
        return subprocess.run(["ccache", "--inspect", path], capture_output=True, check=False).returncode == 0
    return None


def check_files(store, results, programs):
    """Reads through a new mount, which has cached nothing."""
    store.mounts.append(mount := Mount(store, "check"))
    top, verified, parts = Path(mount.path, CACHE), collections.Counter(), collections.Counter()
    for directory, _, names in os.walk(top, onerror=lambda error: results.fail("check", str(error))):
        for path in (Path(directory, name) for name in names):
            key = str(path.relative_to(top))
            try:
                result = None if path.is_symlink() else is_intact(key, path)
            except OSError as error:
                results.fail("check", f"{key}: {error}")
                continue

            if result is False:
                results.fail("check", f"{WRONG_CONTENTS} of {key}")
            verified[key.partition("/")[0]] += result is not None
            if result is not None and key.startswith("uv/"):
                parts[PART_NAME.sub("", key)] += 1

    for directory, count in parts.items():
        if count != PARTS:
            results.fail("check", f"{directory} has {count} of {PARTS} source files")
    for program in programs:
        if not verified[program]:
            results.fail("check", f"the cache has no file of {program}")
    print("Verified files: " + ", ".join(f"{count:,} of {name}" for name, count in sorted(verified.items())))


def check_objects(store, results):
    """All files were readable, so equal numbers mean that the bucket has exactly their objects."""
    try:
        wait_until(lambda: store.count_objects() == store.info("bucket")["objects"],
                   lambda: f"the bucket has {store.count_objects()} objects instead of {store.info('bucket')['objects']}",
                   store.GARBAGE_TIMEOUT_S)
        print(f"The bucket has the store's {store.count_objects():,} objects, and no others")
    except SystemExit as error:
        results.fail("store", str(error))
    if lost := store.counts()["lost"]:
        results.fail("store", f"{lost} objects were lost")


def report(trial):
    store, results, counts = trial.store, trial.results, trial.store.counts()
    size_bytes, limit_bytes = store.info("bucket")["size_bytes"], trial.options.memory_mib * MIB
    print("Events: " + ", ".join(f"{count} x {name}" for name, count in trial.events.items()))
    print(f"{trial.filter.excused_steps} steps had an error during an outage; the slowest step took {results.slowest_s:.1f} s")
    print(f"{counts['put_bytes'] // MIB:,} MiB uploaded, {counts['get_bytes'] // MIB:,} MiB fetched, "
          f"{counts['evicted']:,} files evicted")
    print(f"Peak resident memory: {store.measure_peak() // MIB} MiB of {limit_bytes // MIB}, with a maxmemory of "
          f"{store.info('memory')['max_bytes'] // MIB}")
    print(f"The cache has {size_bytes // MIB:,} MiB: {size_bytes / limit_bytes:.1f} bytes for each byte of the cgroup's limit")

    if size_bytes < FULL_SHARE * store.max_bytes:
        results.fail("store", "the cache is not full")
    if not counts["evicted"] or not counts["get_bytes"]:
        results.fail("store", "nothing was evicted, or nothing was fetched")
    if any(map(cgroup.count_oom_kills, store.groups)):
        results.fail("store", "the kernel has killed a process for lack of memory")
    for program in trial.PROGRAMS:
        reads = results.counts[program, "hits"] + results.counts[program, "misses"]
        print(f"{program}: {reads:,} reads, hit ratio {hit_ratio(results.counts, program)}")
        if not results.counts[program, "hits"]:
            results.fail(program, "no hit")


def soak(store_class, trial_class, options, results):
    with contextlib.ExitStack() as cleanup:
        groups = [cleanup.enter_context(cgroup.memory_cgroup(options.memory_mib * MIB))
                  for _ in range(store_class.NODE_COUNT)]
        store = cleanup.enter_context(store_class(groups, options.max_size_mib * MIB))
        cleanup.callback(shutil.copy, store.log.name, options.logs / "daemons.log")
        store.fill()
        trial, registry, workers = trial_class(options, store, results), start_registry(find_package), []
        for host, mount in enumerate(store.mounts):
            for program in trial.PROGRAMS:
                settings = Settings(program, host, options.seed, DATA_PER_CACHE_BYTE * store.max_bytes, options.pace,
                                    f"{mount.path}/{CACHE}", store.workdir, "", "", registry)
                workers.append(Worker(settings, trial.filter, "bucket_programs.py"))
                cleanup.callback(workers[-1].kill)
            for worker in workers:  # the first host writes ccache's source files
                worker.has_stepped.wait(COMMAND_TIMEOUT_S)

        results.start_s = time.monotonic()
        trial.run()
        for worker in workers:
            worker.finish()
        report(trial)
        check_files(store, results, trial.PROGRAMS)
        check_objects(store, results)
        for mount in store.mounts:
            if mount.process.poll() is not None:
                results.fail("daemon", f"kvfs exited with status {mount.process.returncode}")


def main(description, store_class, trial_class):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=FULL_RUN_S, help="duration (%(default)s)")
    parser.add_argument("--memory-mib", type=int, default=256, help="the limit of each server's cgroup (%(default)s)")
    parser.add_argument("--max-size-mib", type=int, default=2560, help="(%(default)s)")
    parser.add_argument("--pace", type=float, default=1, help="a factor on the programs' request rates (1)")
    parser.add_argument("--seed", type=int, default=1, help="of the reads and the faults")
    parser.add_argument("--logs", type=Path, required=True, help="directory for events.log and daemons.log")
    options = parser.parse_args()

    for program in trial_class.PROGRAMS:
        if not shutil.which(program):
            sys.exit(f"soak: {program} is not in PATH. Install it; the top of tests/soak/packages.py says where to get uv.")
    if not cgroup.can_limit_memory():
        sys.exit("soak: cannot create a cgroup with a memory limit in /sys/fs/cgroup. Run the test as root.")
    print(f"{options.seconds:.0f} s on a cache of {options.max_size_mib} MiB; seed {options.seed}; logs in {options.logs}",
          flush=True)
    return run_and_report(functools.partial(soak, store_class, trial_class), options)


if __name__ == "__main__":
    sys.exit(main(__doc__, Store, Trial))
