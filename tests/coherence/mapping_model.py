"""Decides whether a round of mappings.py has lost an acknowledged write.

A worker writes in sessions, each from open(2) to close(2). The writes of a session are acknowledged if all its calls
have succeeded, including a final msync(2) or fsync(2), and no SIGBUS has ended it. Any other write may or may not have
happened, in whole or in part, but it must not undo an acknowledged write of another worker.

A row has one writer. Each of its bytes must be that of the last acknowledged write, or of a later write.

A counter has many writers, who hold a lock. Each acknowledged increment must have read at least what the previous one
has written. A comparison of the total would not do, because increments that failed but happened would hide lost ones.

All times are from the one monotonic clock that the hosts of a test share.
"""
import collections
import dataclasses
import math

COUNTER_BYTES = 8


@dataclasses.dataclass
class RowWrite:
    who: str
    row: int
    seen: bytes | None  # what the worker has read from the row just before, if it did
    value: bytes
    time_s: float
    is_acknowledged: bool = False


@dataclasses.dataclass
class Increment:
    who: str
    row: int
    seen: int
    requested_s: float  # the lock
    locked_s: float
    released_s: float = math.inf
    is_acknowledged: bool = False
    may_be_unlocked: bool = False  # its lock file may have expired, which does not stop its write to another file


def split_rows(content, row_bytes):
    return [content[at : at + row_bytes] for at in range(0, len(content), row_bytes)]


def by_row(writes):
    rows = collections.defaultdict(list)
    for write in writes:
        rows[write.row].append(write)
    return rows


def is_mixture(found, values):
    return found in values or all(byte in allowed for byte, allowed in zip(found, zip(*values)))


def find_lost_rows(writes, row_bytes, views):
    """Yields a message for each wrong row. `views` maps the name of each reader to the file's final content."""
    histories = by_row(writes)
    for view, content in views.items():
        for row, final in enumerate(split_rows(content, row_bytes)):
            if message := check_row(histories[row], final, view):
                yield f"row {row} at offset {row * row_bytes}: {message}"


def check_row(history, final, view):
    def describe(reader, found):
        wrong = [at for at, byte in enumerate(found) if all(byte != value[at] for value in allowed)]
        sources = (f"the write at {each.time_s:.4f}" for each in history if all(each.value[at] == found[at] for at in wrong))
        source = next(sources, "unknown data") if any(found[at] for at in wrong) else "zeros"
        expected = f"{last.who}'s acknowledged write at {last.time_s:.4f}" if last else "zeros"
        return f"{reader} has read {source} in bytes {wrong[0]} to {wrong[-1]}, instead of {expected}"

    allowed, last = [bytes(len(final))], None
    for write in history:
        if write.seen is not None and not is_mixture(write.seen, allowed):
            return describe(f"at {write.time_s:.4f}, {write.who}", write.seen)
        if write.is_acknowledged:
            allowed, last = [], write
        allowed.append(write.value)
    return None if is_mixture(final, allowed) else describe(f"at the end, {view}", final)


def find_lost_increments(increments, row_bytes, views):
    """Like find_lost_rows, for a file with a counter at the start of each row."""
    histories = by_row(sorted(increments, key=lambda each: each.locked_s))
    for view, content in views.items():
        for row, final in enumerate(split_rows(content, row_bytes)):
            last_read = Increment(view, row, int.from_bytes(final, "little"), math.inf, math.inf, is_acknowledged=True)
            for message in check_counter([*histories[row], last_read]):
                yield f"counter {row}: {message}"


def check_counter(history):
    unlocked = [each for each in history if each.may_be_unlocked]
    last, highest = None, max((each.seen + 1 for each in unlocked), default=0)
    for increment in history:
        if increment.is_acknowledged and not increment.may_be_unlocked:
            reader = "at the end" if increment.locked_s == math.inf else f"at {increment.locked_s:.4f}"
            reader += f", {increment.who} has read {increment.seen}"
            if increment.seen > highest:
                yield f"{reader}, but no worker has written more than {highest}"
            if last and increment.seen <= last.seen and not may_have_reset(unlocked, last, increment):
                yield f"{reader}, after {last.who}'s acknowledged write of {last.seen + 1} at {last.locked_s:.4f}"
            last = increment
        highest = max(highest, increment.seen + 1)


def may_have_reset(unlocked, earlier, later):
    """Returns whether a worker without its lock can have set the counter back between two increments."""
    return any(each.seen < later.seen and each.released_s > earlier.locked_s and each.requested_s < later.released_s
               for each in unlocked)
