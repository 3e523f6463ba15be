"""Checks two files of records that all workers share and keep open. Records straddle page boundaries.

The table is used only under a lock. Each transaction may read the file in one of several ways, and may then change it. The
locks order the transactions, so a replay gives the exact contents that each of them must see.

The journal is appended to and read without a lock. Each record must land once and in one piece. A read must show the records
where they have landed, including all whose append returned before it started.
"""
import itertools
import re
from typing import NamedTuple, Optional

from model import BYTES, HOLE
from mtime import running_max
from search import host_of, may_race, text_of

PREFIX = "data-"  # of the files' keys, which are in the root
JOURNAL = "journal"
RECORD_BYTES = 125 * BYTES
INITIAL = b"initial".ljust(BYTES)
INITIAL_TABLE = (INITIAL,) * 5  # the table never has fewer records
ROUNDS = ("flock", JOURNAL, "fcntl")  # the table has a round for each family of locks
CALLS = ("transact", "append_record", "read_records")


class Transaction(NamedTuple):
    lock: str  # "flock", "posix" or "ofd"
    read: str  # "pread", "reader" (a read-only descriptor), "mapping", "sendfile" or ""
    change: str  # "pwrite", "mapping", "append", "seek", "truncate", or "" under a shared lock
    index: int  # the record that "pwrite" and "mapping" overwrite
    release: str  # "unlock" or "close"
    granted_ns: int = 0
    seen: Optional[tuple] = None


class Tail(NamedTuple):
    """A file from the record `first` to its end."""

    first: int
    seen: tuple


def encode(*tokens):
    return b"".join(token * (RECORD_BYTES // BYTES) for token in tokens)


def decode(data):
    """Returns the token of each record. For a torn record, returns its parts with their lengths in bytes."""
    def token_of(record):
        if record == encode(record[:BYTES]):
            return record[:BYTES]
        runs = itertools.groupby(record[at : at + BYTES] for at in range(0, len(record), BYTES))
        return "+".join(f"{text_of(token)}:{len(list(run)) * BYTES}" for token, run in runs).encode()

    return tuple(token_of(data[at : at + RECORD_BYTES]) for at in range(0, len(data), RECORD_BYTES))


def tokens_in(record):
    """Returns the texts of the tokens in a record from decode()."""
    return {part.partition(":")[0] for part in text_of(record).split("+")}


def is_partial(record):
    return 0 < sum(map(int, re.findall(rb":(\d+)", record))) < RECORD_BYTES


def context(changes, last):
    """Returns a call, after the changes that most closely precede it."""
    near = [call for call in changes if call.start < last.end and call is not last]
    return sorted(near, key=lambda call: call.end)[-8:] + [last]


def find_violation(calls, stored):
    """Returns a description and the calls that prove it, or None. `stored` has the file's records after the round."""
    transactions, appends, reads = ([call for call in calls if call.what == what] for what in CALLS)
    return check_table(transactions, stored) if transactions else check_journal(appends, reads, stored)


def check_table(calls, stored):
    table, calls = INITIAL_TABLE, sorted(calls, key=lambda call: call.result.granted_ns)
    for count, call in enumerate(calls, 1):
        done = call.result
        if done.read and done.seen != table:
            return f"the last holder of the lock must see {list_of(table)}", calls[:count][-10:]
        if done.change in ("pwrite", "mapping"):
            table = (*table[: done.index], call.token, *table[done.index + 1 :])
        elif done.change in ("append", "seek"):
            table += (call.token,)
        elif done.change == "truncate":
            table = table[: len(INITIAL_TABLE)]
    return None if stored == table else (f"the store has {list_of(stored)} instead of {list_of(table)}", calls[-10:])


def check_journal(appends, reads, journal):
    if sorted(journal) != sorted(call.token for call in appends):
        odd = set(journal) ^ {call.token for call in appends}
        proof = [call for call in appends if call.token in odd]
        return f"records are torn, lost or repeated: {list_of(sorted(odd)[:10])}", proof[:10]
    index = {token: at for at, token in enumerate(journal)}
    last_append = running_max(appends, lambda call: index[call.token])
    for call in sorted(appends + reads, key=lambda call: call.end):
        first, seen = call.result or (index[call.token], ())
        seen = without_partial_record(seen, journal[first:])
        if seen != journal[first : first + len(seen)]:
            return f"the last call must see {list_of(journal[first : first + len(seen)])}", context(appends, call)
        if (before := last_append(call.start)) and first + len(seen) <= index[before.token]:
            return f"the last call has missed the append of {text_of(before.token)}", context(appends, call)
    return None


def without_partial_record(seen, journal):
    """Omits a last record of which only the start was read. A local disk, too, shows an append page by page."""
    is_start = 0 < len(seen) <= len(journal) and re.fullmatch(
        re.escape(text_of(journal[len(seen) - 1]).encode()) + rb":\d+", seen[-1])
    return seen[:-1] if is_start else seen


def local_appends(read, calls):
    return [call for call in calls if call.what == "append_record" and host_of(call) == host_of(read) and may_race(call, read)]


def without_cached_appends(calls):
    """Omits the reads that may show a local append at an outdated offset (O_APPEND in kvfs(8)), unless they have holes."""
    return [call for call in calls if call.what != "read_records" or call.error or not local_appends(call, calls)
            or any(text_of(HOLE) in text_of(record) for record in call.result[1])]


def without_buffered_views(calls):
    """Omits the reads that may show an append which their own mount has buffered (the option writeback)."""
    return [call for call in calls if call.what != "read_records" or not local_appends(call, calls)]


def list_of(tokens):
    return "[" + " ".join(map(text_of, tokens)) + "]"


def line_of(call, zero):
    done, what = call.result, f"{call.what} {call.variant}".strip()
    if call.error:
        text = f"{what} -> {call.error}"
    elif call.what == "transact":
        text = f"{done.lock} at {(done.granted_ns - zero) / 1e6:.3f}"
        text += f", {done.read} -> {list_of(done.seen)}" if done.read else ""
        text += f", {done.change} {text_of(call.token)} (index {done.index})" if done.change else ""
        text += f", {done.release}"
    elif isinstance(done, Tail):
        text = f"{what} from record {done.first} -> {list_of(done.seen)}"
    else:
        text = what + f" {text_of(call.token)}" * call.what.endswith("_record") + f" (index {done})" * (done is not None)
    return f"{(call.start - zero) / 1e6:9.3f} {(call.end - zero) / 1e6:9.3f} ms  {call.who:5} {text}"
