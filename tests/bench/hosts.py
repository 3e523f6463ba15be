"""Measures the cost of cache coherence, with two mounts of one kvcored."""
import os
import sys

import harness
from harness import progress

sys.path.insert(0, os.path.join(harness.TOP, "tests/lib"))
from raw_client import RawClient  # pylint: disable=wrong-import-position

FRESH_READ_CALLS = 4  # OPEN, FLUSH and RELEASE for locks, and READ because the file has just been written
WARM = {"stat": "stat", "read": "open, read, close", "list": "list, per entry"}
FILES, EXCHANGES, LEASES = 1000, 2000, 1_000_000
EXCHANGE_BAR_US, BESIDE_BAR, LEASE_BAR_BYTES = 1000, 0.7, 64
WARM_TIMES = 4  # consecutive runs warm all caches


def run(runner, options, report):
    fsload = runner.build(os.path.join(harness.TOP, "tests/bench/fsload.c"))
    address, _ = runner.kvcored()
    one, other = (runner.mount(name, os.path.join(harness.BIN, "kvfs"), "-f", address) for name in ("one", "other"))
    files, exchanges = (str(max(50, int(count * options.scale))) for count in (FILES, EXCHANGES))
    alone, beside, exchanged = [], [], []
    for number in range(options.rounds):
        progress(f"hosts: {number + 1} of {options.rounds} rounds")
        for is_cached, took in ((False, alone), (True, beside)):
            workdir = f"{is_cached}{number}"
            os.mkdir(os.path.join(one.path, workdir))
            if is_cached:
                runner.run(fsload, os.path.join(other.path, workdir), "list-l", "0")
            took.append(float(runner.run(fsload, os.path.join(one.path, workdir), "create", files)))
        exchanged.append(float(runner.run(fsload, one.path, "exchange", exchanges, other.path)))
    workdir, calls = os.path.join(one.path, workdir), {}
    for load in WARM:
        for _ in range(WARM_TIMES):
            before = one.counts()[0]
            runner.run(fsload, workdir, load, files)
            calls[load] = (one.counts()[0] - before) / int(files)
    progress("")
    first = len(report.rows)
    report.at_most("one writes a small file, the other reads it: microseconds", exchanged, EXCHANGE_BAR_US)
    report.add("create, write, close: where the other has the directory cached / where not", beside, alone, BESIDE_BAR)
    for load, title in WARM.items():
        report.at_most(f"warm {title}, beside an idle mount: calls to the daemon", calls[load],
                       (FRESH_READ_CALLS if load == "read" else 0) + 0.01, digits=3)
    for subject in (one, other):
        runner.unmount(subject)
    count = max(10_000, int(LEASES * min(1, options.scale)))
    report.at_most(f"bytes a lease, of {count:,}", bytes_per_lease(address, count), LEASE_BAR_BYTES, digits=1)
    report.table("Two mounts of one kvcored", first)


def bytes_per_lease(address, count):
    """Returns the server's memory per lease. Listing a large directory grants two leases per file: name and
    attributes."""
    server = RawClient(address)
    server.call("hello", {"lease": True})
    server.call("mkdir", "leases")
    files = count // 2
    for at in range(0, files, 1000):
        server.call("mset", *(word for i in range(at, min(at + 1000, files)) for word in (f"leases/{i}", "")))
    workdir, cookie = server.call("stat", "leases")[0], 0
    while entries := server.call("readdir", workdir, cookie, {"limit": 10_000, "lease": True}):
        cookie = entries[-1][1]
    leases = server.call("info", "leases")["leases"]
    assert leases["count"] >= files * 2, leases
    return leases["memory_bytes"] / leases["count"]
