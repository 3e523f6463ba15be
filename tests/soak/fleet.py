"""make soak ON=fleet: many mounts share a full cache, while one host after another is killed, frozen or throttled.

Each host reads Zipf-distributed entries, publishes those that are missing, lists directories, and exchanges counters
with the other hosts. The server has default leases, and half of the mounts have lazydirtimes. The run fails if
  - a call on a healthy host fails, takes more than 2 s, or returns a stale counter,
  - any host reads wrong contents,
  - a host does not recover from its fault, or a daemon exits,
  - nothing was evicted, or no read was a hit.

The load takes no locks, because a failed host keeps those for a lease duration.
"""
import argparse
import contextlib
import itertools
import multiprocessing
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from programs import ZIPF_EXPONENT, payload
from run import DATA_PER_STORE_BYTE, MIB, run_and_report
from topology import DEFAULT_LEASE_S, PASSWORD, connect
from harness import START_S, TOP, Harness, Mount, wait_until  # topology has extended sys.path

CALL_MAX_S = 2
STORE_BYTES, ENTRY_BYTES, DIRECTORIES = 8 * MIB, 16384, 8
ENTRIES = range(STORE_BYTES * DATA_PER_STORE_BYTE // ENTRY_BYTES)
WEIGHTS = list(itertools.accumulate((entry + 1) ** -ZIPF_EXPONENT for entry in ENTRIES))
STEPS_PER_S = 2  # on each host
LIST_SHARE, COUNT_SHARE = 0.05, 0.1  # of the steps
DOWNLOAD, LINK_BYTES_PER_S = random.Random(0).randbytes(MIB), 192 << 10
FAULT_S = (4, DEFAULT_LEASE_S + 2, 1.5)  # the session survives all but the second
THROTTLE_STOP_S, THROTTLE_RUN_S = 0.3, 0.02
FAULT_GAP_S = 2
FORK = multiprocessing.get_context("fork")


def entry_key(entry):
    return f"cache/{entry % DIRECTORIES}/{entry}"


def counter_bytes(value):
    return value.to_bytes(8, "big")


class Load:
    """The calls of one host, which run in their own process."""

    def __init__(self, host, counters, options):
        self.host, self.counters, self.pace = host, counters, options.pace
        self.random = random.Random(f"{options.seed} {host.number}")
        self.errors, self.slowest_s = [], 0.0

    def run(self, reports):
        while True:
            time.sleep(self.random.uniform(0, 2 / (STEPS_PER_S * self.pace)))
            phase, self.errors, self.slowest_s = self.host.phase.value, [], 0.0
            entry, data = self.random.choices(ENTRIES, cum_weights=WEIGHTS)[0], None
            expected = payload("fleet", entry, ENTRY_BYTES)
            try:
                data = self.read_or_publish(entry_key(entry), expected)
                self.exchange_counters()
                if self.random.random() < LIST_SHARE:
                    self.call(os.listdir, self.path(os.path.dirname(entry_key(entry))))
            except OSError as error:
                self.errors.append(str(error))
            if phase % 2 or phase != self.host.phase.value:
                self.errors, self.slowest_s = [], 0.0
            if data not in (None, expected):
                self.errors.append(f"wrong contents in {self.path(entry_key(entry))}: {len(data)} bytes")
            reports.send((int(data is not None), int(data is None), self.slowest_s, self.errors))

    def path(self, key):
        return f"{self.host.mount.path}/{key}"

    def call(self, function, *arguments):
        start_s = time.monotonic()
        try:
            return function(*arguments)
        finally:
            took_s = time.monotonic() - start_s
            self.slowest_s = max(self.slowest_s, took_s)
            if took_s > CALL_MAX_S:
                self.errors.append(f"{function.__name__} on host {self.host.number} took {took_s:.2f} s")

    @contextlib.contextmanager
    def opened(self, key, flags):
        fd = self.call(os.open, self.path(key), flags, 0o644)
        try:
            yield fd
        finally:
            self.call(os.close, fd)

    def read_or_publish(self, key, contents):
        """Returns what was read, or None after a miss."""
        with contextlib.ExitStack() as stack:
            try:
                fd = stack.enter_context(self.opened(key, os.O_RDONLY))
            except FileNotFoundError:
                pass
            else:
                return b"".join(iter(lambda: self.call(os.read, fd, 2 * ENTRY_BYTES), b""))
        temporary = f"{key}.{self.host.number}.tmp"
        with self.opened(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC) as fd:
            while contents:
                contents = contents[self.call(os.write, fd, contents):]
        self.call(os.rename, self.path(temporary), self.path(key))
        return None

    def exchange_counters(self):
        """The shared array has the last acknowledged value of each host's counter."""
        if self.random.random() < COUNT_SHARE:
            with self.opened(f"pinned/{self.host.number}", os.O_WRONLY) as fd:
                self.call(os.write, fd, counter_bytes(self.counters[self.host.number] + 1))
                self.counters[self.host.number] += 1
        writer = self.random.randrange(len(self.counters))
        acknowledged = self.counters[writer]
        with self.opened(f"pinned/{writer}", os.O_RDONLY) as fd:
            value = int.from_bytes(self.call(os.read, fd, 8), "big")
        if not acknowledged <= value <= self.counters[writer] + 1:
            self.errors.append(f"host {self.host.number} read {value} after host {writer} had written {acknowledged}")


class Host:
    """A mount and its load. Each host has one kind of fault, so that only some of them need a relay."""

    def __init__(self, fleet, number, cleanup):
        self.fleet, self.number, self.steps, self.address = fleet, number, 0, fleet.nodes[0].address
        self.phase = FORK.RawValue("i", 0)  # odd from the start of a fault until the recovery
        self.fault = FAULTS[number % len(FAULTS)]
        if self.fault is Host.throttle_link:
            self.relay = subprocess.Popen([sys.executable, f"{TOP}/tests/replication/narrow_link.py", self.address,
                                           str(LINK_BYTES_PER_S)], stdout=subprocess.PIPE, text=True)
            cleanup.callback(self.relay.kill)
            self.address = self.relay.stdout.readline().strip()
            self.relay.send_signal(signal.SIGUSR1)
        fleet.mount_address = self.address
        self.mount = Mount(fleet, f"host{number}", options=fleet.extra_options if number // len(FAULTS) % 2 else ())
        fleet.mounts.append(self.mount)

    def start_load(self, counters, options, cleanup):
        self.reports, sender = FORK.Pipe(duplex=False)
        process = FORK.Process(target=Load(self, counters, options).run, args=(sender,))
        process.start()
        cleanup.callback(process.kill)
        sender.close()

    def collect_reports(self, results):
        with contextlib.suppress(EOFError):
            while True:
                results.add_step("fleet", *self.reports.recv())
                self.steps += 1

    def await_steps(self, count):
        wait_until(lambda: self.steps >= count, f"a call on host {self.number} does not return")

    def inject_fault(self, duration_s):
        self.phase.value += 1
        self.fault(self, duration_s)
        self.await_steps(self.steps + 2)  # the second one has begun after the fault
        self.phase.value += 1

    def kill(self, duration_s):
        self.mount.kill()
        time.sleep(duration_s)
        self.fleet.mount_address = self.address
        self.mount.start()

    def freeze(self, duration_s):
        self.mount.send_signal(signal.SIGSTOP)
        try:
            time.sleep(duration_s)
        finally:
            self.mount.send_signal(signal.SIGCONT)

    def throttle_cpu(self, duration_s):
        for _ in range(round(duration_s / (THROTTLE_STOP_S + THROTTLE_RUN_S))):
            self.freeze(THROTTLE_STOP_S)
            time.sleep(THROTTLE_RUN_S)

    def throttle_link(self, duration_s):
        """Limits the link's throughput, and saturates it with downloads."""
        command = ["dd", f"if={self.mount.path}/pinned/download", "iflag=direct", "bs=1M", "status=none"]
        end_s = time.monotonic() + duration_s
        self.relay.send_signal(signal.SIGUSR1)
        while time.monotonic() < end_s:
            if subprocess.check_output(command, timeout=START_S) != DOWNLOAD:
                raise SystemExit(f"host {self.number} has downloaded wrong contents")
        self.relay.send_signal(signal.SIGUSR1)


FAULTS = (Host.freeze, Host.kill, Host.throttle_link, Host.throttle_cpu)


class Fleet(Harness):
    def __init__(self, extra_options):
        super().__init__(mounts=0, lease_s=DEFAULT_LEASE_S)
        self.extra_options = ("-o", extra_options)
        self.mount_address = None  # for the next mount that starts

    def users_option(self):
        """The harness appends the result to the node's command line."""
        return ["--maxmemory", str(STORE_BYTES), "--maxmemory-policy", "allkeys-lru"]

    def address_as(self, user, namespace):
        return f"kv://:{PASSWORD}@{self.mount_address}"


def fill(client, hosts):
    client.call("mkdir", "pinned")
    client.call("setxattr", "pinned", "user.kv.evict", "never")
    client.call("set", "pinned/download", DOWNLOAD)
    for number in range(hosts):
        client.call("set", f"pinned/{number}", counter_bytes(0))
    for entry in reversed(ENTRIES[:STORE_BYTES // ENTRY_BYTES]):
        client.call("set", entry_key(entry), payload("fleet", entry, ENTRY_BYTES))


def inject_faults(hosts, seconds, results):
    """Injects each kind of fault once even after the time is up."""
    time.sleep(FAULT_GAP_S)
    for number, (host, duration_s) in enumerate(zip(itertools.cycle(hosts), itertools.cycle(FAULT_S))):
        if number >= len(FAULTS) and results.elapsed_s() >= seconds:
            break
        host.inject_fault(duration_s)
        time.sleep(FAULT_GAP_S)
        with results.lock:
            results.log_line(f"host {host.number:2}: {host.fault.__name__:13} for {duration_s:4.1f} s; "
                             f"slowest call on a healthy host: {results.slowest_s:.2f} s", is_printed=True)
            results.slowest_s = 0.0
    for host, steps in [(host, host.steps) for host in hosts]:
        host.await_steps(steps + 1)


def soak(options, results):
    with contextlib.ExitStack() as relays, Fleet(options.mount_options) as fleet, contextlib.ExitStack() as cleanup:
        cleanup.callback(shutil.copy, fleet.log.name, options.logs / "daemons.log")
        client = connect(fleet.nodes[0].address, START_S)
        fill(client, options.mounts)
        evicted_at_start = client.call("info", "keyspace")["keyspace"]["evicted"]
        hosts = [Host(fleet, number, relays) for number in range(options.mounts)]
        counters = FORK.RawArray("q", len(hosts))
        for host in hosts:
            host.start_load(counters, options, cleanup)
        for host in hosts:  # after the last fork
            threading.Thread(target=host.collect_reports, args=(results,), daemon=True).start()
        results.start_s = time.monotonic()
        inject_faults(hosts, options.seconds, results)
        for mount in fleet.mounts:
            if mount.process.poll() is not None:
                results.fail(mount.name, f"kvfs exited with status {mount.process.returncode}")
        evicted = client.call("info", "keyspace")["keyspace"]["evicted"] - evicted_at_start
        counts = results.copy_counts()
        print(f"{counts['fleet', 'hits']:,} hits, {counts['fleet', 'misses']:,} misses, {evicted:,} evictions")
        if not evicted or not counts["fleet", "hits"]:
            results.fail("store", "the run had no eviction or no hit")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=300, help="duration (%(default)s)")
    parser.add_argument("--mounts", type=int, default=20, help="number of hosts (%(default)s)")
    parser.add_argument("--mount-options", default="lazydirtimes", help="for half of the mounts (%(default)s)")
    parser.add_argument("--pace", type=float, default=1, help="a factor on the hosts' request rates (1)")
    parser.add_argument("--seed", type=int, default=1, help="of the reads")
    parser.add_argument("--logs", type=Path, required=True, help="directory for events.log and daemons.log")
    options = parser.parse_args()
    print(f"{options.seconds:.0f} s of {options.mounts} mounts; seed {options.seed}; logs in {options.logs}", flush=True)
    return run_and_report(soak, options)


sys.exit(main())
