"""Checks files whose records are written in place without a lock.

    disjoint   the file grows. Workers take the next index from a shared counter, so each record is written once.
    overwrite  the size is constant. Each worker overwrites its own record, and also reads through a mapping.
    rewrite    all workers truncate the file and write its only record, as `echo >file` does.

A read may mix the tokens of the writes that it overlaps, as on a local disk.
"""
import bisect
import collections

from model import HOLE
from mtime import running_max
from records import INITIAL, context, is_partial, list_of, tokens_in
from search import text_of

DISJOINT, OVERWRITE, REWRITE = ROUNDS = "disjoint", "overwrite", "rewrite"


def find_violation(kind, calls, initial, stored):
    """Returns a description and the calls that prove it, or None. `initial` and `stored` have the file's records before
    and after the round."""
    writes = sorted((call for call in calls if call.what in ("write_record", "rewrite_record")), key=lambda call: call.end)
    reads = [call for call in calls if call.what in ("read_records", "read_mapping")]
    return check_rewrites(writes, reads, stored) if kind == REWRITE else check_owned(writes, reads, initial, stored)


def check_rewrites(writes, reads, stored):
    """Checks only that the bytes were written. search.py checks the order of truncations and writes."""
    tokens = {call.token for call in writes}
    if len(stored) != 1 or stored[0] not in (tokens or {INITIAL}):
        return f"the store has {list_of(stored)}", writes[-10:]
    allowed = set(map(text_of, tokens | {INITIAL}))
    for call in reads:
        if len(call.result.seen) > 1 or any(tokens_in(record) - allowed for record in call.result.seen):
            return "the last call has read bytes that no call wrote", context(writes, call)
    return None


def check_owned(writes, reads, initial, stored):
    history = collections.defaultdict(list)  # index -> writes, which have one owner and so do not overlap
    for call in writes:
        history[call.result].append(call)
    count = max(len(initial), max(history, default=-1) + 1)
    if len(stored) != count:
        return f"the store has {len(stored)} records instead of {count}", writes[-10:]
    values = [[initial[index] if index < len(initial) else HOLE] + [call.token for call in history[index]]
              for index in range(count)]
    for index, record in enumerate(stored):
        if record != values[index][-1]:
            return f"the store has {text_of(record)} in record {index}", history[index][-10:]

    starts, ends = ([[getattr(call, time) for call in history[index]] for index in range(count)] for time in ("start", "end"))
    highest_write = running_max(writes, lambda call: call.result)
    for call in sorted(reads, key=lambda call: call.end):
        first, seen = call.result
        before = highest_write(call.start)
        count_min = max(len(initial), before.result + 1 if before else 0)
        if not count_min <= first + len(seen) <= count or (first + len(seen) == count_min and seen and is_partial(seen[-1])):
            return f"the last call must see between {count_min} and {count} records", context(writes, call)
        for index, record in enumerate(seen, first):
            oldest = 0 if call.what == "read_mapping" else bisect.bisect_left(ends[index], call.start)  # a mapping may lag
            allowed = values[index][oldest : bisect.bisect_left(starts[index], call.end) + 1]
            if record not in allowed and tokens_in(record) - set(map(text_of, allowed)):
                return f"the last call must see one of {list_of(allowed[-10:])} in record {index}", context(writes, call)
    return None
