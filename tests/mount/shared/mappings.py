"""Checks writable mappings of one file on several hosts. Each program waits for its next step, so no check races.

Usage: mappings.py CHECK FILE_ON_A FILE_ON_B [COMMAND...]
"""
import ctypes
import errno
import mmap
import multiprocessing
import os
import signal
import subprocess
import sys
import time  # noqa: F401 (for the programs' statements)

check, A, B, *commands = sys.argv[1:]

PAGE = mmap.PAGESIZE
MIB = 1 << 20
TWINS_BYTES = 64 * MIB
LOUD = (errno.EIO, signal.SIGBUS)
PUNCH_HOLE, ZERO_RANGE = 3, 16


class Program:
    """A process that maps the file, and runs statements on `memory` and `fd`."""

    def __init__(self, path, before=""):
        self.pipe, child = multiprocessing.Pipe()
        self.process = multiprocessing.get_context("fork").Process(target=self.serve, args=(child,), daemon=True)
        self.process.start()
        child.close()
        self.run(f"path = {path!r}; {before or 'pass'}; fd = os.open(path, os.O_RDWR); memory = mmap.mmap(fd, 0)")

    @staticmethod
    def serve(pipe):
        names = dict(globals())
        while True:
            statement = pipe.recv()
            try:
                exec(statement, names)
                pipe.send(0)
            except OSError as error:
                pipe.send(error.errno)

    def result(self):
        """Returns 0, an errno, or the signal that has ended the program."""
        assert self.pipe.poll(90), "a program hangs"
        try:
            return self.pipe.recv()
        except EOFError:
            self.process.join()
            return -self.process.exitcode

    def attempt(self, statement):
        self.pipe.send(statement)
        return self.result()

    def run(self, statement):
        result = self.attempt(statement)
        assert result == 0, f"{statement}: {result}"


def fallocate(fd, mode, offset, length):
    return ctypes.CDLL(None).fallocate(fd, mode, ctypes.c_long(offset), ctypes.c_long(length))


def shell(number=0):
    subprocess.run(commands[number], shell=True, check=True)


def create(size, has_owner=True):
    """Fills the file with dots, because null bytes would need no twin. Uses neither mount's page cache."""
    subprocess.run(["kv", "set", "file"], input=b"." * size, check=True, stdout=subprocess.DEVNULL)
    if not has_owner:
        os.setxattr(A, "user.kv.mapped", b"0")


def expect(start):
    stored = subprocess.run(["kv", "get", "file"], check=True, stdout=subprocess.PIPE).stdout[:len(start)]
    assert stored == start, stored


def overwrite(offset, data):
    fd = os.open(B, os.O_WRONLY)
    os.pwrite(fd, data, offset)
    os.fsync(fd)
    os.close(fd)


def statistic(path, name):
    with open(f"{os.path.dirname(path)}/.kvfs/stats") as stats:
        return int(dict(line.split(": ", 1) for line in stats)[name])


# --- a write-back never undoes bytes that its host has not seen ---

def merge():
    create(PAGE, has_owner=False)
    first, second = Program(A), Program(B)
    for turn in range(3):
        first.run(f"memory[{2 * turn}] = ord('a')")
        second.run(f"memory[{2 * turn + 1}] = ord('b')")
        second.run("memory.flush()")
        first.run("memory.flush()")
    expect(b"ababab.")


def conflict():
    """Both hosts increment one byte. Once the first msync has succeeded, the other host must learn of its loss."""
    create(PAGE, has_owner=False)
    first, second = Program(A), Program(B)
    first.run("memory[0] += 1")
    second.run("memory[0] += 1; memory.flush()")
    assert first.attempt("memory.flush()") == errno.EIO
    expect(b"/.")
    if not commands:
        assert first.attempt("while True: memory[1]") == signal.SIGBUS
    Program(A).run("memory[0] += 1; memory.flush()")
    expect(b"0.")


def beside_a_writer():
    """The command writes b to the second byte."""
    create(PAGE)
    program = Program(A)
    program.run("memory[0] = memory[2] = ord('a')")
    shell()
    program.run("memory.flush()")
    expect(b"aba.")


def beside_an_appender():
    """The kernel's size of a small file is always behind, and the page is read again after each append."""
    create(100)
    program, appender = Program(A), os.open(B, os.O_WRONLY | os.O_APPEND)
    program.pipe.send("""
for turn in range(1000):
    assert memory[0] == (ord('.') + turn) % 256
    memory[0] = (memory[0] + 1) % 256
    time.sleep(0.0005)
memory.flush()""")
    while not program.pipe.poll(0.001):
        os.write(appender, b"x")
    assert program.result() == 0
    expect(bytes([(ord(".") + 1000) % 256]) + b"." * 99 + b"x")


def truncated_by_another_host():
    create(2 * PAGE)
    program = Program(A)
    program.run("memory[9] = ord('a')")
    subprocess.run(["kv", "set", "file", "short"], check=True, stdout=subprocess.DEVNULL)
    assert program.attempt("memory.flush()") == errno.EIO
    assert os.stat(B).st_size == 5
    expect(b"short")


def beyond_the_bound():
    create(TWINS_BYTES + 8 * MIB)
    program = Program(A)
    scan = f"sum(memory[i] for i in range({MIB}, len(memory), {PAGE}))"
    program.run(f"memory[0] = ord('a'); {scan}; memory.flush()")
    assert statistic(A, "mapped.twin_bytes") <= 4 * MIB

    program = Program(A)
    program.run(f"memory[0] = memory[2] = ord('c'); {scan}")
    overwrite(1, b"b")
    assert program.attempt("memory.flush()") in LOUD
    assert statistic(A, "mapped.twin_bytes") <= TWINS_BYTES
    expect(b"ab.")


def after_a_scan():
    """The mount has deferred the copies of the last pages."""
    size = 16 * MIB - 9
    create(size)
    program = Program(A)
    program.run("sum(memory[i] for i in range(0, len(memory), PAGE))")
    program.run(f"memory[-{PAGE + 3}] = memory[-3] = memory[-1] = ord('a')")
    overwrite(size - 2, b"b")
    program.run("memory.flush()")
    expect(b"." * (size - PAGE - 3) + b"a" + b"." * (PAGE - 1) + b"aba")


def pages_of_a_reader():
    """The kernel has the page before the mount has seen O_RDWR. The command runs before each write-back."""
    read = "os.pread(os.open(path, os.O_RDONLY), 1, 0)"
    create(PAGE)
    program = Program(A, read)
    program.run("memory[0] = ord('a')")
    shell()
    program.run("memory.flush(); memory.close(); os.close(fd)")
    expect(b"a.")

    os.unlink(B)
    create(PAGE)
    program = Program(A, read)
    program.run("memory[0] = memory[2] = ord('a')")
    shell(1)
    result = program.attempt("memory.flush()")
    assert result in (0, *LOUD)
    expect(b".b." if result else b"aba")


def zeroed_by_the_kernel():
    """A store of the byte that was there before a hole or a truncation is a change."""
    create(2 * PAGE)
    program = Program(A)
    program.run("memory[0]; assert fallocate(fd, PUNCH_HOLE, 1, 3) == 0")
    program.run("memory[2] = ord('.'); memory.flush()")
    expect(b".\0.\0.")
    program.run("os.ftruncate(fd, 5); os.ftruncate(fd, PAGE); memory[6] = ord('.'); memory.flush(0, PAGE)")
    expect(b".\0.\0.\0.\0")


def not_zeroed_after_a_failure():
    create(PAGE)
    program = Program(A)
    program.run("memory[0]; assert fallocate(fd, ZERO_RANGE, 1, 1 << 50) == -1")
    program.run("memory[1:] = bytes(PAGE - 1); memory.flush()")
    expect(b"." + bytes(PAGE - 1))


def own_descriptor():
    """A write(2) to a mapped page is no change by the mapping, and a store that reverts it is one."""
    create(PAGE)
    program = Program(A)
    program.run("memory[0]; os.pwrite(fd, b'xy', 1); memory[1] = ord('.'); memory.flush()")
    expect(b"..y.")


def reverted_store():
    """After a write-back, a store of the byte that the kernel has read is a change."""
    create(PAGE)
    Program(A).run("memory[0] = memory[1] = ord('a'); memory.flush(); memory[0] = ord('.'); memory.flush()")
    expect(b".a.")


def modified_during():
    """The command restarts a daemon or a node."""
    create(4 * PAGE)
    program = Program(A)
    program.run("memory[0] = memory[3 * PAGE] = ord('a')")
    shell()
    program.run("memory[1] = ord('a'); memory.flush()")
    expect(b"aa." + b"." * (3 * PAGE - 3) + b"a.")


def written_during():
    """The command also writes b to the second byte, while the mount cannot follow."""
    create(PAGE)
    program = Program(A)
    program.run("memory[0] = memory[2] = ord('a')")
    shell()
    result = program.attempt("memory.flush()")
    assert result in (0, *LOUD)
    expect(b".b." if result else b"aba")


# --- one host at a time has the writable pages ---

def one_memory():
    """Each host sees the other's stores without an msync or a lock. The command, if any, runs in between."""
    create(MIB)
    programs = [Program(A), Program(B)]
    for turn in range(12):
        programs[turn % 2].run(f"assert memory[0] == memory[-1] == {ord('.') + turn}; memory[0] += 1; memory[-1] += 1")
        if commands and turn in (4, 7):
            shell()
    for program in programs:
        program.run("memory.flush()")
    expect(b":.")


def busy():
    """Two programs on each host never pause. A directory is their lock."""
    create(4 * MIB)
    programs = [Program(path) for path in (A, B, A, B)]
    for program in programs:
        program.pipe.send("""
for turn in range(15):
    while True:
        try:
            os.mkdir(path + ".lock")
            break
        except FileExistsError:
            memory[turn * 200000]
    memory[0] += 1
    os.rmdir(path + ".lock")
memory.flush()""")
    assert [program.result() for program in programs] == [0] * 4
    expect(bytes([ord(".") + 60]))


def readers():
    """Readers of a model keep their pages, and do not wait for a host that the command has stopped."""
    create(32 * MIB)
    scan = f"sum(memory[i] for i in range(0, len(memory), {PAGE}))"
    first, second = Program(A), Program(B)
    first.run(scan)
    reads = statistic(A, "calls.read")
    second.run("memory[0]")
    first.run(scan)
    assert statistic(A, "calls.read") == reads + 1  # that of the counters
    assert statistic(A, "mapped.handovers") == 0

    waits = statistic(B, "mapped.waits")
    shell()
    second.run("memory.close(); os.close(fd)")
    Program(B).run(scan)
    assert statistic(B, "mapped.waits") == waits
    shell(1)


def readers_of_a_small_file():
    create(PAGE)
    programs = [Program(A), Program(B)]
    for turn in range(40):
        programs[turn % 2].run("memory[0]")
    assert statistic(A, "mapped.handovers") + statistic(B, "mapped.handovers") <= 8


def store_after_sharing():
    """The first store of a reader reaches the other host without an msync, long before the kernel's own write-back."""
    for size, scans in ((PAGE, 20), (16 * MIB, 1)):
        for writer in range(2):
            subprocess.run(["kv", "del", "file"], check=False, stdout=subprocess.DEVNULL)
            create(size)
            programs = [Program(A), Program(B)]
            for program in programs * scans:
                program.run("memory[:]")
            programs[writer].run("memory[0] = ord('a')")
            programs[1 - writer].run("signal.alarm(10)\nwhile memory[0] != ord('a'): time.sleep(0.01)\nsignal.alarm(0)")
            programs[1 - writer].run("memory[0] = ord('.')")
            for program in programs:
                program.run("memory.flush(); memory.close(); os.close(fd)")
            expect(b".")


def stopped_owner():
    """The commands stop and continue the daemon of A."""
    create(PAGE)
    first, second = Program(A), Program(B)
    first.run("memory[0] = ord('a')")
    shell()
    second.run("memory[1] = ord('b'); memory.flush()")
    shell(1)
    first.run("memory.flush()")
    expect(b"ab.")


globals()[check]()
