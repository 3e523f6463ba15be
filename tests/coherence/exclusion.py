"""Checks that flock(2) provides mutual exclusion across hosts.

A lock counts as held from the return of the call that acquired it to the start of the call that released it. During
that interval no other process may hold a lock on the same file, unless both locks are shared.
"""
from typing import NamedTuple

FILE = "lock"  # in the root, outside the rounds' directories


class Held(NamedTuple):
    since: int
    until: int
    who: str
    shared: bool


def is_shared(call):
    return call.mode % 2 == 1


def split(calls):
    """Returns (the calls for search.py, the lock and unlock calls)."""
    locks = [call for call in calls if call.what in ("lock", "unlock")]
    return [call for call in calls if call.what not in ("lock", "unlock")], locks


def held(calls):
    """Returns the intervals during which locks were held, sorted by start time."""
    acquired, found = {}, []
    for call in sorted(calls, key=lambda call: call.start):
        if call.what == "lock" and not call.error:
            acquired[call.who] = call
        elif call.what == "unlock":
            lock = acquired.pop(call.who)
            found.append(Held(lock.end, call.start, call.who, is_shared(lock)))
    return sorted(found)


def overlap(calls):
    """Returns two conflicting locks that were held at the same time, or None."""
    current = []
    for lock in held(calls):
        current = [other for other in current if other.until > lock.since]
        for other in current:
            if not (lock.shared and other.shared):
                return other, lock
        current.append(lock)
    return None


def line_of(lock, zero):
    kind = "shared" if lock.shared else "exclusive"
    return f"{(lock.since - zero) / 1e6:9.3f} {(lock.until - zero) / 1e6:9.3f} ms  {lock.who:5} {kind}"
