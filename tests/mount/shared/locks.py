"""Checks locks across two mounts, A and B, of one server.

    locks.py A B CHECK

CHECK is the name of a function below.
"""
import ctypes
import errno
import fcntl
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
import time

A, B, check = sys.argv[1:4]
EXCLUSIVE, TRY_EXCLUSIVE = fcntl.LOCK_EX, fcntl.LOCK_EX | fcntl.LOCK_NB
F_OFD_GETLK, F_OFD_SETLK = 36, 37
FLOCK = "hhqqi4x"  # struct flock


def would_block(lock, *arguments):
    try:
        lock(*arguments)
    except BlockingIOError:
        return True
    return False


def lock_eventually(lock, *arguments):
    """Retries until the lock is acquired. A release on another host takes a moment to arrive."""
    deadline = time.monotonic() + 20
    while would_block(lock, *arguments):
        assert time.monotonic() < deadline, "still locked"
        time.sleep(0.01)


def assert_flocked(name):
    """Tries A first, because a lock request makes that mount process all earlier closes."""
    for mount in A, B:
        with open(f"{mount}/{name}") as file:
            assert would_block(fcntl.flock, file, TRY_EXCLUSIVE), mount


def assert_range_locked(*files):
    """Like assert_flocked, for files that are open on A and B. An OFD lock also conflicts with the caller's locks."""
    for file in files:
        assert would_block(fcntl.fcntl, file, F_OFD_SETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 0, 0)), file


def make(name, text="0123456789"):
    with open(f"{A}/{name}", "w") as file:
        file.write(text)
    return open(f"{A}/{name}", "r+"), open(f"{B}/{name}", "r+")


def run(code, *arguments, **options):
    """Runs the code in another process, in which `say` prints a line for the parent."""
    head = "import fcntl, os, sys, time\ndef say(text): print(text, flush=True)\n"
    return subprocess.Popen([sys.executable, "-c", head + code, *arguments], stdin=subprocess.PIPE,
                            stdout=subprocess.PIPE, text=True, **options)


def closes():
    """A flock(2) lock is released only when the last descriptor of its open file is closed, in any process."""
    a, b = make("f")
    for _ in range(10):  # a new open file each time, never explicitly unlocked
        with open(f"{A}/f") as file:
            fcntl.flock(file, EXCLUSIVE)
            assert would_block(fcntl.flock, b, TRY_EXCLUSIVE)
    lock_eventually(fcntl.flock, b, TRY_EXCLUSIVE)
    fcntl.flock(b, fcntl.LOCK_UN)

    fcntl.flock(a, EXCLUSIVE)
    child = run("sys.stdin.read()", pass_fds=[a.fileno()])
    a.close()
    open(f"{A}/f").close()  # a different open file
    assert_flocked("f")
    child.communicate()
    lock_eventually(fcntl.flock, b, TRY_EXCLUSIVE)
    fcntl.flock(b, fcntl.LOCK_UN)

    here, there = socket.socketpair()
    with open(f"{A}/f") as sent:
        fcntl.flock(sent, EXCLUSIVE)
        socket.send_fds(here, [b"a file"], [sent.fileno()])
    assert_flocked("f")
    there.close()
    lock_eventually(fcntl.flock, b, TRY_EXCLUSIVE)


def reused_owner():
    """The kernel often reuses the address of a closed file. The new open file must not inherit the old one's lock."""
    make("s")
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    for _ in range(100):
        with open(f"{A}/s") as holder:
            fcntl.flock(holder, EXCLUSIVE)
        with open(f"{A}/s"), open(f"{A}/s") as other:
            fcntl.flock(other, TRY_EXCLUSIVE)


def copies():
    """POSIX locks are released when their process closes the file or exits, even if a duplicate descriptor stays
    open."""
    a, b = make("c")
    copy = os.dup(a.fileno())
    fcntl.lockf(a, EXCLUSIVE)
    a.close()
    lock_and_fork = "f = open(sys.argv[1], 'r+'); fcntl.lockf(f, fcntl.LOCK_EX | fcntl.LOCK_NB); os.fork() or input()"
    child = run(lock_and_fork, f"{A}/c")
    assert child.wait() == 0, "still locked by a process that has closed the file"
    with open(f"{A}/c", "r+") as other:
        fcntl.lockf(other, TRY_EXCLUSIVE)
        assert would_block(fcntl.lockf, b, TRY_EXCLUSIVE)
    lock_eventually(fcntl.lockf, b, TRY_EXCLUSIVE)
    os.close(copy)
    child.communicate("\n")


def shown_pid(pid):
    """The kernel hides the pid from a kvfs in another PID namespace."""
    return 0 if "sidecar" in os.environ.get("KV_SETTING", "") else pid


def records():
    """POSIX locks: ranges, F_GETLK, and release on close. OFD locks survive the close of another descriptor."""
    a, b = make("r")
    fcntl.lockf(a, EXCLUSIVE, 4, 2)
    assert would_block(fcntl.lockf, b, TRY_EXCLUSIVE, 1, 5)
    fcntl.lockf(b, TRY_EXCLUSIVE, 4, 6)
    found = fcntl.fcntl(b, fcntl.F_GETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 0, 0))
    assert struct.unpack(FLOCK, found) == (fcntl.F_WRLCK, 0, 2, 4, shown_pid(os.getpid())), struct.unpack(FLOCK, found)
    a.close()
    lock_eventually(fcntl.lockf, b, TRY_EXCLUSIVE, 10, 0)
    fcntl.lockf(b, fcntl.LOCK_UN)

    a = open(f"{A}/r", "r+")
    fcntl.fcntl(a, F_OFD_SETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 5, 0))
    open(f"{A}/r").close()
    with open(f"{A}/r", "r+") as other:
        assert_range_locked(other, b)
    a.close()
    lock_eventually(fcntl.lockf, b, TRY_EXCLUSIVE, 10, 0)


def other_descriptor():
    a, b = make("o")
    fcntl.lockf(a, EXCLUSIVE)
    assert_range_locked(a, b)
    open(f"{A}/o").close()
    lock_eventually(fcntl.lockf, b, TRY_EXCLUSIVE)
    os.close(os.dup(b.fileno()))
    lock_eventually(fcntl.lockf, a, TRY_EXCLUSIVE)


def stopped_server():
    server = int(os.environ["SERVER_PID"])
    a, b = make("p")
    fcntl.lockf(a, EXCLUSIVE)
    fcntl.flock(a, EXCLUSIVE)
    os.kill(server, signal.SIGSTOP)
    try:
        a.close()
    finally:
        os.kill(server, signal.SIGCONT)
    fcntl.lockf(b, EXCLUSIVE)
    fcntl.flock(b, EXCLUSIVE)


def getlk():
    """F_GETLK never reports a process that has exited or closed the file, and finds the next live holder."""
    a, _ = make("g")
    lock = "f = os.fdopen(%d, 'r+'); fcntl.lockf(f, fcntl.LOCK_EX, 5, 0)"
    for _ in range(5):
        assert run(lock % a.fileno(), pass_fds=[a.fileno()]).wait() == 0  # the parent's descriptor stays open
        found = fcntl.fcntl(a, fcntl.F_GETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 0, 0))
        assert struct.unpack(FLOCK, found)[0] == fcntl.F_UNLCK, struct.unpack(FLOCK, found)
    assert run(lock % a.fileno(), pass_fds=[a.fileno()]).wait() == 0
    there = run("f = open(sys.argv[1], 'r+'); fcntl.lockf(f, fcntl.LOCK_EX, 5, 5); say('has'); input()", f"{A}/g")
    there.stdout.readline()
    found = fcntl.fcntl(a, fcntl.F_GETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 0, 0))
    assert struct.unpack(FLOCK, found) == (fcntl.F_WRLCK, 0, 5, 5, shown_pid(there.pid)), struct.unpack(FLOCK, found)
    there.communicate("\n")


def threads():
    """Two threads take the first lock on an open file concurrently."""
    barrier = threading.Barrier(2)
    failed = []

    def lock(file):
        barrier.wait()
        try:
            fcntl.flock(file, EXCLUSIVE)
        except OSError as error:
            failed.append(error)

    for _ in range(30):
        a, b = make("t")
        both = [threading.Thread(target=lock, args=(a,)) for _ in range(2)]
        for thread in both:
            thread.start()
        for thread in both:
            thread.join()
        assert not failed, failed
        assert would_block(fcntl.flock, b, TRY_EXCLUSIVE)


def mappings():
    """munmap(2) releases no locks, even if the mapped descriptor has been closed."""
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    a, b = make("m")
    address = libc.mmap(None, ctypes.c_size_t(4096), 1, 1, a.fileno(), ctypes.c_long(0))
    a.close()
    with open(f"{A}/m", "r+") as locked:
        fcntl.lockf(locked, EXCLUSIVE)
        libc.munmap(ctypes.c_void_p(address), ctypes.c_size_t(4096))
        assert_range_locked(locked, b)
    lock_eventually(fcntl.lockf, b, TRY_EXCLUSIVE)


def waits():
    """A waiting request can be interrupted, and is granted when the holder is killed."""
    a, b = make("w")

    class Alarm(Exception):
        pass

    def on_alarm(*_):
        raise Alarm

    def interrupt():
        while b" waits " not in subprocess.check_output(["kv", "locks"]):
            time.sleep(0.01)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGALRM)

    signal.signal(signal.SIGALRM, on_alarm)
    fcntl.flock(a, EXCLUSIVE)
    threading.Thread(target=interrupt, daemon=True).start()
    try:
        fcntl.flock(b, EXCLUSIVE)
        raise AssertionError("both have it")
    except Alarm:
        pass
    fcntl.flock(a, fcntl.LOCK_UN)
    lock_eventually(fcntl.flock, a, TRY_EXCLUSIVE)  # the interrupted request has left no lock
    fcntl.flock(a, fcntl.LOCK_UN)

    holder = run("f = open(sys.argv[1], 'r+'); fcntl.lockf(f, fcntl.LOCK_EX); say('has'); sys.stdin.read()", f"{A}/w")
    holder.stdout.readline()
    assert would_block(fcntl.lockf, b, TRY_EXCLUSIVE)
    holder.kill()
    fcntl.lockf(b, EXCLUSIVE)
    holder.wait()


def deadlock():
    """Two processes each hold a byte and request the other's. One gets EDEADLK, and the other gets the lock."""
    make("d")
    code = """
file, mine, other = open(sys.argv[1], "r+"), int(sys.argv[2]), int(sys.argv[3])
fcntl.lockf(file, fcntl.LOCK_EX, 1, mine)
say("has")
sys.stdin.readline()
try:
    fcntl.lockf(file, fcntl.LOCK_EX, 1, other)
    say("got it")
except OSError as error:
    say(error.errno)
"""
    both = run(code, f"{A}/d", "0", "1"), run(code, f"{B}/d", "1", "0")
    for process in both:
        process.stdout.readline()
    for process in both:
        process.stdin.write("\n")
        process.stdin.flush()
    results = sorted(process.stdout.readline().strip() for process in both)
    assert results == [str(errno.EDEADLK), "got it"], results


def count():
    """Increments a counter fifty times under a lock. Runs on several mounts in parallel."""
    with open(f"{A}/lock", "a") as lock:
        for _ in range(50):
            fcntl.flock(lock, EXCLUSIVE)
            with open(f"{A}/number") as file:
                number = int(file.read())
            with open(f"{A}/number", "w") as file:
                file.write(str(number + 1))
            fcntl.flock(lock, fcntl.LOCK_UN)


def rows():
    """Inserts rows, one per transaction. The argument B identifies the writer."""
    import sqlite3
    base = sqlite3.connect(f"{A}/base", timeout=60, isolation_level=None)
    for i in range(15):
        base.execute("insert into t values (?, ?)", (B, i))
    base.close()


globals()[check]()
