"""Sequential writes of 1 MiB with every process on one CPU: kvfs against passthrough_ll and MooseFS.

All files, logs and chunks are on tmpfs, so no disk limits the rate. An ordinary user mounts kvfs and writes the files.
"""
import mmap
import os
from argparse import Namespace

import harness
from filesystems import MooseFs, mount_as_user
from harness import Runner, Subject, progress
from network import Host
from replicas import in_sync, wait_until
from report import Report

FILE_MIB, MIB = 256, 1 << 20
COPIES_MAX = 5  # the page cache, and the memory and the log of a primary and of its replica
# Subject, peer and target. MooseFS writes one copy, and a server with a replica two copies and two logs.
ROWS = [("embedded", "passthrough_ll", 0.7), ("server", "passthrough_ll", 0.55),
        ("server with the log", "passthrough_ll", None), ("server with a replica", "MooseFS", None)]


def mount_all(runner: Runner) -> dict[str, Subject]:
    primary = runner.kvcored("--dir", runner.workdir("primary"))[0]
    runner.kvcored("--dir", runner.workdir("replica"), "--replica-of", primary)
    wait_until(lambda: in_sync(runner, primary) == 1, "the replica is not in sync")
    stores = {"embedded": runner.user_workdir("embedded.data"), "server": runner.kvcored()[0],
              "server with the log": runner.kvcored("--dir", runner.workdir("logged"))[0],
              "server with a replica": primary}
    subjects = {name: mount_as_user(runner, name.replace(" ", "-"), store) for name, store in stores.items()}
    host = Host(runner, "10.77.1.1")
    return subjects | {"passthrough_ll": runner.passthrough("-o", "allow_other"),
                       "MooseFS": MooseFs(runner, host).mount("moosefs", host)}


def touch_free_memory(mib: int) -> None:
    """Makes a hypervisor back the memory that the kernel allocates next.

    A virtual machine may return free pages to its host within seconds, and their next use then costs more than the
    whole write. Each subject's rate would depend on how much memory the previous subject has just freed.
    """
    mmap.mmap(-1, mib * MIB, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | mmap.MAP_POPULATE).close()


def write_mib_per_s(runner: Runner, fsload: str, name: str, subject: Subject, mib: int) -> float:
    touch_free_memory(COPIES_MAX * mib)
    took_us = float(runner.run(fsload, subject.path, "seqwrite", str(mib)))
    path, block = os.path.join(subject.path, "big"), b"x" * MIB
    with open(path, "rb", buffering=0) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        if os.fstat(file.fileno()).st_size != mib * MIB or any(
                os.pread(file.fileno(), MIB, number * MIB) != block for number in (0, mib // 2, mib - 1)):
            raise SystemExit(f"bench: {name}: the large file differs from what was written")
    os.unlink(path)
    return 1e6 / took_us


def run(runner: Runner, options: Namespace, report: Report) -> None:
    subjects, mib = mount_all(runner), max(8, int(FILE_MIB * options.scale))
    fsload = runner.user_program(runner.build(os.path.join(harness.TOP, "tests/bench/fsload.c")))
    rates: dict[str, list[float]] = {name: [] for name in subjects}
    for _ in range(options.rounds):
        for name, subject in subjects.items():
            progress(f"large: {name}")
            rates[name].append(runner.as_user(lambda: write_mib_per_s(runner, fsload, name, subject, mib)))
            runner.wait_until_idle()
    progress("")
    first = len(report.rows)
    for name, peer, target in ROWS:
        report.add(f"write 1 MiB: {name} / {peer}", rates[name], rates[peer], target, better="more", digits=0)
    report.table(f"A file of {mib} MiB in writes of 1 MiB: MiB per second", first)
