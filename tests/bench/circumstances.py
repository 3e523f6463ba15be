"""The part circumstances: runs each job in each circumstance, and lists the cells in which a job is slow.

cache_jobs.py has the rows, and cache_circumstances.py the columns. Each column of each build gets a new store
(cache_testbed.py). A cell has a name such as "warm tar: acl", which --rows and the tables below match.

    sudo make bench ON='circumstances --rows acl'                       # one column
    sudo make bench ON='circumstances --rows "warm (tar|git)"'          # two rows
    sudo make bench ON='circumstances --no-previous --rows "link: upl"' # two cells, of this build only

The quiet cell of a selected row always runs. Use an idle machine, because other programs' CPU time adds delays. A
kernel that reclaims idle pages, as with DAMON, makes warm jobs read again.

The cell `131/87/7/42 | 127/67` has four figures of this build, and then those of the previous release. The last two
figures appear only if there was a delay. Calls that overlap count as one (job_waits.py).

    round trips   those of the relay that end while a call of the job waits. Pings do not count, nor do prefetches that
                  the job does not wait for. Beside a transfer, each wait counts as one round trip.
    requests      the mount's requests during the job, including those of a local du or ls, but no pings and reports.
                  Beside an upload, no `write` counts, and beside a download no `read`.
    waits         the job's calls that take more than 100 ms
    delays        each full 25 ms of a call: 1 for a recall from the distant host, and 40 for a wait of a second

A cell is slow if a figure exceeds a limit that follows from the quiet cell, the previous release or TARGETS. Slow cells
are measured again, and the second result counts. The part fails if a slow figure has no row in REASONS.
"""
import contextlib
import os
import re
import shutil
import subprocess
import threading
import time
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple, Optional

import harness
from cache_circumstances import COLUMNS, QUIET
from cache_jobs import JOBS, PASSES, PreparedJob
from cache_testbed import Cost, Testbed
from harness import Runner
from network import build_relay
from report import Report, print_table

FIGURES = ROUND_TRIPS, REQUESTS, WAITS, DELAYS = (  # the fields of Cost
    "round trips", "requests", "waits above 100 ms", "delays of 25 ms")
QUIET_FACTOR, QUIET_MARGIN = 2, 20
# Two runs of one build differ by a few round trips, which is more than a quarter of a small figure.
PREVIOUS_FACTOR, PREVIOUS_MARGIN = 1.25, 10
REPEATED_CELLS_MAX = 40  # with more slow cells, the command would fail anyway
PROGRAMS = "ip", "tc", "openssl", "setfacl", "setpriv"
COLUMNS_PER_TABLE = 5
# More testbeds than CPUs would delay each other's jobs.
TESTBEDS_AT_ONCE = min(len(harness.CPUS), 8)
# These columns have 27 mounts of a full cache, each of which scans all processes (fsd/host/open_reporter.h). Two such
# testbeds would spend most of two CPUs on that.
EXCLUSIVE_COLUMNS = {"combined"}

# The most round trips of some cells. A comparison with the quiet cell would not show that both are slow.
TARGETS = {
    "cold tar: quiet": 70, "cold tar: acl": 70, "cold symlinks: quiet": 70,
    "warm tar: quiet": 5, "warm tar: acl": 5, "warm tar: expiry": 5, "warm tar: full-store": 5, "warm tar: full-limit": 5,
    "warm grep: quiet": 15, "cold link: writeback": 15, "warm link: writeback": 15,
}


class Reason(NamedTuple):
    cells: str  # a regular expression
    figures: tuple[str, ...]  # only these may exceed their limits
    text: str


REASONS = [
    # A lease belongs to one primary and one daemon.
    Reason(r"^warm .*: (failover|restart)", (ROUND_TRIPS, REQUESTS), "the mount has lost its leases, so it is cold"),
    # du has used the size of each file, so the first write to each file must recall a lease.
    Reason(r"rewrite: distant-du", (DELAYS,), "the distant host has used each file's lease"),
    # A job overtakes its prefetching more often. The previous release has fewer round trips only because each of them
    # waits for the whole transfer: compare the delays.
    Reason(r": (upload|download)", (ROUND_TRIPS, REQUESTS), "prefetching shares the link with the transfer"),
    # Eight downloads that start together also count as small files for their first 2 MiB.
    Reason(r"(grep|sqlite|sqlite-wal|link): download", (DELAYS,), "large reads share the link with the downloads"),
    Reason(r"cold git: download", (DELAYS,), "its prefetched listings share the link with the downloads"),
    Reason(r"^warm .*: combined", (ROUND_TRIPS,), "the full limit's probes recall the leases, so the job is partly cold"),
    # The requests include those of the local du, and those that follow the probes. The delays vary severalfold between
    # runs on two cores.
    Reason(r": combined", (REQUESTS, DELAYS), "the job shares the mount, the link and the CPUs with other programs"),
]

Cell = tuple[str, str]  # row and column
Costs = dict[Cell, Cost]


def name_cell(cell: Cell) -> str:
    return ": ".join(cell)


# --- which cells are slow ---

class Excess(NamedTuple):
    figure: str
    text: str


def find_excesses(cell: Cell, current: Costs, previous: Costs) -> list[Excess]:
    """Returns each figure of the cell that is above a limit, once for each limit."""
    cost, quiet, old = current[cell], current.get((cell[0], QUIET)), previous.get(cell)
    excesses = []
    for index, (figure, value) in enumerate(zip(FIGURES, cost)):
        if quiet and value > QUIET_FACTOR * quiet[index] + QUIET_MARGIN:
            excesses.append(Excess(figure, f"{value} {figure} (quiet: {quiet[index]})"))
        if old and value > max(PREVIOUS_FACTOR * old[index], old[index] + PREVIOUS_MARGIN):
            excesses.append(Excess(figure, f"{value} {figure} (previous release: {old[index]})"))

    target = TARGETS.get(name_cell(cell))
    if target is not None and cost.round_trips > target:
        excesses.append(Excess(ROUND_TRIPS, f"{cost.round_trips} round trips (target: {target})"))
    return excesses


def find_reason(cell: Cell, figure: str) -> Optional[str]:
    return next((reason.text for reason in REASONS
                 if figure in reason.figures and re.search(reason.cells, name_cell(cell))), None)


def find_unexplained(current: Costs, previous: Costs) -> list[Cell]:
    return [cell for cell in current
            if any(not find_reason(cell, excess.figure) for excess in find_excesses(cell, current, previous))]


# --- measuring ---

def select_cells(pattern: str) -> list[Cell]:
    """Adds the quiet cell of each selected row, with which the others are compared."""
    cells = [(f"{pass_name} {job.name}", column) for job in JOBS for pass_name in PASSES for column in COLUMNS]
    selected = {cell for cell in cells if re.search(pattern, name_cell(cell))}
    if not selected:
        raise SystemExit(f"bench: no cell matches '{pattern}'; a cell has a name such as 'warm tar: acl'")
    selected |= {(row, QUIET) for row, _ in selected}
    return [cell for cell in cells if cell in selected]


def find_previous_release() -> str:
    done = subprocess.run([os.path.join(harness.TOP, "tests/released/programs")], stdout=subprocess.PIPE, text=True,
                          check=False)
    if done.returncode:
        raise SystemExit(f"bench: cannot build the previous release, which --no-previous omits: {done.stdout.strip()}")
    return done.stdout.strip()


class Matrix:
    """Measures cells. A column that fails has no costs, and the other columns continue."""

    def __init__(self, runner: Runner, builds: list[str], cells: list[Cell]) -> None:
        """`builds` has the directory of the current programs, and optionally that of the previous release."""
        names = {row.split()[1] for row, _ in cells}
        jobs = [job for job in JOBS if job.name in names]
        missing = {program for job in jobs for program in job.missing()}
        missing |= {program for program in PROGRAMS if not shutil.which(program)}
        if missing:
            raise SystemExit(f"bench: cannot find {', '.join(sorted(missing))}; run scripts/install bench")

        self.builds, self.relay = builds, build_relay(runner)
        self.jobs = [PreparedJob(runner, job) for job in jobs]
        self.current: Costs = {}
        self.previous: Costs = {}
        self.failures: list[str] = []
        self.is_stopped = threading.Event()  # a signal reaches only the main thread

    def measure_column(self, programs: str, column: str, cells: list[Cell]) -> Costs:
        rows, start_s = [cell[0] for cell in cells if cell[1] == column], time.monotonic()
        jobs = [job for job in self.jobs if any(f"{pass_name} {job.name}" in rows for pass_name in PASSES)]
        passes = PASSES if any(row.startswith("warm") for row in rows) else PASSES[:1]
        costs = {}
        try:
            with contextlib.closing(Runner(pinned=False)) as runner:
                for row, cost in Testbed(runner, programs, self.relay, jobs).measure(COLUMNS[column], passes):
                    costs[row] = cost
                    if self.is_stopped.is_set():
                        return {}
        except (SystemExit, OSError, AssertionError, subprocess.CalledProcessError) as error:
            self.failures.append(f"The column {column} of {programs} failed: {error}")
            print(self.failures[-1], flush=True)
            return {}
        print(f"Measured {column} of {programs} ({time.monotonic() - start_s:.0f} s)", flush=True)
        return {(row, column): costs[row] for row in rows}

    def measure(self, cells: list[Cell]) -> None:
        """Replaces the cells' earlier costs. The last columns take longest, so they start first."""
        columns = [column for column in reversed(COLUMNS) if any(cell[1] == column for cell in cells)]
        self.measure_columns([column for column in columns if column in EXCLUSIVE_COLUMNS], cells, 1)
        self.measure_columns([column for column in columns if column not in EXCLUSIVE_COLUMNS], cells, TESTBEDS_AT_ONCE)

    def measure_columns(self, columns: list[str], cells: list[Cell], testbeds: int) -> None:
        pool = ThreadPoolExecutor(testbeds)
        try:
            results = [(costs, pool.submit(self.measure_column, programs, column, cells))
                       for column in columns for programs, costs in zip(self.builds, (self.current, self.previous))]
            for costs, result in results:
                costs.update(result.result())
        except BaseException:
            self.is_stopped.set()
            raise
        finally:
            pool.shutdown(cancel_futures=True)


# --- reporting ---

def format_cost(cost: Optional[Cost]) -> str:
    """Omits the waits and the delays if there are none."""
    if not cost:
        return "-"
    return "/".join(map(str, cost if cost.delays else cost[:2]))


def print_matrix(cells: list[Cell], builds: list[Costs]) -> None:
    rows = list(dict.fromkeys(row for row, _ in cells))
    columns = [column for column in COLUMNS if any(cell[1] == column for cell in cells)]
    title = " / ".join(FIGURES) + ("; after the bar, of the previous release" if len(builds) > 1 else "")
    for first in range(0, len(columns), COLUMNS_PER_TABLE):
        shown = columns[first:first + COLUMNS_PER_TABLE]
        print_table(title, [["", *shown], *([row, *(" | ".join(format_cost(costs.get((row, column))) for costs in builds)
                                                    for column in shown)] for row in rows)])


def print_slow_cells(title: str, cells: list[Cell], current: Costs, previous: Costs) -> None:
    print(f"\n{title}")
    for cell in cells:
        if cell in current and (excesses := find_excesses(cell, current, previous)):
            reasons = dict.fromkeys(find_reason(cell, excess.figure) for excess in excesses)
            verdict = "" if None in reasons else f". Accepted: {'; '.join(filter(None, reasons))}"
            print(f"  {name_cell(cell)}: {', '.join(excess.text for excess in excesses)}{verdict}", flush=True)


def add_rows(report: Report, current: Costs, previous: Costs) -> None:
    for cell, cost in current.items():
        for index, figure in enumerate(FIGURES):
            report.beside(f"{name_cell(cell)}: {figure}", cost[index], previous[cell][index] if cell in previous else None,
                          None, digits=0)


def run(runner: Runner, options: Namespace, report: Report) -> None:
    if os.geteuid() != 0:
        raise SystemExit("bench: circumstances needs root, to mount and to create network namespaces")
    # All testbeds have the same addresses, so a mount must not learn those of another store.
    os.environ.update(KV_CONFIG="", KV_ADDRESS_CACHE="")
    cells = select_cells(options.rows)
    builds = [harness.BIN] if options.no_previous else [harness.BIN, options.against or find_previous_release()]

    matrix = Matrix(runner, [os.path.abspath(programs) for programs in builds], cells)
    current, previous = matrix.current, matrix.previous
    matrix.measure(cells)

    # Among hundreds of cells, a stall of the machine makes a few slow by chance.
    suspects = find_unexplained(current, previous)
    if 0 < len(suspects) <= REPEATED_CELLS_MAX:
        print_slow_cells("Measuring these cells again", suspects, current, previous)
        matrix.measure(suspects)

    add_rows(report, current, previous)
    print_matrix(cells, [current] if options.no_previous else [current, previous])
    print_slow_cells("Slow cells", cells, current, previous)
    unexplained = find_unexplained(current, previous)
    print(f"{len(unexplained)} of {len(current)} cells are slow without an accepted reason")
    if matrix.failures:
        raise SystemExit("\n".join(matrix.failures))
    if unexplained:
        raise SystemExit("bench: some cells are slow without an accepted reason")
