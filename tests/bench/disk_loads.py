"""The clients of disks.py: bulk writers, and probes that time small requests. Create them on the store's client host."""
import contextlib
import itertools
import math
import threading
import time
from collections.abc import Callable, Iterator

from members import REQUEST_ERRORS, SentinelStore
from network import HOSTS

PIECE = b"x" * (1 << 20)  # slowdisk.c needs no memory for such data
FILE_PIECES = 8
BURST_S = 0.2  # a writer that was delayed makes up for at most this much time
ROLE_POLL_S, RETRY_S = 0.05, 0.01
GRACE_S = 20  # how long after the end a probe still waits for a reply

# Writes the file of this name, and yields after each piece.
WriteFile = Callable[[str], Iterator[None]]


class Load(threading.Thread):
    """Runs within a `with` block. A thread inherits the network namespace of the thread that starts it."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.stopping = threading.Event()

    def __enter__(self) -> None:
        self.start()

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        self.join(GRACE_S)


class RoleWatcher(Load):
    """Notes since when a member has been a primary. Each member has a watcher, because a hung member blocks its own."""

    def __init__(self, store: SentinelStore, host: str) -> None:
        super().__init__()
        self.store, self.host = store, host
        self.primary_since_s = 0.0

    def run(self) -> None:
        with self.store.client(self.host, self.store.node_port) as member:
            while not self.stopping.wait(ROLE_POLL_S):
                with contextlib.suppress(*REQUEST_ERRORS):
                    is_primary = member.execute_command("ROLE")[0] == "master"
                    self.primary_since_s = (self.primary_since_s or time.monotonic()) if is_primary else 0.0


class PrimaryTracker:
    def __init__(self, store: SentinelStore) -> None:
        self.watchers = [RoleWatcher(store, host) for host in HOSTS]

    def primary(self) -> str:
        """Returns the host that was promoted last. Its predecessor may not know that yet."""
        return max(self.watchers, key=lambda watcher: watcher.primary_since_s).host


class Probe(Load):
    """Repeats one request at a fixed rate. A latency counts from the time at which the request was due."""

    def __init__(self, store: SentinelStore, tracker: PrimaryTracker, period_s: float, *request: str) -> None:
        super().__init__()
        self.store, self.tracker, self.period_s, self.request = store, tracker, period_s, request
        self.latencies_s: list[float] = []
        self.due_s, self.end_s = 0.0, math.inf

    def __exit__(self, *_: object) -> None:
        self.end_s = time.monotonic()
        self.join(GRACE_S)
        self.stopping.set()
        self.join()

    def run(self) -> None:
        self.due_s = time.monotonic()
        while self.due_s < self.end_s and not self.stopping.is_set():
            try:
                self.probe(self.tracker.primary())
            except REQUEST_ERRORS:
                time.sleep(RETRY_S)
        self.complete_due_requests()  # those that never got a reply

    def probe(self, host: str) -> None:
        """Returns at the end of the load, or when another member has become the primary."""
        with self.store.client(host, self.store.node_port) as member:
            connection = member.connection_pool.get_connection(self.request[0])
            while self.due_s < self.end_s:
                time.sleep(max(0.0, self.due_s - time.monotonic()))
                connection.send_command(*self.request)
                while not connection.can_read(ROLE_POLL_S):
                    if self.tracker.primary() != host or self.stopping.is_set():
                        return
                connection.read_response()
                self.complete_due_requests()

    def complete_due_requests(self) -> None:
        """The requests that became due during a wait count as if their replies had arrived with this one."""
        now_s = time.monotonic()
        while self.due_s <= min(now_s, self.end_s):
            self.latencies_s.append(now_s - self.due_s)
            self.due_s += self.period_s

    def percentile_ms(self, percent: int) -> float:
        ordered = sorted(self.latencies_s)
        return 1000 * ordered[(len(ordered) - 1) * percent // 100]


class BulkWriter(Load):
    """Writes new files, at up to `mb_per_s`."""

    def __init__(self, write_file: WriteFile, prefix: str, mb_per_s: float) -> None:
        super().__init__()
        self.write_file, self.prefix, self.piece_s = write_file, prefix, len(PIECE) / (mb_per_s * 1e6)
        self.written_bytes = 0
        self.errors: list[str] = []  # one for each file that failed

    def run(self) -> None:
        due_s = time.monotonic()
        for number in itertools.count():
            try:
                for _ in self.write_file(f"{self.prefix}-{number}"):
                    self.written_bytes += len(PIECE)
                    due_s = max(due_s, time.monotonic() - BURST_S) + self.piece_s
                    if self.stopping.wait(due_s - time.monotonic()):
                        return
            except REQUEST_ERRORS as error:
                self.errors.append(str(error))
                if self.stopping.wait(BURST_S):
                    return


def files_in(directory: str) -> WriteFile:
    def write_file(name: str) -> Iterator[None]:
        with open(f"{directory}/{name}", "wb") as file:
            for _ in range(FILE_PIECES):
                file.write(PIECE)
                yield

    return write_file


def values_in(store: SentinelStore, tracker: PrimaryTracker) -> WriteFile:
    """For the peer, which has no mount. Each piece is a key."""
    def write_file(name: str) -> Iterator[None]:
        with store.client(tracker.primary(), store.node_port, GRACE_S) as primary:
            for number in range(FILE_PIECES):
                primary.set(f"{name}-{number}", PIECE)
                yield

    return write_file
