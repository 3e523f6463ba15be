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


def mount_of(call):
    """Returns the name of the caller's mount, or None for a key client."""
    return None if call.who.startswith("kv.") else call.who.split(".")[0]


def lazy_lag(calls, stat):
    """Returns how far a stat may lag with lazydirtimes. The kernel starts a timeout when its caller resumes."""
    return LAZY_NS + max(call.end - call.start for call in calls if stat.start - LAZY_NS <= call.end
                         and call.start <= stat.end and mount_of(call) == mount_of(stat))


def without_link_counts(calls):
    return [call._replace(result=call.result._replace(subdirs=None))
            if call.what == "stat_dir" and not call.error and mount_of(call) else call for call in calls]


def find_stale(calls, is_lazy=False):
    """Returns three consecutive calls, a stat, a change and a stat without a later mtime; or None."""
    stats = [call for call in calls if call.what == "stat_dir" and not call.error]
    changes = [call for call in calls if call.what in CHANGES and len(call.path) == 1 and not call.error]
    newest_stat = running_max(stats, lambda call: call.result.mtime_ns)
    last_change = running_max(changes, lambda call: call.start)
    last_own_change = {mount: running_max([call for call in changes if mount_of(call) == mount], lambda call: call.start)
                       for mount in set(map(mount_of, stats))}

    def find_missed(change, after):
        before = change and newest_stat(change.start)
        return (before, change, after) if before and after.result.mtime_ns <= before.result.mtime_ns else None

    for after in sorted(stats, key=lambda call: call.end):
        stale = find_missed(last_change(after.start), after)
        if stale and is_lazy and mount_of(after):
            stale = (find_missed(last_own_change[mount_of(after)](after.start), after)
                     or find_missed(last_change(after.start - lazy_lag(calls, after)), after))
        if stale:
            return stale
    return None
