"""Threads and processes lock, write, unlock and close one file at random. No fault is injected, so no call may fail.

    lock_races.py SECONDS DIRECTORY...

The directories are the same one on several mounts. Each scenario runs for SECONDS.
"""
import errno
import fcntl
import itertools
import multiprocessing
import os
import random
import struct
import subprocess
import sys
import threading
import time

SECONDS, DIRECTORIES = float(sys.argv[1]), sys.argv[2:]
SEED = os.environ["KV_TEST_SEED"]
F_OFD_SETLK, F_OFD_SETLKW = 37, 38
TYPES = {fcntl.LOCK_SH: fcntl.F_RDLCK, fcntl.LOCK_EX: fcntl.F_WRLCK, fcntl.LOCK_UN: fcntl.F_UNLCK}
processes = multiprocessing.get_context("fork")
failures = processes.Value("i", 0)


def lock(kind, fd, mode, start=0, length=0, waits=True):
    if kind == "flock":
        fcntl.flock(fd, mode | (0 if waits else fcntl.LOCK_NB))
        return
    commands = (fcntl.F_SETLK, fcntl.F_SETLKW) if kind == "posix" else (F_OFD_SETLK, F_OFD_SETLKW)
    fcntl.fcntl(fd, commands[waits], struct.pack("hhqqi4x", TYPES[mode], 0, start, length, 0))


def whole_file(kind, fd, path, rng):
    lock(kind, fd, fcntl.LOCK_EX)
    os.pwrite(fd, b"x", 0)
    lock(kind, fd, fcntl.LOCK_UN)


def conversions(kind, fd, path, rng):
    """Waits only for flock, since owners that wait for ranges while they hold others can deadlock."""
    try:
        for _ in range(3):
            waits = kind == "flock" and rng.random() < 0.5
            try:
                lock(kind, fd, rng.choice(list(TYPES)), rng.randrange(6), rng.randrange(5), waits)
            except BlockingIOError:
                pass
            if rng.random() < 0.5:
                os.pwrite(fd, b"x", 0)
    finally:
        lock(kind, fd, fcntl.LOCK_UN)


def closes(kind, fd, path, rng):
    with open(path, "r+b", buffering=0) as file:
        lock(kind, file.fileno(), fcntl.LOCK_EX)
        file.write(b"x")
        file.read(1)


def repeat(step, kind, fd, path, seed):
    rng = random.Random(seed)
    deadline = time.monotonic() + SECONDS
    while time.monotonic() < deadline:
        try:
            step(kind, fd, path, rng)
        except OSError as error:
            # the threads of a process are one owner, so Linux also reports EDEADLK here
            if error.errno != errno.EDEADLK:
                print(f"{path}: {error}", file=sys.stderr)
                failures.value = 1
                lock(kind, fd, fcntl.LOCK_UN)
                return


def run_all(workers):
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
        assert not getattr(worker, "exitcode", 0)


def share_descriptor(step, kind, path, seed):
    """Runs three workers with one lock owner. The last write fails if the mount has kept a lock that the store has
    released."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    worker = threading.Thread if kind == "posix" else processes.Process
    run_all([worker(target=repeat, args=(step, kind, fd, path, f"{seed} {i}")) for i in range(3)])
    os.pwrite(fd, b"x", 0)


for step, kind in itertools.product([whole_file, conversions, closes], ["flock", "posix", "ofd"]):
    paths = [f"{directory}/{step.__name__}-{kind}" for directory in DIRECTORIES]
    run_all([processes.Process(target=share_descriptor, args=(step, kind, path, f"{SEED} {i}"))
             for i, path in enumerate(paths)])
    deadline = time.monotonic() + 10
    while locks := subprocess.check_output(["kv", "locks"]):
        assert time.monotonic() < deadline, f"locks remain: {locks}"
        time.sleep(0.02)
sys.exit(failures.value)
