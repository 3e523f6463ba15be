"""Compares the round trips that programs wait for on kvfs and on the kernel's NFS 4.2, and counts stale results.

run() boots a guest with tests/kernel/run, where nfs-guest calls run_in_guest(). All servers and mounts run there. The
guest may be emulated, so the relay counts chains of round trips, and times are comparable only with each other. Both
clients are on the same end of the link, so a writer's count includes the recall of the other client's lease or
delegation. An ordinary user mounts kvfs and runs all jobs.
"""
import contextlib
import errno
import json
import os
import random
import re
import shutil
import statistics
import subprocess
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import harness
import waits
from filesystems import Kvfs, has_mount_option
from harness import GID, UID, Runner, progress
from network import DelayedLink, Host
from report import Report, print_table
from tree_jobs import COPY_IN, COPY_OUT, REMOVE, PreparedJob
from workloads import GitStatus, LargeRead, WarmStat, Workload

KERNEL, RESULTS = "6.12", "nfs.json"
PACKAGES = {"qemu-system-x86_64": "qemu-system-x86", "depmod": "kmod", "xz": "xz-utils", "ip": "iproute2",
            "rpc.nfsd": "nfs-kernel-server", "mount.nfs": "nfs-common"}
KVFS, LAZY, NFS, UNCACHED_NFS = "kvfs", "kvfs -o lazydirtimes", "NFS", "NFS -o actimeo=0"
WRITEBACK = "kvfs -o writeback"
FILES, OPERATIONS, STEPS = 500, 32, 50
# Across the slow link of the part waits, a directory would not change often enough for lazydirtimes to apply.
SHARED_ROUND_TRIP_US = 10000
# Each workload has a scale of its own, because the guest is slow.
WORKLOADS: dict[type[Workload], float] = {WarmStat: 0.2, GitStatus: 0.1, LargeRead: 0.5}
WARM_RUNS, GUEST_MS = 5, "ms in the guest"
TREE_JOBS, TREE_SCALE = (COPY_OUT, REMOVE, COPY_IN), 0.2

Result = tuple[str, str, float]  # row, subject, value


# --- jobs on two hosts ---

class SharedJob(NamedTuple):
    """In each step, one host calls write(directory, step), and then the other calls read(directory, step)."""
    label: str
    write: Callable[[Path, int], object]
    read: Callable[[Path, int], object]


def create(top: Path, step: int) -> None:
    waits.write(top / f"new{step}")


def overwrite(top: Path, step: int, name: str = "file") -> None:
    (top / name).write_bytes(str(step).encode().ljust(len(waits.VALUE)))


def replace(top: Path, step: int) -> None:
    overwrite(top, step, "part")
    (top / "part").rename(top / "file")


def read_file(top: Path, _step: int) -> bytes:
    return (top / "file").read_bytes()


SHARED_JOBS = [
    SharedJob("no write / cached read", lambda top, step: None, read_file),
    SharedJob("create / cached read of another file", create, read_file),
    SharedJob("create / stat of the name, missed before", create, lambda top, step: (top / f"new{step}").exists()),
    SharedJob("create / list", create, lambda top, step: sorted(os.listdir(top))),
    SharedJob("overwrite / read", overwrite, read_file),
    SharedJob("replace by rename / read", replace, read_file),
    SharedJob("append / stat", lambda top, step: waits.append(top / "file"),
              lambda top, step: (top / "file").stat().st_size),
]


def expected_results(job: SharedJob, local: Path, steps: int) -> Iterator[object]:
    for step in range(steps):
        job.write(local, step)
        yield job.read(local, step)


def alternate(job: SharedJob, link: DelayedLink, writer: Path, reader: Path, expected: list[object]) -> dict[str, float]:
    """Returns each host's round trips per step, and the percentage of reads that missed a completed write."""
    os.stat(writer)
    for step in range(len(expected)):  # fills the reader's cache
        job.read(reader, step)
    writes = reads = stale = 0
    before = link.round_trips()
    for step, result in enumerate(expected):
        job.write(writer, step)
        between = link.round_trips()
        try:
            stale += job.read(reader, step) != result
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
            stale += 1
        after = link.round_trips()
        writes, reads, before = writes + between - before, reads + after - between, after
    return {"writer": writes / len(expected), "reader": reads / len(expected), "% stale": 100 * stale / len(expected)}


# --- in the guest ---

class Testbed:
    """kvcored and an NFS server on one end of a link. Both store their data on tmpfs."""

    # The server's state is private to its mount and network namespaces. Opens wait for the grace period of 10 s.
    NFS_SERVER = """
        mount -t tmpfs tmpfs /var/lib/nfs
        mount -t nfsd nfsd /proc/fs/nfsd
        : >/var/lib/nfs/etab
        exportfs -i -o rw,no_root_squash,no_subtree_check,fsid=root "*:$1"
        rpc.nfsd --no-nfs-version 3 --grace-time 10 16
        echo ready
        exec rpc.mountd --foreground --no-nfs-version 3"""

    def __init__(self, runner: Runner, round_trip_us: int) -> None:
        self.runner, self.export = runner, Path(runner.user_workdir("export"))
        self.link = DelayedLink(runner, round_trip_us, harness.tool("relay"))
        server = runner.start(*self.link.server.enter, "unshare", "--mount", "sh", "-ec", self.NFS_SERVER, "sh",
                              str(self.export), log=f"{runner.temp}/nfsd.log")
        if server.stdout.readline() != "ready\n":
            raise SystemExit(f"bench: the NFS server did not start: {Path(runner.temp, 'nfsd.log').read_text('utf-8')}")
        self.nfs_clients = f"/proc/{server.pid}/root/proc/fs/nfsd/clients"
        self.kvfs = Kvfs(runner, self.link.server)

    @contextlib.contextmanager
    def mounted(self, subject: str, source: Path, *hosts: Host, suffix: str = "") -> Iterator[list[Path]]:
        """Copies a tree to the subject's server, and yields the path of the copy on each host. To use a subject
        again, pass another `suffix`."""
        (system, *options), name = subject.split(), subject.split()[-1] + suffix
        self.runner.run("chown", "-R", f"{UID}:{GID}", str(source))
        if system == KVFS:
            self.kvfs.kv("import", str(source), name)
        else:
            self.runner.run("cp", "-a", str(source), str(self.export / name))
        paths = [self.kvfs.mount_as_user(name + host.address, host, *options).path if system == KVFS else
                 self.mount_nfs(name + host.address, host, *options) for host in hosts]
        if system == NFS and len(os.listdir(self.nfs_clients)) < len(hosts):
            raise SystemExit("bench: the NFS server sees the two hosts as one client")
        yield [Path(path, name) for path in paths]
        for path in paths:  # an idle mount's heartbeats would add to the next subject's count
            self.runner.run("umount", path)
            self.runner.mounts.remove(path)

    def mount_nfs(self, name: str, host: Host, *options: str) -> str:
        """The network namespace gives the client its own cache, and the host name gives it its own client ID."""
        path = self.runner.workdir(name)
        self.runner.run(*host.enter, "unshare", "--uts", "sh", "-ec", 'hostname "$0"; exec mount "$@"', host.address,
                        "-t", "nfs", "-o", "vers=4.2", *options, f"{self.link.server.address}:/", path)
        self.runner.mounts.append(path)
        waits.write(Path(path, f"{name}.ready"))  # waits for the end of the grace period
        return path


def one_host(runner: Runner, subjects: list[str], pattern: str, scale: float) -> Iterator[Result]:
    source = Path(runner.workdir("source"))
    rows = [row for row in waits.list_rows(runner, source / "0") if re.search(pattern, row.label)]
    if not rows:
        return
    bed = Testbed(runner, waits.ROUND_TRIP_US)
    numbers = random.Random(1).sample(range(FILES), min(FILES, max(waits.THREADS, round(OPERATIONS * scale))))
    waits.fill(source / "0", numbers, FILES)
    for index in range(1, len(rows)):
        runner.run("cp", "-r", f"{source}/0", f"{source}/{index}")
    for subject in subjects:
        with bed.mounted(subject, source, bed.link.client) as (top,):
            for index, row in enumerate(rows):
                yield row.label, subject, runner.as_user(lambda: row.measure(bed.link, top / str(index), numbers))


def two_hosts(runner: Runner, subjects: list[str], pattern: str, scale: float) -> Iterator[Result]:
    jobs = {str(index): job for index, job in enumerate(SHARED_JOBS) if re.search(pattern, job.label)}
    if not jobs:
        return
    bed, source, local = Testbed(runner, SHARED_ROUND_TRIP_US), Path(runner.temp, "source"), Path(runner.temp, "local")
    second, expected = bed.link.add_second_client(), {}
    for name, job in jobs.items():
        for top in source, local:
            (top / name).mkdir(parents=True)
            waits.write(top / name / "file")
        expected[name] = list(expected_results(job, local / name, max(1, round(STEPS * scale))))
    for subject in [*subjects, UNCACHED_NFS]:
        with bed.mounted(subject, source, second, bed.link.client) as (writer, reader):
            for name, job in jobs.items():
                results = runner.as_user(lambda: alternate(job, bed.link, writer / name, reader / name, expected[name]))
                for metric, value in results.items():
                    yield f"{job.label}: {metric}", subject, value


def measure_workload(workload: Workload, link: DelayedLink, top: Path) -> dict[str, float]:
    """Returns the round trips and the time per operation. A warm workload reports the median of several runs."""
    os.stat(top)
    workload.warm_up(top)
    round_trips, times_ms = [], []
    for _ in range(WARM_RUNS if workload.WARM_UP_RUNS else 1):
        time.sleep(workload.PAUSE_S)
        before, start_s = link.round_trips(), time.monotonic()
        workload.run(top)
        times_ms.append((time.monotonic() - start_s) * 1000 / workload.operations)
        round_trips.append((link.round_trips() - before) / workload.operations)
    return {"round trips": statistics.median(round_trips), GUEST_MS: statistics.median(times_ms)}


def programs(runner: Runner, _subjects: list[str], pattern: str, scale: float) -> Iterator[Result]:
    """These workloads change no directory, so they omit lazydirtimes."""
    source = Path(runner.workdir("source"))
    workloads = [kind(runner, source / kind.__name__, own_scale * scale) for kind, own_scale in WORKLOADS.items()
                 if re.search(pattern, kind.TITLE)]
    if not workloads:
        return
    bed = Testbed(runner, waits.ROUND_TRIP_US)
    for subject in KVFS, NFS:
        with bed.mounted(subject, source, bed.link.client) as (top,):
            for workload in workloads:
                results = runner.as_user(lambda: measure_workload(workload, bed.link, top / type(workload).__name__))
                for metric, value in results.items():
                    yield f"{workload.TITLE}: {metric}", subject, value


def trees(runner: Runner, _subjects: list[str], pattern: str, scale: float) -> Iterator[Result]:
    """Runs jobs of the part trees on a smaller tree, and counts the round trips of each whole job."""
    jobs = [PreparedJob(runner, job, TREE_SCALE * scale) for job in TREE_JOBS if re.search(pattern, job.title)]
    if not jobs:
        return
    bed = Testbed(runner, waits.ROUND_TRIP_US)
    for index, prepared in enumerate(jobs):
        for subject in KVFS, WRITEBACK, NFS:
            # Each job has a mount of its own, because kvfs might prefetch the next job's tree.
            with bed.mounted(subject, prepared.input, bed.link.client, suffix=str(index)) as (top,):
                before = bed.link.round_trips()
                stdout = prepared.run(top)
                round_trips = bed.link.round_trips() - before
                runner.as_user(lambda: prepared.check(stdout, top, subject))
            yield prepared.job.title, subject, round_trips


def run_in_guest() -> None:
    results: dict[str, dict[str, float]] = {}
    settings = json.loads(os.environ["KV_BENCH_NFS"])
    for section in one_host, two_hosts, programs, trees:
        with contextlib.closing(Runner(False)) as runner:
            for row, subject, value in section(runner, settings["subjects"], settings["pattern"], settings["scale"]):
                results.setdefault(row, {})[subject] = value
                Path("/dev/console").write_text(f"progress: {row}, {subject}: {value:.2f}\n", "utf-8")
    Path(os.environ["KV_TEST_LOGS"], RESULTS).write_text(json.dumps(results), "utf-8")


# --- on the host ---

def reason_to_skip(runner: Runner, pattern: str) -> str:
    path = os.environ["PATH"] + ":/usr/sbin:/sbin"
    if os.uname().machine != "x86_64":
        return "the guest needs an x86-64 host"
    if missing := [package for program, package in PACKAGES.items() if not shutil.which(program, path=path)]:
        return f"these packages are missing: {', '.join(missing)}; run scripts/install bench"
    if not os.path.exists(harness.tool("relay")):  # compiling it in the guest would be slow
        return f"{harness.tool('relay')} is not built; run make bench ON=nfs"
    labels = [row.label for row in waits.list_rows(runner, Path())] + [job.label for job in SHARED_JOBS]
    labels += [kind.TITLE for kind in WORKLOADS] + [job.title for job in TREE_JOBS]
    try:
        return "" if any(re.search(pattern, label) for label in labels) else f"no job matches --rows {pattern}"
    except re.error as error:
        raise SystemExit(f"bench: --rows {pattern} is not a regular expression: {error}") from error


def boot_guest(runner: Runner, **settings: object) -> dict[str, dict[str, float]]:
    environment = os.environ | {"KERNELS": KERNEL, "KV_BENCH_BIN": os.path.abspath(harness.BIN),
                                "KV_BENCH_NFS": json.dumps(settings)}
    guest = subprocess.Popen([f"{harness.TOP}/tests/kernel/run", "tests/bench/nfs-guest"], env=environment, text=True,
                             stdout=subprocess.PIPE)
    runner.processes.append(guest)
    output = []
    for line in guest.stdout or ():
        progress(f"nfs: {line.strip()}")
        output.append(line)
    progress("")
    if guest.wait():
        raise SystemExit("bench: the guest failed:\n" + "".join(output).partition("\nFailed:")[0])
    return json.loads(Path(harness.TOP, "build/kernel", KERNEL, "logs", RESULTS).read_text("utf-8"))


def report_totals(results: dict[str, dict[str, float]], report: Report) -> None:
    """Adds the round trips of both hosts together for each job. The note names the peer's stale results."""
    for job in (job.label for job in SHARED_JOBS if f"{job.label}: writer" in results):
        writer, reader, stale = (results[f"{job}: {metric}"] for metric in ("writer", "reader", "% stale"))
        ours = writer[KVFS] + reader[KVFS]
        for peer in NFS, UNCACHED_NFS:
            theirs = writer[peer] + reader[peer]
            ratio = theirs / ours if ours and theirs else None
            report.append(f"{job}: both hosts: {KVFS} / {peer}", ours, theirs, ratio, None,
                          note=f"NFS: {stale[peer]:.0f} % stale" if stale[peer] else "")


def run(runner: Runner, options: Namespace, report: Report) -> None:
    if reason := reason_to_skip(runner, options.rows):
        print(f"Skipping the part nfs: {reason}")
        return
    ours = [KVFS, LAZY] if has_mount_option(runner, "lazydirtimes") else [KVFS]
    columns = [*ours, WRITEBACK, NFS, UNCACHED_NFS]
    cells = [["", *columns]]
    results = boot_guest(runner, subjects=[*ours, NFS], pattern=options.rows, scale=options.scale)
    for row, values in results.items():
        digits = 3 if row.endswith(GUEST_MS) else 2
        cells.append([row, *(f"{values[subject]:.{digits}f}" if subject in values else "" for subject in columns)])
        for subject, peer in [(subject, NFS) for subject in (*ours, WRITEBACK)] + [(KVFS, UNCACHED_NFS)]:
            if subject in values and peer in values:
                report.beside(f"{row}: {subject} / {peer}", values[subject], values[peer], 0 if "stale" in row else None)
    report_totals(results, report)
    print_table(f"Sequential round trips and times per operation, and stale results, on Linux {KERNEL}", cells)
