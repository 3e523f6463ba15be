"""A process loses its locks on mount A, and mount B takes them.

    lost_locks.py CHECK A B [COMMAND...]

A and B are the same directory on two mounts. The commands are run by bash. Each function at the end is one check.
"""
import errno
import fcntl
import mmap
import os
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

check, A, B, *commands = sys.argv[1:]
F_OFD_SETLK, F_OFD_SETLKW = 37, 38
OLD, NEW = b"old holder", b"new holder"
KINDS = ["flock", "posix", "ofd"]
pool = ThreadPoolExecutor(8)
# Starts before any file is open. A later child would close its inherited descriptors, and wait for a stopped mount.
runner = subprocess.Popen(["bash", "-c", 'while read -rd "" line; do bash -ec "$line" </dev/null >&2; echo $?; done'],
                          stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)


def lock(kind, fd, mode=fcntl.LOCK_EX):
    if kind == "flock":
        fcntl.flock(fd, mode)
    elif kind == "posix":
        fcntl.lockf(fd, mode)
    else:
        type = fcntl.F_UNLCK if mode == fcntl.LOCK_UN else fcntl.F_WRLCK
        fcntl.fcntl(fd, F_OFD_SETLK if mode & fcntl.LOCK_NB else F_OFD_SETLKW, struct.pack("hhqqi4x", type, 0, 0, 0, 0))


def errno_of(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return error.errno
    return 0


def shell(command):
    runner.stdin.write(command.encode() + b"\0")
    assert runner.stdout.readline() == b"0\n", command


def until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


def hold(kind, name):
    """Creates a file on A, locks it and caches it. Returns its descriptors on A and B."""
    fd = os.open(f"{A}/{name}", os.O_RDWR | os.O_CREAT)
    lock(kind, fd)
    os.pwrite(fd, OLD, 0)
    other = os.open(f"{B}/{name}", os.O_RDWR)
    assert os.pread(fd, 99, 0) == OLD
    return fd, other


def is_locked(kind, fd):
    return errno_of(lock, kind, fd, fcntl.LOCK_EX | fcntl.LOCK_NB) == errno.EAGAIN


def assert_fenced(kind, fd, scratch):
    calls = {
        "write": (os.pwrite, fd, OLD, 0),
        "read": (os.pread, fd, 99, 0),
        "append": (os.pwritev, fd, [OLD], 0, os.RWF_APPEND),
        "truncate": (os.ftruncate, fd, 0),
        "fallocate": (os.posix_fallocate, fd, 0, 4096),
        "copy to it": (os.copy_file_range, scratch, fd, 3, 0, 0),
        "copy from it": (os.copy_file_range, fd, scratch, 3, 0, 0),
        "fsync": (os.fsync, fd),
        "lock again": (lock, kind, fd, fcntl.LOCK_EX | fcntl.LOCK_NB),
        "write after that": (os.pwrite, fd, OLD, 0),
    }
    for name, call in calls.items():
        result = errno_of(*call)
        assert result == errno.EIO, f"{name} under a lost {kind} lock: {os.strerror(result)}"


def lose(interrupt, resume, afterwards=":"):
    """B acquires the locks after `interrupt`. A detects the loss after `resume`. B keeps the locks through
    `afterwards`."""
    scratch = os.open(f"{A}/scratch", os.O_RDWR | os.O_CREAT)
    os.write(scratch, OLD)
    files = {kind: hold(kind, kind) for kind in KINDS}
    shell(interrupt)
    for kind, (_, other) in files.items():
        lock(kind, other)
        os.pwrite(other, NEW, 0)
    in_flight = [pool.submit(errno_of, os.pwrite, fd, OLD, 0) for fd, _ in files.values()]
    shell(resume)
    assert [write.result() for write in in_flight] == [errno.EIO] * 3, [write.result() for write in in_flight]
    shell(afterwards)
    for kind, (fd, other) in files.items():
        assert subprocess.check_output(["cat", f"{A}/{kind}"]) == NEW  # another process, which fills the cache
        assert_fenced(kind, fd, scratch)
        assert os.pread(other, 99, 0) == NEW
        os.pwrite(other, NEW, 0)
        lock(kind, fd, fcntl.LOCK_UN)
        assert os.pread(fd, 99, 0) == NEW
        assert is_locked(kind, fd)
        lock(kind, other, fcntl.LOCK_UN)
        lock(kind, fd)
        os.pwrite(fd, OLD, 0)


def released(interrupt, resume):
    """A lock is lost even if B held it only briefly and wrote nothing. The other locks survive."""
    files = {kind: hold(kind, kind) for kind in KINDS}
    kept = {kind: hold(kind, f"kept-{kind}") for kind in KINDS}
    shell(interrupt)
    for kind, (_, other) in files.items():
        lock(kind, other)
        lock(kind, other, fcntl.LOCK_UN)
    shell(resume)
    for kind, (fd, other) in files.items():
        assert errno_of(os.pread, fd, 99, 0) == errno.EIO, f"a cached read under a lost {kind} lock"
        child = subprocess.run(["cat"], stdin=fd, capture_output=True)
        assert child.returncode, "a child that inherits the descriptor is fenced too"
        second = os.open(f"{A}/{kind}", os.O_RDWR)
        assert pool.submit(errno_of, os.pwrite, second, OLD, 0).result() == errno.EIO, "the holder's other descriptor"
        assert not is_locked(kind, other)
        os.close(second)
        os.close(fd)
        with open(f"{A}/{kind}", "r+b", buffering=0) as file:
            file.write(NEW)
    for kind, (fd, other) in kept.items():
        os.pwrite(fd, NEW, 0)
        assert is_locked(kind, other)


def removed(interrupt, resume):
    """The store frees an unlinked file once the session that had it open has expired."""
    fd, other = hold("flock", "two\nlines")
    shell(interrupt)
    os.close(other)
    os.unlink(f"{B}/two\nlines")
    shell('while [ -n "$(kv locks)" ]; do sleep 0.02; done')
    shell(resume)
    assert errno_of(os.pwrite, fd, OLD, 0) == errno.EIO


def mapped(interrupt, resume):
    """The former holder's writes through a mapping never reach the store, not even after it unlocks."""
    fd, other = hold("flock", "mapped")
    mapping = mmap.mmap(fd, len(OLD))
    mapping[:3] = b"OLD"
    shell(interrupt)
    lock("flock", other)
    os.pwrite(other, NEW, 0)
    shell(resume)
    assert errno_of(mapping.flush) == errno.EIO
    lock("flock", fd, fcntl.LOCK_UN)
    mapping.close()
    errno_of(os.fsync, fd)
    assert os.pread(other, 99, 0) == NEW


def late_grant(interrupt, resume):
    """A's waiting requests are granted after `interrupt`, and expire. They must wait again."""
    files = {kind: hold(kind, kind) for kind in KINDS}
    for kind, (fd, other) in files.items():
        lock(kind, fd, fcntl.LOCK_UN)
        lock(kind, other)
    waits = [pool.submit(lock, kind, fd) for kind, (fd, _) in files.items()]

    def waiting():
        return subprocess.check_output(["kv", "locks"]).count(b" waits ")

    until(lambda: waiting() == 3)
    shell(interrupt)
    for kind, (_, other) in files.items():
        lock(kind, other, fcntl.LOCK_UN)
    for kind, (_, other) in files.items():
        lock(kind, other)
    shell(resume)
    until(lambda: waiting() == 3 or any(wait.done() for wait in waits))
    assert not any(wait.done() for wait in waits), "an expired grant was returned"
    for wait, (kind, (fd, other)) in zip(waits, files.items()):
        lock(kind, other, fcntl.LOCK_UN)
        wait.result()
        os.pwrite(fd, NEW, 0)


def keep(*faults):
    """No lock is lost by these faults, and no call fails, although other processes keep locking and unlocking."""
    files = {kind: hold(kind, kind) for kind in KINDS}
    busy, _ = hold("flock", "busy")
    is_over = False

    def relock():
        while not is_over:
            for mode in fcntl.LOCK_SH, fcntl.LOCK_EX, fcntl.LOCK_UN:
                lock("flock", busy, mode)

    def write():
        with open(f"{A}/busy", "r+b", buffering=0) as file:
            while not is_over:
                os.pwrite(file.fileno(), NEW, 0)

    jobs = [pool.submit(relock), pool.submit(write)]
    try:
        for fault in faults:
            shell(fault)
            for kind, (fd, other) in files.items():
                os.pwrite(fd, NEW, 0)
                assert is_locked(kind, other), f"{kind} after {fault}"
    finally:
        is_over = True
    for job in jobs:
        job.result()


try:
    globals()[check](*commands)
except BaseException:
    sys.excepthook(*sys.exc_info())
    os._exit(1)  # threads may still wait for a lock
