"""Several mounts of one kvcored: what being coherent costs."""
import os
import statistics
import sys

import rig as rigs
from rig import progress

sys.path.insert(0, os.path.join(rigs.TOP, "tests/lib"))
from raw_client import RawClient  # pylint: disable=wrong-import-position

WARM = {"stat": "stat", "read": "open, read, close", "list": "list, per entry"}
FILES, EXCHANGES, LEASES = 1000, 2000, 1_000_000
EXCHANGE_BAR_US, BESIDE_BAR, LEASE_BAR_BYTES = 1000, 0.7, 64
WARM_TIMES = 4  # a run right after another finds everything warm


def run(rig, options, report):
    fsload = rig.build(os.path.join(rigs.TOP, "tests/bench/fsload.c"))
    address, _ = rig.kvcored()
    one, other = (rig.mount(name, os.path.join(rigs.BIN, "kvfs"), "-f", address) for name in ("one", "other"))
    files, exchanges = (str(max(50, int(count * options.scale))) for count in (FILES, EXCHANGES))
    alone, beside, exchanged = [], [], []
    for number in range(options.rounds):
        progress(f"hosts: {number + 1} of {options.rounds} rounds")
        for known, took in ((False, alone), (True, beside)):
            folder = f"{known}{number}"
            os.mkdir(os.path.join(one.path, folder))
            if known:
                rig.run(fsload, os.path.join(other.path, folder), "list-l", "0")
            took.append(float(rig.run(fsload, os.path.join(one.path, folder), "create", files)))
        exchanged.append(float(rig.run(fsload, one.path, "exchange", exchanges, other.path)))
    folder, calls = os.path.join(one.path, folder), {}
    for load in WARM:
        for _ in range(WARM_TIMES):
            before = one.counts()[0]
            rig.run(fsload, folder, load, files)
            calls[load] = (one.counts()[0] - before) / int(files)
    progress("")
    first = len(report.rows)
    report.at_most("one writes a small file, the other reads it: microseconds", statistics.median(exchanged), EXCHANGE_BAR_US)
    report.add("create, write, close: where the other has the directory cached / where not", beside, alone, BESIDE_BAR)
    for load, title in WARM.items():
        report.at_most(f"warm {title}, beside an idle mount: calls to the daemon", calls[load], 0.01, digits=3)
    for subject in (one, other):
        rig.unmount(subject)
    count = max(10_000, int(LEASES * min(1, options.scale)))
    report.at_most(f"bytes a lease, of {count:,}", bytes_a_lease(address, count), LEASE_BAR_BYTES, digits=1)
    report.table("Two mounts of one kvcored", first)


def bytes_a_lease(address, count):
    """Of as many as one client gets that lists a large directory: for each file its name's and its attributes'."""
    server = RawClient(address)
    server.call("hello", {"lease": True})
    server.call("mkdir", "leases")
    files = count // 2
    for at in range(0, files, 1000):
        server.call("mset", *(word for i in range(at, min(at + 1000, files)) for word in (f"leases/{i}", "")))
    folder, cookie = server.call("stat", "leases")[0], 0
    while entries := server.call("readdir", folder, cookie, {"limit": 10_000, "lease": True}):
        cookie = entries[-1][1]
    leases = server.call("info", "leases")["leases"]
    assert leases["count"] >= files * 2, leases
    return leases["memory_bytes"] / leases["count"]
