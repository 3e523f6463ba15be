"""Checks that one host at a time uses a Berkeley DB environment.

Usage: berkeley_db.py CHECK MOUNT_A MOUNT_B [ARGUMENT...]
"""
import contextlib
import mmap
import multiprocessing
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from bsddb3 import db

check, A, B, *arguments = sys.argv[1:]
PLAIN = db.DB_CREATE | db.DB_INIT_MPOOL | db.DB_INIT_LOCK | db.DB_INIT_LOG | db.DB_INIT_TXN
RECOVER, REGISTER = PLAIN | db.DB_RECOVER, PLAIN | db.DB_RECOVER | db.DB_REGISTER
MARK = "user.kvfs.bdb-in-use"
fork = multiprocessing.get_context("fork")


class Table:
    def __init__(self, directory, flags):
        self.environment = db.DBEnv()
        self.environment.open(directory, flags)
        self.table = db.DB(self.environment)
        self.table.open("data", dbtype=db.DB_BTREE, flags=db.DB_CREATE | db.DB_AUTO_COMMIT)

    def add(self, key):
        self.table.put(key.encode(), b"")

    def keys(self):
        return sorted(key.decode() for key in self.table.keys())

    def close(self):
        self.table.close()
        self.environment.close()


class Program:
    """A process that opens the table, and then calls its methods on request. An error is returned as text."""

    def __init__(self, directory, flags=PLAIN):
        self.pipe, child = fork.Pipe()
        self.process = fork.Process(target=self.serve, args=(child, directory, flags), daemon=True)
        self.process.start()
        child.close()

    @staticmethod
    def serve(pipe, directory, flags):
        table = None
        signal.signal(signal.SIGINT, lambda *_: None)
        while True:
            method, *values = pipe.recv()
            try:
                table = table or Table(directory, flags)
                pipe.send(getattr(table, method)(*values))
            except db.DBError as error:
                pipe.send(repr(error))

    def start(self, *request):
        self.pipe.send(request)
        return self

    def result(self, timeout_s=40):
        assert self.pipe.poll(timeout_s), "the program still waits"
        return self.pipe.recv()

    def do(self, *request):
        result = self.start(*request).result()
        assert result is None, result
        return self

    def await_wait(self):
        """Returns when a lock request waits in the store."""
        def waits():
            assert not self.pipe.poll(), f"the program has not waited: {self.pipe.recv()}"
            return "waits" in subprocess.check_output(["kv", "locks"], text=True)
        wait_until(waits)
        return self


def wait_until(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline, "timeout"
        time.sleep(0.02)


def make_directory(name):
    os.mkdir(f"{A}/{name}")
    return f"{A}/{name}", f"{B}/{name}"


def expect_keys(directory, keys, flags=PLAIN):
    program = Program(directory, flags)
    found = program.start("keys").result()
    assert found == sorted(keys), found
    program.do("close")


def expect_turns(a, b, flags=PLAIN, second_flags=PLAIN):
    first = Program(a, flags).do("add", "a")
    second = Program(b, second_flags).start("add", "b").await_wait()
    subprocess.run(["tar", "cf", "/dev/zero", "--warning=no-file-changed", "-C", b, "."], timeout=30)
    neighbour = Program(a, flags if flags == REGISTER else PLAIN).do("add", "c")
    first.do("close")
    neighbour.do("add", "d")
    second.await_wait()

    neighbour.do("close")
    assert second.result() is None
    second.do("close")
    expect_keys(a, "abcd")


def turns():
    for i, flags in enumerate([(PLAIN, PLAIN), (REGISTER, REGISTER), (RECOVER, RECOVER)]):
        expect_turns(*make_directory(i), *flags)

    # The environment exists already.
    a, b = make_directory("old")
    Program(b).do("close")
    expect_turns(a, b)


def run_jobs(directory, flags, name):
    for job in range(10):
        table = Table(directory, flags)
        for i in range(10):
            table.add(f"{name}-{job}-{i}")
        table.close()


def busy():
    for flags in PLAIN, REGISTER:
        places = make_directory(flags)
        Program(places[0], flags).do("close")
        jobs = [fork.Process(target=run_jobs, args=(place, flags, i)) for i, place in enumerate(places * 2)]
        for job in jobs:
            job.start()
        for job in jobs:
            job.join()
            assert job.exitcode == 0
        expect_keys(places[1], [f"{name}-{job}-{i}" for name in range(4) for job in range(10) for i in range(10)])


def unmarked():
    a, b = make_directory("copy")
    with tempfile.TemporaryDirectory() as local:
        Program(local).do("close")
        for name in os.listdir(local):
            with open(f"{local}/{name}", "rb") as source, open(f"{a}/{name}", "wb") as target:
                shutil.copyfileobj(source, target)
    assert os.getxattr(f"{b}/__db.001", MARK) == b"0"

    os.removexattr(f"{b}/__db.001", MARK)
    expect_turns(a, b)


def missed_mark():
    a, b = make_directory("d")
    first = Program(a).do("add", "a")
    os.removexattr(f"{b}/__db.001", MARK)
    with open(f"{b}/__db.001", "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[0] = memory[0]
        with contextlib.suppress(OSError):
            memory.flush()
        wait_until(lambda: fails(os.pread, file.fileno(), 1, 0))
    first.process.kill()


def fails(function, *values):
    try:
        function(*values)
    except OSError:
        return True
    return False


def expect_refusal(end_wait):
    a, b = make_directory("d")
    first = Program(a).do("add", "a")
    names = sorted(os.listdir(a))
    second = Program(b, RECOVER).start("add", "b").await_wait()
    end_wait(second)
    assert "No locks available" in str(second.result(90))
    assert sorted(os.listdir(a)) == names

    first.do("add", "c").do("close")
    expect_keys(b, "ac")


def refused():
    expect_refusal(lambda program: os.kill(program.process.pid, signal.SIGINT))


def limit():
    expect_refusal(lambda program: None)


def children_of(pid):
    return [int(child) for child in subprocess.check_output(["pgrep", "-P", pid]).split()]


def dead_host(keeper):
    a, b = make_directory("d")
    Program(a).do("add", "a").do("close")
    first = Program(a).do("add", "b")
    second = Program(b).start("add", "c").await_wait()
    for pid in [int(keeper), *children_of(keeper)]:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    first.process.kill()

    assert "DB_RUNRECOVERY" in str(second.result())
    second.process.kill()
    expect_keys(b, "ab", RECOVER)


def restart(keeper):
    a, b = make_directory("d")
    first = Program(a).do("add", "a")
    second = Program(b).start("add", "b").await_wait()
    os.kill(children_of(keeper)[-1], signal.SIGKILL)
    first.do("add", "c")
    second.await_wait()

    first.do("close")
    assert second.result() is None
    second.do("close")
    expect_keys(a, "abc")


def replaced():
    a, b = make_directory("d")
    first = Program(a).do("add", "a")
    code = "import sys; print(open(sys.argv[1], 'r+b').read(3))"
    with open(f"{b}/__db.001", "rb"), subprocess.Popen([sys.executable, "-c", code, f"{b}/__db.001"], stdout=-1) as job:
        wait_until(lambda: "waits" in subprocess.check_output(["kv", "locks"], text=True))
        with open(f"{a}/new", "wb") as file:
            file.write(b"new")
        os.rename(f"{a}/new", f"{a}/__db.001")
        first.process.kill()
        assert job.stdout.read() == b"b'new'\n"


def overwritten():
    a, b = make_directory("d")
    Program(a).do("close")
    with open(f"{a}/__db.001", "wb") as file:
        file.write(b"other data" * 10)
    with open(f"{a}/__db.001", "r+b"), open(f"{b}/__db.001", "r+b"):
        assert fails(os.getxattr, f"{b}/__db.001", MARK)


globals()[check](*arguments)
