"""Applies the same random operations to two files and compares the results.

    random_file.py FILE OTHER STEPS [SECONDS]     KV_TEST_SEED=N repeats a run

Each file is open in four ways, and a write through any of them must be visible through all: buffered, with O_DIRECT
(only FILE, since OTHER is just the reference), with O_APPEND, and mapped. A mapping stays in place while the file is
written, truncated and extended. With SECONDS, the test runs that long and switches to the next seed every STEPS steps.
"""
import ctypes
import errno
import mmap
import os
import random
import sys
import threading
import time

SIZE_MAX = 400_000
BLOCK = 4096
CHUNK = 65536
KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 1, 2, 16
SYNC_FILE_RANGE_WRITE = 2
libc = ctypes.CDLL(None, use_errno=True)
direct_buffer = mmap.mmap(-1, 50 * BLOCK)  # O_DIRECT needs an aligned buffer


class File:
    def __init__(self, path, direct):
        self.path, self.direct_flag = path, os.O_DIRECT if direct else 0
        self.open()

    def open(self):
        self.buffered = os.open(self.path, os.O_RDWR | os.O_CREAT)
        self.direct = os.open(self.path, os.O_RDWR | self.direct_flag)
        self.appender = os.open(self.path, os.O_WRONLY | os.O_APPEND)
        self.mapping = None

    def close(self):
        self.unmap()
        for descriptor in (self.buffered, self.direct, self.appender):
            os.close(descriptor)

    def size(self):
        return os.fstat(self.buffered).st_size

    def unmap(self):
        if self.mapping:
            self.mapping.close()
        self.mapping = None

    def flush_if_extending(self, end):
        """Flushes the mapping if a write that ends at `end` would extend the file.

        This avoids a FUSE bug in Linux 6.18 (LIMITS in kvfs(8)): if the last page is dirty through a mapping and is
        written back while a write extends it, the kernel replaces the new bytes with zeros.
        """
        if self.mapping and end > self.size():
            self.mapping.flush()

    def mapped(self):
        """Returns a mapping of the file. Reuses the previous mapping if it covers at least half of the file and no more
        than all of it."""
        size = self.size()
        if self.mapping and not size // 2 <= len(self.mapping) <= size:
            self.unmap()
        if not self.mapping and size:
            self.mapping = mmap.mmap(self.buffered, size)
        return self.mapping


def write_back(path, rng):
    """Repeatedly starts writeback of the file's dirty pages, until the process exits."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
    while True:
        libc.sync_file_range(descriptor, ctypes.c_long(0), ctypes.c_long(0), SYNC_FILE_RANGE_WRITE)
        time.sleep(rng.random() * 0.002)


def main():
    paths, steps = sys.argv[1:3], int(sys.argv[3])
    end = time.monotonic() + float(sys.argv[4]) if len(sys.argv) > 4 else 0
    seed = int(os.environ.get("KV_TEST_SEED") or 1)
    flusher = threading.Thread(target=write_back, args=(paths[0], random.Random(seed)), daemon=True)
    flusher.start()
    rounds = 0
    while not rounds or time.monotonic() < end:
        print(f"KV_TEST_SEED={seed + rounds}", flush=True)
        run_round(random.Random(seed + rounds), paths, steps)
        rounds += 1
    assert flusher.is_alive(), "the writeback thread failed"
    print(f"{rounds} rounds of {steps} steps: no difference")


def run_round(rng, paths, steps):
    files = [File(path, number == 0) for number, path in enumerate(paths)]
    for file in files:
        os.ftruncate(file.buffered, 0)  # so that the seed alone repeats the round
    last = []
    for step in range(steps):
        name, act = rng.choice(ACTIONS)
        arguments = rng.randrange(SIZE_MAX), rng.choice((1, 50, 4096, 5000, 70_000, 200_000))
        data = rng.randbytes(arguments[1])
        results = [act(file, *arguments, data) for file in files]
        last = last[-20:] + [f"{step}: {name}{arguments}, size {files[1].size()}"]
        if results[0] != results[1]:
            print("\n".join(last))
            sys.exit(f"step {step}: {name}{arguments} differs{describe_mismatch(*results)}")
        if rng.random() < 0.02:
            for file in files:
                file.close()
                file.open()
    for file in files:
        file.close()


def describe_mismatch(one, other):
    if not isinstance(one, bytes) or len(one) != len(other):
        return f": {str(one)[:60]}, not {str(other)[:60]}"
    at = next(i for i in range(len(one)) if one[i] != other[i])
    return f" from byte {at} on: {one[at : at + 20]}, not {other[at : at + 20]}"


def write(file, offset, _, data):
    file.flush_if_extending(offset + len(data))
    return os.pwrite(file.buffered, data, offset)


def append(file, _, length, data):
    if file.size() >= 2 * SIZE_MAX:
        return length
    file.flush_if_extending(file.size() + length)
    return os.write(file.appender, data)


def read(file, offset, length, _):
    return os.pread(file.buffered, length, offset)


def write_direct(file, offset, length, data):
    length = (length + BLOCK - 1) // BLOCK * BLOCK
    direct_buffer[:length] = data.ljust(length, b"d")
    return os.pwritev(file.direct, [memoryview(direct_buffer)[:length]], offset // BLOCK * BLOCK)


def read_direct(file, offset, length, _):
    length = (length + BLOCK - 1) // BLOCK * BLOCK
    got = os.preadv(file.direct, [memoryview(direct_buffer)[:length]], offset // BLOCK * BLOCK)
    return direct_buffer[:got]


def truncate(file, offset, length, _):
    os.ftruncate(file.buffered, (offset + length) // 2)


def size(file, *_):
    return file.size()


def sync(file, *_):
    os.fsync(file.buffered)


def map_write(file, offset, _, data):
    if mapping := file.mapped():
        offset %= len(mapping)
        data = data[: len(mapping) - offset]
        mapping[offset : offset + len(data)] = data


def map_read(file, offset, length, _):
    mapping = file.mapped()
    return mapping[offset : offset + length] if mapping else b""


def punch(file, offset, length, _):
    return fallocate(file, PUNCH_HOLE | KEEP_SIZE, offset, length)


def zero(file, offset, length, data):
    return fallocate(file, ZERO_RANGE | (KEEP_SIZE if data[0] % 2 else 0), offset, length)


def reserve(file, offset, length, data):
    return fallocate(file, KEEP_SIZE if data[0] % 2 else 0, offset, length)


def fallocate(file, mode, offset, length):
    """Calls fallocate(2). If the reference does not support the mode, emulates its effect with ordinary writes."""
    end = file.size()
    if libc.fallocate(file.buffered, mode, ctypes.c_long(offset), ctypes.c_long(length)) == 0:
        return
    assert ctypes.get_errno() == errno.EOPNOTSUPP and not file.direct_flag, os.strerror(ctypes.get_errno())
    if not mode & KEEP_SIZE and offset + length > end:
        os.ftruncate(file.buffered, offset + length)
    elif offset + length > end:
        length = max(0, end - offset)
    if mode & (PUNCH_HOLE | ZERO_RANGE):
        os.pwrite(file.buffered, bytes(length), offset)


def copy(file, offset, length, data):
    """Copies within the file, half of the time to the same offset within a chunk. Retries after a short copy."""
    target = int.from_bytes(data[:4], "little") % SIZE_MAX
    if len(data) > 4 and data[4] % 2:
        target = target // CHUNK * CHUNK + offset % CHUNK
    try:
        done = 0
        while part := os.copy_file_range(file.buffered, file.buffered, length - done, offset + done, target + done):
            done += part
        return done
    except OSError as error:
        return error.errno


ACTIONS = [
    (act.__name__, act)
    for act in (write, write, append, read, read, write_direct, read_direct, truncate, size, sync)
    + (map_write, map_write, map_read, map_read, punch, zero, reserve, copy, copy)
]

main()
