"""Locks from two mounts of one server, A and B.

    locks.py A B CHECK

Each function below is one check.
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
WHOLE, NOW = fcntl.LOCK_EX, fcntl.LOCK_EX | fcntl.LOCK_NB
F_OFD_GETLK, F_OFD_SETLK = 36, 37
FLOCK = "hhqqi4x"  # struct flock


def refused(lock, *arguments):
    try:
        lock(*arguments)
    except BlockingIOError:
        return True
    return False


def soon(lock, *arguments):
    """What was let go on another host is free within moments."""
    deadline = time.time() + 20
    while refused(lock, *arguments):
        assert time.time() < deadline, "still locked"
        time.sleep(0.01)


def make(name, text="0123456789"):
    with open(f"{A}/{name}", "w") as file:
        file.write(text)
    return open(f"{A}/{name}", "r+"), open(f"{B}/{name}", "r+")


def run(code, *arguments, **options):
    """Another process; `say` there is read() here."""
    head = "import fcntl, os, sys, time\ndef say(text): print(text, flush=True)\n"
    return subprocess.Popen([sys.executable, "-c", head + code, *arguments], stdin=subprocess.PIPE,
                            stdout=subprocess.PIPE, text=True, **options)


def closes():
    """flock(2) ends with the last descriptor of an open file, whoever has it; nothing else ends it."""
    a, b = make("f")
    for _ in range(10):  # each time a new one, never unlocked
        with open(f"{A}/f") as file:
            fcntl.flock(file, WHOLE)
            assert refused(fcntl.flock, b, NOW)
    soon(fcntl.flock, b, NOW)
    fcntl.flock(b, fcntl.LOCK_UN)

    fcntl.flock(a, WHOLE)
    child = run("sys.stdin.read()", pass_fds=[a.fileno()])
    a.close()
    open(f"{A}/f").close()  # another one of the same file
    assert refused(fcntl.flock, b, NOW)
    time.sleep(0.1)
    assert refused(fcntl.flock, b, NOW)
    child.communicate()
    soon(fcntl.flock, b, NOW)
    fcntl.flock(b, fcntl.LOCK_UN)

    here, there = socket.socketpair()
    with open(f"{A}/f") as sent:
        fcntl.flock(sent, WHOLE)
        socket.send_fds(here, [b"a file"], [sent.fileno()])
    time.sleep(0.1)
    assert refused(fcntl.flock, b, NOW)
    there.close()
    soon(fcntl.flock, b, NOW)


def successors():
    """Who opens the file next often gets the address that the kernel had for the last, but not its lock."""
    make("s")
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    for _ in range(100):
        with open(f"{A}/s") as holder:
            fcntl.flock(holder, WHOLE)
        with open(f"{A}/s"), open(f"{A}/s") as other:
            fcntl.flock(other, NOW)


def copies():
    """fcntl(2) locks of a process end when it closes the file or ends, though a copy of the descriptor stays open."""
    a, b = make("c")
    copy = os.dup(a.fileno())
    fcntl.lockf(a, WHOLE)
    a.close()
    lock_and_fork = "f = open(sys.argv[1], 'r+'); fcntl.lockf(f, fcntl.LOCK_EX | fcntl.LOCK_NB); os.fork() or input()"
    child = run(lock_and_fork, f"{A}/c")
    assert child.wait() == 0, "still locked by a process that has closed the file"
    with open(f"{A}/c", "r+") as other:
        fcntl.lockf(other, NOW)
        assert refused(fcntl.lockf, b, NOW)
    soon(fcntl.lockf, b, NOW)
    os.close(copy)
    child.communicate("\n")


def records():
    """fcntl(2): ranges, who is in the way, and that any close by the process ends them; not so those of OFD."""
    a, b = make("r")
    fcntl.lockf(a, WHOLE, 4, 2)
    assert refused(fcntl.lockf, b, NOW, 1, 5)
    fcntl.lockf(b, NOW, 4, 6)
    found = fcntl.fcntl(b, fcntl.F_GETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 0, 0))
    assert struct.unpack(FLOCK, found) == (fcntl.F_WRLCK, 0, 2, 4, os.getpid()), struct.unpack(FLOCK, found)
    open(f"{A}/r").close()
    soon(fcntl.lockf, b, NOW, 10, 0)
    fcntl.lockf(b, fcntl.LOCK_UN)

    fcntl.fcntl(a, F_OFD_SETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 5, 0))
    open(f"{A}/r").close()
    time.sleep(0.1)
    assert refused(fcntl.lockf, b, NOW, 10, 0)
    a.close()
    soon(fcntl.lockf, b, NOW, 10, 0)


def asked():
    """F_GETLK names nobody who has ended, or has closed the file, at once; and goes on to the next who is there."""
    a, _ = make("g")
    lock = "f = os.fdopen(%d, 'r+'); fcntl.lockf(f, fcntl.LOCK_EX, 5, 0)"
    for _ in range(5):
        assert run(lock % a.fileno(), pass_fds=[a.fileno()]).wait() == 0  # our copy of the descriptor stays
        found = fcntl.fcntl(a, fcntl.F_GETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 0, 0))
        assert struct.unpack(FLOCK, found)[0] == fcntl.F_UNLCK, struct.unpack(FLOCK, found)
    assert run(lock % a.fileno(), pass_fds=[a.fileno()]).wait() == 0
    there = run("f = open(sys.argv[1], 'r+'); fcntl.lockf(f, fcntl.LOCK_EX, 5, 5); say('has'); input()", f"{A}/g")
    there.stdout.readline()
    found = fcntl.fcntl(a, fcntl.F_GETLK, struct.pack(FLOCK, fcntl.F_WRLCK, 0, 0, 0, 0))
    assert struct.unpack(FLOCK, found) == (fcntl.F_WRLCK, 0, 5, 5, there.pid), struct.unpack(FLOCK, found)
    there.communicate("\n")


def threads():
    """Two threads lock an open file for the first time, at once."""
    gate = threading.Barrier(2)
    failed = []

    def lock(file):
        gate.wait()
        try:
            fcntl.flock(file, WHOLE)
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
        assert refused(fcntl.flock, b, NOW)


def mappings():
    """munmap(2) ends no locks, even of a file whose descriptor was closed since."""
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    a, b = make("m")
    address = libc.mmap(None, ctypes.c_size_t(4096), 1, 1, a.fileno(), ctypes.c_long(0))
    a.close()
    with open(f"{A}/m", "r+") as locked:
        fcntl.lockf(locked, WHOLE)
        libc.munmap(ctypes.c_void_p(address), ctypes.c_size_t(4096))
        time.sleep(0.1)
        assert refused(fcntl.lockf, b, NOW)
    soon(fcntl.lockf, b, NOW)


def waits():
    """Who waits can be interrupted, and is next when the holder is killed."""
    a, b = make("w")

    class Alarm(Exception):
        pass

    def on_alarm(*_):
        raise Alarm

    signal.signal(signal.SIGALRM, on_alarm)
    fcntl.flock(a, WHOLE)
    signal.setitimer(signal.ITIMER_REAL, 0.1)
    try:
        fcntl.flock(b, WHOLE)
        raise AssertionError("both have it")
    except Alarm:
        pass
    fcntl.flock(a, fcntl.LOCK_UN)
    fcntl.flock(b, NOW)  # the one that was interrupted has left nothing behind
    fcntl.flock(b, fcntl.LOCK_UN)

    holder = run("f = open(sys.argv[1], 'r+'); fcntl.lockf(f, fcntl.LOCK_EX); say('has'); sys.stdin.read()", f"{A}/w")
    holder.stdout.readline()
    assert refused(fcntl.lockf, b, NOW)
    holder.kill()
    fcntl.lockf(b, WHOLE)
    holder.wait()


def deadlock():
    """Each has a byte and wants the other's: one is told so, and the other gets it."""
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
    said = sorted(process.stdout.readline().strip() for process in both)
    assert said == [str(errno.EDEADLK), "got it"], said


def count():
    """Adds one to a number fifty times, under a lock; started on several mounts at once."""
    with open(f"{A}/lock", "a") as lock:
        for _ in range(50):
            fcntl.flock(lock, WHOLE)
            with open(f"{A}/number") as file:
                number = int(file.read())
            with open(f"{A}/number", "w") as file:
                file.write(str(number + 1))
            fcntl.flock(lock, fcntl.LOCK_UN)


def rows():
    """Adds rows to a table, each in a transaction of its own; B says whose they are."""
    import sqlite3
    base = sqlite3.connect(f"{A}/base", timeout=60, isolation_level=None)
    for i in range(15):
        base.execute("insert into t values (?, ?)", (B, i))
    base.close()


globals()[check]()
