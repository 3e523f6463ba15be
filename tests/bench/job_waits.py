"""Finds out when the ordinary user's programs have waited for a mount, from the mount's trace of FUSE calls.

The trace names each caller, so the calls of other users on the same mount do not count. Neither does what the mount
sends while the job computes, such as pings. A wait inside the kernel, as for a directory's lock, is not in the trace.
"""
import bisect
import contextlib
import os
import select
import threading
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from harness import UID

POLL_S, PIPE_BYTES = 0.01, 1 << 20


class Wait(NamedTuple):
    """A period in which at least one call had no reply. The times are Unix times."""
    start_s: float
    end_s: float
    longest_call_s: float

    def count_round_trips(self, link_ends_s: list[float], round_trip_s: float) -> int:
        """The link counts overlapping requests once, so a ping just before the wait can hide the wait's own request."""
        ended = bisect.bisect(link_ends_s, self.end_s) - bisect.bisect(link_ends_s, self.start_s)
        return max(ended, int(self.end_s - self.start_s >= round_trip_s))


@contextlib.contextmanager
def tracing(mount: Path) -> Iterator[bytearray]:
    """Collects the lines of .kvfs/calls for the calls that end within the block."""
    trace, is_done = bytearray(), threading.Event()
    pipe = os.open(mount / ".kvfs/calls", os.O_RDONLY)

    def drain() -> None:
        while select.select([pipe], [], [], 0)[0] and (data := os.read(pipe, PIPE_BYTES)):
            trace.extend(data)

    def follow() -> None:
        while not is_done.wait(POLL_S):
            drain()

    reader = threading.Thread(target=follow)
    reader.start()
    try:
        yield trace
        (mount / ".kvfs/stats").read_bytes()  # the daemon traces a call after its reply, but before the next call
    finally:
        is_done.set()
        reader.join()
        drain()
        os.close(pipe)


def find_waits(trace: bytearray) -> list[Wait]:
    """Returns the ordinary user's waits in order. Calls that overlap form one wait."""
    lines = trace.decode(errors="replace").splitlines()
    if lost := [line for line in lines if line.startswith("#")]:
        raise SystemExit(f"bench: the trace of the mount is incomplete: {lost[0]}")
    rows = [line.split() for line in lines if line.startswith(f"{UID} ")]
    if not rows:
        raise SystemExit("bench: the trace of the mount has no call of the job")

    calls = sorted((datetime.fromisoformat(start.replace("Z", "+00:00")).timestamp(), float(seconds))
                   for _uid, reply, _kind, start, _pid, _program, _operation, _result, seconds, *_ in rows
                   if reply == "waited")
    waits: list[Wait] = []
    for start_s, duration_s in calls:
        wait = Wait(start_s, start_s + duration_s, duration_s)
        if waits and start_s < waits[-1].end_s:
            last = waits.pop()
            wait = Wait(last.start_s, max(last.end_s, wait.end_s), max(last.longest_call_s, duration_s))
        waits.append(wait)
    return waits


def read_relay_log(path: Path) -> list[float]:
    """Returns the times at which the link's sequential round trips have ended."""
    return [float(line) for line in path.read_text("ascii").split("\n")[:-1]]  # the last line may be incomplete
