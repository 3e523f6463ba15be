"""make soak: real programs use a full cache from two mounts, during snapshots, failovers and slot migrations.

All data is in one spread directory. The store is one fifth the size of the data, with allkeys-lru and default settings
otherwise. The run fails if
  - an error or wrong contents reach a program (programs.py),
  - a snapshot, failover or migration fails, or a daemon exits (topology.py),
  - the resident memory, disk use or descriptors of a daemon do not level off (growth.py),
  - the directory does not hold about as much as all shards together in the last third,
  - nothing was evicted, or a program had no hit in the last third.
"""
import argparse
import collections
import contextlib
import itertools
import json
import math
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from growth import measure_growth
from programs import COMMAND_TIMEOUT_S, PROGRAMS, Settings
from registry import start_registry
from topology import CACHE, SHARDS, CacheCluster, Events
from slow_disk import missing_requirement  # topology has added its directory to the path

MIB = 1 << 20
DATA_PER_STORE_BYTE = 5
FULL_SHARE = 0.8  # of the shards' limits that the cache must reach; a migration leaves its source partly empty
SAMPLE_S = 0.5
ROWS = 30
PRINTED_CHARACTERS = 400  # of an error message; the log has all of it
EVENT_GAP_MAX_S = 10
FULL_RUN_S = 1800
FULL_RUN_SLACKS = {"memory": 2 * MIB, "disk": 8 * MIB, "descriptors": 1}  # see measure_growth


class Results:
    """Collects the results of the programs and events. Thread-safe."""

    def __init__(self, log):
        self.lock, self.log, self.start_s = threading.Lock(), log, time.monotonic()
        self.counts = collections.Counter()  # by (program, "hits" or "misses")
        self.failures = collections.Counter()  # by message, without its numbers and paths
        self.slowest_s, self.events = 0.0, 0

    def elapsed_s(self):
        return time.monotonic() - self.start_s

    def log_line(self, text, is_printed=False):
        line = f"{self.elapsed_s():6.1f}  {text}"
        self.log.write(f"{time.strftime('%H:%M:%S')} {line}\n")
        if is_printed:
            print(line[:PRINTED_CHARACTERS] + "\n", end="", flush=True)

    def fail(self, source, message):
        """Prints the first failure of each kind, and logs all."""
        message = " ".join(message.split())
        kind = f"{source}: " + re.sub(r"\b\d+\b", "N", re.sub(r"[^\s'\"]*/[^\s'\"]*", "PATH", message))
        with self.lock:
            self.failures[kind] += 1
            self.log_line(f"ERROR {source}: {message}", self.failures[kind] == 1)

    def add_step(self, program, hits, misses, took_s, errors):
        with self.lock:
            self.counts.update({(program, "hits"): hits, (program, "misses"): misses})
            self.slowest_s = max(self.slowest_s, took_s)
        for message in errors:
            self.fail(program, f"in a step of {took_s:.1f} s: {message}")

    def copy_counts(self):
        with self.lock:
            return self.counts.copy()


class Worker:
    """One program on one host."""

    def __init__(self, settings, results, script="programs.py"):
        self.name, self.results, self.has_stepped = settings.program, results, threading.Event()
        self.process = subprocess.Popen([sys.executable, "-B", Path(__file__).with_name(script),
                                         json.dumps(settings._asdict())],
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, preexec_fn=os.setpgrp)
        self.reader = threading.Thread(target=self.read_steps, daemon=True)
        self.reader.start()

    def read_steps(self):
        for line in self.process.stdout:
            self.results.add_step(self.name, *json.loads(line))
            self.has_stepped.set()
        self.has_stepped.set()

    def finish(self):
        self.process.stdin.close()
        try:
            if self.process.wait(COMMAND_TIMEOUT_S):
                self.results.fail(self.name, f"exited with status {self.process.returncode}")
            self.reader.join()
        except subprocess.TimeoutExpired:
            self.results.fail(self.name, f"a step still hangs after {COMMAND_TIMEOUT_S} s")

    def kill(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)


def start_workers(options, cluster, results, cleanup):
    """Starts the workers one at a time: joblib clears its cache if it reads a function's code while another process
    writes it."""
    registry = start_registry() if "npm" in options.programs else ""
    data_bytes = options.store_mib * MIB * DATA_PER_STORE_BYTE // len(options.programs)
    workers = []
    for program, (host, mount) in itertools.product(options.programs, enumerate(cluster.mounts)):
        workers.append(Worker(Settings(program, host, options.seed, data_bytes, options.pace,
                                       f"{mount.path}/{CACHE}", cluster.workdir, cluster.direct(),
                                       cluster.proxy_address, registry), results))
        cleanup.callback(workers[-1].kill)
        workers[-1].has_stepped.wait(COMMAND_TIMEOUT_S)
    return workers


def run_events(options, events, results, stopping):
    """Repeats the cycle of events. Completes the first cycle even after the time is up, unless the run is aborted."""
    gap_s = min(EVENT_GAP_MAX_S, options.seconds / len(events.cycle) / 3)
    for number, event in enumerate(itertools.cycle(events.cycle)):
        if stopping.wait(gap_s) and (number >= len(events.cycle) or results.elapsed_s() < options.seconds):
            break
        start_s = time.monotonic()
        try:
            results.log_line(f"{event()}, in {time.monotonic() - start_s:.1f} s")
            results.events += 1
        except (SystemExit, Exception) as error:
            results.fail(event.__name__, str(error) or repr(error))


def hit_ratio(counts, program):
    reads = counts[program, "hits"] + counts[program, "misses"]
    return f"{counts[program, 'hits'] / reads:.2f}" if reads else "-"


class Monitor:
    """Samples the daemons, and prints a row for each interval."""

    def __init__(self, options, cluster, results):
        self.options, self.cluster, self.results = options, cluster, results
        self.series = collections.defaultdict(list)  # by (daemon, resource)
        self.has_evicted, self.counts_at_row, self.counts_at_last_third = False, collections.Counter(), None
        self.cache_peak_bytes = 0  # in the last third

    def run(self):
        print("Hit ratio and slowest step of each interval. Store: of the primaries. Memory, disk, descriptors: of all daemons.")
        self.print_cells("s", "errors", "events", *self.options.programs, "slowest s", "store MiB", "inodes", "RSS MiB",
                         "disk MiB", "fds")
        rows = min(ROWS, max(1, int(self.options.seconds / 5)))
        for row in range(1, rows + 1):
            while True:
                at_s, values = self.results.elapsed_s(), self.cluster.measure_resources()
                for key, value in values.items():
                    self.series[key].append((at_s, value))
                if self.counts_at_last_third is None and at_s >= self.options.seconds * 2 / 3:
                    self.counts_at_last_third = self.results.copy_counts()
                if at_s >= self.options.seconds * row / rows:
                    break
                time.sleep(SAMPLE_S)
            self.print_row(at_s, values)

    def print_cells(self, *cells):
        print("".join(f"{cell:>{10 if number else 6}}" for number, cell in enumerate(cells)) + "\n", end="", flush=True)

    def print_row(self, at_s, values):
        infos, counts = self.cluster.primary_infos(), self.results.copy_counts()
        self.has_evicted |= any(info["keyspace"]["evicted"] for info in infos)
        if self.counts_at_last_third is not None:
            self.cache_peak_bytes = max(self.cache_peak_bytes, self.cluster.cache_bytes())
        with self.results.lock:
            errors, slowest_s, self.results.slowest_s = sum(self.results.failures.values()), self.results.slowest_s, 0.0
        totals = collections.Counter()
        for (_, resource), value in values.items():
            totals[resource] += value
        store = ["-", "-"] if len(infos) < len(self.cluster.shards) else [
            f"{sum(info['memory']['used_bytes'] for info in infos) / MIB:.1f}", sum(info["keyspace"]["nodes"] for info in infos)]
        self.print_cells(f"{at_s:.0f}", errors, self.results.events,
                         *(hit_ratio(counts - self.counts_at_row, program) for program in self.options.programs),
                         f"{slowest_s:.2f}", *store, f"{totals['memory'] / MIB:.1f}", f"{totals['disk'] / MIB:.1f}",
                         totals["descriptors"])
        self.counts_at_row = counts

    def check_growth(self):
        # The mean of a shorter run includes fewer cycles of events, and varies more.
        noise = math.sqrt(FULL_RUN_S / self.options.seconds)
        slacks = {resource: slack * noise for resource, slack in FULL_RUN_SLACKS.items()}
        rows, growing = collections.defaultdict(dict), []
        for (daemon, resource), series in self.series.items():
            growth = measure_growth(series, self.options.seconds, slacks[resource])
            if not growth:
                self.results.fail(daemon, f"no samples of its {resource} in a third of the run")
                continue
            unit = 1 if resource == "descriptors" else MIB
            middle, last, peak = (value / unit for value in (growth.middle_mean, growth.last_mean, growth.peak))
            rows[daemon][resource] = f"{middle:.1f} -> {last:.1f} ({peak:.0f})"
            # The sanitizers keep freed memory in quarantine.
            if not growth.is_level and not (resource == "memory" and os.environ.get("SAN")):
                growing.append((daemon, f"{resource} did not level off: {rows[daemon][resource]}"))
        print("\nMean of the second third -> mean of the last third (peak)")
        for daemon, cells in {"": {"memory": "RSS MiB", "disk": "disk MiB", "descriptors": "descriptors"}, **rows}.items():
            print(f"{daemon:12}" + "".join(f"{cells.get(resource, ''):>24}" for resource in slacks))
        for daemon, message in growing:
            self.results.fail(daemon, message)

    def check_capacity(self):
        factor = self.cache_peak_bytes / self.cluster.shard_bytes
        print(f"{CACHE}/ held {self.cache_peak_bytes / MIB:.1f} MiB, {factor:.2f} times the limit of one shard")
        if factor < FULL_SHARE * SHARDS:
            self.results.fail("store", f"{CACHE}/ does not fill all {SHARDS} shards")

    def check_coverage(self):
        if not self.has_evicted:
            self.results.fail("store", "nothing was evicted: the run is too short for a store of this size")
        counts = self.results.copy_counts()
        for program in self.options.programs:
            reads = counts[program, "hits"] + counts[program, "misses"]
            print(f"{program}: {reads:,} reads, hit ratio {hit_ratio(counts, program)}")
            if not (counts - self.counts_at_last_third)[program, "hits"]:
                self.results.fail(program, "no hit in the last third of the run")

    def save_samples(self, path):
        with open(path, "w", encoding="ascii") as file:
            file.write("daemon,resource,seconds,value\n")
            for (daemon, resource), series in self.series.items():
                file.writelines(f"{daemon},{resource},{at_s:.1f},{value}\n" for at_s, value in series)


def soak(options, results):
    nested_dirs = [name for program in options.programs for name in PROGRAMS[program].SPREAD]
    with CacheCluster(options.store_mib * MIB, "keys" in options.programs, nested_dirs, options.disk_mb_per_s) as cluster, \
            contextlib.ExitStack() as cleanup:
        monitor, stopping = Monitor(options, cluster, results), threading.Event()
        cleanup.callback(shutil.copy, cluster.log.name, options.logs / "daemons.log")
        cleanup.callback(monitor.save_samples, options.logs / "samples.csv")
        directories = [name for program in options.programs for name in PROGRAMS[program].DIRECTORIES]
        events = Events(cluster, directories, options.seed)
        workers = start_workers(options, cluster, results, cleanup)
        results.start_s = time.monotonic()
        event_thread = threading.Thread(target=run_events, args=(options, events, results, stopping))
        event_thread.start()
        try:
            monitor.run()
        finally:
            stopping.set()
            event_thread.join()  # an event in progress may still restart a node
        for worker in workers:
            worker.finish()
        for message in cluster.exited_daemons():
            results.fail("daemon", message)
        if (checked := cluster.kv("cluster", "check")).returncode:
            results.fail("kv cluster check", checked.stdout)
        monitor.check_growth()
        monitor.check_capacity()
        monitor.check_coverage()


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=FULL_RUN_S, help="duration (%(default)s)")
    parser.add_argument("--programs", nargs="+", choices=PROGRAMS, default=list(PROGRAMS), help="(all)")
    parser.add_argument("--store-mib", type=int, default=48, help="maxmemory of all shards together (48)")
    parser.add_argument("--pace", type=float, default=1, help="a factor on the programs' request rates (1)")
    parser.add_argument("--disk-mb-per-s", type=int, default=0, help="give each node a disk of this speed; needs root")
    parser.add_argument("--seed", type=int, default=1, help="of the reads and the moves")
    parser.add_argument("--logs", type=Path, required=True, help="directory for events.log, daemons.log and samples.csv")
    return parser.parse_args()


def run_and_report(test, options):
    """Calls test(options, results), prints the failures, and returns the exit status."""
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    options.logs.mkdir(parents=True, exist_ok=True)
    with open(options.logs / "events.log", "w", encoding="utf-8", buffering=1) as log:
        results = Results(log)
        test(options, results)
    for kind, count in results.failures.most_common():
        print(f"{count:7,} x {kind[:PRINTED_CHARACTERS]}")
    print(f"soak: {sum(results.failures.values()):,} errors" if results.failures else "soak: passed")
    return bool(results.failures)


def main():
    options = parse_options()
    if options.disk_mb_per_s and (missing := missing_requirement()):
        sys.exit(f"soak: slow disks need {missing}")
    print(f"{options.seconds:.0f} s of {', '.join(options.programs)} on a store of {options.store_mib} MiB; seed {options.seed}; "
          f"logs in {options.logs}", flush=True)
    return run_and_report(soak, options)


if __name__ == "__main__":
    sys.exit(main())
