"""Checks that the mtime of a round's directory advances with every change of its entries.

A kernel reuses a cached listing while the mtime is unchanged, and the mtime of a spread directory is merged from
several shards. The check compares mtimes only with each other, and relies on all nodes having the same clock.
"""
import bisect
import itertools

LAZY_NS = 100_000_000
CHANGES = ("create", "mkdir", "replace", "unlink", "rmdir")  # a rename or a set may leave the entries as they are


def running_max(calls, key):
    """Returns a function that gives the greatest of the calls that ended before a time, or None."""
    calls = sorted(calls, key=lambda call: call.end)
    ends = [call.end for call in calls]
    greatest = [None, *itertools.accumulate(calls, lambda one, other: max(one, other, key=key))]
    return lambda time: greatest[bisect.bisect_left(ends, time)]


def lazy_lag(calls):
    """Returns how far an mtime may lag with lazydirtimes. The kernel starts a timeout when its caller resumes."""
    return LAZY_NS + max((call.end - call.start for call in calls if not call.error), default=0)


def without_link_counts(calls):
    return [call._replace(result=call.result._replace(subdirs=None)) if call.what == "stat_dir" and not call.error
            else call for call in calls]


def find_stale(calls, lag=0):
    """Returns three consecutive calls, a stat, a change and a stat without a later mtime; or None."""
    stats = [call for call in calls if call.what == "stat_dir" and not call.error]
    changes = [call for call in calls if call.what in CHANGES and len(call.path) == 1 and not call.error]
    newest_stat = running_max(stats, lambda call: call.result.mtime_ns)
    last_change = running_max(changes, lambda call: call.start)
    for after in sorted(stats, key=lambda call: call.end):
        change = last_change(after.start - lag)
        before = change and newest_stat(change.start)
        if before and after.result.mtime_ns <= before.result.mtime_ns:
            return before, change, after
    return None
