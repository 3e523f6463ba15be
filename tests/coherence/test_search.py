"""Tests search.py with histories written by hand: impossible ones must be refused, and possible ones accepted."""
import itertools

from exclusion import overlap
from model import BYTES, HOLE, Call, Node
from search import UNKNOWN, Violation, check, excerpt


HOSTS = itertools.count(1)


def call(start, end, what, path, other=None, **more):
    """Each by a host of its own, unless it is said who. Paths as strings; `value`: the token that is written, or those that
    are read, as letters."""
    value = more.pop("value", None)
    tokens = None if value is None else tuple(HOLE if letter == "0" else letter.encode().ljust(BYTES) for letter in value)
    if what == "read":
        more["result"] = tokens
    elif tokens:
        more["token"] = tokens[0]
    split = lambda text: tuple(text.split("/")) if text else ()
    return Call(0, more.pop("who", f"{next(HOSTS)}"), what, split(path), split(other), start=start, end=end, **more)


def can_be(*calls):
    check(numbered(calls))


def cannot_be(*calls):
    """The last of them."""
    try:
        check(numbered(calls))
    except Violation as violation:
        assert violation.call.number == len(calls), violation.call
        return
    raise AssertionError("was explained")


def numbered(calls):
    return [call._replace(number=number) for number, call in enumerate(calls, 1)]


def file(inode=None, **more):
    return Node("file", inode, **more)


def once_a_write_has_returned_nobody_reads_the_old():
    first, second = call(0, 10, "set", "a", value="x"), call(20, 30, "set", "a", value="y")
    cannot_be(first, second, call(31, 40, "read", "a", value="x"))
    can_be(first, second, call(31, 40, "read", "a", value="y"))


def while_a_write_is_under_way_one_may_read_the_new_and_then_another_the_old():
    first, second = call(0, 10, "set", "a", value="x"), call(20, 50, "set", "a", value="y")
    can_be(first, second, call(21, 22, "read", "a", value="y"), call(23, 24, "read", "a", value="x"))
    can_be(first, second, call(21, 60, "read", "a", value="x"))


def of_two_writes_at_once_either_may_be_the_last_but_not_both():
    writes = call(0, 10, "set", "a", value="x"), call(0, 10, "set", "a", value="y")
    can_be(*writes, call(11, 12, "read", "a", value="x"), call(13, 14, "read", "a", value="x"))
    cannot_be(*writes, call(11, 12, "read", "a", value="x"), call(13, 14, "read", "a", value="y"))


def an_append_that_was_lost_is_missed():
    writes = call(0, 1, "set", "a", value="x"), call(2, 9, "append", "a", value="y"), call(2, 9, "append", "a", value="z")
    can_be(*writes, call(10, 11, "read", "a", value="xzy"))
    cannot_be(*writes, call(10, 11, "read", "a", value="xz"))


def a_name_that_was_removed_is_not_found_and_one_that_is_there_is():
    made, gone = call(0, 1, "set", "a", value="x"), call(2, 3, "unlink", "a")
    cannot_be(made, gone, call(4, 5, "stat", "a", result=file(7, size=1)))
    cannot_be(made, call(4, 5, "stat", "a", error="ENOENT"))
    can_be(made, gone, call(2, 5, "stat", "a", result=file(7, size=1)))
    can_be(made, gone, call(4, 5, "stat", "a", error="ENOENT"))


def a_listing_has_what_was_there_throughout():
    made = call(0, 1, "set", "a", value="x"), call(0, 1, "mkdir", "c"), call(2, 9, "unlink", "a")
    can_be(*made, call(3, 4, "list", "", result=frozenset("ac")))
    can_be(*made, call(3, 4, "list", "", result=frozenset("c")))
    cannot_be(*made, call(3, 4, "list", "", result=frozenset("a")))
    cannot_be(*made, call(10, 11, "list", "", result=frozenset("ac")))


def a_renamed_file_is_the_same_under_its_new_name():
    made = call(0, 1, "create", "a", result=7), call(0, 1, "create", "b", result=8), call(2, 3, "rename", "a", "b")
    can_be(*made, call(4, 5, "stat", "b", result=file(7)))
    cannot_be(*made, call(4, 5, "stat", "b", result=file(8)))
    cannot_be(*made, call(4, 5, "read", "a", value=""))


def a_write_by_one_name_shows_by_the_other():
    made = call(0, 1, "set", "a", value="x"), call(2, 3, "link", "a", "b"), call(4, 5, "write", "b", value="y")
    cannot_be(*made, call(6, 7, "read", "a", value="x"))
    can_be(*made, call(6, 7, "stat", "a", result=file(7, links=2, size=1)))
    cannot_be(*made, call(6, 7, "stat", "a", result=file(7, links=1, size=1)))


def a_path_leads_through_a_directory_that_has_moved():
    made = call(0, 1, "mkdir", "c"), call(2, 3, "create", "c/x", result=7), call(4, 5, "rename", "c", "d")
    can_be(*made, call(6, 7, "read", "d/x", value=""))
    cannot_be(*made, call(6, 7, "read", "c/x", value=""))


def a_write_is_seen_by_its_key_while_the_rename_to_that_key_is_in_progress():
    made = call(0, 1, "set", "a", value="x"), call(0, 1, "set", "b", value="y"), call(2, 99, "rename", "b", "a")
    renamed, write = call(3, 4, "read", "a", value="y"), call(5, 6, "set", "a", value="z")
    can_be(*made, renamed, call(7, 8, "read", "a", value="x"))
    can_be(*made, renamed, write, call(5, 8, "read", "a", value="x"), call(7, 8, "read", "a", value="z"))
    cannot_be(*made, renamed, write, call(7, 8, "read", "a", value="x"))
    cannot_be(*made, write, call(7, 8, "read", "a", value="x"))


def a_write_is_seen_by_its_key_while_the_file_is_being_created():
    made = call(0, 99, "create", "a"), call(5, 6, "write", "a", value="z")
    cannot_be(*made, call(7, 8, "read", "a", error="ENOENT"))
    cannot_be(*made, call(7, 8, "list", "", result=frozenset()))


def a_change_is_seen_by_its_key_while_its_directory_is_being_renamed():
    made = call(0, 1, "mkdir", "c"), call(2, 99, "rename", "c", "d"), call(5, 6, "create", "d/x")
    cannot_be(*made, call(7, 8, "read", "d/x", error="ENOENT"))
    can_be(*made, call(7, 8, "read", "c/x", value=""))


def a_write_by_the_old_key_does_not_make_a_rename_visible():
    made = call(0, 1, "set", "b", value="y"), call(2, 99, "rename", "b", "a"), call(3, 4, "read", "a", value="y")
    can_be(*made, call(5, 6, "write", "b", value="z"), call(7, 8, "read", "a", error="ENOENT"))


def a_directory_that_was_not_empty_for_a_moment_may_have_stayed():
    made = call(0, 1, "mkdir", "c"), call(0, 1, "set", "a", value="x"), call(3, 4, "rename", "a", "c/x")
    can_be(*made, call(5, 6, "unlink", "c/x"), call(2, 9, "rmdir", "c", error="ENOTEMPTY"))
    cannot_be(*made, call(5, 6, "unlink", "c/x"), call(7, 9, "rmdir", "c", error="ENOTEMPTY"))


def a_file_is_created_by_one_only():
    cannot_be(call(0, 9, "mkdir", "a"), call(0, 9, "mkdir", "a"))
    can_be(call(0, 9, "mkdir", "a"), call(0, 9, "mkdir", "a", error="EEXIST"))
    cannot_be(call(0, 9, "mkdir", "a", error="EEXIST"))


def what_a_change_under_way_is_about_may_be_old_though_another_change_of_the_file_has_returned():
    made = call(0, 1, "set", "e", value="x"), call(2, 99, "chmod", "e", mode=0o600)
    seen = call(4, 5, "stat", "e", result=file(7, size=1, mode=0o600)), call(6, 9, "append", "e", value="y")
    can_be(*made, *seen, call(10, 11, "access", "e", result=True))
    cannot_be(*made, *seen, call(10, 11, "seek", "e", result=1))
    cannot_be(*made, *seen, call(100, 101, "access", "e", result=True))
    begun = call(0, 1, "set", "e", value="x"), call(2, 99, "write", "e", value="z"), call(4, 5, "read", "e", value="z")
    can_be(*begun, call(6, 9, "append", "e", value="y"), call(10, 11, "read", "e", value="xy"))
    cannot_be(*begun, call(6, 9, "append", "e", value="y"), call(10, 11, "read", "e", value="x"))


def what_was_never_answered_may_have_happened_and_may_happen_late():
    made = call(0, 1, "set", "a", value="x"), call(2, 3, "unlink", "a", error=UNKNOWN)
    can_be(*made, call(4, 5, "read", "a", value="x"), call(6, 7, "read", "a", error="ENOENT"))
    cannot_be(*made, call(4, 5, "read", "a", value=""))


def a_read_that_overlaps_a_write_may_see_a_part_of_it():
    made = call(0, 1, "set", "a", value="x"), call(2, 3, "append", "a", value="y"), call(4, 9, "set", "a", value="z")
    can_be(*made, call(5, 6, "read", "a", value="z0"))
    cannot_be(*made, call(10, 11, "read", "a", value="z0"))


def what_has_returned_is_seen_whatever_else_is_done_with_the_file_on_the_same_host():
    made = call(0, 1, "set", "a", value="x"), call(3, 4, "set", "a", value="y"), call(2, 9, "chmod", "a", who="A.1", mode=0o600)
    cannot_be(*made, call(5, 6, "read", "a", who="A.2", value="x"))
    can_be(*made, call(5, 6, "read", "a", who="A.2", value="y"))


def the_end_is_where_the_last_write_left_it():
    made = call(0, 1, "set", "e", value="x"), call(2, 3, "append", "e", value="y")
    can_be(*made, call(4, 5, "seek", "e", result=2))
    cannot_be(*made, call(4, 5, "seek", "e", result=1))


def whose_right_was_taken_is_not_let_in():
    made = call(0, 1, "chmod", "e", mode=0o700)
    can_be(made, call(2, 3, "access", "e", result=False))
    cannot_be(made, call(2, 3, "access", "e", result=True))
    can_be(made, call(0, 3, "access", "e", result=True))


def who_reads_where_another_writes_may_see_that_before_it_has_happened():
    made = call(0, 1, "set", "a", value="z"), call(2, 9, "write", "a", who="A.1", value="y"), call(5, 8, "set", "a", value="x")
    last = call(10, 11, "read", "a", value="y")
    can_be(*made, call(3, 4, "read", "a", who="A.2", value="y"), last)
    cannot_be(*made, call(3, 4, "read", "a", who="B.1", value="y"), last)


def who_reads_where_another_appends_may_see_that_at_the_end_of_before():
    made = call(0, 1, "create", "a"), call(2, 9, "append", "a", who="A.1", value="y"), call(3, 4, "set", "a", value="x")
    can_be(*made, call(5, 6, "read", "a", who="A.2", value="y"), call(10, 11, "read", "a", value="xy"))
    can_be(*made, call(5, 6, "read", "a", who="A.2", value="xy"), call(10, 11, "read", "a", value="xy"))
    cannot_be(*made, call(5, 6, "read", "a", who="B.1", value="y"))


def what_another_appends_here_may_be_shown_before_a_hole():
    made = call(0, 1, "set", "a", value="x"), call(2, 3, "append", "a", value="y"), call(4, 5, "append", "a", value="z")
    can_be(*made, call(6, 9, "set", "a", value="w"), call(6, 9, "append", "a", who="A.1", value="v"),
           call(7, 8, "read", "a", who="A.2", value="wv0"))


def what_another_appends_here_may_be_followed_by_a_hole_where_the_end_was_believed_to_be():
    made = call(0, 1, "set", "a", value="x"), call(2, 3, "append", "a", value="y")
    can_be(*made, call(6, 9, "set", "a", value="w"), call(6, 9, "append", "a", who="A.1", value="v"),
           call(7, 8, "read", "a", who="A.2", value="wv0"), call(10, 11, "stat", "a", result=file(7, size=2)))
    cannot_be(*made, call(6, 9, "set", "a", value="w"), call(6, 9, "append", "a", who="A.1", value="v"),
              call(7, 8, "read", "a", who="B.1", value="wv0"))


def an_excerpt_has_what_was_seen_of_the_order_and_nothing_else():
    calls = numbered([call(0, 10, "set", "a", value="x"), call(0, 10, "set", "a", value="y"),
                      call(3, 4, "stat", "b", error="ENOENT"),
                      call(11, 12, "read", "a", value="y"), call(13, 14, "stat", "a", result=file(7, size=1)),
                      call(15, 16, "read", "a", value="x")])
    shown = [line.split(" ms ")[1].split(maxsplit=1)[1] for line in excerpt(calls, calls[-1])]
    assert shown == ["set a x -> done", "set a y -> done", "read a -> [y]", "read a -> [x]   <-- cannot be"], shown


def locks_exclude_those_of_others_while_they_are_held():
    def lock(who, since, until, shared):
        return (Call(since, who, "lock", (), mode=shared, start=since - 1, end=since),
                Call(until, who, "unlock", (), start=until, end=until + 1))

    writer, reader = lock("A.1", 10, 20, 0), lock("B.1", 30, 40, 1)
    assert not overlap([*writer, *reader, *lock("C.1", 35, 50, 1), *lock("A.1", 60, 70, 0)])
    assert overlap([*writer, *reader, *lock("C.1", 15, 25, 1)])
    assert overlap([*writer, *reader, *lock("C.1", 35, 50, 0)])


for name, test in list(globals().items()):
    if "_" in name and callable(test) and name not in ("can_be", "cannot_be"):
        test()
        print(name.replace("_", " "))
