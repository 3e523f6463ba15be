"""Checks that asynchronous direct writes leave nothing stale in the kernel's caches.

    direct_aio.py FILE SECONDS

One process writes with O_DIRECT and io_submit(2), while another reads through the page cache or only calls fstat(2).
After each round, a cached read must return the last write, and the cached mtime must match the store's.
"""
import ctypes
import mmap
import os
import signal
import struct
import sys
import time

SIZE = 1 << 19
IO_SETUP, IO_GETEVENTS, IO_SUBMIT, STATX = (0, 4, 2, 291) if os.uname().machine == "aarch64" else (206, 208, 209, 332)
CMD_PWRITE, AT_EMPTY_PATH, AT_STATX_FORCE_SYNC, STATX_MTIME = 1, 0x1000, 0x2000, 0x40


def call(number, *arguments):
    if ctypes.CDLL(None, use_errno=True).syscall(number, *arguments) < 0:
        sys.exit("system call %d: %s" % (number, os.strerror(ctypes.get_errno())))


def mtime(file, flags):
    found = ctypes.create_string_buffer(256)
    call(STATX, file, b"", AT_EMPTY_PATH | flags, STATX_MTIME, found)
    return struct.unpack_from("qI", found, 112)


def block(file, buffer, offset, length):
    start = ctypes.addressof(ctypes.c_char.from_buffer(buffer)) + offset
    return ctypes.create_string_buffer(
        struct.pack("QIIHhIQQqQII", 0, 0, 0, CMD_PWRITE, 0, file, start, length, offset, 0, 0, 0))


def read_forever(path, reads):
    with open(path, "rb", buffering=0) as file:
        while True:
            os.fstat(file.fileno())
            if reads:
                os.pread(file.fileno(), SIZE, 0)


def main(path, seconds):
    file = os.open(path, os.O_CREAT | os.O_RDWR | os.O_DIRECT)
    cached = os.open(path, os.O_RDONLY)
    buffer = mmap.mmap(-1, SIZE)
    context, events = ctypes.c_ulong(), ctypes.create_string_buffer(32 * 256)
    call(IO_SETUP, 256, ctypes.byref(context))
    end = time.monotonic() + seconds
    rounds = 0
    while rounds < 4 or time.monotonic() < end:  # four rounds cover every combination
        rounds += 1
        count = 1 if rounds & 2 else 128  # more requests than the kernel keeps in flight
        length = SIZE // count
        blocks = [block(file, buffer, i * length, length) for i in range(count)]
        pointers = (ctypes.c_void_p * count)(*map(ctypes.addressof, blocks))
        reader = os.fork()
        if not reader:
            read_forever(path, rounds & 1)
        for i in range(20):
            buffer[:] = bytes([65 + (rounds + i) % 26]) * SIZE
            call(IO_SUBMIT, context, count, pointers)
            call(IO_GETEVENTS, context, count, count, events, None)
            written = {result for result, in struct.iter_unpack("16xq8x", events[:32 * count])}
            assert written == {length}, written
        os.kill(reader, signal.SIGKILL)
        assert os.wait()[1] == signal.SIGKILL, "the reader failed"
        if os.pread(cached, SIZE, 0) != buffer[:]:
            sys.exit("old bytes after round %d" % rounds)
        if mtime(cached, 0) != mtime(cached, AT_STATX_FORCE_SYNC):
            sys.exit("an old mtime after round %d" % rounds)
    print(rounds, "rounds")


main(sys.argv[1], float(sys.argv[2]))
