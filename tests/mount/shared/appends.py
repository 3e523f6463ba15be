"""Checks appends on two mounts, A and B, of one server.

    appends.py A B
"""
import mmap
import os
import sys

A, B = sys.argv[1:]
APPEND = os.O_CREAT | os.O_APPEND


def count_writes():
    with open(f"{A}/.kvfs/stats", encoding="ascii") as stats:
        return int(dict(line.split(": ", 1) for line in stats).get("calls.write", 0))


def check_one_piece():
    """No other client can split an append that the kernel sends in one message. The first open is a CREATE."""
    for _ in range(2):
        file = os.open(f"{A}/pieces", os.O_WRONLY | APPEND)
        for size in 100, 5000, 1020 << 10:
            before = count_writes()
            assert os.write(file, b"x" * size) == size
            assert count_writes() == before + 1, size
        os.close(file)


def check_readers():
    """The readers have the last page cached. The second mount in a round appends with an outdated size."""
    writers = {mount: os.open(f"{mount}/log", os.O_WRONLY | APPEND) for mount in (A, B)}
    readers = [os.open(f"{mount}/log", os.O_RDONLY) for mount in (A, B)]
    expected = b""
    for mounts in [A], [A], [B, A], [A, B, A], [B]:
        for mount in mounts:
            line = b"%d " % len(expected) * 300
            os.write(writers[mount], line)
            os.close(os.dup(writers[mount]))
            expected += line
        for reader in readers:
            assert os.pread(reader, 1 << 16, 0) == expected, mounts


def check_mapping():
    file = os.open(f"{A}/mapped", os.O_RDWR | APPEND)
    os.write(file, b"onetwo")
    with mmap.mmap(file, 6) as mapping:
        os.ftruncate(file, 3)
        assert mapping[:3] == b"one"
        os.write(file, b"new")
        assert mapping[:] == b"onenew"
        mapping[:3] = b"ONE"
        os.write(file, b"end")
        mapping.flush()
    os.close(file)
    with open(f"{B}/mapped", "rb") as other:
        assert other.read() == b"ONEnewend"


check_one_piece()
check_readers()
check_mapping()
