"""Programs that leave a listing unfinished, and then close the directory, call exec, or exit.

The daemon checks in /proc whether such a thread can still add to the kernel's cache. The exec and the exit also close
the worker's open files, and so wait for the daemon. These calls have no result for model.py. They must end without an
error, and the other workers' listings must stay correct.
"""
import contextlib
import ctypes
import errno
import fcntl
import os
import random
import time
import traceback

import syscalls
from model import MODE

KINDS = ("abandon_listing", "exec_in_listing", "exit_in_listing")
BUFFER_BYTES = (64, 4096)  # for one or two entries, and for all of a round's
DELAYS_S = (0, 0.0001, 0.001, 0.01)  # the time that a child needs to reach its close depends on the machine


def read_entries(directory, size):
    return syscalls.call("getdents64", directory, ctypes.create_string_buffer(size), ctypes.c_size_t(size))


def start_listing(path, call):
    """Returns the open directory, after one getdents(2)."""
    directory = syscalls.open_file(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        read_entries(directory, BUFFER_BYTES[call.mode % len(BUFFER_BYTES)])
    except OSError:
        os.close(directory)
        raise
    return directory


def run_child(path, call, lock_path, finish):
    """Starts a listing in a child process, which then calls finish(). Meanwhile, this process finishes a listing of its
    own. The child's exit status is an errno."""
    with contextlib.ExitStack() as cleanup:
        directory = start_listing(path, call)
        cleanup.callback(os.close, directory)
        reader, writer = os.pipe()
        cleanup.callback(os.close, reader)
        if not (pid := os.fork()):
            child_main(path, call, lock_path, writer, finish)
        os.close(writer)
        try:
            os.read(reader, 1)
            time.sleep(random.choice(DELAYS_S))
            while read_entries(directory, BUFFER_BYTES[-1]):
                pass
        finally:
            status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    assert status >= 0, f"{call.what} was killed by signal {-status}"
    if status:
        raise OSError(status, os.strerror(status))


def child_main(path, call, lock_path, writer, finish):
    try:
        # The close must release this lock at the server, and so takes longer.
        fcntl.lockf(syscalls.open_file(lock_path, os.O_CREAT | os.O_RDWR, MODE), fcntl.LOCK_SH)
        start_listing(path, call)
        os.write(writer, b".")
        finish()
    except OSError as error:
        os._exit(error.errno)
    finally:
        traceback.print_exc()
        os._exit(errno.EINVAL)


def split(calls):
    """Returns (the other calls, the calls of this module)."""
    return [call for call in calls if call.what not in KINDS], [call for call in calls if call.what in KINDS]
