"""The checks of writeback.bats: writeback.py CHECK...

M is a mount with the option writeback, and OTHER a mount of the same store without it.
"""
import contextlib
import ctypes
import errno
import fcntl
import io
import itertools
import mmap
import os
import random
import signal
import subprocess
import sys
import tarfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import msgpack
from raw_client import RawClient

M, OTHER = os.environ["M"], os.environ["OTHER"]
SERVER_PID, MOUNT_PID = int(os.environ["SERVER_PID"]), int(os.environ["MOUNT_PID"])
store = None if sys.argv[1] in ("archive", "appends") else RawClient(os.environ["KV_STORE"])


def metric(name):
    with open(f"{M}/.kvfs/stats", encoding="ascii") as stats:
        return int(dict(line.split(": ", 1) for line in stats)[name])


def create(name, flags=0):
    return os.open(f"{M}/{name}", os.O_RDWR | os.O_CREAT | flags, 0o644)


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def error_of(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return error.errno
    return 0


def is_asleep(pid):
    with open(f"/proc/{pid}/stat", encoding="ascii") as stat:
        return stat.read().rpartition(")")[2].split()[0] == "S"


def stop(pid):
    """kill(2) returns before the process has stopped."""
    def state():
        with open(f"/proc/{pid}/stat", encoding="ascii") as stat:
            return stat.read().rpartition(")")[2].split()[0]

    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: state() == "T")


@contextlib.contextmanager
def stopped(pid):
    try:
        stop(pid)
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def archive():
    with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as tar:
        for number in range(500):
            if number % 25 == 0:
                directory = tarfile.TarInfo(f"dir{number}")
                directory.type, directory.mode, directory.uid, directory.gid = tarfile.DIRTYPE, 0o755, *ids()
                tar.addfile(directory)
            file = tarfile.TarInfo(f"{directory.name}/file{number}")
            file.size, file.mtime, file.uid, file.gid = 1 + number * 8, 10**9 + number, *ids()
            tar.addfile(file, io.BytesIO(os.urandom(file.size)))


def ids():
    return os.geteuid(), os.getegid()


def returns_at_once():
    file = create("at-once")
    with stopped(SERVER_PID):
        os.write(file, b"some data")
        os.ftruncate(file, 4)
        os.fchmod(file, 0o600)
        os.fchown(file, *ids())
        os.utime(file, (5, 7))
    os.close(file)
    status = os.stat(f"{OTHER}/at-once")
    assert (status.st_mode & 0o777, status.st_mtime, store.call("get", "at-once")) == (0o600, 7, b"some")


def own_view():
    """Each call follows a write that is still buffered, and must see it."""
    file, appender, copy = create("own"), create("own", os.O_APPEND), create("copy")
    direct = os.open(f"{M}/own", os.O_RDONLY | os.O_DIRECT)

    def listed_size():
        return next(entry for entry in os.scandir(M) if entry.name == "own").stat().st_size

    def copied():
        return os.pread(copy, os.copy_file_range(file, copy, 1000, 0, 0), 0)

    def mapped():
        with mmap.mmap(file, 0) as mapping:
            return mapping[:]

    expected = b""
    for view in (lambda: os.stat(f"{M}/own").st_size, listed_size, lambda: os.lseek(file, 0, os.SEEK_END),
                 lambda: os.lseek(file, 0, os.SEEK_HOLE), lambda: os.pread(file, 1000, 0),
                 lambda: os.pread(direct, 4096, 0), copied, mapped):
        os.pwrite(file, b"written", len(expected))
        os.write(appender, b"appended")
        expected += b"writtenappended"
        assert view() in (expected, len(expected)), view
    os.pwrite(file, b"!", len(expected))
    os.posix_fallocate(file, 0, len(expected) + 2)
    assert store.call("get", "own") == expected + b"!\0"

    os.pwrite(file, b"final", 0)
    before = os.fstat(file)
    os.fsync(file)
    assert os.stat(f"{OTHER}/own").st_mtime_ns == before.st_mtime_ns

    os.ftruncate(file, 0)
    assert (os.fstat(file).st_size, listed_size(), os.pread(file, 9, 0), os.pread(direct, 4096, 0)) == (0, 0, b"", b"")
    for descriptor in file, appender, copy, direct:
        os.close(descriptor)


def read_back():
    """Reads between scattered writes, as a linker does, and also while earlier writes are in flight."""
    store.call("set", "output", b"old" * 100000)
    file, expected, rng = create("output", os.O_TRUNC), bytearray(), random.Random(os.environ.get("KV_TEST_SEED", "1"))
    before = metric("writeback.waits")
    for number in range(600):
        offset, data = rng.randrange(4 << 20), rng.randbytes(600000 if number % 100 == 50 else 1000)
        expected.extend(bytes(max(offset - len(expected), 0)))
        expected[offset:offset + len(data)] = data
        os.pwrite(file, data, offset)
        if number == 300:
            expected.extend(bytes(100000))
            os.ftruncate(file, len(expected))
        for start in offset, rng.randrange(len(expected)), len(expected) - 10, len(expected):
            assert os.pread(file, 4096, start) == expected[start:start + 4096]
    print(metric("writeback.waits") - before)
    os.close(file)
    assert store.call("get", "output") == expected


def fault_between_writes():
    """A page fault is a paged read on every kernel."""
    file = create("mapped")
    os.ftruncate(file, 100 * mmap.PAGESIZE)
    with mmap.mmap(file, 0, prot=mmap.PROT_READ) as pages:
        pages.madvise(mmap.MADV_RANDOM)  # the mount has not cached the other pages
        before = metric("writeback.waits")
        for number in range(100):
            os.pwrite(file, bytes([number + 1]) * mmap.PAGESIZE, number * mmap.PAGESIZE)
            assert pages[number * mmap.PAGESIZE] == number + 1
        print(metric("writeback.waits") - before)
    os.close(file)


def fault_beside_synchronous_write():
    """The write waits for a buffered change. A page without its data would undo it when the page is written back."""
    file, synchronous_file = create("file"), create("file", os.O_DSYNC)
    os.pwrite(file, b"a" * 8192, 0)
    os.fsync(file)
    pages, libc = mmap.mmap(file, 0), ctypes.CDLL(None)
    os.pwrite(synchronous_file, b"old", 0)
    assert os.pread(file, 8192, 0)[:3] == pages[:3] == b"old"
    address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(pages, 100)))

    # memset faults without the interpreter's lock.
    writer = threading.Thread(target=os.pwrite, args=(synchronous_file, b"new", 0))
    storer = threading.Thread(target=libc.memset, args=(address, ord("x"), 1))
    stop(SERVER_PID)
    os.pwrite(file, b"b", 5000)
    before = metric("writeback.waits")
    writer.start()
    wait_until(lambda: metric("writeback.waits") > before)
    storer.start()
    wait_until(lambda: metric("writeback.waits") > before + 1 or not storer.is_alive())
    os.kill(SERVER_PID, signal.SIGCONT)

    writer.join()
    storer.join()
    pages.flush()
    value = store.call("get", "file")
    assert (value[:3], value[100:101], value[5000:5001]) == (b"new", b"x", b"b")


def read_beside_others():
    file = create("shared")
    os.pwrite(file, b"a" * 10, 0)
    os.fsync(file)
    os.pwrite(file, b"b", 0)
    assert os.pread(file, 20, 0) == b"baaaaaaaaa"
    with open(f"{OTHER}/shared", "r+b", buffering=0) as other:
        os.pwrite(other.fileno(), b"ccc", 9)
    assert os.pread(file, 20, 0) == b"baaaaaaaaccc"

    fcntl.flock(file, fcntl.LOCK_EX)
    os.pwrite(file, b"locked", 0)
    assert os.pread(file, 6, 0) == store.call("get", "shared")[:6] == b"locked"
    os.close(file)


def synchronous():
    data = mmap.mmap(-1, 4096)
    for flag in os.O_SYNC, os.O_DSYNC, os.O_DIRECT:
        data[:] = os.urandom(4096)
        file = create("synchronous", flag)
        os.write(file, data)
        assert store.call("get", "synchronous") == data[:]
        os.close(file)


def renames():
    for name, give_name in ("renamed", os.rename), ("linked", os.link):
        file = create("source")
        os.write(file, name.encode())
        give_name(f"{M}/source", f"{M}/{name}")
        assert store.call("get", name) == name.encode()
        os.close(file)


def locks():
    file, other = create("locked"), os.open(f"{OTHER}/locked", os.O_RDWR)
    for number, lock in enumerate((fcntl.flock, fcntl.lockf)):
        os.pwrite(file, b"before%d" % number, 0)
        lock(file, fcntl.LOCK_EX)
        assert os.pread(other, 9, 0) == b"before%d" % number
        os.pwrite(file, b"inside%d" % number, 0)
        lock(file, fcntl.LOCK_UN)
        assert os.pread(other, 9, 0) == b"inside%d" % number
    holder = os.open(f"{M}/locked", os.O_RDONLY)
    fcntl.flock(holder, fcntl.LOCK_EX)
    os.pwrite(file, b"closing", 0)
    os.close(holder)
    fcntl.flock(other, fcntl.LOCK_EX)
    assert os.pread(other, 9, 0) == b"closing"


@contextlib.contextmanager
def one_change():
    """Asserts that the block causes one write request at the server, unless it is so slow that the timer interferes."""

    def count():
        calls = store.call("info", "calls")["calls"]
        return calls.get("write", 0) + calls.get("setattr", 0)

    before, start = count(), time.monotonic()
    yield
    assert count() == before + 1 or time.monotonic() - start > 0.7


def rewrites():
    store.call("set", "value", b"the first value", {"mode": 0o640})
    os.link(f"{M}/value", f"{M}/alias")
    os.setxattr(f"{M}/value", "user.color", b"red")
    before = os.stat(f"{OTHER}/value")
    for number, command in enumerate(("echo %d", "/bin/echo %d", "echo %d | cat", "{ /bin/true; echo %d; }")):
        if number == 2:
            store.call("expire", "value", 3600000)
        for shell in "bash", "sh":
            with one_change():
                subprocess.run([shell, "-c", f"{command % number} >{M}/value"], check=True)
            with open(f"{M}/alias", "rb") as alias:
                assert alias.read() == store.call("get", "alias") == b"%d\n" % number
    file = create("value")
    store.call("append", "value", b"this recalls the cached attributes")
    with one_change():
        os.ftruncate(file, 0)
        os.write(file, b"uncached")
        os.close(file)
    after = os.stat(f"{OTHER}/value")
    assert (after.st_ino, after.st_nlink, after.st_mode) == (before.st_ino, 2, before.st_mode)
    assert os.getxattr(f"{OTHER}/value", "user.color") == b"red" and store.call("ttl", "value") > 0
    unrelated = create("value")
    os.close(create("value", os.O_TRUNC))
    assert metric("writeback.changes") == 0 and store.call("get", "value") == b""
    os.close(unrelated)


def fill_store():
    for size in 1 << 18, 1 << 12:
        while not store.try_call("append", f"filler{size}", bytes(size))[0]:
            pass


def fill_cache():
    for number in range(200):
        store.call("set", f"cached{number}", bytes(1 << 16))
    assert store.call("statfs")["bytes_free"] < 1 << 20


def nearly_full():
    store.call("set", "spare", bytes(100000))
    file = create("tight")
    wait_until(lambda: metric("writeback.budget_bytes"))
    fill_store()
    store.call("del", "spare")
    wait_until(lambda: not metric("writeback.budget_bytes"))
    assert error_of(os.write, file, bytes(400000)) == errno.ENOSPC
    os.write(file, b"fits")
    assert store.call("get", "tight") == b"fits" and not metric("writeback.lost_changes")
    with one_change():
        os.ftruncate(file, 0)
        os.pwrite(file, b"new", 0)
    assert store.call("get", "tight") == b"new"
    os.ftruncate(file, 0)
    assert error_of(os.pwrite, file, bytes(400000), 0) == errno.ENOSPC
    assert store.call("get", "tight") == b"new"
    store.call("del", f"filler{1 << 18}")
    wait_until(lambda: metric("writeback.budget_bytes"))


def full_store():
    store.call("set", "victim", b"old")
    file = create("victim")
    fill_store()
    data = bytes(400000)

    def fail_write():
        assert os.pwrite(file, data, 0) == len(data)

    fail_write()
    assert error_of(os.fsync, file) == errno.ENOSPC
    assert error_of(os.fsync, file) == 0
    assert os.pread(file, 9, 0) == b"old"
    for call in (os.rename, f"{M}/victim", f"{M}/moved"), (os.link, f"{M}/victim", f"{M}/moved"):
        fail_write()
        assert error_of(*call) == errno.ENOSPC
        assert error_of(os.fsync, file) == errno.ENOSPC

    os.ftruncate(file, 0)
    fail_write()
    with open(f"{M}/victim", "rb") as reader:  # a reader does not take the error
        assert reader.read() == b"old"
    assert error_of(fail_write) == errno.ENOSPC
    assert error_of(os.close, os.dup(file)) == errno.ENOSPC
    assert error_of(os.close, file) == errno.ENOSPC


def rejected_pipelined_write():
    rejected_write(is_pipelined=True)


def rejected_write(is_pipelined=False):
    store.call("set", "spare", bytes(200000))
    file = create("gap")
    fill_store()
    store.call("del", "spare")
    os.write(file, b"head")
    os.fsync(file)
    with stopped(SERVER_PID):
        requests = metric("writeback.requests")
        os.write(file, b"x" * (512 << 10))
        os.write(file, b"tail")
        if is_pipelined:
            wait_until(lambda: metric("writeback.requests") >= requests + 2)
    assert os.fstat(file).st_size == 4
    assert error_of(os.write, file, b"more") == errno.ENOSPC
    assert error_of(os.fsync, file) == errno.ENOSPC
    assert error_of(os.write, file, b"more") == errno.ENOSPC
    os.pwrite(file, b"retry", 4)
    os.close(file)
    assert store.call("get", "gap") == b"headretry"


def rejected_overwrite():
    """Requires rejected_write."""
    file = create("sparse")
    os.ftruncate(file, 1 << 20)
    os.fsync(file)
    os.write(file, b"x" * (512 << 10))
    os.write(file, b"kept")
    assert error_of(os.close, file) == errno.ENOSPC
    assert store.call("get", "sparse").strip(b"\0") == b"kept"


def append_with_xattr():
    file = os.open(f"{M}/tagged", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.setxattr(file, "user.tag", b"x")
    os.write(file, b"first")
    before = metric("requests.total") - metric("writeback.requests")
    for _ in range(50):
        os.write(file, b"more")
    assert metric("requests.total") - metric("writeback.requests") < before + 25
    for mount in M, OTHER:
        os.fsync(file)
        error = error_of(os.setxattr, f"{mount}/tagged", "security.capability", b"\0\0\0\2" + bytes(16))
        assert error in (0, errno.EPERM)
        os.write(file, b"more")
        assert os.listxattr(file) == ["user.tag"], mount
    os.close(file)


def failed_unlock():
    """Requires full_store."""
    file = create("victim")
    fcntl.flock(file, fcntl.LOCK_EX)
    os.write(file, bytes(400000))
    assert error_of(fcntl.flock, file, fcntl.LOCK_UN) == errno.ENOSPC
    assert not store.call("locks")
    assert error_of(os.fsync, file) == errno.ENOSPC
    os.close(file)


def failed_replacement():
    """Requires full_store. A shell ignores the error of its close."""
    for give_name in os.rename, os.link:
        subprocess.run(["bash", "-c", f"printf %400000s x >{M}/victim"], check=False, stderr=subprocess.DEVNULL)
        assert error_of(give_name, f"{M}/victim", f"{M}/moved") == errno.ENOSPC
    for truncates_at_open in True, False:
        file = create("victim", os.O_TRUNC)
        os.write(file, bytes(400000))
        if not truncates_at_open:
            assert os.fstat(file).st_size == 0  # waits for the failure
            os.ftruncate(file, 0)  # not buffered, because the descriptor has an error
        assert error_of(os.close, file) == errno.ENOSPC
        if truncates_at_open:
            os.close(create("victim", os.O_TRUNC))
        file = create("victim")
        os.fsync(file)
        os.close(file)


def failed_rewrite():
    """Requires full_store."""
    file, synchronous_file = create("victim", os.O_TRUNC), create("victim", os.O_SYNC)
    os.write(file, bytes(400000))
    assert error_of(os.fsync, file) == errno.ENOSPC
    for descriptor in file, synchronous_file:
        assert error_of(os.pwrite, descriptor, b"x", 0) == errno.ENOSPC
    assert error_of(os.ftruncate, file, 1) == errno.ENOSPC
    assert store.call("get", "victim") == b"old"
    assert error_of(os.close, synchronous_file) == errno.ENOSPC
    os.ftruncate(file, 0)
    os.pwrite(file, b"new", 0)
    os.close(file)
    assert store.call("get", "victim") == b"new"


def timer():
    file = create("timer")
    os.write(file, b"data")
    wait_until(lambda: store.call("get", "timer") == b"data")
    os.ftruncate(file, 0)
    wait_until(lambda: store.call("get", "timer") == b"")


def bounded():
    file = create("bounded")
    with stopped(SERVER_PID):
        writer = subprocess.Popen(["dd", "if=/dev/zero", "bs=1M", "count=64", "status=none"], stdout=file)
        wait_until(lambda: metric("writeback.waits") and metric("writeback.bytes") > 30 << 20)
        assert metric("writeback.bytes") <= 32 << 20 and writer.poll() is None
    assert writer.wait() == 0 and os.stat(f"{OTHER}/bounded").st_size == 64 << 20


def killed():
    script = f"exec 4>{M}/killed; echo; read -r; echo data >&4"
    with subprocess.Popen(["bash", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        writer.stdout.readline()
        with stopped(SERVER_PID):
            writer.stdin.close()
            wait_until(lambda: metric("writeback.waits"))
            writer.kill()
            writer.wait()
            assert metric("writeback.changes") == 1
    wait_until(lambda: store.call("get", "killed") == b"data\n")


def killed_while_blocking():
    """The signal is no longer pending when the process closes its files."""
    script = f"""import os, signal, sys
file = os.open("{M}/blocking", os.O_WRONLY | os.O_CREAT)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print(flush=True)
sys.stdin.read()
os.write(file, b"data")
os.kill(os.getpid(), signal.SIGTERM)
signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])"""
    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        writer.stdout.readline()
        with stopped(SERVER_PID):
            writer.stdin.close()
            wait_until(lambda: writer.poll() is not None)
    wait_until(lambda: store.call("get", "blocking") == b"data")


def timeout():
    file = create("timeout")
    with stopped(SERVER_PID):
        os.write(file, b"data")
        assert error_of(os.close, os.dup(file)) == errno.ETIMEDOUT
    assert error_of(os.write, file, b"beyond the lost data") == errno.ETIMEDOUT


def lost_lock():
    file, other = create("lost"), os.open(f"{OTHER}/lost", os.O_RDWR)
    fcntl.flock(file, fcntl.LOCK_EX)
    os.write(file, b"former holder")
    with stopped(MOUNT_PID):
        fcntl.flock(other, fcntl.LOCK_EX)
        os.write(other, b"new holder")
    assert error_of(os.close, file) == errno.EIO
    assert store.call("get", "lost") == b"new holder"


def aborted_unlock_of_mapping():
    """A signal ends the wait of an unlock for the write-back of a modified page."""
    flock = ctypes.CDLL(None).flock  # fcntl.flock would retry
    signal.signal(signal.SIGTERM, lambda *_: None)
    store.call("set", "mapped", "old")
    file = create("mapped")

    def interrupt(requests):
        wait_until(lambda: metric("requests.total") > requests)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)

    fcntl.flock(file, fcntl.LOCK_EX)
    with mmap.mmap(file, 3) as mapping:
        mapping[:] = b"new"
        with stopped(SERVER_PID):
            threading.Thread(target=interrupt, args=[metric("requests.total")]).start()
            assert flock(file, fcntl.LOCK_UN) == -1
        wait_until(lambda: not store.call("locks"))
        assert store.call("get", "mapped") == b"new"


def aborted_unlock():
    """A signal ends the wait of an unlock, or of a conversion, which also gives up the lock."""
    flock = ctypes.CDLL(None).flock  # fcntl.flock would retry
    signal.signal(signal.SIGTERM, lambda *_: None)
    file, other = create("aborted"), os.open(f"{OTHER}/aborted", os.O_RDWR)

    def interrupt(waits):
        wait_until(lambda: metric("writeback.waits") > waits)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)

    for operation in fcntl.LOCK_UN, fcntl.LOCK_SH:
        fcntl.flock(file, fcntl.LOCK_EX)
        os.fstat(file)
        requests = metric("writeback.requests")
        with stopped(SERVER_PID):
            os.ftruncate(file, 0)
            os.pwrite(file, b"rewritten", 0)
            os.pwrite(file, b"last", 10)
            threading.Thread(target=interrupt, args=[metric("writeback.waits")]).start()
            assert flock(file, operation) == -1
            wait_until(lambda: metric("writeback.requests") > requests)
            wait_until(lambda: is_asleep(MOUNT_PID))  # the event loop sends its requests before it waits
            with stopped(MOUNT_PID):
                os.kill(SERVER_PID, signal.SIGCONT)
                wait_until(lambda: store.call("get", "aborted") == b"rewritten")
                assert store.call("locks")
        fcntl.flock(other, fcntl.LOCK_EX)
        assert os.pread(other, 4, 10) == b"last"
        os.fsync(file)
        fcntl.flock(other, fcntl.LOCK_UN)


def write_during_unlock():
    file, holder = create("unlocking"), create("unlocking")
    fcntl.flock(holder, fcntl.LOCK_EX)
    calls = []
    with ThreadPoolExecutor(2) as pool, stopped(SERVER_PID):
        os.write(file, b"first")
        for call in (fcntl.flock, holder, fcntl.LOCK_UN), (os.pwrite, file, b"second", 5):
            waits = metric("writeback.waits")
            calls.append(pool.submit(*call))
            wait_until(lambda: metric("writeback.waits") > waits or calls[-1].done())
        assert metric("writeback.changes") == 1
    for call in calls:
        call.result()
    os.fsync(file)
    assert store.call("get", "unlocking") == b"firstsecond"


def releases_of(path):
    """Takes a lock in each possible way, and yields the call that releases it."""
    def locked(lock):
        file = os.open(path, os.O_RDWR | os.O_CREAT)
        lock(file, fcntl.LOCK_EX)
        return file

    for lock in fcntl.flock, fcntl.lockf:
        for operation in fcntl.LOCK_UN, fcntl.LOCK_SH:
            file = locked(lock)
            yield lock, file, operation
            lock(file, fcntl.LOCK_UN)
            os.close(file)
    yield os.close, locked(fcntl.lockf)


def publishes():
    """The write and the truncation are to other files than the lock, and those stay open."""
    written, emptied = create("written"), create("emptied")
    for number, (release, *arguments) in enumerate(releases_of(f"{M}/lock")):
        os.pwrite(emptied, b"old", 0)
        os.fsync(emptied)
        os.ftruncate(emptied, 0)
        os.pwrite(written, b"%d" % number, 0)
        release(*arguments)
        assert (store.call("get", "written"), store.call("get", "emptied")) == (b"%d" % number, b""), (release, number)


def publishes_directory():
    os.makedirs(f"{M}/draft/below")
    written, emptied = create("draft/below/written"), create("draft/emptied")
    os.write(emptied, b"old")
    os.fsync(emptied)
    os.ftruncate(emptied, 0)
    os.write(written, b"new")
    os.rename(f"{M}/draft", f"{M}/final")
    assert (store.call("get", "final/below/written"), store.call("get", "final/emptied")) == (b"new", b"")


def publishes_for_shell():
    """The shell truncates the file, and other processes take and release the lock."""
    for unlock in "flock -u 9", "exec 9>&-":
        store.call("set", "emptied", b"old")
        script = f"exec 9>{M}/shell.lock; flock 9; exec 4>{M}/emptied; {unlock}; flock {OTHER}/shell.lock kv get emptied"
        assert subprocess.check_output(["bash", "-c", script + "; true"]).strip() == b"", unlock


def publishes_for_child():
    """The holder's child has truncated a file, and keeps it open."""
    store.call("set", "child.log", b"old")
    lock = create("child.lock")
    fcntl.flock(lock, fcntl.LOCK_EX)
    script = f"import sys; f = open('{M}/child.log', 'w'); print(flush=True); sys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        fcntl.flock(lock, fcntl.LOCK_UN)
        assert store.call("get", "child.log") == b""


def publishes_at_end_of_turn():
    """LMDB holds only a shared lock, and an exit closes its lock file before its data file."""
    data, file = create("turn.data"), create("turn.lock")
    os.ftruncate(file, 4096)
    fcntl.lockf(file, fcntl.LOCK_SH, 1)
    mapping = mmap.mmap(file, 4096)
    mapping[0] = 1
    mapping.flush()
    os.write(data, b"new")
    os.close(file)
    assert store.call("get", "turn.data") == b"new"


def ignores_unrelated():
    """None of these calls waits for the changed file, whose shard could be unreachable."""
    os.makedirs(f"{M}/healthy/dir")
    os.mknod(f"{M}/healthy/file")
    data, flocked, locked = create("unrelated"), create("flocked"), create("locked")
    fcntl.flock(flocked, fcntl.LOCK_SH)
    fcntl.lockf(locked, fcntl.LOCK_SH, 1)
    fcntl.lockf(locked, fcntl.LOCK_EX, 1, 1)
    for call, *arguments in ((os.rename, f"{M}/healthy/file", f"{M}/healthy/x"), (os.unlink, f"{M}/healthy/x"),
                             (os.rename, f"{M}/healthy/dir", f"{M}/healthy/x"), (os.rmdir, f"{M}/healthy/x"),
                             (fcntl.flock, flocked, fcntl.LOCK_UN), (fcntl.lockf, locked, fcntl.LOCK_UN, 1)):
        os.write(data, b"x")
        waits = metric("writeback.waits")
        call(*arguments)
        assert metric("writeback.waits") == waits, (call, arguments)


def keeps_rewrite():
    """Another process releases locks and renames a directory between a truncation and its write."""
    script = f"cd {M}; flock other.lock true; exec 9>>other.lock; flock 9; flock -u 9; mkdir d; mv d e; rmdir e"
    store.call("set", "rewritten", b"old")
    with subprocess.Popen(["bash", "-ec", f"read -r; {script}"], stdin=subprocess.PIPE) as other, one_change():
        file = create("rewritten", os.O_TRUNC)
        other.communicate(b"\n")
        assert other.returncode == 0
        os.write(file, b"new")
        os.close(file)


def crash_with_changes(*files):
    with stopped(SERVER_PID):
        for file in files:
            os.write(file, b"lost")
        os.kill(MOUNT_PID, signal.SIGKILL)
    os.statvfs(M)


def rename_after_loss():
    os.makedirs(f"{M}/tmp/below")
    os.mkdir(f"{M}/unrelated")
    file = create("tmp/below/f")
    crash_with_changes(file)
    os.rename(f"{M}/unrelated", f"{M}/renamed")
    for _ in range(2):
        assert error_of(os.rename, f"{M}/tmp", f"{M}/entry") == errno.EIO
    assert error_of(os.fsync, file) == errno.EIO
    os.rename(f"{M}/tmp", f"{M}/entry")


def unlock_after_loss():
    file, lock = create("count"), create("lock")
    fcntl.flock(lock, fcntl.LOCK_EX)
    crash_with_changes(file)
    other = f"import fcntl; f = open('{M}/other', 'w'); fcntl.flock(f, fcntl.LOCK_EX); fcntl.flock(f, fcntl.LOCK_UN)"
    subprocess.run([sys.executable, "-c", other], check=True)
    assert error_of(fcntl.flock, lock, fcntl.LOCK_UN) == errno.EIO
    assert not store.call("locks")
    fcntl.flock(lock, fcntl.LOCK_EX)
    fcntl.flock(lock, fcntl.LOCK_UN)
    assert error_of(os.close, file) == errno.EIO


def publishes_at_release():
    """A close or an exit releases a flock(2) lock in the background."""
    data, file, other = create("data"), create("closed.lock"), os.open(f"{OTHER}/closed.lock", os.O_RDWR)
    fcntl.flock(file, fcntl.LOCK_EX)
    os.write(data, b"new")
    os.close(file)
    fcntl.flock(other, fcntl.LOCK_EX)
    assert store.call("get", "data") == b"new"


def relocks():
    """A close gives up waiting for the server. Its unlock must not end the lock that the process takes next."""
    data, file, kept = create("guarded"), create("relocked"), create("relocked")
    fcntl.lockf(file, fcntl.LOCK_EX)
    with ThreadPoolExecutor(1) as pool, stopped(SERVER_PID):
        os.write(data, b"new")
        os.close(file)
        waits = metric("writeback.waits")
        relock = pool.submit(fcntl.lockf, kept, fcntl.LOCK_EX)
        wait_until(lambda: metric("writeback.waits") > waits)
    relock.result()
    os.fsync(data)
    assert store.call("locks")


def executes():
    """execve(2) closes files while it holds a lock that some files in /proc/PID need."""
    child = os.fork()
    if not child:
        kept, closed = create("kept"), create("closed")
        os.set_inheritable(kept, True)
        fcntl.lockf(kept, fcntl.LOCK_EX)
        stop(SERVER_PID)
        os.write(closed, b"data")
        os.execv("/bin/true", ["true"])
    wait_until(lambda: metric("writeback.waits"))
    time.sleep(1.5)  # the mount checks a waiting close for signals once a second
    os.kill(SERVER_PID, signal.SIGCONT)
    assert os.waitpid(child, 0)[1] == 0 and store.call("get", "closed") == b"data"


def appends():
    """Writes until the file END exists."""
    log = create("log", os.O_APPEND)
    for number in itertools.count():
        for line in range(number * 10, number * 10 + 10):
            os.write(log, b"%d\n" % line)
            os.utime(log)  # keeps the appends from being merged, so that many are in flight
        os.close(os.dup(log))
        for text in b"a first, longer text", b"%d" % number:
            with open(f"{M}/file{number}", "wb") as file:
                file.write(text)
        if os.path.exists(os.environ["END"]):
            break
    os.close(log)
    count = number + 1
    stored = RawClient(os.environ["KV_STORE"]).call("get", "log")
    assert stored == b"".join(b"%d\n" % line for line in range(count * 10))
    for number in range(count):
        with open(f"{OTHER}/file{number}", "rb") as file:
            assert file.read() == b"%d" % number


def abandoned():
    """Leaves the server stopped, with changes in flight and one that is not sent."""
    written, rewritten = create("written"), create("rewritten")
    stop(SERVER_PID)
    os.write(written, b"w" * (512 << 10))
    os.ftruncate(rewritten, 0)
    os.write(rewritten, b"new")
    os.pwrite(rewritten, b"tail", 4)
    os.kill(os.getpid(), signal.SIGKILL)


def replay():
    for name in "written", "rewritten":
        os.truncate(f"{OTHER}/{name}", 0)
    with open(os.environ["SAVED"], "rb") as saved:
        for _, _, method, arguments in sorted(msgpack.Unpacker(saved)):
            store.call(method, *arguments)
    assert store.call("get", "written") == b"w" * (512 << 10) and store.call("get", "rewritten") == b"new\0tail"


def terminated():
    file = create("open")
    os.write(file, b"buffered")
    os.kill(MOUNT_PID, signal.SIGTERM)
    wait_until(lambda: not os.path.ismount(M))
    wait_until(lambda: error_of(os.fstatvfs, file))


for check in sys.argv[1:]:
    globals()[check]()
