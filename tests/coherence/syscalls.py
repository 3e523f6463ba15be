"""System calls that report EINTR and short writes. Those in the modules os and fcntl retry after EINTR (PEP 475), which
would hide the error from the checker. No worker handles a signal, so on a local disk neither would occur."""
import ctypes
import errno
import mmap
import os
from ctypes import c_int64, c_size_t, c_void_p

libc = ctypes.CDLL(None, use_errno=True)
libc.mmap64.restype = ctypes.c_long

retries_io = False  # set for mounts on which kvfs(8) allows reads and writes to be interrupted


class ShortWrite(Exception):
    pass


def call(name, *arguments):
    result = getattr(libc, name)(*arguments)
    if result == -1:
        raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")
    return result


def call_io(name, *arguments):
    while True:
        try:
            return call(name, *arguments)
        except OSError as error:
            if error.errno != errno.EINTR or not retries_io:
                raise


def open_file(path, flags, mode=0):
    return call("open64", os.fsencode(path), flags | os.O_CLOEXEC, mode)


def pread(file, buffer, offset):
    """Reads into a ctypes array, and returns a copy of the bytes read."""
    return ctypes.string_at(buffer, call_io("pread64", file, buffer, c_size_t(len(buffer)), c_int64(offset)))


def write(file, data, offset=None):
    if offset is None:
        count = call_io("write", file, data, c_size_t(len(data)))
    else:
        count = call_io("pwrite64", file, data, c_size_t(len(data)), c_int64(offset))
    if count < len(data):
        if not retries_io:
            raise ShortWrite
        write(file, data[count:], None if offset is None else offset + count)


def sendfile(target, source, offset, size):
    return call_io("sendfile64", target, source, ctypes.byref(c_int64(offset)), c_size_t(size))


def ftruncate(file, size):
    call("ftruncate64", file, c_int64(size))


def map_file(file, offset, size, protection, flags=mmap.MAP_SHARED):
    """Returns a ctypes array. Python's mmap rejects a mapping that is longer than the file."""
    address = c_void_p(call("mmap64", None, c_size_t(size), protection, flags, file, c_int64(offset)))
    return (ctypes.c_char * size).from_address(address.value)


def unmap(mapping):
    call("munmap", mapping, c_size_t(len(mapping)))


def uses_page_cache(file):
    """Returns whether a read through this descriptor brings the file's first page into the page cache."""
    def is_resident():
        call("mincore", mapping, c_size_t(1), byte)
        return bool(byte.raw[0] & 1)

    mapping, byte = map_file(file, 0, 1, mmap.PROT_READ, mmap.MAP_PRIVATE), ctypes.create_string_buffer(1)
    try:
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
        return not is_resident() and bool(pread(file, byte, 0)) and is_resident()
    finally:
        unmap(mapping)
