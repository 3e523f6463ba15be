"""Checks that LMDB uses its shared memory on one host at a time, as does SQLite if a user has asked for that.

Usage: shared_memory.py CHECK DIRECTORY_ON_A DIRECTORY_ON_B [ARGUMENT...]
"""
import contextlib
import errno
import fcntl
import json
import mmap
import multiprocessing
import os
import signal
import sqlite3
import struct
import subprocess
import sys
import time

import lmdb

check, A, B, *arguments = sys.argv[1:]

SQLITE_WRITE_LOCK = 120  # the byte that SQLite locks before it writes to its shared memory
# An open fails if it coincides with the last close, also on a local disk (OpenLDAP's ITS#10095).
LMDB_DESTROYS_MUTEXES = (0, 9, 27) <= lmdb.version() < (0, 9, 32)


class Sqlite:
    def __init__(self, directory):
        with contextlib.suppress(FileExistsError):
            os.mknod(f"{directory}/sqlite-shm", 0o644)
        with contextlib.suppress(FileNotFoundError):  # another job has just closed the database
            os.setxattr(f"{directory}/sqlite-shm", "user.kv.mapped", b"1")
        self.db = sqlite3.connect(f"{directory}/sqlite", timeout=30, isolation_level=None)
        self.db.execute("pragma synchronous = normal")

    @staticmethod
    def create(directory):
        db = sqlite3.connect(f"{directory}/sqlite")
        db.executescript("pragma journal_mode = wal; create table t (key)")
        db.close()

    def add(self, key):
        self.db.execute("insert into t values (?)", [key])

    def keys(self):
        assert self.db.execute("pragma integrity_check").fetchall() == [("ok",)]
        return sorted(key for key, in self.db.execute("select key from t"))

    def close(self):
        self.db.close()


class Lmdb:
    def __init__(self, directory):
        deadline = time.monotonic() + (20 if LMDB_DESTROYS_MUTEXES else 0)
        while True:
            try:
                self.db = lmdb.open(f"{directory}/lmdb")
                return
            except lmdb.InvalidParameterError:
                if time.monotonic() >= deadline:
                    raise
                time.sleep(0.02)

    @staticmethod
    def create(directory):
        Lmdb(directory).close()

    def add(self, key):
        with self.db.begin(write=True) as transaction:
            transaction.put(key.encode(), b"")

    def keys(self):
        with self.db.begin() as transaction:
            return [key.decode() for key, _ in transaction.cursor()]

    def close(self):
        self.db.close()


class Program:
    """A process that opens a database, and then calls its methods on request. An error is returned as text."""

    def __init__(self, kind, directory):
        self.pipe, child = multiprocessing.Pipe()
        self.process = multiprocessing.get_context("fork").Process(
            target=self.serve, args=(child, kind, directory), daemon=True)
        self.process.start()
        child.close()

    @staticmethod
    def serve(pipe, kind, directory):
        db = None
        signal.signal(signal.SIGINT, lambda *_: None)
        while True:
            method, *values = pipe.recv()
            try:
                db = db or kind(directory)
                pipe.send(getattr(db, method)(*values))
            except Exception as error:
                pipe.send(repr(error))

    def start(self, *request):
        self.pipe.send(request)
        return self

    def result(self, timeout_s=40):
        assert self.pipe.poll(timeout_s), "the program still waits"
        return self.pipe.recv()

    def call(self, *request):
        return self.start(*request).result()

    def do(self, *request):
        expect(self.call(*request), None)
        return self


def expect(found, expected):
    assert found == expected, f"expected {expected!r}, found {found!r}"


def error_text(code):
    return repr(OSError(code, os.strerror(code)))


def locks(state):
    rows = json.loads(subprocess.check_output(["kv", "--json", "locks"]))
    return [row for row in rows if row["state"] == state]


def await_waiting(*programs):
    deadline = time.monotonic() + 20
    while not {program.process.pid for program in programs} <= {row["pid"] for row in locks("waits")}:
        for program in programs:
            assert not program.pipe.poll(), f"the program has not waited: {program.result()}"
        assert time.monotonic() < deadline, "no request waits"
        time.sleep(0.02)


def await_no_lock(state, programs):
    deadline = time.monotonic() + 20
    while {program.process.pid for program in programs} & {row["pid"] for row in locks(state)}:
        assert time.monotonic() < deadline, locks(state)
        time.sleep(0.02)


def start_holders_and_waiters():
    kinds = Sqlite, Lmdb
    for kind in kinds:
        kind.create(A)
    holders = [Program(kind, A).do("add", "a1") for kind in kinds]
    waiters = [Program(kind, B).start("add", "b") for kind in kinds]
    await_waiting(*waiters)
    return holders, waiters


def turns(*commands):
    """The second host waits until the first has closed, whatever the commands do in between."""
    holders, waiters = start_holders_and_waiters()
    expect({row["mapped"] for row in locks("waits")}, {"yes"})
    for number, command in enumerate(commands):
        subprocess.run(command, shell=True, check=True)
        for holder in holders:
            holder.do("add", f"a2-{number}")
        await_waiting(*waiters)
    for holder, waiter in zip(holders, waiters):
        holder.do("add", "a3").do("close")
        expect(waiter.result(), None)
        expect(waiter.call("keys"), ["a1", *(f"a2-{number}" for number in range(len(commands))), "a3", "b"])


@contextlib.contextmanager
def stopped_host(holders, command, cleanup):
    subprocess.run(command, shell=True, check=True)
    try:
        yield
    finally:  # the holders cannot exit while their mount is stopped
        for holder in holders:
            holder.process.kill()
        subprocess.run(cleanup, shell=True, check=True)


def death(command, cleanup):
    """The programs rebuild their shared memory, although their requests are not queued when the holder dies."""
    holders, waiters = start_holders_and_waiters()
    for holder in holders:
        holder.do("add", "a2").do("add", "a3")  # LMDB finds its latest commit by parity, so an even number hides a loss
    for waiter in waiters:
        os.kill(waiter.process.pid, signal.SIGSTOP)
    try:
        await_no_lock("waits", waiters)
        with stopped_host(holders, command, cleanup):
            subprocess.run(["flock", f"{B}/lmdb/data.mdb", "true"], check=True)  # outlasts a grace period
            await_no_lock("held", holders)
    finally:
        for waiter in waiters:
            os.kill(waiter.process.pid, signal.SIGCONT)
    for waiter in waiters:
        expect(waiter.result(), None)
        expect(waiter.call("keys"), ["a1", "a2", "a3", "b"])


class SlowLmdb(Lmdb):
    """Opens the database on request, so that it can first hold the lock that LMDB holds briefly while it opens."""

    def __init__(self, directory):
        self.directory = directory
        self.fd = os.open(f"{directory}/lmdb/lock.mdb", os.O_RDWR)

    def lock(self):
        fcntl.lockf(self.fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 0)

    def open(self):
        super().__init__(self.directory)


@contextlib.contextmanager
def stopped_after_failed_try():
    """B's exclusive lock has failed, so B will not rebuild the memory. It requests its shared lock after the block."""
    Program(Lmdb, A).do("close")
    holder = Program(SlowLmdb, A).do("lock")
    waiter = Program(Lmdb, B).start("add", "b")
    await_waiting(waiter)
    os.kill(waiter.process.pid, signal.SIGSTOP)
    try:
        await_no_lock("waits", [waiter])
        yield holder.do("open").do("add", "a"), waiter
    finally:
        os.kill(waiter.process.pid, signal.SIGCONT)


def failed_try_and_death(command, cleanup):
    """The stale memory would hide A's commit, and B's commit would overwrite it."""
    with stopped_after_failed_try() as (holder, waiter), stopped_host([holder], command, cleanup):
        subprocess.run(["flock", f"{B}/lmdb/data.mdb", "true"], check=True)  # outlasts a grace period
        await_no_lock("held", [holder])
    result = waiter.result()
    expect(waiter.call("keys"), ["a"])
    assert os.strerror(errno.ENOLCK) in result, result


def failed_try_and_close():
    with stopped_after_failed_try() as (holder, waiter):
        holder.do("close")
        await_no_lock("held", [holder])
    expect(waiter.result(), None)
    expect(waiter.call("keys"), ["a", "b"])


def run_jobs(kind, directory, worker):
    for job in range(5):
        db = kind(directory)
        for i in range(3):
            db.add(f"{worker}-{job}-{i}")
        db.close()


def jobs():
    for kind in Sqlite, Lmdb:
        kind.create(A)
        with multiprocessing.get_context("fork").Pool(4) as pool:
            pool.starmap(run_jobs, [(kind, directory, n) for n, directory in enumerate([A, B, A, B])])
        expect(len(kind(A).keys()), 4 * 5 * 3)


def three_hosts(third):
    """Hosts get the turn in order of arrival. Two processes of one host share it, although another host waits."""
    for kind in Sqlite, Lmdb:
        kind.create(A)
        first = Program(kind, A).do("add", "a")
        waiters = []
        for directory, key in (B, "b1"), (third, "c"), (B, "b2"):
            waiters.append(Program(kind, directory).start("add", key))
            await_waiting(waiters[-1])
        b1, c, b2 = waiters
        first.do("close")
        expect([b1.result(), b2.result()], [None, None])
        b1.do("close")
        await_waiting(c)
        b2.do("close")
        expect(c.result(), None)
        expect(c.call("keys"), ["a", "b1", "b2", "c"])


def newcomer():
    """A program that keeps the database open may wait for a new process on its own host."""
    holders, waiters = start_holders_and_waiters()
    for child in [Program(kind, A).start("add", "a2") for kind in (Sqlite, Lmdb)]:
        expect(child.result(), None)
    await_waiting(*waiters)
    expect(sorted(row["pid"] for row in locks("waits")), sorted(waiter.process.pid for waiter in waiters))


def service():
    """Once a new process has waited without success for a program on its own host, the next ones do not wait."""
    Lmdb.create(A)
    holder = Program(Lmdb, A).do("add", "a")
    waiter = Program(Lmdb, B).start("add", "b")
    await_waiting(waiter)
    Program(Lmdb, A).do("add", "a1").do("close")
    request = Program(Lmdb, A).start("add", "a2")
    while not request.pipe.poll(0.02):
        expect([row["pid"] for row in locks("waits")], [waiter.process.pid])
    expect(request.result(), None)
    request.do("close")
    holder.do("close")
    expect(waiter.result(), None)


def overlap():
    """The second job on A arrives before the first has ended, and still has to let B go first."""
    Sqlite.create(A)
    first = Program(Sqlite, A).do("add", "a1")
    other = Program(Sqlite, B).start("add", "b")
    await_waiting(other)
    second = Program(Sqlite, A).start("keys")
    await_waiting(second)
    first.do("close")
    expect(other.result(), None)
    other.do("close")
    expect(second.result(), ["a1", "b"])


def interrupt():
    holders, (sqlite, environment) = start_holders_and_waiters()
    environment.process.terminate()
    environment.process.join(10)
    expect(environment.process.exitcode, -signal.SIGTERM)
    os.kill(sqlite.process.pid, signal.SIGINT)
    assert "locking protocol" in sqlite.result(30)
    expect(locks("waits"), [])


def limit():
    """LMDB requests a second lock when its first has failed. Both must end within the same minute."""
    holders, (sqlite, environment) = start_holders_and_waiters()
    assert os.strerror(errno.ENOLCK) in environment.result(100)
    assert "locking protocol" in sqlite.result(40)
    expect(locks("waits"), [])
    for kind, holder in zip((Sqlite, Lmdb), holders):
        holder.do("close")
        expect(Program(kind, A).call("keys"), ["a1"])


class Mapping:
    def __init__(self, path):
        self.fd = os.open(path, os.O_RDWR | os.O_CREAT)
        os.ftruncate(self.fd, 2 * mmap.PAGESIZE)
        self.memory = mmap.mmap(self.fd, 0)

    def lock(self, start, length):
        fcntl.lockf(self.fd, fcntl.LOCK_EX | fcntl.LOCK_NB, length, start)

    def share(self, start):
        fcntl.lockf(self.fd, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, start)

    def unlock(self):
        fcntl.lockf(self.fd, fcntl.LOCK_UN)

    def flock(self):
        fcntl.flock(self.fd, fcntl.LOCK_EX)

    def test(self, start):
        lock = struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, start, 1, 0)
        return struct.unpack_from("h", fcntl.fcntl(self.fd, fcntl.F_GETLK, lock))[0]

    def write(self):
        self.memory[0] = 1
        self.memory.flush()

    def is_marked(self):
        assert "user.kv.mapped" not in os.listxattr(self.fd)
        try:
            return os.getxattr(self.fd, "user.kv.mapped") == b"1"
        except OSError as error:
            expect(error.errno, errno.ENODATA)
            return False


class LockFile(Mapping):
    """A file that the program locks and truncates, but never maps."""

    def __init__(self, path):
        self.fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC)

    def truncate(self, size):
        os.ftruncate(self.fd, size)

    def share_range(self, start, length):
        fcntl.lockf(self.fd, fcntl.LOCK_SH | fcntl.LOCK_NB, length, start)


def resets():
    """Each of the other cases differs from a reset of shared memory in one respect."""
    cases = {
        "reset": [("lock", 128, 1), ("truncate", 3), ("share", 128)],
        "empty file": [("lock", 128, 1), ("truncate", 0), ("share", 128)],
        "longer file": [("lock", 128, 1), ("truncate", 16), ("share", 128)],
        "no exclusive lock": [("share", 128), ("truncate", 3), ("share", 128)],
        "no downgrade": [("lock", 128, 1), ("truncate", 3), ("lock", 128, 1)],
        "another byte": [("lock", 40, 1), ("truncate", 3), ("share", 40)],
        "two bytes": [("lock", 128, 2), ("truncate", 3), ("share_range", 128, 2)],
    }
    for name, steps in cases.items():
        program = Program(LockFile, f"{A}/{name}")
        for step in steps:
            program.do(*step)
        expect((name, program.call("is_marked")), (name, name == "reset"))


def await_memory_lock(program):
    """Waits until SQLite has a shared lock on its shared memory, or waits for a lock there."""
    deadline = time.monotonic() + 20
    while True:
        rows = locks("waits") + [row for row in locks("held") if row["mode"] == "shared"]
        if any(row["pid"] == program.process.pid and row["key"].endswith("-shm") for row in rows):
            return
        assert time.monotonic() < deadline, rows
        time.sleep(0.02)


@contextlib.contextmanager
def stopped(program):
    os.kill(program.process.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(program.process.pid, signal.SIGCONT)


def simultaneous_opens_and_death(command, cleanup):
    """B opens the database after A has reset the shared memory, but before A has written to it."""
    Sqlite.create(A)
    blocker = Program(LockFile, f"{A}/sqlite-shm").do("lock", SQLITE_WRITE_LOCK, 1)
    holder = Program(Sqlite, A).start("add", "a")
    await_memory_lock(holder)
    with stopped(holder):  # SQLite gives up after 100 attempts to get the blocked lock
        waiter = Program(Sqlite, B).start("add", "b")
        await_memory_lock(waiter)
    with stopped(waiter):
        blocker.do("unlock")
        expect(holder.result(), None)
    await_waiting(waiter)
    with stopped_host([holder], command, cleanup):
        expect(waiter.result(), None)
        expect(waiter.call("keys"), ["a", "b"])


def marks():
    for name, lock in ("flock", ["flock"]), ("page", ["lock", 0, mmap.PAGESIZE]), ("file", ["lock", 0, 0]):
        expect(Program(Mapping, f"{A}/{name}").do(*lock).do("write").call("is_marked"), False)
    Program(Mapping, f"{B}/page").do("lock", mmap.PAGESIZE, 1)
    holder = Program(Mapping, f"{A}/byte").do("lock", 0, 1).do("share", 1).do("write")
    expect(holder.call("is_marked"), True)
    expect(Program(Mapping, f"{A}/byte").call("test", 1), fcntl.F_RDLCK)
    other = Program(Mapping, f"{B}/byte").do("flock")
    assert "BlockingIOError" in other.call("lock", 0, 1)
    expect([other.call("test", 0), other.call("test", 1)], [fcntl.F_WRLCK, fcntl.F_UNLCK])


def start_earlier_holders():
    """Both hosts lock a byte before the first write-back. B is first, but A gets the turn."""
    other = Program(Mapping, f"{B}/byte").do("share", 0)
    holder = Program(Mapping, f"{A}/byte").do("share", 0).do("lock", 1, 1).do("write").do("share", 1)
    await_waiting(other.start("lock", 2, 1))
    return holder, other


def earlier_locks(*commands):
    """A keeps the turn while any of its processes has a lock."""
    first, other = start_earlier_holders()
    for command in commands:
        subprocess.run(command, shell=True, check=True)
        await_waiting(other)
    second = Program(Mapping, f"{A}/byte").do("share", 0)
    first.do("unlock")
    second.do("lock", 1, 1)
    await_waiting(other)
    second.do("unlock")
    expect(other.result(), None)


def earlier_locks_after_death(command, cleanup):
    """B must not continue on memory that A may have left half-written."""
    holder, other = start_earlier_holders()
    with stopped_host([holder], command, cleanup):
        assert other.result() in (error_text(errno.ENOLCK), error_text(errno.EIO))
        expect(other.call("lock", 2, 1), error_text(errno.EIO))


def pause(stop, resume):
    """A host that returns has lost its lock, although the other host has locked different bytes."""
    other = Program(Mapping, f"{B}/byte").do("flock")
    holder = Program(Mapping, f"{A}/byte").do("lock", 0, 1).do("write")
    subprocess.run(stop, shell=True, check=True)
    other.do("lock", 1, 1).process.kill()
    subprocess.run(resume, shell=True, check=True)
    expect(holder.call("lock", 2, 1), error_text(errno.EIO))


def opt_out():
    """The value 0 ends a wait, and later write-backs keep it."""
    Program(Mapping, f"{A}/byte").do("lock", 0, 1).do("write")
    other = Program(Mapping, f"{B}/byte").start("lock", mmap.PAGESIZE, 1)
    await_waiting(other)
    os.setxattr(f"{A}/byte", "user.kv.mapped", b"0")
    expect(other.result(), None)
    expect(other.do("write").call("is_marked"), False)
    Program(Mapping, f"{A}/byte").do("lock", 1, 1)
    os.setxattr(f"{A}/byte", "user.kv.mapped", b"1")
    await_waiting(other.start("lock", 2, 1))


def unprotected():
    """With an older node or mount, a lock on other bytes is granted at once."""
    Program(Mapping, f"{A}/byte").do("lock", 0, 1).do("write")
    Program(Mapping, f"{B}/byte").do("lock", 1, 1)


globals()[check](*arguments)
