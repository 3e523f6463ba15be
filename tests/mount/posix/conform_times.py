"""Conformance cases for timestamps: which call updates which time of a file and its directories, and utimensat(2)."""
import ctypes
import os
import stat

from differential import (ALICE, as_user, AT_FDCWD, BOB, call, checked, libc, main, show_times, try_open,
                          RENAME_EXCHANGE, RENAME_NOREPLACE, renameat2, TEAM, times, touch, USER_PREFIX)

UTIME_NOW, UTIME_OMIT = (1 << 30) - 1, (1 << 30) - 2
AT_SYMLINK_NOFOLLOW = 0x100


class Timespec(ctypes.Structure):
    _fields_ = [("s", ctypes.c_int64), ("ns", ctypes.c_int64)]


def utimensat(path, atime, mtime, flags=0):
    both = (Timespec * 2)(Timespec(*atime), Timespec(*mtime))
    checked(libc.utimensat(AT_FDCWD, os.fsencode(path), both, flags))


def updates():
    """Each call updates exactly the timestamps that it should."""
    os.mkdir("d")
    os.mkdir("e")
    d = lambda label, function, *rest, also=(): show_times(label, ["d", *also], function, *rest)
    d("create", touch, "d/file")
    d("create an existing one", try_open, "d/file", os.O_CREAT | os.O_WRONLY, also=["d/file"])
    d("open and truncate an empty one", try_open, "d/file", os.O_WRONLY | os.O_TRUNC, also=["d/file"])
    d("failed create", try_open, "d/file", os.O_CREAT | os.O_EXCL | os.O_WRONLY, also=["d/file"])
    d("write", touch, "d/file", b"content", also=["d/file"])
    d("open and truncate", try_open, "d/file", os.O_WRONLY | os.O_TRUNC, also=["d/file"])
    d("truncate to grow", os.truncate, "d/file", 10, also=["d/file"])
    d("truncate to shrink", os.truncate, "d/file", 5, also=["d/file"])
    descriptor = os.open("d/file", os.O_RDWR)
    d("ftruncate to grow", os.ftruncate, descriptor, 10, also=["d/file"])
    d("ftruncate to the same", os.ftruncate, descriptor, 10, also=["d/file"])
    d("write nothing", os.write, descriptor, b"", also=["d/file"])
    d("write the same", os.pwrite, descriptor, b"x", 0, also=["d/file"])
    d("fsync", os.fsync, descriptor, also=["d/file"])
    d("failed write", os.write, os.open("d/file", os.O_RDONLY), b"x", also=["d/file"])
    d("chmod", os.chmod, "d/file", 0o600, also=["d/file"])
    d("chmod to the same", os.chmod, "d/file", 0o600, also=["d/file"])
    d("chown", os.chown, "d/file", ALICE, TEAM, also=["d/file"])
    d("chown to the same", os.chown, "d/file", ALICE, TEAM, also=["d/file"])
    d("chown to nothing", os.chown, "d/file", -1, -1, also=["d/file"])
    d("chown a directory to nothing", os.chown, "d", -1, -1)
    d("setxattr", os.setxattr, "d/file", USER_PREFIX + "x", b"v", also=["d/file"])
    d("setxattr to the same", os.setxattr, "d/file", USER_PREFIX + "x", b"v", also=["d/file"])
    d("failed setxattr", os.setxattr, "d/file", USER_PREFIX + "x", b"v", os.XATTR_CREATE, also=["d/file"])
    d("removexattr", os.removexattr, "d/file", USER_PREFIX + "x", also=["d/file"])
    d("failed removexattr", os.removexattr, "d/file", USER_PREFIX + "x", also=["d/file"])
    d("link", os.link, "d/file", "d/hard", also=["d/file"])
    show_times("link elsewhere", ["d", "e", "d/file"], os.link, "d/file", "e/hard")
    d("failed link", os.link, "d/file", "d/hard", also=["d/file"])
    d("unlink one name", os.unlink, "d/hard", also=["d/file"])
    show_times("rename", ["d", "d/file=d/new"], os.rename, "d/file", "d/new")
    show_times("rename elsewhere", ["d", "e", "d/new=e/new"], os.rename, "d/new", "e/new")
    show_times("rename over another name of it", ["e", "e/new"], os.rename, "e/new", "e/hard")
    touch("d/over")
    os.link("d/over", "d/kept")
    show_times("rename over", ["d", "e", "d/kept", "e/new=d/over"], os.rename, "e/new", "d/over")
    show_times("failed rename", ["d", "e", "d/over"], os.rename, "d/over", "e/missing/x")
    show_times("noreplace refused", ["d", "d/over"], renameat2, "d/kept", "d/over", RENAME_NOREPLACE)
    show_times("exchange", ["d", "e", "d/over=e/hard", "e/hard=d/over"], renameat2, "d/over", "e/hard", RENAME_EXCHANGE)
    d("mkdir", os.mkdir, "d/sub")
    show_times("create below", ["d", "d/sub"], touch, "d/sub/file")
    show_times("move a directory", ["d", "e", "d/sub=e/sub"], os.rename, "d/sub", "e/sub")
    show_times("failed rmdir", ["e", "e/sub"], os.rmdir, "e/sub")
    os.unlink("e/sub/file")
    show_times("rmdir", ["e"], os.rmdir, "e/sub")
    d("symlink", os.symlink, "target", "d/link")
    d("lchown", os.lchown, "d/link", ALICE, TEAM, also=["d/link"])
    d("mkfifo", os.mkfifo, "d/fifo")
    d("chmod a fifo", os.chmod, "d/fifo", 0o666, also=["d/fifo"])
    d("socket", os.mknod, "d/socket", stat.S_IFSOCK | 0o600)
    d("device", os.mknod, "d/device", stat.S_IFCHR | 0o600, 259)
    d("stat", os.stat, "d/over", also=["d/over"])
    d("readlink", os.readlink, "d/fifo", also=["d/fifo"])
    d("access", os.access, "d/over", os.R_OK, also=["d/over"])
    held = os.open("d/over", os.O_RDWR)
    d("unlink", os.unlink, "d/over")
    d("write to what has no name", os.write, held, b"x")
    show_times("utime", ["d", "d/kept"], os.utime, "d/kept", (1, 1))
    show_times("utime atime", ["d/kept"], utimensat, "d/kept", (5, 5), (0, UTIME_OMIT))
    show_times("utime mtime", ["d/kept"], utimensat, "d/kept", (0, UTIME_OMIT), (6, 6))
    show_times("utime omit both", ["d/kept"], utimensat, "d/kept", (0, UTIME_OMIT), (0, UTIME_OMIT))
    show_times("utime now", ["d/kept"], utimensat, "d/kept", (0, UTIME_NOW), (0, UTIME_NOW))
    show_times("utime atime now", ["d/kept"], utimensat, "d/kept", (0, UTIME_NOW), (0, UTIME_OMIT))
    show_times("utime of a symlink", ["d/link"], utimensat, "d/link", (7, 7), (8, 8), AT_SYMLINK_NOFOLLOW)
    show_times("utime of a directory", ["d"], utimensat, "d", (7, 7), (8, 8))


def precision():
    """Timestamps keep nanoseconds, before 1970 and after 2038. Invalid values are rejected."""
    touch("file")
    for s in (0, 1, -1, -2, -86400 * 365 * 100, 2**31 - 1, 2**31, 2**32 - 1, 2**32, 2**32 + 5, 2**33, -2**31,
              -2**31 - 1, 9 * 10**9):
        for ns in (0, 1, 123456789, 999999999):
            call(f"set {s}.{ns:09}", utimensat, "file", (s, ns), (s + 1, ns))
            status = os.stat("file")
            print(status.st_atime_ns, status.st_mtime_ns)
    for ns in (10**9, -1, UTIME_NOW - 2, UTIME_OMIT + 5):
        call(f"set to {ns} ns", utimensat, "file", (1, ns), (1, 1))


def permitted():
    """Permission to set timestamps."""
    for mode in (0o600, 0o622, 0o666):
        touch(f"file-{mode:o}")
        os.chmod(f"file-{mode:o}", mode)
        os.chown(f"file-{mode:o}", ALICE, ALICE)
        for uid in (ALICE, BOB):
            def attempts():
                path = f"file-{mode:o}"
                log = lambda what, *rest: call(f"{mode:o} by {uid} {what}", *rest)
                log("set", utimensat, path, (1, 1), (1, 1))
                log("now", utimensat, path, (0, UTIME_NOW), (0, UTIME_NOW))
                log("now as null", os.utime, path)
                log("omit", utimensat, path, (0, UTIME_OMIT), (0, UTIME_OMIT))
                log("now and omit", utimensat, path, (0, UTIME_NOW), (0, UTIME_OMIT))
                log("omit and set", utimensat, path, (0, UTIME_OMIT), (1, 1))
            as_user(uid, uid, attempts)


def creation_time():
    """statx(2) reports a creation time that is consistent with the other times and never changes."""
    def btime(path):
        data = ctypes.create_string_buffer(256)
        checked(libc.statx(AT_FDCWD, os.fsencode(path), AT_SYMLINK_NOFOLLOW, 0xfff, data))
        mask = int.from_bytes(data.raw[0:4], "little")
        s, ns = (int.from_bytes(data.raw[at:at + size], "little") for at, size in ((0x50, 8), (0x58, 4)))
        return mask & 0xfff, s * 10**9 + ns

    before = times(".")[1]
    os.mkdir("dir")
    touch("file")
    os.symlink("x", "link")
    os.mkfifo("fifo")
    for path in ("dir", "file", "link", "fifo"):
        mask, first = btime(path)
        print(path, f"{mask & ~0x3e0:x}", first >= before, first <= times(path)[2])
        if path != "link":
            os.utime(path, (1, 1))
            os.chmod(path, 0o777)
        os.rename(path, path + "-2")
        print("stays", btime(path + "-2")[1] == first)


if __name__ == "__main__":
    main(globals())
