"""Mount benchmarks: kvfs against a minimal FUSE daemon (limit.c), libfuse's passthrough_ll over tmpfs, tmpfs, and
sshfs.

The embedded store's targets are relative to limit.c, because no daemon can close these gaps:

- limit.c has no xattrs, so the kernel skips one GETXATTR per create.
- Where kvfs and passthrough_ll get the same number of requests (stat, rename, unlink, random 4 KiB), the kernel's share
  of the time caps the ratio at what limit.c reaches: 1.2 to 1.5 on one CPU.
- For full-page writes, tmpfs gets pages that were not zeroed, which no process can get. Fresh pages account for half
  the time of a long write.
"""
import os
import statistics

import harness
from harness import Subject, progress
from report import print_table, ratio_of

# Load, size (files or MiB), and the required speed relative to limit.c.
LOADS = [("create", 5000, 0.7), ("stat", 5000, 0.7), ("read", 5000, 0.7), ("rename", 5000, 0.7), ("list", 5000, 0.9),
         ("list-l", 5000, 0.9), ("unlink", 5000, 0.7), ("create4", 8000, 0.9), ("seqwrite", 256, 0.9),
         ("seqread", 256, 0.9), ("randwrite", 256, 0.9), ("randread", 256, 0.9)]
# These loads start with empty kernel caches.
COLD = {"stat", "read", "list", "list-l", "seqread", "randread"}
SERVER_BARS = {"create": 0.5, "rename": 0.5, "unlink": 0.5, "read": 0.7, "stat": 0.25}
SSHFS_BAR = 3
SSHFS_LOADS = set(SERVER_BARS) | {"seqwrite", "seqread"}
SERVER_SCALE, SSHFS_SCALE = 0.2, 0.2  # slower subjects run a smaller load
LOCKS = 5000
LOCK_BAR_US = 250  # or the time of two bare round trips, if that is longer
WARM_FILES = 5000
WARM = [("stat", WARM_FILES), ("read", WARM_FILES), ("list", WARM_FILES)]
WARM_BAR = 1 / 3
WARM_OPEN_BARS = "passthrough_ll", 1, 3  # a mount of a server gets OPEN, FLUSH and RELEASE
WARM_TIMES = 3  # consecutive runs warm all caches

TITLES = {
    "create": "create, write 4 KiB, close", "stat": "stat, first time", "read": "open, read, close, first time",
    "rename": "rename", "list": "list, per entry", "list-l": "list and stat, per entry", "unlink": "unlink",
    "create4": "four processes create and unlink", "seqwrite": "write 1 MiB", "seqread": "read 1 MiB",
    "randwrite": "write 4 KiB at random", "randread": "read 4 KiB at random",
}
WARM_TITLES = {"stat": "warm stat", "read": "warm open, read, close", "list": "warm list, per entry"}


class Mounts:
    def __init__(self, runner, options):
        self.runner, self.options = runner, options
        self.fsload = runner.build(os.path.join(harness.TOP, "tests/bench/fsload.c"))
        self.subjects = {
            "limit": runner.mount("limit", runner.build(os.path.join(harness.TOP, "tests/bench/limit.c"))),
            "passthrough_ll": runner.passthrough(),
            "embedded": runner.mount("embedded", os.path.join(harness.BIN, "kvfs"), "-f", runner.workdir("embedded.data")),
            "server": runner.mount("server", os.path.join(harness.BIN, "kvfs"), "-f", runner.kvcored()[0], scale=SERVER_SCALE),
            "sshfs": self.sshfs(),
        }
        self.tmpfs = Subject(runner.workdir("tmpfs"))
        self.took, self.costs = {}, {}  # (load, subject) -> one result per round

    def sshfs(self):
        """Mounts sshfs without its directory cache, so that a first access goes to the server, as it does with kvfs."""
        options = self.runner.sshd()
        return self.runner.mount("sshfs", "sshfs", "-f", "-o", "dir_cache=no", *options,
                                 f"root@127.0.0.1:{self.runner.workdir('sshfs.src')}", scale=SSHFS_SCALE)

    def size(self, subject, count):
        return str(max(8, int(count * self.options.scale * subject.scale)))

    def load(self, name, subject, load, count, prefix=""):
        size = self.size(subject, count)
        before = subject.counts()
        took = float(self.runner.run(self.fsload, subject.path, load, size))
        after = subject.counts()
        operations = int(size) * {"rename": 2, "create4": 2, "randwrite": 16, "randread": 16}.get(load, 1)
        self.took.setdefault((prefix + load, name), []).append(took)
        self.costs.setdefault((prefix + load, name), []).append([(b - a) / operations for a, b in zip(before, after)])

    def cold_round(self):
        for load, count, _ in LOADS:
            for name, subject in self.subjects.items():
                if name == "sshfs" and load not in SSHFS_LOADS:
                    continue
                progress(f"{load}, {name}")
                if load in COLD:
                    drop_caches(subject.path)
                self.load(name, subject, load, count)
        for subject in self.subjects.values():
            os.unlink(os.path.join(subject.path, "big"))

    def warm_round(self):
        """Measures each load on the last of several consecutive runs."""
        subjects = {"tmpfs": self.tmpfs, **{name: self.subjects[name] for name in ("passthrough_ll", "embedded", "server")}}
        for subject in subjects.values():
            self.runner.run(self.fsload, subject.path, "create", self.size(subject, WARM_FILES))
        for load, count in WARM:
            for name, subject in subjects.items():
                progress(f"warm {load}, {name}")
                for _ in range(WARM_TIMES - 1):
                    self.runner.run(self.fsload, subject.path, load, self.size(subject, count))
                self.load(name, subject, load, count, "warm ")
        for subject in subjects.values():
            self.runner.run(self.fsload, subject.path, "unlink", self.size(subject, WARM_FILES))

    def lock_round(self):
        for load in ("lock", "loopback"):
            progress(load)
            self.load("server", self.subjects["server"], load, LOCKS)

    def run(self, report):
        for number in range(self.options.rounds):
            self.cold_round()
            self.lock_round()
            self.warm_round()
            progress(f"mount: {number + 1} of {self.options.rounds} rounds")
        progress("")
        self.report_embedded(report)
        self.report_warm(report)
        self.report_server(report)
        self.report_costs()

    def report_embedded(self, report):
        for other, title in (("limit", "the FUSE limit"), ("passthrough_ll", "passthrough_ll over tmpfs")):
            first = len(report.rows)
            for load, _, bar in LOADS:
                of_limit = ratio_of(self.took[load, "limit"], self.took[load, other])
                report.add(f"embedded / {other}: {TITLES[load]}", self.took[load, "embedded"], self.took[load, other],
                           bar if other == "limit" else None,
                           note="" if other == "limit" else f"the limit itself: {of_limit:.2f}")
            report.table(f"Embedded mount beside {title}: microseconds", first)

    def report_warm(self, report):
        first = len(report.rows)
        for who in ("embedded", "server"):
            for load, _ in WARM:
                key = ("warm " + load, who)
                other, bar, calls = WARM_OPEN_BARS if key == ("warm read", "server") else ("tmpfs", WARM_BAR, 0)
                report.add(f"{who} / {other}: {WARM_TITLES[load]}", self.took[key], self.took["warm " + load, other], bar)
                report.at_most(f"{who}: {WARM_TITLES[load]}: calls to the daemon",
                               statistics.median(cost[0] for cost in self.costs[key]), calls + 0.001, digits=3)
        report.table("Warm, beside tmpfs itself: microseconds; calls per operation", first)

    def report_server(self, report):
        first = len(report.rows)
        for load, bar in SERVER_BARS.items():
            report.add(f"server / passthrough_ll: {TITLES[load]}", self.took[load, "server"],
                       self.took[load, "passthrough_ll"], bar)
        for load in (load for load, _, _ in LOADS if load in SSHFS_LOADS):
            report.add(f"server / sshfs: {TITLES[load]}", self.took[load, "server"], self.took[load, "sshfs"], SSHFS_BAR)
        loopback = statistics.median(self.took["loopback", "server"])
        report.at_most("server: flock and unlock, microseconds", statistics.median(self.took["lock", "server"]),
                       max(LOCK_BAR_US, loopback))
        report.table("Mount of a kvcored over loopback beside passthrough_ll and sshfs: microseconds", first)

    def report_costs(self):
        """Prints the daemons' median write calls and waits per operation."""
        subjects = ["limit", "passthrough_ll", "embedded", "server"]
        cells = [[""] + [f"{name}: {what}" for name in subjects for what in ("writes", "waits")]]
        for load, _, _ in LOADS:
            row = [TITLES[load]]
            for name in subjects:
                costs = self.costs[load, name]
                row += [f"{statistics.median(cost[i] for cost in costs):.2f}" for i in (0, 1)]
            cells.append(row)
        print_table("Work of the daemons: write calls (one per reply, and one per request forwarded to a server) "
                    "and waits, per operation", cells)


def drop_caches(path):
    """Drops the kernel's caches. This also evicts the daemon's code, so a few operations page it back in and give the
    daemon time to process the kernel's FORGET requests."""
    os.sync()
    with open("/proc/sys/vm/drop_caches", "w", encoding="ascii") as file:
        file.write("3")
    for number in range(20):
        warm = os.path.join(path, f"warm{number}")
        with open(warm, "w", encoding="ascii") as file:
            file.write("x" * 4096)
        os.stat(warm)
        os.rename(warm, warm + "-too")
        os.unlink(warm + "-too")
