"""Tests search.py on fixed histories. It must reject the impossible ones and accept the possible ones."""
import itertools
import os
import signal
from unittest import TestCase

import mtime
import ranges
import records
import search
import syscalls
from exclusion import overlap
from model import BYTES, HOLE, Call, Directory, Inode
from search import UNKNOWN, Violation, check, excerpt


HOSTS = itertools.count(1)


def call(start, end, what, path, other=None, **more):
    """Builds a call, on a host of its own unless `who` is given. Paths are strings. `value` holds the written token, or
    the tokens read, as letters."""
    value = more.pop("value", None)
    tokens = None if value is None else tuple(HOLE if letter == "0" else letter.encode().ljust(BYTES) for letter in value)
    if what == "read":
        more["result"] = tokens
    elif tokens:
        more["token"] = tokens[0]
    split = lambda text: tuple(text.split("/")) if text else ()
    return Call(0, more.pop("who", f"{next(HOSTS)}"), what, split(path), split(other), start=start, end=end, **more)


def expect_valid(*calls):
    check(numbered(calls))


def expect_violation(*calls):
    """Expects a violation at the last call."""
    try:
        check(numbered(calls))
    except Violation as violation:
        assert violation.call.number == len(calls), violation.call
        return
    raise AssertionError("was explained")


def numbered(calls):
    return [call._replace(number=number) for number, call in enumerate(calls, 1)]


def file(inode=None, **more):
    return Inode("file", inode, **more)


def no_read_is_stale_after_a_write_has_returned():
    first, second = call(0, 10, "set", "a", value="x"), call(20, 30, "set", "a", value="y")
    expect_violation(first, second, call(31, 40, "read", "a", value="x"))
    expect_valid(first, second, call(31, 40, "read", "a", value="y"))


def a_read_across_a_pause_may_see_any_value_of_that_time_but_no_older_one():
    def check_read(value):
        search.check_with_pauses(numbered([*writes, call(5 * second, 17 * second, "read", "a", value=value)]))

    second = 10 ** 9
    writes = [call(4 * i * second, 4 * i * second + 1, "set", "a", value=value) for i, value in enumerate("wxyz")]
    for value in "xyz":
        check_read(value)
    TestCase().assertRaises(Violation, check_read, "w")


def reads_may_see_new_and_then_old_data_during_a_write():
    first, second = call(0, 10, "set", "a", value="x"), call(20, 50, "set", "a", value="y")
    expect_valid(first, second, call(21, 22, "read", "a", value="y"), call(23, 24, "read", "a", value="x"))
    expect_valid(first, second, call(21, 60, "read", "a", value="x"))


def concurrent_writes_take_effect_in_one_order():
    writes = call(0, 10, "set", "a", value="x"), call(0, 10, "set", "a", value="y")
    expect_valid(*writes, call(11, 12, "read", "a", value="x"), call(13, 14, "read", "a", value="x"))
    expect_violation(*writes, call(11, 12, "read", "a", value="x"), call(13, 14, "read", "a", value="y"))


def a_lost_append_is_detected():
    writes = call(0, 1, "set", "a", value="x"), call(2, 9, "append", "a", value="y"), call(2, 9, "append", "a", value="z")
    expect_valid(*writes, call(10, 11, "read", "a", value="xzy"))
    expect_violation(*writes, call(10, 11, "read", "a", value="xz"))


def a_lookup_finds_existing_names_and_no_removed_names():
    made, gone = call(0, 1, "set", "a", value="x"), call(2, 3, "unlink", "a")
    expect_violation(made, gone, call(4, 5, "stat", "a", result=file(7, size=1)))
    expect_violation(made, call(4, 5, "stat", "a", error="ENOENT"))
    expect_valid(made, gone, call(2, 5, "stat", "a", result=file(7, size=1)))
    expect_valid(made, gone, call(4, 5, "stat", "a", error="ENOENT"))


def a_listing_includes_every_entry_that_existed_throughout():
    made = call(0, 1, "set", "a", value="x"), call(0, 1, "mkdir", "c"), call(2, 9, "unlink", "a")
    expect_valid(*made, call(3, 4, "list", "", result=frozenset("ac")))
    expect_valid(*made, call(3, 4, "list", "", result=frozenset("c")))
    expect_violation(*made, call(3, 4, "list", "", result=frozenset("a")))
    expect_violation(*made, call(10, 11, "list", "", result=frozenset("ac")))


def a_renamed_file_is_the_same_under_its_new_name():
    made = call(0, 1, "create", "a", result=7), call(0, 1, "create", "b", result=8), call(2, 3, "rename", "a", "b")
    expect_valid(*made, call(4, 5, "stat", "b", result=file(7)))
    expect_violation(*made, call(4, 5, "stat", "b", result=file(8)))
    expect_violation(*made, call(4, 5, "read", "a", value=""))


def a_write_is_visible_through_another_hard_link():
    made = call(0, 1, "set", "a", value="x"), call(2, 3, "link", "a", "b"), call(4, 5, "write", "b", value="y")
    expect_violation(*made, call(6, 7, "read", "a", value="x"))
    expect_valid(*made, call(6, 7, "stat", "a", result=file(7, links=2, size=1)))
    expect_violation(*made, call(6, 7, "stat", "a", result=file(7, links=1, size=1)))


def a_path_leads_through_a_directory_that_has_moved():
    made = call(0, 1, "mkdir", "c"), call(2, 3, "create", "c/x", result=7), call(4, 5, "rename", "c", "d")
    expect_valid(*made, call(6, 7, "read", "d/x", value=""))
    expect_violation(*made, call(6, 7, "read", "c/x", value=""))


def a_write_is_seen_by_its_key_while_the_rename_to_that_key_is_in_progress():
    made = call(0, 1, "set", "a", value="x"), call(0, 1, "set", "b", value="y"), call(2, 99, "rename", "b", "a")
    renamed, write = call(3, 4, "read", "a", value="y"), call(5, 6, "set", "a", value="z")
    expect_valid(*made, renamed, call(7, 8, "read", "a", value="x"))
    expect_valid(*made, renamed, write, call(5, 8, "read", "a", value="x"), call(7, 8, "read", "a", value="z"))
    expect_violation(*made, renamed, write, call(7, 8, "read", "a", value="x"))
    expect_violation(*made, write, call(7, 8, "read", "a", value="x"))


def a_write_is_seen_by_its_key_while_the_file_is_being_created():
    made = call(0, 99, "create", "a"), call(5, 6, "write", "a", value="z")
    expect_violation(*made, call(7, 8, "read", "a", error="ENOENT"))
    expect_violation(*made, call(7, 8, "list", "", result=frozenset()))


def a_change_is_seen_by_its_key_while_its_directory_is_being_renamed():
    made = call(0, 1, "mkdir", "c"), call(2, 99, "rename", "c", "d"), call(5, 6, "create", "d/x")
    expect_violation(*made, call(7, 8, "read", "d/x", error="ENOENT"))
    expect_valid(*made, call(7, 8, "read", "c/x", value=""))


def a_write_by_the_old_key_does_not_make_a_rename_visible():
    made = call(0, 1, "set", "b", value="y"), call(2, 99, "rename", "b", "a"), call(3, 4, "read", "a", value="y")
    expect_valid(*made, call(5, 6, "write", "b", value="z"), call(7, 8, "read", "a", error="ENOENT"))


def rmdir_may_fail_if_the_directory_was_briefly_not_empty():
    made = call(0, 1, "mkdir", "c"), call(0, 1, "set", "a", value="x"), call(3, 4, "rename", "a", "c/x")
    expect_valid(*made, call(5, 6, "unlink", "c/x"), call(2, 9, "rmdir", "c", error="ENOTEMPTY"))
    expect_violation(*made, call(5, 6, "unlink", "c/x"), call(7, 9, "rmdir", "c", error="ENOTEMPTY"))


def only_one_concurrent_create_succeeds():
    expect_violation(call(0, 9, "mkdir", "a"), call(0, 9, "mkdir", "a"))
    expect_valid(call(0, 9, "mkdir", "a"), call(0, 9, "mkdir", "a", error="EEXIST"))
    expect_violation(call(0, 9, "mkdir", "a", error="EEXIST"))


def a_pending_mutation_may_stay_invisible_after_another_has_returned():
    made = call(0, 1, "set", "e", value="x"), call(2, 99, "chmod", "e", mode=0o600)
    seen = call(4, 5, "stat", "e", result=file(7, size=1, mode=0o600)), call(6, 9, "append", "e", value="y")
    expect_valid(*made, *seen, call(10, 11, "access", "e", result=True))
    expect_violation(*made, *seen, call(10, 11, "seek", "e", result=1))
    expect_violation(*made, *seen, call(100, 101, "access", "e", result=True))
    begun = call(0, 1, "set", "e", value="x"), call(2, 99, "write", "e", value="z"), call(4, 5, "read", "e", value="z")
    expect_valid(*begun, call(6, 9, "append", "e", value="y"), call(10, 11, "read", "e", value="xy"))
    expect_violation(*begun, call(6, 9, "append", "e", value="y"), call(10, 11, "read", "e", value="x"))


def a_call_without_a_reply_may_take_effect_late():
    made = call(0, 1, "set", "a", value="x"), call(2, 3, "unlink", "a", error=UNKNOWN)
    expect_valid(*made, call(4, 5, "read", "a", value="x"), call(6, 7, "read", "a", error="ENOENT"))
    expect_violation(*made, call(4, 5, "read", "a", value=""))


def a_read_that_overlaps_a_write_sees_one_whole_value():
    made = call(0, 1, "set", "a", value="x"), call(2, 3, "append", "a", value="y"), call(4, 9, "set", "a", value="z")
    for value in ("xy", "z"):
        expect_valid(*made, call(5, 6, "read", "a", value=value))
    for value in ("z0", "zy", "x"):
        expect_violation(*made, call(5, 6, "read", "a", value=value))


def null_bytes_are_a_violation_even_beside_a_local_change():
    made, local = call(0, 1, "set", "e", value="x"), call(4, 9, "chmod", "e", who="A.1")
    resize, read = call(5, 6, "append", "e", value="y"), call(5, 8, "read", "e", who="A.2", value="x0")
    expect_violation(made, local, resize, read)


def a_completed_write_is_visible_during_a_local_chmod():
    made = call(0, 1, "set", "a", value="x"), call(3, 4, "set", "a", value="y"), call(2, 9, "chmod", "a", who="A.1", mode=0o600)
    expect_violation(*made, call(5, 6, "read", "a", who="A.2", value="x"))
    expect_valid(*made, call(5, 6, "read", "a", who="A.2", value="y"))


def a_seek_to_the_end_reflects_the_last_write():
    made = call(0, 1, "set", "e", value="x"), call(2, 3, "append", "e", value="y")
    expect_valid(*made, call(4, 5, "seek", "e", result=2))
    expect_violation(*made, call(4, 5, "seek", "e", result=1))


def the_directory_shows_a_completed_chmod_and_mkdir():
    changes = call(2, 3, "chmod_dir", "", mode=0o711), call(3, 4, "mkdir", "c")
    expect_valid(*changes, call(1, 5, "stat_dir", "", result=Directory(0o755, 0, 0)))
    expect_valid(*changes, call(5, 6, "stat_dir", "", result=Directory(0o711, 1, 0)))
    expect_violation(*changes, call(5, 6, "stat_dir", "", result=Directory(0o755, 1, 0)))
    expect_violation(*changes, call(5, 6, "stat_dir", "", result=Directory(0o711, 0, 0)))


def the_mtime_of_the_directory_advances_with_a_completed_change():
    def stat(start, mtime_ns):
        return call(start, start + 1, "stat_dir", "", result=Directory(0o755, 0, mtime_ns))

    create = call(3, 6, "create", "a")
    assert mtime.find_stale([stat(1, 10), create, stat(7, 10)])
    assert not mtime.find_stale([stat(1, 10), create, stat(5, 10), stat(7, 11)])
    late = 2 * mtime.LAZY_NS
    history = [stat(1, 10), create._replace(who="A.1"), call(2, late, "read", "a")._replace(who="C.1")]
    for who, start, is_stale in (("B.1", 7, False), ("A.2", 7, True), ("kv.1", 7, True), ("B.1", late, True),
                                 ("C.2", late, False), ("C.2", 2 * late, True)):
        assert bool(mtime.find_stale([*history, stat(start, 10)._replace(who=who)], is_lazy=True)) == is_stale, who
    assert not mtime.find_stale([stat(3, 11), create, stat(7, 11)])


def access_is_denied_after_chmod_has_returned():
    made = call(0, 1, "chmod", "e", mode=0o700)
    expect_valid(made, call(2, 3, "access", "e", result=False))
    expect_violation(made, call(2, 3, "access", "e", result=True))
    expect_valid(made, call(0, 3, "access", "e", result=True))


def a_read_may_see_a_local_write_before_the_store_has_it():
    made = call(0, 1, "set", "a", value="z"), call(2, 9, "write", "a", who="A.1", value="y"), call(5, 8, "set", "a", value="x")
    last = call(10, 11, "read", "a", value="y")
    expect_valid(*made, call(3, 4, "read", "a", who="A.2", value="y"), last)
    expect_violation(*made, call(3, 4, "read", "a", who="B.1", value="y"), last)


def a_local_write_after_a_truncation_excuses_no_null_bytes():
    made = (call(0, 1, "set", "a", value="x"), call(2, 3, "append", "a", value="y"),
            call(4, 9, "write", "a", who="A.1", value="z"), call(5, 6, "truncate", "a"),
            call(10, 11, "read", "a", value=""))
    expect_violation(*made, call(7, 8, "read", "a", who="A.2", value="0"))
    expect_violation(*made[:-1], call(7, 8, "read", "a", who="B.1", value="0"))
    expect_violation(*made, call(12, 13, "read", "a", who="A.2", value="0"))


def a_read_may_see_a_local_append_at_the_old_end_of_file():
    made = call(0, 1, "create", "a"), call(2, 9, "append", "a", who="A.1", value="y"), call(3, 4, "set", "a", value="x")
    expect_valid(*made, call(5, 6, "read", "a", who="A.2", value="y"), call(10, 11, "read", "a", value="xy"))
    expect_valid(*made, call(5, 6, "read", "a", who="A.2", value="xy"), call(10, 11, "read", "a", value="xy"))
    expect_violation(*made, call(5, 6, "read", "a", who="B.1", value="y"))


def no_host_may_see_a_hole_up_to_its_cached_size():
    made = call(0, 1, "set", "a", value="x"), call(2, 3, "append", "a", value="y")
    expect_violation(*made, call(6, 9, "set", "a", value="w"), call(6, 9, "append", "a", who="A.1", value="v"),
                     call(7, 8, "read", "a", who="A.2", value="wv0"))
    expect_violation(*made, call(6, 9, "set", "a", value="w"), call(6, 9, "append", "a", who="A.1", value="v"),
                     call(7, 8, "read", "a", who="B.1", value="wv0"))


def an_excerpt_contains_only_the_observations_that_fix_the_order():
    calls = numbered([call(0, 10, "set", "a", value="x"), call(0, 10, "set", "a", value="y"),
                      call(3, 4, "stat", "b", error="ENOENT"),
                      call(11, 12, "read", "a", value="y"), call(13, 14, "stat", "a", result=file(7, size=1)),
                      call(15, 16, "read", "a", value="x")])
    shown = [line.split(" ms ")[1].split(maxsplit=1)[1] for line in excerpt(calls, calls[-1])]
    assert shown == ["set a x -> done", "set a y -> done", "read a -> [y]", "read a -> [x]   <-- impossible"], shown


def conflicting_locks_must_not_overlap():
    def lock(who, since, until, shared):
        return (Call(since, who, "lock", (), mode=shared, start=since - 1, end=since),
                Call(until, who, "unlock", (), start=until, end=until + 1))

    writer, reader = lock("A.1", 10, 20, 0), lock("B.1", 30, 40, 1)
    assert not overlap([*writer, *reader, *lock("C.1", 35, 50, 1), *lock("A.1", 60, 70, 0)])
    assert overlap([*writer, *reader, *lock("C.1", 15, 25, 1)])
    assert overlap([*writer, *reader, *lock("C.1", 35, 50, 0)])


def the_holder_of_a_lock_sees_all_changes_of_earlier_holders():
    def transact(start, change, seen):
        done = records.Transaction("flock", "mapping", change, 0, "unlock", start, seen)
        return call(0, 99, "transact", "", value="x", result=done)

    old = records.INITIAL_TABLE
    append = transact(1, "append", old)
    new = (*old, append.token)
    assert not records.find_violation([transact(2, "", new), append], new)
    assert records.find_violation([transact(2, "", old), append], new)
    assert records.find_violation([append], old)


def appended_records_are_whole_and_are_seen_where_they_landed():
    def read(start, *seen):
        return call(start, start + 1, "read_records", "", result=records.Tail(0, seen))

    appends = [call(0, 1, "append_record", "", value="x"), call(2, 9, "append_record", "", value="y")]
    x, y = (append.token for append in appends)
    data = records.encode(x, y)
    assert not records.find_violation([*appends, read(3, x), read(10, x, y)], records.decode(data))
    for stored in ((x,), (y, x), (x, y, y), records.decode(data[BYTES:] + x)):
        assert records.find_violation(appends, stored)
    partial = records.decode(data[:-BYTES])
    assert not records.find_violation([*appends, read(3, *partial)], (x, y))
    for wrong in (read(10, *partial), read(10, x), read(3, y), read(3, x, HOLE)):
        assert records.find_violation([*appends, wrong], (x, y))
    local = read(3, x, HOLE)._replace(who=appends[1].who)
    assert records.find_violation([*appends, local], (x, y))
    assert records.find_violation(records.without_cached_appends([*appends, local]), (x, y))


def a_record_shows_its_last_write_or_a_concurrent_one():
    def violation(start, data, what="read_records"):
        read = call(start, start + 1, what, "", result=records.Tail(0, records.decode(data)))
        return ranges.find_violation(ranges.DISJOINT, [*writes, read], (), (y, x))

    writes = [call(0, 1, "write_record", "", value="x", result=1), call(5, 9, "write_record", "", value="y", result=0)]
    x, y = (write.token for write in writes)
    old, new = records.encode(HOLE, x), records.encode(y, x)
    mixed = y + old[BYTES:]
    for right in ((2, old), (6, old), (6, mixed), (6, new), (10, new), (10, old, "read_mapping")):
        assert not violation(*right)
    for wrong in ((2, new), (10, old), (10, mixed), (10, new[:-BYTES]), (10, records.encode(y)), (10, new + HOLE),
                  (6, new[:-BYTES] + HOLE)):
        assert violation(*wrong)
    for stored in (old, mixed, records.encode(y)):
        assert ranges.find_violation(ranges.DISJOINT, writes, (), records.decode(stored))


def a_rewritten_file_is_empty_or_has_written_bytes():
    def violation(*seen):
        read = call(1, 2, "read_records", "", result=records.Tail(0, seen))
        return ranges.find_violation(ranges.REWRITE, [write, read], (records.INITIAL,), (write.token,))

    write = call(0, 9, "rewrite_record", "", value="x")
    assert not violation() and not violation(records.INITIAL) and not violation(write.token)
    assert violation(HOLE) and violation(write.token, write.token)
    assert ranges.find_violation(ranges.REWRITE, [write], (records.INITIAL,), (records.INITIAL,))


def short_and_interrupted_writes_are_not_retried():
    _, pipe = os.pipe()
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
    for error in (syscalls.ShortWrite, InterruptedError):  # the first write fills the pipe
        TestCase().assertRaises(error, syscalls.write, pipe, bytes(1 << 21))
    signal.setitimer(signal.ITIMER_REAL, 0)


for name, test in list(globals().items()):
    if "_" in name and callable(test) and name not in ("expect_valid", "expect_violation"):
        test()
        print(name.replace("_", " "))
