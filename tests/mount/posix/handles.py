"""Gets file handles for paths in a mount, drops the kernel's caches, and reopens each file by its handle.

    handles.py MOUNT PATH...
"""
import ctypes
import os
import stat
import sys

MAX_HANDLE = 128
AT_FDCWD = -100
MS_REMOUNT = 32
libc = ctypes.CDLL(None, use_errno=True)


class Handle(ctypes.Structure):
    _fields_ = [("bytes", ctypes.c_uint), ("kind", ctypes.c_int), ("data", ctypes.c_ubyte * MAX_HANDLE)]


def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def main():
    mount, paths = sys.argv[1], sys.argv[2:]
    handles = [handle_of(os.path.join(mount, path)) for path in paths]
    numbers = [os.lstat(os.path.join(mount, path)).st_ino for path in paths]
    top = os.open(mount, os.O_RDONLY)
    for path, handle, number in zip(paths, handles, numbers):
        drop_caches(mount)
        found = open_by_handle(top, handle)
        status = os.fstat(found)
        assert status.st_ino == number, f"{path}: inode {status.st_ino} instead of {number}"
        if stat.S_ISDIR(status.st_mode):
            # The kernel has reconnected the directory to its ancestors, so the directory has a path.
            assert os.readlink(f"/proc/self/fd/{found}") == os.path.join(mount, path), path
            assert os.listdir(found), path
        else:
            assert not os.readlink(f"/proc/self/fd/{found}").endswith(path), f"{path} was still cached"
        os.close(found)
    removed = os.path.join(mount, "removed")
    os.mkdir(removed)
    handle = handle_of(removed)
    os.rmdir(removed)
    drop_caches(mount)
    expect_stale(top, handle)
    file = os.open(removed, os.O_CREAT | os.O_RDWR)
    handle = handle_of(removed)
    os.unlink(removed)
    os.close(open_by_handle(top, handle))
    os.close(file)
    os.fstatvfs(top)  # the kernel keeps the inode until the reply to RELEASE, which precedes this one
    expect_stale(top, handle)


def expect_stale(top, handle):
    try:
        open_by_handle(top, handle)
    except OSError as error:
        assert error.strerror == os.strerror(116), error  # ESTALE
    else:
        raise AssertionError("the handle of a removed file could be opened")


def handle_of(path):
    handle, mount_id = Handle(bytes=MAX_HANDLE), ctypes.c_int()
    checked(libc.name_to_handle_at(AT_FDCWD, os.fsencode(path), ctypes.byref(handle), ctypes.byref(mount_id), 0))
    return handle


def open_by_handle(top, handle):
    return checked(libc.open_by_handle_at(top, ctypes.byref(handle), os.O_RDONLY))


def drop_caches(mount):
    """A remount drops the unused dentries and inodes of this mount only. vm.drop_caches would disturb other tests."""
    flags = MS_REMOUNT | os.statvfs(mount).f_flag & (os.ST_NOSUID | os.ST_NODEV)
    checked(libc.mount(None, os.fsencode(mount), None, ctypes.c_ulong(flags), None))


main()
