"""The system calls on the files that records.py checks."""
import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import struct
import time

from records import INITIAL_TABLE, JOURNAL, RECORD_BYTES, TABLE, Tail, Transaction, decode, encode

TABLE_BYTES_MAX = 1 << 17  # truncations are frequent enough to keep the table far smaller
JOURNAL_BYTES_MAX = 1 << 26
REREAD_RECORDS = 5

libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]


def choose_transaction(rng, uses_flock):
    """flock(2) and record locks do not exclude each other, so all workers must agree on `uses_flock`. Some changes
    follow no read, because a read may repair a stale inode."""
    change = rng.choice(("", "", "pwrite", "mapping", "mapping", "append", "seek", "truncate"))
    read = rng.choice(("pread", "mapping", "mapping", "sendfile") + ("", "") * bool(change))
    return Transaction("flock" if uses_flock else rng.choice(("posix", "ofd")), read, change,
                       rng.randrange(len(INITIAL_TABLE)), rng.choice(("unlock", "unlock", "close")))


def set_lock(file, kind, lock_type):
    if kind == "flock":
        fcntl.flock(file, {fcntl.F_RDLCK: fcntl.LOCK_SH, fcntl.F_WRLCK: fcntl.LOCK_EX, fcntl.F_UNLCK: fcntl.LOCK_UN}[lock_type])
    else:
        command = fcntl.F_SETLKW if kind == "posix" else fcntl.F_OFD_SETLKW
        fcntl.fcntl(file, command, struct.pack("hhqqi4x", lock_type, os.SEEK_SET, 0, 0, 0))


class RecordFiles:
    """One worker's descriptors and mapping. The kernel copies between the mapping and a scratch file, so that an access
    beyond the end of the table gives EFAULT instead of SIGBUS."""

    def __init__(self, top):
        self.top, self.journal_records, self.cleanup = top, 0, contextlib.ExitStack()
        self.table, self.table_end = self.open(TABLE, os.O_RDWR), self.open(TABLE, os.O_WRONLY | os.O_APPEND)
        self.journal, self.journal_end = self.open(JOURNAL, os.O_RDONLY), self.open(JOURNAL, os.O_WRONLY | os.O_APPEND)
        self.scratch = os.memfd_create("scratch")
        self.cleanup.callback(os.close, self.scratch)
        self.buffer = self.cleanup.enter_context(mmap.mmap(-1, JOURNAL_BYTES_MAX))
        # Python's mmap rejects a mapping that is longer than the file.
        address = libc.mmap(None, TABLE_BYTES_MAX, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, self.table, 0)
        if address == ctypes.c_void_p(-1).value:
            raise OSError(ctypes.get_errno(), "cannot map the table")
        self.cleanup.callback(libc.munmap, ctypes.c_void_p(address), ctypes.c_size_t(TABLE_BYTES_MAX))
        self.mapping = memoryview((ctypes.c_char * TABLE_BYTES_MAX).from_address(address))

    def open(self, name, flags):
        file = os.open(f"{self.top}/{name}", flags)
        self.cleanup.callback(os.close, file)
        return file

    def close(self):
        self.cleanup.close()

    def transact(self, plan, token):
        file = os.open(f"{self.top}/{TABLE}", os.O_RDWR) if plan.release == "close" else self.table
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
        if method == "pread":
            return os.pread(self.table, TABLE_BYTES_MAX, 0)
        os.lseek(self.scratch, 0, os.SEEK_SET)
        if method == "sendfile":
            return os.pread(self.scratch, os.sendfile(self.scratch, self.table, 0, TABLE_BYTES_MAX), 0)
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
            os.pwrite(self.table, record, offset)
        elif method == "mapping":
            os.pwrite(self.scratch, record, 0)
            os.preadv(self.scratch, [self.mapping[offset : offset + RECORD_BYTES]], 0)
        elif method == "append":
            os.write(self.table_end, record)
        elif method == "seek":
            os.pwrite(self.table, record, os.lseek(self.table, 0, os.SEEK_END))
        elif method == "truncate":
            os.ftruncate(self.table, len(INITIAL_TABLE) * RECORD_BYTES)

    def append_record(self, token):
        os.write(self.journal_end, encode(token))

    def read_records(self):
        first = max(self.journal_records - REREAD_RECORDS, 0)
        seen = decode(self.buffer[: os.preadv(self.journal, [self.buffer], first * RECORD_BYTES)])
        self.journal_records = first + len(seen)
        return Tail(first, seen)
