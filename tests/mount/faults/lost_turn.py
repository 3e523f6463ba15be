"""Checks that a process that has lost its turn at shared memory cannot change its other files.

Usage: lost_turn.py CHECK DIRECTORY_ON_A DIRECTORY_ON_B COMMAND...
Most checks take two commands, which stop and resume mount A.
"""
import contextlib
import errno
import fcntl
import mmap
import multiprocessing
import os
import pathlib
import sqlite3
import subprocess
import sys

import lmdb

check, A, B, *commands = sys.argv[1:]
EIO = repr(OSError(errno.EIO, os.strerror(errno.EIO)))
DIED = "died"


class Sqlite:
    FILES = "sqlite", "sqlite-wal"

    def __init__(self, directory):
        self.db = sqlite3.connect(f"{directory}/sqlite", timeout=30, isolation_level=None)
        self.db.executescript("pragma journal_mode = wal; create table if not exists t (key)")

    def begin(self, key):
        self.db.execute("begin immediate")
        self.db.execute("insert into t values (?)", [key])

    def commit(self):
        self.db.execute("commit")

    def keys(self):
        return sorted(key for key, in self.db.execute("select key from t"))


class Lmdb:
    FILES = ("lmdb/data.mdb",)
    MAPS_DATA = False

    def __init__(self, directory):
        self.db = lmdb.open(f"{directory}/lmdb", map_size=1 << 20, writemap=self.MAPS_DATA)

    def begin(self, key):
        self.transaction = self.db.begin(write=True)
        self.transaction.put(key.encode(), b"")

    def commit(self):
        self.transaction.commit()

    def keys(self):
        with self.db.begin() as transaction:
            return [key.decode() for key, _ in transaction.cursor()]


class MappedLmdb(Lmdb):
    MAPS_DATA = True


class Files:
    def __init__(self, directory):
        self.directory, self.fds = directory, {}

    def open(self, name):
        self.fds[name] = os.open(f"{self.directory}/{name}", os.O_RDWR | os.O_CREAT)

    def lock(self):
        self.open("memory")
        fcntl.lockf(self.fds["memory"], fcntl.LOCK_EX, 1)

    def mark(self):
        os.ftruncate(self.fds["memory"], mmap.PAGESIZE)
        self.memory = mmap.mmap(self.fds["memory"], 0)  # closing it would release the lock
        self.memory[0] = 1
        self.memory.flush()

    def unlock(self):
        fcntl.lockf(self.fds["memory"], fcntl.LOCK_UN)

    def write(self, name, text):
        os.pwrite(self.fds[name], text.encode(), 0)

    def sync(self, name):
        os.fsync(self.fds[name])

    def store(self, name, text):
        self.write(name, text)
        self.sync(name)

    def truncate(self, name):
        os.ftruncate(self.fds[name], 0)


class Program:
    """A process that calls the methods of an object on request. An error is returned as text."""

    def __init__(self, kind, directory):
        self.pipe, child = multiprocessing.Pipe()
        self.process = multiprocessing.get_context("fork").Process(
            target=self.serve, args=(child, kind, directory), daemon=True)
        self.process.start()
        child.close()

    @staticmethod
    def serve(pipe, kind, directory):
        target = None
        while True:
            method, *values = pipe.recv()
            try:
                target = target or kind(directory)
                pipe.send(getattr(target, method)(*values))
            except Exception as error:
                pipe.send(repr(error))

    def start(self, *request):
        self.pipe.send(request)
        return self

    def result(self):
        assert self.pipe.poll(30), "the program still waits"
        try:
            return self.pipe.recv()
        except EOFError:
            return DIED

    def call(self, *request):
        return self.start(*request).result()

    def do(self, *request):
        expect(self.call(*request), None)
        return self

    def kill(self):
        self.process.kill()
        self.process.join()


def expect(found, expected):
    assert found == expected, f"expected {expected!r}, found {found!r}"


def run(command):
    subprocess.run(command, shell=True, check=True)


def read(name):
    return pathlib.Path(B, name).read_bytes()


@contextlib.contextmanager
def outage():
    run(commands[0])
    try:
        yield
    finally:
        run(commands[1])


def lose_turn(kind):
    """Host A returns in the middle of a commit, after host B has committed."""
    holder = Program(kind, A).do("begin", "a1").do("commit").do("begin", "a2")
    with outage():
        holder.start("commit")
        other = Program(kind, B)
        if other.call("begin", "b"):  # LMDB's wait for the turn fails when the holder expires
            other.do("begin", "b")
        other.do("commit").kill()
        contents = [read(name) for name in kind.FILES]
    assert holder.result(), "the commit has succeeded"
    holder.kill()
    assert contents == [read(name) for name in kind.FILES], "the former holder has changed the database"
    expect(Program(kind, A).call("keys"), ["a1", "b"])


def sqlite():
    lose_turn(Sqlite)


def environment():
    lose_turn(Lmdb)


def mapped_environment():
    lose_turn(MappedLmdb)


def take_turn(name):
    Program(Files, B).do("lock").do("open", name).do("store", name, "other").kill()


def processes(data="data"):
    """Only the holder is fenced, and only until it unlocks. Its first changes are buffered with `writeback`."""
    holder = Program(Files, A).do("lock").do("mark").do("open", data).do("write", data, "early")
    bystander = Program(Files, A).do("open", "log").do("write", "log", "early")
    with outage():
        holder.start("store", data, "stale")
        bystander.start("store", "log", "first")
        take_turn(data)
    expect([holder.result(), bystander.result()], [EIO, None])
    expect([holder.call("write", data, "stale"), holder.call("truncate", data)], [EIO, EIO])
    expect([read(data), read("log")], [b"other", b"first"])
    bystander.do("open", data).do("store", data, "third")
    holder.call("sync", data)  # takes the error of the buffered changes
    holder.call("unlock")
    holder.do("store", data, "again")
    expect(read(data), b"again")


def other_shard():
    processes(commands[2])


def marked_elsewhere():
    """The holder's mount has never written back a page of the file."""
    Program(Files, B).do("lock").do("mark").kill()
    holder = Program(Files, A).do("lock").do("open", "data")
    with outage():
        holder.start("store", "data", "stale")
        take_turn("data")
    expect([holder.result(), read("data")], [EIO, b"other"])


def unmarked():
    holder = Program(Files, A).do("lock").do("open", "data")
    with outage():
        holder.start("store", "data", "later")
        take_turn("data")
    expect([holder.result(), read("data")], [None, b"later"])


def opted_out():
    holder = Program(Files, A).do("lock").do("open", "data")
    os.setxattr(f"{A}/memory", "user.kv.mapped", b"0")
    with outage():
        holder.start("store", "data", "later")
        take_turn("data")
    expect([holder.result(), read("data")], [None, b"later"])


def removed():
    """The locked file is a daemon's pid file, for example."""
    holder = Program(Files, A).do("lock").do("open", "data")
    with outage():
        holder.start("store", "data", "later")
        os.unlink(f"{B}/memory")
    expect([holder.result(), read("data")], [None, b"later"])


def removed_memory():
    """SQLite deletes its shared memory when the next host closes the database."""
    holder = Program(Files, A).do("lock").do("mark").do("open", "data")
    with outage():
        holder.start("store", "data", "stale")
        take_turn("data")
        os.unlink(f"{B}/memory")
    expect([holder.result(), read("data")], [EIO, b"other"])


def commit_until(kind, started, is_done):
    db, count = kind(A), 0
    while not is_done.is_set():
        db.begin(f"{count:06}")
        db.commit()
        count += 1
        started.set()
    expect(len(db.keys()), count)


def no_loss():
    """The commands interrupt the connection while both programs commit."""
    context = multiprocessing.get_context("fork")
    is_done, writers = context.Event(), []
    for kind in Sqlite, Lmdb:
        started = context.Event()
        writers.append(context.Process(target=commit_until, args=(kind, started, is_done), daemon=True))
        writers[-1].start()
        assert started.wait(30), "no commit has succeeded"
    for command in commands:
        run(command)
    is_done.set()
    for writer in writers:
        writer.join(30)
        expect(writer.exitcode, 0)


globals()[check]()
