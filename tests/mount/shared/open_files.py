"""Checks a file that stays open on one mount while another mount changes it: open_files.py HERE THERE CASE."""

import fcntl
import mmap
import os
import sys
import time

PAGE = mmap.PAGESIZE
LARGE_PAGES = 256
HERE, THERE, CASE = sys.argv[1:]


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "the change has not arrived"
        time.sleep(0.005)


def open_both(pages):
    there = os.open(f"{THERE}/file", os.O_RDWR | os.O_CREAT | os.O_EXCL)
    os.write(there, bytes(pages * PAGE))
    return os.open(f"{HERE}/file", os.O_RDWR), there


def sendfile(fd, offset):
    with open(os.memfd_create("copy"), "rb") as copy:
        return os.pread(copy.fileno(), os.sendfile(copy.fileno(), fd, offset, PAGE), 0)


def count_reads():
    with open(f"{HERE}/.kvfs/stats") as stats:
        return sum(int(line.split()[1]) for line in stats if line.startswith("data.misses:"))


def mapping():
    here, there = open_both(1)
    mapped = mmap.mmap(here, PAGE)
    assert mapped[0] == 0
    preludes = [int, int, lambda: os.fchmod(there, 0o600), lambda: os.rename(f"{THERE}/file", f"{THERE}/moved"), int]
    for value, prelude in enumerate(preludes, 1):
        prelude()
        os.pwrite(there, bytes([value]), 0)
        wait_until(lambda: mapped[0] == value)


def size():
    here, there = open_both(1)
    for page in range(1, 4):
        os.pwrite(there, b"more", page * PAGE)
        wait_until(lambda: sendfile(here, page * PAGE) == b"more")


def locks(pages=1):
    files = open_both(pages)
    mappings = [mmap.mmap(fd, PAGE) for fd in files]
    for turn in range(8):
        lock = fcntl.flock if turn < 4 else fcntl.lockf
        fd, mapped = files[turn % 2], mappings[turn % 2]
        lock(fd, fcntl.LOCK_EX)
        assert sendfile(fd, pages * PAGE) == b"+" * turn
        assert mapped[0] == turn
        os.pwrite(fd, b"+", pages * PAGE + turn)
        mapped[0] += 1
        if turn % 2:
            lock(fd, fcntl.LOCK_SH)
        lock(fd, fcntl.LOCK_UN)


def own_writes(lock=lambda fd, operation: None):
    pages = LARGE_PAGES
    here, there = open_both(pages)
    expected = bytearray(os.pread(here, pages * PAGE, 0))
    reads = count_reads()
    assert reads > 0
    for page in range(5):
        lock(here, fcntl.LOCK_EX)
        os.pwrite(here, b"new", page * PAGE)
        lock(here, fcntl.LOCK_UN)
        expected[page * PAGE:page * PAGE + 3] = b"new"
        assert os.fstat(here).st_mtime_ns == os.fstat(there).st_mtime_ns
        assert os.pread(here, pages * PAGE, 0) == expected
    assert count_reads() == reads
    os.pwrite(there, b"far", 0)
    assert os.pread(here, 3, 0) == b"far"


def own_locked_writes():
    own_writes(fcntl.lockf)


def large_locks():
    locks(LARGE_PAGES)


globals()[CASE]()
