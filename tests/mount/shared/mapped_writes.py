"""Writes to a page that is also modified through a mapping. Usage: mapped_writes.py CASE FILE ROUNDS"""
import contextlib
import mmap
import os
import signal
import sys

path, rounds = sys.argv[2], int(sys.argv[3])
writer = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
os.write(writer, bytes(2 * mmap.PAGESIZE))
fd = os.open(path, os.O_RDWR)
page = mmap.mmap(fd, 0)


@contextlib.contextmanager
def repeating(step):
    child = os.fork()
    while not child:
        step()
    try:
        yield
    finally:
        os.kill(child, signal.SIGKILL)
        assert os.WTERMSIG(os.waitpid(child, 0)[1]) == signal.SIGKILL


def increment():
    page[0] = (page[0] + 1) % 256


def earlier():
    page[0] = page[100] = 1
    os.pwrite(writer, b"x", 100)
    page.flush()
    assert os.pread(fd, 101, 0) == b"\1" + bytes(99) + b"x"


def concurrent():
    with repeating(increment):
        for i in range(rounds):
            data = b"%100d" % i
            os.pwrite(fd, data, 100)
            assert os.pread(fd, 100, 100) == data, f"write {i} is lost"


def later():
    """The mapping modifies the written byte as soon as it sees it, which may be before the write returns."""
    seen, announce = os.pipe()

    def clear():
        if value := page[100]:
            page[100] = 0
            os.write(announce, bytes([value]))

    with repeating(clear):
        for i in range(rounds):
            data = bytes([1 + i % 255])
            os.pwrite(fd, data, 100)
            assert os.read(seen, 2) == data and page[100] == 0, f"modification {i} is lost"


{"earlier": earlier, "concurrent": concurrent, "later": later}[sys.argv[1]]()
