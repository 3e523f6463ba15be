"""Checks that a lock on a separate file protects mappings.

Usage: lock_files.py CHECK MOUNT_A MOUNT_B
"""
import ctypes
import fcntl
import mmap
import multiprocessing
import os
import sqlite3
import struct
import subprocess
import sys

check, A, B = sys.argv[1:]
F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW = 36, 37, 38
WHOLE_FILE = struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0)
LARGE_BYTES = 1 << 20
fork = multiprocessing.get_context("fork")


def map_new(name, size=mmap.PAGESIZE):
    with open(f"{A}/{name}", "w+b") as file:
        file.truncate(size)
        return mmap.mmap(file.fileno(), 0)


def stored_byte(name):
    """Starts no process, whose exec would close the mapped file, and so write it back."""
    with open(f"{B}/{name}", "rb") as file:
        return file.read(1)[0]


def open_lock(mount):
    return open(f"{mount}/lock", "a+")


def flock(file):
    fcntl.flock(file, fcntl.LOCK_EX)


def posix_lock(file):
    fcntl.lockf(file, fcntl.LOCK_EX)


def ofd_lock(file):
    fcntl.fcntl(file, F_OFD_SETLKW, WHOLE_FILE)


def close(file):
    file.close()


def await_lock(lock):
    """Returns when the other host has a shared lock of the same family."""
    with open_lock(B) as file:
        (fcntl.flock if lock is flock else fcntl.lockf)(file, fcntl.LOCK_SH)


def endings():
    memories = {"small": map_new("small"), "large": map_new("large", LARGE_BYTES)}
    cases = [(flock, lambda file: fcntl.flock(file, fcntl.LOCK_UN)),
             (flock, lambda file: fcntl.flock(file, fcntl.LOCK_SH)),
             (flock, close),
             (posix_lock, lambda file: fcntl.lockf(file, fcntl.LOCK_UN)),
             (posix_lock, lambda file: fcntl.lockf(file, fcntl.LOCK_SH)),
             (posix_lock, close),
             (ofd_lock, close)]

    def write(lock, value):
        file = open_lock(A)
        lock(file)
        for memory in memories.values():
            memory[0] = value
        return file

    def expect(lock, value):
        await_lock(lock)
        for name in memories:
            assert stored_byte(name) == value, (name, value)

    for value, (lock, end) in enumerate(cases, 1):
        with write(lock, value) as file:
            end(file)
            expect(lock, value)

    # The holder has no mapping of its own, and is killed.
    code = "import fcntl, sys; file = open(sys.argv[1], 'w'); fcntl.flock(file, fcntl.LOCK_EX); print(); input()"
    with subprocess.Popen([sys.executable, "-uc", code, f"{A}/lock"], stdin=-1, stdout=-1) as holder:
        holder.stdout.readline()
        for memory in memories.values():
            memory[0] = 99
        holder.kill()
    expect(flock, 99)


def count(mount, access, rounds):
    with open(f"{mount}/count", "r+b") as file, open(f"{mount}/count", "rb") as read_only:
        memory = mmap.mmap(file.fileno(), 0) if access == "mapping" else None
        view = mmap.mmap(read_only.fileno(), 0, prot=mmap.PROT_READ) if access == "read-only mapping" else memory
        for _ in range(rounds):
            with open_lock(mount) as lock:
                flock(lock)
                old = view[:4] if view else os.pread(file.fileno(), 4, 0)
                new = (int.from_bytes(old) + 1).to_bytes(4)
                if memory:
                    memory[:4] = new
                else:
                    os.pwrite(file.fileno(), new, 0)


def counter():
    rounds = 150
    for access in "mapping", "read-only mapping", "pread":
        map_new("count").close()
        jobs = [fork.Process(target=count, args=(*user, rounds)) for user in [(A, "mapping"), (B, access)] * 2]
        for job in jobs:
            job.start()
        for job in jobs:
            job.join()
            assert job.exitcode == 0, access
        with open(f"{B}/count", "rb") as file:
            assert int.from_bytes(file.read(4)) == len(jobs) * rounds, access


def is_cached(memory):
    page = ctypes.c_char()
    assert ctypes.CDLL(None).mincore(ctypes.byref(ctypes.c_char.from_buffer(memory)), 1, ctypes.byref(page)) == 0
    return page.value[0] & 1


def kept_pages():
    def write_under_lock(memories):
        with open_lock(A) as lock:
            flock(lock)
            for memory in memories:
                memory[0] += 1
            fcntl.flock(lock, fcntl.LOCK_UN)

    large, small = map_new("large", LARGE_BYTES), map_new("small")
    write_under_lock([large, small])
    assert is_cached(large) and is_cached(small)

    many = [map_new(f"small-{i}") for i in range(20)]
    write_under_lock([large, *many])
    assert is_cached(large) and not any(map(is_cached, many))
    assert all(memory[0] == 1 for memory in many)


def closed_lock():
    memory = map_new("large", LARGE_BYTES)
    for i in range(100):
        with open_lock(A) as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            memory[:] = bytes([i]) * LARGE_BYTES
    with open_lock(A) as observer:
        for i in range(20):
            with open_lock(A) as lock:
                fcntl.fcntl(lock, F_OFD_SETLK, WHOLE_FILE)
                memory[:] = bytes([i]) * LARGE_BYTES
            assert struct.unpack_from("h", fcntl.fcntl(observer, F_OFD_GETLK, WHOLE_FILE)) == (fcntl.F_UNLCK,)


def other_locks():
    memory = map_new("data")
    memory[0] = 1
    with open_lock(A) as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)
        fcntl.flock(lock, fcntl.LOCK_UN)
    for mode in "delete", "wal":
        db = sqlite3.connect(f"{A}/{mode}.db")
        db.executescript(f"pragma journal_mode = {mode}; create table t (x); insert into t values (1)")
        db.close()
    assert stored_byte("data") == 0

    # Another program may lock the byte that SQLite's writers lock on their index.
    with open_lock(A) as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX, 1, 120)
    assert stored_byte("data") == 1


globals()[check]()
