"""The system calls on the files that records.py and ranges.py check."""
import contextlib
import errno
import fcntl
import functools
import mmap
import os
import struct
import time
from typing import NamedTuple

import syscalls
from records import INITIAL_TABLE, RECORD_BYTES, Tail, Transaction, decode, encode

TABLE_BYTES_MAX = 1 << 17  # truncations are frequent enough to keep the table far smaller
FILE_BYTES_MAX = 1 << 26
REREAD_RECORDS = 16


class RecordRound(NamedTuple):
    kind: str
    key: str
    offset: int  # of the first record
    initial: tuple
    has_dead_host: bool

    def __str__(self):
        return f"{self.kind} ({'quiet' if self.offset else 'fresh'}{', dead-host' * self.has_dead_host})"


def choose_transaction(rng, uses_flock):
    """flock(2) and record locks do not exclude each other, so all workers must agree on `uses_flock`. Some changes
    follow no read, because a read may repair a stale inode."""
    change = rng.choice(("", "", "pwrite", "mapping", "mapping", "append", "seek", "truncate"))
    read = rng.choice(("pread", "reader", "mapping", "mapping", "sendfile") + ("", "") * bool(change))
    return Transaction("flock" if uses_flock else rng.choice(("posix", "ofd")), read, change,
                       rng.randrange(len(INITIAL_TABLE)), rng.choice(("unlock", "unlock", "close")))


def set_lock(file, kind, lock_type):
    if kind == "flock":
        operations = {fcntl.F_RDLCK: fcntl.LOCK_SH, fcntl.F_WRLCK: fcntl.LOCK_EX, fcntl.F_UNLCK: fcntl.LOCK_UN}
        syscalls.call("flock", file, operations[lock_type])
    else:
        command = fcntl.F_SETLKW if kind == "posix" else fcntl.F_OFD_SETLKW
        syscalls.call("fcntl64", file, command, struct.pack("hhqqi4x", lock_type, os.SEEK_SET, 0, 0, 0))


class RecordFile:
    """One worker's descriptors and mappings. Only the reader is opened in advance, while the file is still quiet."""

    def __init__(self, top, plan):
        self.path, self.offset, self.cleanup = f"{top}/{plan.key}", plan.offset, contextlib.ExitStack()
        self.initial_count, self.seen_count = len(plan.initial), 0
        self.reader = self.open(os.O_RDONLY)
        self.scratch = os.memfd_create("scratch")
        self.cleanup.callback(os.close, self.scratch)
        self.buffer = self.map(-1, FILE_BYTES_MAX, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)

    @functools.cached_property
    def table(self):
        return self.open(os.O_RDWR)

    @functools.cached_property
    def writer(self):
        return self.open(os.O_WRONLY)

    @functools.cached_property
    def appender(self):
        return self.open(os.O_WRONLY | os.O_APPEND)

    @functools.cached_property
    def mapping(self):
        """The kernel copies between this mapping and the scratch file, so that an access beyond the end of the table
        gives EFAULT instead of SIGBUS."""
        return memoryview(self.map(self.table, TABLE_BYTES_MAX, mmap.PROT_READ | mmap.PROT_WRITE))

    @functools.cached_property
    def read_only_mapping(self):
        return self.map(self.reader, self.initial_count * RECORD_BYTES, mmap.PROT_READ)

    def open(self, flags):
        file = syscalls.open_file(self.path, flags)
        self.cleanup.callback(os.close, file)
        return file

    def map(self, file, size, *modes):
        mapping = syscalls.map_file(file, self.offset, size, *modes)
        self.cleanup.callback(syscalls.unmap, mapping)
        return mapping

    def close(self):
        self.cleanup.close()

    def transact(self, plan, token):
        file = syscalls.open_file(self.path, os.O_RDWR) if plan.release == "close" else self.table
        try:
            set_lock(file, plan.lock, fcntl.F_WRLCK if plan.change else fcntl.F_RDLCK)
            granted_ns = time.monotonic_ns()
            seen = decode(self.read_table(plan.read)) if plan.read else None
            self.change_table(plan.change, plan.index * RECORD_BYTES, encode(token))
            return plan._replace(granted_ns=granted_ns, seen=seen)
        finally:
            if plan.release == "close":
                os.close(file)
            else:
                set_lock(file, plan.lock, fcntl.F_UNLCK)

    def read_table(self, method):
        if method in ("pread", "reader"):
            return syscalls.pread(self.table if method == "pread" else self.reader, self.buffer, self.offset)
        os.lseek(self.scratch, 0, os.SEEK_SET)
        if method == "sendfile":
            return os.pread(self.scratch, syscalls.sendfile(self.scratch, self.table, self.offset, TABLE_BYTES_MAX), 0)
        size = 0
        try:
            while size < TABLE_BYTES_MAX:
                size += os.write(self.scratch, self.mapping[size : size + mmap.PAGESIZE])
        except OSError as error:
            if error.errno != errno.EFAULT:
                raise
        return os.pread(self.scratch, size, 0).rstrip(b"\0")

    def change_table(self, method, offset, record):
        if method == "pwrite":
            syscalls.write(self.table, record, self.offset + offset)
        elif method == "mapping":
            os.pwrite(self.scratch, record, 0)
            os.preadv(self.scratch, [self.mapping[offset : offset + RECORD_BYTES]], 0)
        elif method == "append":
            syscalls.write(self.appender, record)
        elif method == "seek":
            syscalls.write(self.table, record, os.lseek(self.table, 0, os.SEEK_END))
        elif method == "truncate":
            syscalls.ftruncate(self.table, self.offset + len(INITIAL_TABLE) * RECORD_BYTES)

    def append_record(self, token):
        syscalls.write(self.appender, encode(token))

    def write_record(self, index, token, is_write_only):
        syscalls.write(self.writer if is_write_only else self.table, encode(token), self.offset + index * RECORD_BYTES)
        return index

    def rewrite_record(self, token):
        file = syscalls.open_file(self.path, os.O_WRONLY | (0 if self.offset else os.O_TRUNC))
        try:
            if self.offset:
                syscalls.ftruncate(file, self.offset)
            syscalls.write(file, encode(token), self.offset)
        finally:
            os.close(file)

    def read_records(self, file):
        first = max(self.seen_count - REREAD_RECORDS, 0)
        seen = decode(syscalls.pread(file, self.buffer, self.offset + first * RECORD_BYTES))
        self.seen_count = first + len(seen)
        return Tail(first, seen)

    def read_mapping(self):
        """A page fault that fails kills the worker with SIGBUS."""
        return Tail(0, decode(self.read_only_mapping.raw))
