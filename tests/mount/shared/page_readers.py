"""Reads a file through the page cache while two mounts, A and B, of one server change it.

    page_readers.py A B follow touch|chmod|link COUNT    B appends COUNT records, and A changes the attributes
    page_readers.py A B map COUNT                        each writer overwrites a mapped file COUNT times
    page_readers.py A B rewrite COUNT                    A and B truncate the file's end and write it again COUNT times
    page_readers.py A B append COUNT                     A reads COUNT times, while A and B append without a pause
"""
import ctypes
import itertools
import mmap
import multiprocessing
import os
import sys
import time

A, B, CHECK, *ARGUMENTS = sys.argv[1:]
RECORD = b"x" * 1000
FIRST_RECORDS = 2000
PAUSE_S = 0.001  # varies the order of the calls; no result depends on it
FORK = multiprocessing.get_context("fork")
LIBC, BUFFER = ctypes.CDLL(None, use_errno=True), ctypes.create_string_buffer(1 << 15)
is_done = FORK.RawValue("b")


def run(writers, others, count):
    """Repeats each function in a process: the writers `count` times, and the others meanwhile."""
    def repeat(function, limit, niceness):
        os.nice(niceness)  # a process with a low priority applies its replies late
        while limit and not is_done.value:
            function()
            time.sleep(PAUSE_S)
            limit -= 1

    jobs = [(writer, count, 0) for writer in writers] + [(other, -1, i % 2 * 5) for i, other in enumerate(others)]
    processes = [FORK.Process(target=repeat, args=job) for job in jobs]
    for process in processes:
        process.start()
    for i, process in enumerate(processes):
        is_done.value = i >= len(writers)
        process.join()
    statuses = [process.exitcode for process in processes]
    assert not any(statuses), statuses


def count_reads():
    with open(f"{A}/.kvfs/stats", encoding="ascii") as stats:
        return int(dict(line.split(": ", 1) for line in stats).get("calls.read", 0))


def open_cached(path):
    """Opens the file as a quiet one, and checks that the descriptor uses the page cache."""
    os.utime(path, (1, 1))
    file, before = os.open(path, os.O_RDONLY), count_reads()
    for _ in range(20):
        os.pread(file, 1, 0)
    assert 0 < count_reads() - before < 10
    return file


def follow(change, count):
    path = f"{A}/log"
    with open(f"{B}/log", "wb") as log:
        log.write(RECORD * FIRST_RECORDS)
    reader, writer = open_cached(path), os.open(f"{B}/log", os.O_WRONLY | os.O_APPEND)
    size = FORK.RawValue("q", FIRST_RECORDS * len(RECORD))
    pipe, numbers = os.pipe(), itertools.count()

    def append():
        size.value += os.write(writer, RECORD)

    def read():
        length = pread(reader, size.value - 9000)
        assert length >= 9000, "the read has missed a record"
        assert 0 not in BUFFER[:length], "read(2) has returned null bytes"

    def send():
        length = os.sendfile(pipe[1], reader, size.value - 9000, len(BUFFER))
        assert 0 not in os.read(pipe[0], length), "sendfile(2) has sent null bytes"

    def link():
        os.link(path, f"{A}/link{next(numbers)}")

    changes = {"touch": lambda: os.utime(path), "chmod": lambda: os.fchmod(reader, 0o600), "link": link}
    run([append], [read, changes[change], read, read, send], int(count))


def map_file(count):
    def writer(mount):
        def overwrite():
            file = os.open(f"{mount}/mapped", os.O_WRONLY | os.O_CREAT)
            os.write(file, RECORD)
            os.utime(file, (1, 1))
            os.close(file)
        return overwrite

    def reader(mount):
        mapping = mmap.mmap(os.open(f"{mount}/mapped", os.O_RDONLY), 0, prot=mmap.PROT_READ)

        def read():
            assert mapping[:] == RECORD
        return read

    writer(A)()
    run([writer(mount) for mount in [A, B] * 3], [reader(mount) for mount in [A, A, B, B] * 6], int(count))


def pread(file, offset):
    """Returns the number of bytes read. os.pread would hide EINTR."""
    length = LIBC.pread(file, BUFFER, ctypes.c_size_t(len(BUFFER)), ctypes.c_long(offset))
    assert length >= 0, os.strerror(ctypes.get_errno())
    return length


def rewrite(count):
    offset = 100 * mmap.PAGESIZE - len(RECORD) // 2
    with open(f"{B}/file", "wb") as file:
        file.write(b"x" * offset + RECORD)
    reader = open_cached(f"{A}/file")

    def writer(mount):
        file = os.open(f"{mount}/file", os.O_WRONLY)
        return lambda: (os.ftruncate(file, offset), os.pwrite(file, RECORD, offset))

    run([writer(A), writer(B)], [lambda: pread(reader, offset)] * 3, int(count))


def append_constantly(count):
    def appender(mount):
        file = os.open(f"{mount}/log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

        def append():
            while not is_done.value:
                os.write(file, RECORD[:100])
        return append

    local, remote, reader = appender(A), appender(B), os.open(f"{A}/log", os.O_RDONLY)
    run([lambda: pread(reader, 1 << 40)], [local, remote, local], int(count))


{"follow": follow, "map": map_file, "rewrite": rewrite, "append": append_constantly}[CHECK](*ARGUMENTS)
