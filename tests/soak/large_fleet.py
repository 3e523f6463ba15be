"""make soak ON=large-fleet: 1,000 simulated and 20 real mounts use the store that `kv setup` creates for three hosts.

  burst  The primary gets a TLS handshake for each simulated mount at the same moment. There must be no failover.
  start  All simulated mounts start at once. There must be no failover.
  cache  The cache is full, and a tenth of the simulated mounts write to it. The primary must stay within its memory
         limit, and must not be saturated.
  kill   The primary is killed. There must be exactly one failover, and the real mounts must write again within 3 s.
  stop   The same with SIGSTOP, which closes no connection.
  power  All members and mounts are killed. The members and the simulated mounts start again together. The store must
         serve all of them and a new real mount, and keep the primary that has served the first.

Each real mount keeps one file locked and one cache entry open. It writes a counter under its lock, reads the counters
of the others, and tries to take their locks. A separate reader keeps reading one counter, also while the writer waits.
A run also fails if any call fails, a counter is stale, a lock is lost, a session expires, or an open entry is evicted.
An unopened entry of the same age must be evicted.

The members and the mounts are in two private network namespaces, so the test needs root.

The method has these limits:
  - All hosts share the machine's cores, so the simulated mounts recover more slowly than separate hosts would. Use an
    idle machine, because a session expires if its simulated mount gets no CPU time for 10 s.
  - The simulated mounts are gentler on the nodes than real hosts. They run at the lowest priority, because real hosts
    have their own CPUs, and the clock of their timeouts skips stalls.
  - When all members are killed, their disks lose nothing, unlike in a power failure.
"""
import argparse
import collections
import contextlib
import ctypes
import fcntl
import json
import math
import os
import random
import resource
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from run import MIB, run_and_report
from topology import BIN
from harness import wait_until  # topology has extended sys.path
from mount_processes import kill_all
from raw_client import RawClient

TRIALS = ("cache", "kill", "stop", "power")
MEMBERS, CLIENT_IP = ("10.0.0.1", "10.0.0.2", "10.0.0.3"), "10.0.0.100"
CLONE_NEWNET, CLONE_NEWNS = 0x40000000, 0x20000
SIMULATOR = Path(BIN).parent / "tests/soak/simulated_mounts"
SIMULATORS = 2  # processes
STORE_BYTES, ENTRY_BYTES = 16 * MIB, 16384
ENTRIES = 5 * STORE_BYTES // ENTRY_BYTES
WRITER_SHARE = 0.1
STEP_PAUSE_S = 1  # of a real mount, on average
READ_PAUSE_S = 0.1
SETTLE_S, FAILOVER_S_MAX, TIMEOUT_S = 3, 3, 30
BUSY_SHARE_MAX = 0.8  # of one CPU
OVERHEAD_BYTES, MOUNT_BYTES = 64 * MIB, 128 << 10  # the allowed resident memory beyond STORE_BYTES


def cpu_s(process):
    user, system = Path(f"/proc/{process.pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def create_network(cleanup):
    """Moves this process into the members' namespace. Returns the prefix for commands in that of the mounts."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET | CLONE_NEWNS):
        raise SystemExit(f"cannot create namespaces: {os.strerror(ctypes.get_errno())}; run this test as root")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    holder = cleanup.enter_context(subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec cat"],
                                                    stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    holder.stdout.readline()
    on_client = ["nsenter", f"--net=/proc/{holder.pid}/ns/net"]
    for prefix, lines in (
            ([], ["link set lo up", f"link add members up type veth peer name mounts netns {holder.pid}",
                  *(f"address add {member}/24 dev members" for member in MEMBERS)]),
            (on_client, [f"address add {CLIENT_IP}/24 dev mounts", "link set mounts up"])):
        subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)
    return on_client


def hide_descriptors(process):
    """A mount of a full cache scans /proc for open files. On a real host it does not find the sockets of the whole
    fleet there. The process must have its own mount namespace, in which it still sees them."""
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", f"/proc/{process.pid}/fd"], check=True)


class Store:
    """Three members with the certificates, the password and the settings of `kv setup`."""

    def __init__(self, workdir, logs, cleanup):
        self.workdir, self.logs, self.cleanup = workdir, logs, cleanup
        self.on_client = create_network(cleanup)
        subprocess.run([f"{BIN}/kv", "setup", "init", ",".join(MEMBERS)], cwd=workdir, check=True, stdout=subprocess.DEVNULL)
        self.setup = workdir / "kvfs-setup"
        self.password, self.ca = (self.setup / "password").read_text().strip(), self.setup / "ca.pem"
        self.address = f"kvs://:{self.password}@{','.join(MEMBERS)}"
        self.nodes, self.log_names = {}, set()
        for member in MEMBERS:
            self.start_node(member)
        self.await_health()

    def spawn(self, name, *command, stdout=subprocess.DEVNULL):
        with open(self.logs / f"{name}.log", "a" if name in self.log_names else "w", encoding="utf-8") as log:
            process = subprocess.Popen(command, stdout=stdout, stderr=log, text=True)
        self.log_names.add(name)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def start_node(self, member):
        identity = self.workdir / f"{member}.pem"
        identity.write_text(json.loads((self.setup / f"{member}.server").read_text())["identity"])
        self.nodes[member] = self.spawn(
            member, "unshare", "--mount", f"{BIN}/kvcored", "--members", ",".join(MEMBERS), "--listen", f"{member}:7400",
            "--dir", self.workdir / member, "--password-file", self.setup / "password", "--tls-ca-cert-file", self.ca,
            "--tls-cert-file", identity, "--tls-auth-clients", "optional", "--maxmemory", str(STORE_BYTES),
            "--maxmemory-policy", "allkeys-lru")
        wait_until(lambda: os.readlink(f"/proc/{self.nodes[member].pid}/ns/mnt") != os.readlink("/proc/self/ns/mnt"),
                   f"{member} has not started")
        hide_descriptors(self.nodes[member])

    def await_health(self):
        """Waits until the store would survive any failure but that of this machine."""
        command = [f"{BIN}/kv", "-s", self.address, "--tls-ca-cert-file", self.ca, "sentinel", "check"]
        deadline_s = time.monotonic() + TIMEOUT_S
        while True:
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            if done.stdout and all("not of the machine" in line for line in done.stdout.splitlines()):
                return
            if time.monotonic() > deadline_s or any(node.poll() is not None for node in self.nodes.values()):
                raise SystemExit(f"the store is not healthy: {done.stdout}{done.stderr}")
            time.sleep(0.5)

    @contextlib.contextmanager
    def connect(self, member):
        client = RawClient(f"kv://{member}:7400", TIMEOUT_S)
        client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.socket = ssl.create_default_context(cafile=self.ca).wrap_socket(client.socket, server_hostname=member)
        with client.socket:
            client.call("hello", {"password": self.password, "replica": True})
            yield client

    def info(self, member):
        with self.connect(member) as client:
            return client.call("info")

    def find_primary(self):
        return next(each for each in MEMBERS if self.info(each)["replication"]["role"] == "primary")

    def find_epoch(self):
        return max(self.info(each)["replication"]["epoch"] for each in MEMBERS)

    def fill(self, hosts):
        with self.connect(self.find_primary()) as client:
            client.call("mkdir", "counters")
            client.call("setxattr", "counters", "user.kv.evict", "never")
            for number in range(hosts):
                client.call("set", f"counters/{number}", bytes(8))
            for entry in range(STORE_BYTES // ENTRY_BYTES):
                client.call("set", f"cache/{entry}", bytes(ENTRY_BYTES))


class Host:
    """A real mount and its load."""

    def __init__(self, store, number, seed):
        self.number, self.path, self.random = number, store.workdir / f"mnt{number}", random.Random(f"{seed} {number}")
        self.counter, self.slowest_s = 0, 0.0  # of the acknowledged writes
        self.path.mkdir()
        store.cleanup.callback(subprocess.run, ["umount", "-l", self.path], stderr=subprocess.DEVNULL, check=False)
        process = store.spawn(self.path.name, *store.on_client, f"{BIN}/kvfs", "-f", "-o",
                              f"tls-ca-cert-file={store.ca}", store.address, self.path)
        self.pid, self.is_running = process.pid, True
        store.cleanup.callback(kill_all, process.pid)
        wait_until(self.path.is_mount, f"nothing was mounted at {self.path}")
        self.locked_fd = os.open(self.path / f"counters/{number}", os.O_WRONLY)
        fcntl.flock(self.locked_fd, fcntl.LOCK_EX)
        self.entry, self.contents = self.path / f"cache/open-{number}", self.random.randbytes(ENTRY_BYTES)
        self.entry.write_bytes(self.contents)
        self.entry_fd = os.open(self.entry, os.O_RDONLY | os.O_DIRECT)
        (self.path / f"cache/unopened-{number}").write_bytes(self.contents)
        self.wakeup, self.reads = threading.Event(), 0

    def run(self, hosts, results):
        while self.is_running:
            self.wakeup.wait(self.random.uniform(0, 2 * STEP_PAUSE_S))
            self.wakeup.clear()
            try:
                self.write_counter()
                self.check_host(self.random.choice([host for host in hosts if host is not self]), results)
            except OSError as error:
                results.fail(f"host {self.number}", str(error))

    def run_reader(self, other, results):
        with open(self.path / f"counters/{other.number}", "rb", buffering=0) as file:
            while self.is_running:
                time.sleep(READ_PAUSE_S)
                try:
                    self.check_counter(other, file, results)
                    self.reads += 1
                except OSError as error:
                    results.fail(f"reader {self.number}", str(error))

    def write_counter(self):
        start_s = time.monotonic()
        os.pwrite(self.locked_fd, (self.counter + 1).to_bytes(8, "big"), 0)
        self.counter += 1
        self.slowest_s = max(self.slowest_s, time.monotonic() - start_s)

    def check_counter(self, other, file, results):
        acknowledged = other.counter
        value = int.from_bytes(os.pread(file.fileno(), 8, 0), "big")
        if not acknowledged <= value <= other.counter + 1:
            results.fail(f"host {self.number}", f"read {value} after host {other.number} had written {acknowledged}")

    def check_host(self, other, results):
        with open(self.path / f"counters/{other.number}", "rb", buffering=0) as file:
            self.check_counter(other, file, results)
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                results.fail(f"host {self.number}", f"has taken the lock of host {other.number}")

    def check_entry(self, results):
        """Runs only at the end, because a read would protect the entry from eviction even if it were not open."""
        if not self.entry.exists() or os.pread(self.entry_fd, ENTRY_BYTES, 0) != self.contents:
            results.fail(f"host {self.number}", "its open entry was evicted")


class Fleet:
    def __init__(self, store, options, results):
        self.store, self.options, self.results = store, options, results
        self.hosts = [Host(store, number, options.seed) for number in range(options.real_mounts)]
        self.mounts = options.mounts // SIMULATORS * SIMULATORS
        self.simulators = self.spawn_simulators()
        self.threads = [threading.Thread(target=target, args=(argument, results), daemon=True) for host in self.hosts
                        for target, argument in ((host.run, self.hosts), (host.run_reader, self.hosts[host.number - 1]))]
        for thread in self.threads:
            thread.start()

    def spawn_simulators(self):
        store, share = self.store, self.mounts // SIMULATORS
        command = [*store.on_client, "unshare", "--mount", "nice", "-n", "19", SIMULATOR, store.address, store.ca,
                   *map(str, (share, math.ceil(share * WRITER_SHARE), len(self.hosts), ENTRIES))]
        simulators = [store.spawn("simulated", *command, stdout=subprocess.PIPE) for _ in range(SIMULATORS)]
        for process in simulators:
            if process.stdout.readline() != "ready\n":
                raise SystemExit(f"{SIMULATOR} has not started; see {store.logs}/simulated.log")
            hide_descriptors(process)
        return simulators

    def count(self):
        """Returns the totals of the simulated mounts. The first call starts them."""
        for process in self.simulators:
            process.send_signal(signal.SIGUSR1)
        reports = [json.loads(process.stdout.readline()) for process in self.simulators]
        return {name: (max if name == "slowest_write_ms" else sum)(report[name] for report in reports)
                for name in reports[0]}

    def await_leases(self, disconnects=0):
        def have_leases():
            time.sleep(0.1)
            counts = self.count()
            self.results.log_line(f"simulated mounts: {counts}")
            return counts["leased"] == self.mounts and counts["disconnects"] >= disconnects
        wait_until(have_leases, lambda: f"not all simulated mounts have leases: {self.count()}", TIMEOUT_S)

    def await_writes(self):
        """Makes each real mount write now, and waits for those writes."""
        counters = [host.counter for host in self.hosts]
        for host in self.hosts:
            host.wakeup.set()
        wait_until(lambda: all(host.counter > counter for host, counter in zip(self.hosts, counters)),
                   "a write does not return", TIMEOUT_S)

    @contextlib.contextmanager
    def measure(self, trial, members, failovers):
        """Prints the CPU time of a trial, and checks its number of failovers."""
        processes = [self.store.nodes[member] for member in members] + self.simulators
        before = [self.store.info(member) for member in members]
        start_cpu_s, figures = list(map(cpu_s, processes)), []
        yield figures
        used_s = [cpu_s(process) - start_s for process, start_s in zip(processes, start_cpu_s)]
        after = [self.store.info(member) for member in members]
        accepted = sum(new["clients"]["accepted"] - old["clients"]["accepted"] for old, new in zip(before, after))
        if lapsed := sum(new["sessions"]["lapsed"] - old["sessions"]["lapsed"] for old, new in zip(before, after)):
            self.results.fail(trial, f"{lapsed} sessions have expired, and would have lost their locks")
        figures.append(f"{accepted:,} connections; CPU time: nodes "
                       f"{', '.join(f'{each:.1f}' for each in sorted(used_s[:len(members)], reverse=True))} s, "
                       f"simulated mounts {sum(used_s[len(members):]):.1f} s")
        self.results.log_line(f"{trial}: {'; '.join(figures)}", is_printed=True)
        time.sleep(SETTLE_S)
        epochs = self.store.info(members[0])["replication"]["epoch"] - before[0]["replication"]["epoch"]
        if epochs != failovers:
            self.results.fail(trial, f"{epochs} new epochs instead of {failovers}")

    def burst(self):
        with self.measure("burst", MEMBERS, failovers=0) as figures:
            subprocess.run([*self.store.on_client, sys.executable, Path(__file__).with_name("handshake_burst.py"),
                            self.store.find_primary(), str(self.mounts)], check=True)
            self.await_writes()
            figures.append(f"slowest write of a real mount {max(host.slowest_s for host in self.hosts):.1f} s")

    def start(self):
        with self.measure("start", MEMBERS, failovers=0) as figures:
            start_s = time.monotonic()
            self.await_leases()
            figures.append(f"all have leases after {time.monotonic() - start_s:.1f} s")
            figures.append(f"slowest write of a real mount {max(host.slowest_s for host in self.hosts):.1f} s")

    def cache(self):
        primary, seconds = self.store.find_primary(), self.options.seconds
        with self.measure("cache", MEMBERS, failovers=0) as figures:
            counts, info, start_cpu_s = self.count(), self.store.info(primary), cpu_s(self.store.nodes[primary])
            evicted, peak = info["keyspace"]["evicted"], collections.Counter()
            start_s = time.monotonic()
            while (elapsed_s := time.monotonic() - start_s) < seconds:
                time.sleep(0.5)
                info = self.store.info(primary)
                memory = info["memory"]
                peak |= {"used_bytes": memory["used_bytes"] - memory["not_counted_bytes"],
                         "resident_bytes": memory["resident_bytes"]}
            busy_share, after = (cpu_s(self.store.nodes[primary]) - start_cpu_s) / elapsed_s, self.count()
            evicted = info["keyspace"]["evicted"] - evicted
            rates = ", ".join(f"{(after[name] - counts[name]) / elapsed_s:,.0f} {name}"
                              for name in ("reads", "writes", "queries"))
            figures += [f"{rates} and {evicted / elapsed_s:,.0f} evictions a second",
                        f"slowest write {after['slowest_write_ms']} ms",
                        f"the primary uses {busy_share:.0%} of a CPU and {peak['resident_bytes'] // MIB} MiB",
                        f"{peak['used_bytes'] / STORE_BYTES:.1%} of maxmemory"]
        if not evicted:
            self.results.fail("cache", "nothing was evicted")
        if busy_share > BUSY_SHARE_MAX:
            self.results.fail("cache", "the primary is saturated")
        if peak["used_bytes"] > STORE_BYTES * 65 // 64:  # a store accepts 1/64 more while it searches for cold files
            self.results.fail("cache", f"the primary has exceeded maxmemory: {dict(peak)}")
        if peak["resident_bytes"] > STORE_BYTES + OVERHEAD_BYTES + self.mounts * MOUNT_BYTES:
            self.results.fail("cache", f"the primary has used too much memory: {dict(peak)}")

    def fail_over(self, trial):
        primary, disconnects = self.store.find_primary(), self.count()["disconnects"]
        node, others = self.store.nodes[primary], [member for member in MEMBERS if member != primary]
        with self.measure(trial, others, failovers=1) as figures:
            node.send_signal(signal.SIGKILL if trial == "kill" else signal.SIGSTOP)
            start_s = time.monotonic()
            time.sleep(0.05)  # for the replies that the primary has sent
            reads = sum(host.reads for host in self.hosts)
            time.sleep(0.5)  # no member is promoted that early, so only caches can serve these reads
            figures.append(f"{sum(host.reads for host in self.hosts) - reads} reads without a primary")
            self.await_writes()
            failover_s = time.monotonic() - start_s
            figures.append(f"all real mounts have written after {failover_s:.1f} s")
            if failover_s > FAILOVER_S_MAX:
                self.results.fail(trial, f"writes have resumed after {failover_s:.1f} s; the limit is {FAILOVER_S_MAX} s")
            self.await_leases(disconnects + self.mounts)
            figures.append(f"all simulated ones have leases after {time.monotonic() - start_s:.1f} s")
        if trial == "kill":
            self.store.start_node(primary)
        else:
            node.send_signal(signal.SIGCONT)
        self.store.await_health()

    def power(self):
        for host in self.hosts:
            host.is_running = False
        for thread in self.threads:
            thread.join()
        old_epoch = self.store.find_epoch()
        for process in [*self.store.nodes.values(), *self.simulators]:
            process.kill()
        for host in self.hosts:
            kill_all(host.pid)
        for process in [*self.store.nodes.values(), *self.simulators]:
            process.wait()
        self.simulators = self.spawn_simulators()
        start_s = time.monotonic()
        for member in MEMBERS:
            self.store.start_node(member)
        wait_until(lambda: time.sleep(0.1) or self.count()["leased"], "the store does not serve", TIMEOUT_S)
        first_s, epoch = time.monotonic() - start_s, self.store.find_epoch()
        self.await_leases()
        all_s = time.monotonic() - start_s
        self.results.log_line(f"power: the first mount has a lease after {first_s:.1f} s, and all after {all_s:.1f} s; "
                              f"new epochs: {epoch - old_epoch}", is_printed=True)
        Host(self.store, len(self.hosts), self.options.seed).write_counter()
        self.store.await_health()
        time.sleep(SETTLE_S)
        if self.store.find_epoch() != epoch:
            self.results.fail("power", "the store has not kept its primary")
        if errors := self.count()["errors"]:
            self.results.fail("power", f"{errors} requests have failed; see simulated.log")

    def check(self):
        self.await_writes()
        wait_until(lambda: not any(self.hosts[0].path.glob("cache/unopened-*")),
                   "eviction has not reached the age of the open entries", TIMEOUT_S * max(1, 1000 / self.mounts))
        for host in self.hosts:
            host.check_host(self.hosts[host.number - 1], self.results)
            host.check_entry(self.results)
        if errors := self.count()["errors"]:
            self.results.fail("simulated mounts", f"{errors} requests have failed; see simulated.log")


def soak(options, results):
    with tempfile.TemporaryDirectory(prefix="kvfs-fleet.") as workdir, contextlib.ExitStack() as cleanup:
        os.environ["KV_ADDRESS_CACHE"] = f"{workdir}/address-cache"
        store = Store(Path(workdir), options.logs, cleanup)
        store.fill(options.real_mounts + 1)  # the last counter is for the trial power
        fleet = Fleet(store, options, results)
        cleanup.callback(setattr, results, "fail", lambda *_: None)  # the loads' calls fail when their mounts end
        fleet.burst()
        fleet.start()
        for trial in options.trials:
            if trial == "cache":
                fleet.cache()
            elif trial != "power":
                fleet.fail_over(trial)
        fleet.check()
        if "power" in options.trials:  # last, because the sessions of the killed mounts expire
            fleet.power()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--trials", nargs="*", choices=TRIALS, default=TRIALS, help="after burst and start (all)")
    parser.add_argument("--seconds", type=float, default=60, help="duration of the trial cache (%(default)s)")
    parser.add_argument("--mounts", type=int, default=1000, help="simulated mounts (%(default)s)")
    parser.add_argument("--real-mounts", type=int, default=20, help="at least 2 (%(default)s)")
    parser.add_argument("--seed", type=int, default=1, help="of the real mounts' loads")
    parser.add_argument("--logs", type=Path, required=True, help="directory for the logs")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print(f"{options.mounts:,} simulated and {options.real_mounts} real mounts; logs in {options.logs}", flush=True)
    return run_and_report(soak, options)


sys.exit(main())
