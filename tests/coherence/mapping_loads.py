"""The workers of mappings.py. Each is a process on one mount, which runs sessions on one file until its round ends.

SIGBUS kills a worker, as it does a real program. So a worker appends each write to a local history before it makes it,
and a supervisor replaces a worker that has died.
"""
import contextlib
import ctypes
import dataclasses
import errno
import fcntl
import json
import mmap
import multiprocessing
import os
import random
import resource
import signal
import time
import traceback

from mapping_model import COUNTER_BYTES, Increment, RowWrite

LOADS = ("rows", "pwrite", "flock", "fcntl", "row-locks", "mkdir")
WITHOUT_LOCK = ("rows", "pwrite")
LOCK_FILES = ("flock", "fcntl")
NEED_STORE_LOCKS = (*LOCK_FILES, "row-locks")
SESSION_STEPS = (1, 2, 5, 20, 60)
PAUSES_S = (0, 0, 0.001, 0.003, 0.01, 0.03)
RETRY_S = 0.02  # after an error
MS_SYNC = 4

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.mmap.restype = ctypes.c_ssize_t
LIBC.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
LIBC.msync.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int]
LIBC.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]


@dataclasses.dataclass
class File:
    load: str
    key: str
    rows: int
    row_bytes: int

    @property
    def size_bytes(self):
        return self.rows * self.row_bytes


def call(name, function, *arguments):
    """Makes a system call. An error has the call's name as its `filename`."""
    try:
        return function(*arguments)
    except OSError as error:
        raise OSError(error.errno, error.strerror, name) from None


def call_libc(name, *arguments):
    result = getattr(LIBC, name)(*arguments)
    if result == -1:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), name)
    return result


@contextlib.contextmanager
def opened(path):
    descriptor = call("open", os.open, path, os.O_RDWR)
    try:
        yield descriptor
    except OSError:
        with contextlib.suppress(OSError):  # the first error is the cause
            os.close(descriptor)
        raise
    call("close", os.close, descriptor)


class Descriptor:
    def __init__(self, descriptor, _size_bytes):
        self.descriptor = descriptor

    def read(self, offset, count):
        data = call("pread", os.pread, self.descriptor, count, offset)
        assert len(data) == count, "a short read"
        return data

    def write(self, offset, data):
        if call("pwrite", os.pwrite, self.descriptor, data, offset) != len(data):
            raise OSError(errno.EIO, "a short write", "a short pwrite")

    def sync(self):
        call("fsync", os.fsync, self.descriptor)

    def close(self):
        pass


class Mapping:
    """Python's mmap would duplicate the descriptor, and ignore an error of closing the duplicate."""

    def __init__(self, descriptor, size_bytes):
        self.size_bytes = size_bytes
        self.address = call_libc("mmap", None, size_bytes, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, descriptor, 0)

    def read(self, offset, count):
        return ctypes.string_at(self.address + offset, count)

    def write(self, offset, data):
        ctypes.memmove(self.address + offset, data, len(data))

    def sync(self):
        call_libc("msync", self.address, self.size_bytes, MS_SYNC)

    def close(self):
        call_libc("munmap", self.address, self.size_bytes)


class Worker:
    """The subclasses define step(). `until` is the shared time at which the round ends."""

    def __init__(self, mount, number, file, access):
        self.host, self.file, self.access, self.path = mount.name, file, access, f"{mount.path}/{file.key}"
        self.who = f"{mount.name}.{number}({self.role()})"
        self.history_path = f"{mount.harness.workdir}/history-{file.load}-{number}"
        self.suspension = mount.suspension
        self.process = self.until = self.rng = self.history = None

    def role(self):
        return "mapping" if self.access is Mapping else "pwrite"

    def start(self, until, seed):
        self.until = until
        self.process = multiprocessing.Process(target=self.supervise, args=(seed,), daemon=True)
        self.process.start()

    def kill(self):
        if self.process and self.process.is_alive():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.kill()  # if it has no group yet

    def is_running(self):
        return time.monotonic() < self.until.value

    def record(self, *event):
        os.write(self.history, json.dumps([time.monotonic(), *event]).encode() + b"\n")

    def supervise(self, seed):
        os.setpgid(0, 0)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        self.history = os.open(self.history_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND, 0o600)
        seeds = random.Random(f"{seed} {self.file.key} {self.who}")
        while self.is_running():
            self.rng = random.Random(seeds.random())
            if not (child := os.fork()):
                self.run_and_exit()
            status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
            if status == -signal.SIGBUS:
                self.record("error", "SIGBUS")
                self.recover()
                time.sleep(RETRY_S)
            elif status:
                raise SystemExit(f"{self.who} has ended with status {status}")

    def recover(self):
        pass

    def run_and_exit(self):
        try:
            while self.is_running():
                if self.suspension.value == 1:  # nothing may be mounted
                    time.sleep(RETRY_S)
                else:
                    self.try_session()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)

    def try_session(self):
        try:
            with opened(self.path) as descriptor, contextlib.closing(self.access(descriptor, self.file.size_bytes)) as data:
                self.record("opened")
                self.run_session(descriptor, data)
                self.rng.choice((data, data, Descriptor(descriptor, 0))).sync()
            self.record("acknowledged")
        except OSError as error:
            self.record("error", f"{errno.errorcode[error.errno]} from {error.filename}")
            time.sleep(RETRY_S)

    def run_session(self, descriptor, data):
        pause_s, sync_share = self.rng.choice(PAUSES_S), self.rng.choice((0, 0, 0.3, 1))
        for _ in range(self.rng.choice(SESSION_STEPS)):
            if not self.is_running():
                break
            self.step(descriptor, data, self.rng.random() < sync_share)
            time.sleep(self.rng.uniform(0, pause_s))

    def step(self, descriptor, data, syncs):
        raise NotImplementedError

    def read_events(self):
        with open(self.history_path, encoding="ascii") as file:
            return [json.loads(line) for line in file]

    def read_history(self):
        """Returns the worker's writes, and its errors."""
        writes, errors, session = [], [], []
        for time_s, event, *details in self.read_events():
            if event in ("released", "error") and session and isinstance(session[-1], Increment):
                session[-1].released_s = min(session[-1].released_s, time_s)
            if event == "row":
                row, seen, value = details
                session.append(RowWrite(self.who, row, seen and bytes.fromhex(seen), bytes.fromhex(value), time_s))
            elif event == "increment":
                session.append(Increment(self.who, *details))
            elif event in ("acknowledged", "error"):
                for write in session:
                    write.is_acknowledged = event == "acknowledged"
                writes, errors, session = writes + session, errors + details, []
        return writes, errors


class Reader(Worker):
    """Only reads a writable mapping. What it sees may lag, but its pages must undo nothing."""

    def role(self):
        return "reader"

    def run_session(self, descriptor, data):
        for _ in range(self.rng.choice(SESSION_STEPS) * 10):
            if not self.is_running():
                break
            data.read(0, self.file.size_bytes)
            time.sleep(self.rng.uniform(0, 0.01))


class RowWriter(Worker):
    own_rows = range(0)

    def step(self, descriptor, data, syncs):
        row, value = self.rng.choice(self.own_rows), self.rng.randbytes(self.file.row_bytes)
        offset = row * len(value)

        # Without the read, the page fault is that of a store.
        seen = data.read(offset, len(value)).hex() if self.rng.random() < 0.7 else None
        self.record("row", row, seen, value.hex())
        data.write(offset, value)
        if syncs:
            data.sync()


class Counter(Worker):
    """The subclasses define the context manager locked()."""

    def step(self, descriptor, data, syncs):
        row, requested_s = self.rng.randrange(self.file.rows), time.monotonic()
        offset = row * self.file.row_bytes
        with self.locked(descriptor, offset) as is_locked:
            if not is_locked:
                return
            locked_s = time.monotonic()
            seen = int.from_bytes(data.read(offset, COUNTER_BYTES), "little")
            self.record("increment", row, seen, requested_s, locked_s)
            data.write(offset, (seen + 1).to_bytes(COUNTER_BYTES, "little"))
            if syncs:
                data.sync()
        self.record("released")

    def locked(self, descriptor, offset):
        raise NotImplementedError


class LockFileCounter(Counter):
    lock_file = None  # a descriptor that stays open for the session, or None if closing releases each lock

    def run_session(self, descriptor, data):
        with opened(f"{self.path}.lock") if self.rng.random() < 0.5 else contextlib.nullcontext() as self.lock_file:
            super().run_session(descriptor, data)

    @contextlib.contextmanager
    def locked(self, descriptor, offset):
        lock = fcntl.flock if self.file.load == "flock" else fcntl.lockf
        if self.lock_file is None:
            with opened(f"{self.path}.lock") as lock_file:
                call("lock", lock, lock_file, fcntl.LOCK_EX)
                yield True
        else:
            call("lock", lock, self.lock_file, fcntl.LOCK_EX)
            yield True
            call("unlock", lock, self.lock_file, fcntl.LOCK_UN)


class RowLockCounter(Counter):
    @contextlib.contextmanager
    def locked(self, descriptor, offset):
        call("lock", fcntl.lockf, descriptor, fcntl.LOCK_EX, self.file.row_bytes, offset)
        yield True
        call("unlock", fcntl.lockf, descriptor, fcntl.LOCK_UN, self.file.row_bytes, offset)


class MkdirCounter(Counter):
    """A mkdir or rmdir that fails may have happened, so it is not repeated. The lock can then stay until the round ends."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.is_holder = multiprocessing.Value("b", 0, lock=False)

    @contextlib.contextmanager
    def locked(self, descriptor, offset):
        while self.is_running() and not self.is_holder.value:
            try:
                call("mkdir", os.mkdir, f"{self.path}.lock")
                self.is_holder.value = 1
            except FileExistsError:
                time.sleep(self.rng.uniform(0, 0.004))
        try:
            yield self.is_holder.value
        finally:
            self.unlock()

    def unlock(self):
        if self.is_holder.value:
            self.is_holder.value = 0
            call("rmdir", os.rmdir, f"{self.path}.lock")

    def recover(self):
        with contextlib.suppress(OSError):
            self.unlock()


def plan_file(load, directory, rng):
    if load in WITHOUT_LOCK:
        row_bytes = rng.choice((3, 8, 100, 1000))
        return File(load, f"{directory}/{load}", rng.choice((60, 300, 8192 // row_bytes + 60)), row_bytes)
    return File(load, f"{directory}/{load}", rng.choice((2, 5) if load == "row-locks" else (1, 1, 5)), rng.choice((8, 1504)))


def plan_workers(file, mounts, rng):
    """Returns the workers of one file. The hosts get their roles at random, and in some rounds one host only reads."""
    hosts = rng.sample(mounts, len(mounts))
    reading_hosts = rng.choice(([], [hosts[-1]], [hosts[0], hosts[-1]]))
    if len(reading_hosts) == 1:
        hosts.pop()

    if file.load == "pwrite":
        roles = [(hosts[0], Mapping), (hosts[0], Descriptor), (hosts[1], Descriptor)]
        roles += [(host, rng.choice((Mapping, Descriptor))) for host in hosts[2:]]
    elif file.load in NEED_STORE_LOCKS:
        roles = [(hosts[0], Mapping)] + [(host, rng.choice((Mapping, Descriptor))) for host in [*hosts[1:], rng.choice(hosts)]]
    else:  # with mkdir, nothing tells a mount to write its pages back before another host's pread
        roles = [(host, Mapping) for host in [*hosts, rng.choice(hosts)]]

    kind = {"flock": LockFileCounter, "fcntl": LockFileCounter, "row-locks": RowLockCounter, "mkdir": MkdirCounter}
    workers = [kind.get(file.load, RowWriter)(host, number, file, access) for number, (host, access) in enumerate(roles)]
    if file.load in WITHOUT_LOCK:
        for number, worker in enumerate(workers):
            worker.own_rows = range(number, file.rows, len(workers))
    return workers + [Reader(host, number, file, Mapping) for number, host in enumerate(reading_hosts, len(workers))]
