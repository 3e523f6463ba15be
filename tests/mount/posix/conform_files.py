"""Conformance cases for open files: flags of open(2) and of I/O calls, resource limits, executables, mappings."""
import contextlib
import ctypes
import fcntl
import io
import mmap
import os
import resource
import select
import shutil
import signal
import socket
import struct
import termios
import time

from differential import (ALICE, as_user, AT_FDCWD, BOB, call, checked, libc, main, show_times, try_open, quiet, read,
                          show, format_stat, TEAM, touch, USER_PREFIX)

CHUNK = 65536


def flags():
    """Each combination of open flags on each type of path, as the owner and as another user."""
    os.chmod(".", 0o777)
    touch("file", b"content")
    os.chmod("file", 0o666)
    os.mkdir("dir")
    os.symlink("file", "link")
    os.symlink("nowhere", "dangling")
    os.symlink("dir", "to-dir")
    ways = {"create directory": os.O_CREAT | os.O_DIRECTORY, "exclusive alone": os.O_EXCL | os.O_RDWR,
            "truncate to read": os.O_TRUNC | os.O_RDONLY, "path": os.O_PATH, "path nofollow": os.O_PATH | os.O_NOFOLLOW,
            "path directory": os.O_PATH | os.O_DIRECTORY, "path and create": os.O_PATH | os.O_CREAT,
            "noatime": os.O_NOATIME, "nofollow create": os.O_NOFOLLOW | os.O_CREAT | os.O_RDWR,
            "directory for writing": os.O_DIRECTORY | os.O_RDWR, "both accesses": 3,
            "append and truncate": os.O_APPEND | os.O_TRUNC | os.O_WRONLY, "synced": os.O_SYNC | os.O_WRONLY,
            "nofollow directory": os.O_NOFOLLOW | os.O_DIRECTORY, "exclusive create": os.O_CREAT | os.O_EXCL | os.O_WRONLY,
            "unnamed to read": os.O_TMPFILE, "unnamed": os.O_TMPFILE | os.O_RDWR}

    def all_ways(who):
        for way, flag in ways.items():
            for path in ("file", "dir", "link", "dangling", "to-dir", "to-dir/", "link/", "new/"):
                def one():
                    descriptor = os.open(path, flag, 0o640)
                    try:
                        return format_stat(os.fstat(descriptor)), oct(fcntl.fcntl(descriptor, fcntl.F_GETFL) & 0o77777777)
                    finally:
                        os.close(descriptor)
                call(f"{who} {way} {path}", one)
                if os.path.lexists("nowhere"):
                    print("made nowhere")
                    os.unlink("nowhere")
    all_ways("root")
    touch("file", b"content")
    as_user(ALICE, ALICE, lambda: all_ways("alice"))
    touch("file", b"content")
    held = os.open("file", os.O_PATH)
    for label, function in {"read": lambda: os.read(held, 1), "write": lambda: os.write(held, b"x"),
                            "fchmod": lambda: os.fchmod(held, 0o600), "fchown": lambda: os.fchown(held, 0, 0),
                            "ftruncate": lambda: os.ftruncate(held, 0), "fsync": lambda: os.fsync(held),
                            "lseek": lambda: os.lseek(held, 0, 0), "utime": lambda: os.utime(held),
                            "getxattr": lambda: os.getxattr(held, USER_PREFIX + "x"),
                            "statvfs": lambda: os.statvfs(held).f_namemax,
                            "fcntl lock": lambda: fcntl.lockf(held, fcntl.LOCK_SH)}.items():
        call(f"of a path only: {label}", function)
    status = os.open("file", os.O_RDWR)
    for name in ("O_APPEND", "O_NONBLOCK", "O_NOATIME", "O_ASYNC", "O_SYNC", "O_TRUNC"):
        call(f"set {name}", fcntl.fcntl, status, fcntl.F_SETFL, getattr(os, name))
        print(oct(fcntl.fcntl(status, fcntl.F_GETFL)))
    fcntl.fcntl(status, fcntl.F_SETFL, os.O_APPEND)
    os.write(status, b"end")
    call("appended", read, "file")
    as_user(ALICE, ALICE, lambda: call("another's noatime", fcntl.fcntl, os.open("file", os.O_RDONLY), fcntl.F_SETFL,
                                       os.O_NOATIME))


def programs():
    """ETXTBSY in both directions, scripts, and a running program that has been unlinked."""
    shutil.copy("/bin/sleep", "sleep")
    child = os.spawnl(os.P_NOWAIT, "./sleep", "sleep", "60")
    while not os.readlink(f"/proc/{child}/exe").endswith("/sleep"):
        time.sleep(0.01)
    call("write what runs", try_open, "sleep", os.O_WRONLY)
    call("truncate what runs", os.truncate, "sleep", 0)
    call("truncate what runs at open", try_open, "sleep", os.O_RDWR | os.O_TRUNC)
    call("read what runs", try_open, "sleep", os.O_RDONLY)
    os.rename("sleep", "renamed")
    call("its name", lambda: os.path.basename(os.readlink(f"/proc/{child}/exe")))
    os.unlink("renamed")
    call("its name", lambda: os.path.basename(os.readlink(f"/proc/{child}/exe")))
    os.kill(child, signal.SIGTERM)
    call("ended", lambda: os.waitpid(child, 0)[1])
    shutil.copy("/bin/true", "true")
    writer = os.open("true", os.O_WRONLY)
    call("run what is written", lambda: run("./true"))
    os.close(writer)
    call("run it", lambda: run("./true"))
    os.chmod("true", 0o644)
    call("run what is no program", lambda: run("./true"))
    touch("script", b"#!/bin/sh\nexit 7\n", 0o755)
    call("a script", lambda: run("./script"))
    touch("bad", b"#!/nowhere/at/all\n", 0o755)
    call("a script of nothing", lambda: run("./bad"))
    touch("nothing", b"", 0o755)
    call("an empty program", lambda: run("./nothing"))
    os.mkdir("dir")
    call("a directory", lambda: run("./dir"))
    shutil.copy("/usr/bin/id", "id")
    os.chown("id", ALICE, TEAM)
    os.chmod("id", 0o6755)
    call("as its owner", lambda: os.popen("./id -u; ./id -g").read())


def run(path):
    """Executes the file. Returns its exit status, or raises the error of execve(2)."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            os.execv(path, [path])
        except OSError as error:
            os.write(writer, error.errno.to_bytes(4, "little"))
        os._exit(0)
    os.close(writer)
    error = os.read(reader, 4)
    os.close(reader)
    status = os.waitpid(child, 0)[1]
    if error:
        raise OSError(int.from_bytes(error, "little"), "execve")
    return os.waitstatus_to_exitcode(status)


def size_limit():
    """RLIMIT_FSIZE: a short write up to the limit, then SIGXFSZ and EFBIG."""
    captured = io.StringIO()  # the limit also applies to standard output
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, resource.RLIM_INFINITY))
    try:
        with contextlib.redirect_stdout(captured):
            at_the_limit()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    print(captured.getvalue())


def at_the_limit():
    signals = []
    signal.signal(signal.SIGXFSZ, lambda *_: signals.append("signal"))
    touch("file", b"x" * 50)
    descriptor = os.open("file", os.O_RDWR)
    libc.posix_fallocate.argtypes = [ctypes.c_int, ctypes.c_long, ctypes.c_long]
    for label, function in {"write across": lambda: os.pwrite(descriptor, b"y" * 80, 60),
                            "write at": lambda: os.pwrite(descriptor, b"y", 100),
                            "write behind": lambda: os.pwrite(descriptor, b"y", 1000),
                            "write nothing behind": lambda: os.pwrite(descriptor, b"", 1000),
                            "write before": lambda: os.pwrite(descriptor, b"y", 99),
                            "truncate to": lambda: os.ftruncate(descriptor, 100),
                            "truncate past": lambda: os.ftruncate(descriptor, 101),
                            "truncate by name": lambda: os.truncate("file", 200),
                            "fallocate": lambda: libc.posix_fallocate(descriptor, 50, 100),
                            "copy": lambda: os.copy_file_range(descriptor, descriptor, 30, 0, 90),
                            "copy behind": lambda: os.copy_file_range(descriptor, descriptor, 30, 0, 100)}.items():
        call(label, function)
        print("  ", os.fstat(descriptor).st_size, signals)
        signals.clear()
    os.ftruncate(descriptor, 90)
    appender = os.open("file", os.O_WRONLY | os.O_APPEND)
    call("append across", os.write, appender, b"z" * 20)
    call("append", os.write, appender, b"z" * 20)
    print(os.fstat(descriptor).st_size, signals)


def vectors():
    """Offsets and flags of readv(2) and related calls."""
    touch("file", bytes(range(200)))
    descriptor = os.open("file", os.O_RDWR)
    call("readv", lambda: [bytes(part) for part in (lambda parts: os.readv(descriptor, parts) and parts)(
        [bytearray(3), bytearray(0), bytearray(5)])])
    call("writev", os.writev, descriptor, [b"ab", b"", b"cd"])
    call("position", os.lseek, descriptor, 0, os.SEEK_CUR)
    call("too many", os.writev, descriptor, [b"x"] * 1025)
    call("1024", os.writev, descriptor, [b"x"] * 1024)
    call("none", os.writev, descriptor, [])
    call("at a negative position", os.pwrite, descriptor, b"x", -1)
    call("read at a negative position", os.pread, descriptor, 1, -1)
    call("read far behind", os.pread, descriptor, 1, 1 << 62)
    for name in ("RWF_DSYNC", "RWF_SYNC", "RWF_APPEND", "RWF_HIPRI"):
        call(f"write {name}", os.pwritev, descriptor, [b"flag"], 10, getattr(os, name, 0x10))
        print(os.fstat(descriptor).st_size)
    call("read RWF_HIPRI", os.preadv, descriptor, [bytearray(4)], 10, os.RWF_HIPRI)
    call("write an unknown flag", os.pwritev, descriptor, [b"flag"], 10, 1 << 20)
    for offset, whence in ((-1, 0), (0, 9), (-5000, 1), (-5000, 2), (1 << 40, 0), (1, 2), (0, 1)):
        call(f"lseek {offset} {whence}", os.lseek, descriptor, offset, whence)
    reader, writer = os.open("file", os.O_RDONLY), os.open("file", os.O_WRONLY)
    call("write to a reader", os.write, reader, b"x")
    call("read from a writer", os.read, writer, 1)
    call("nothing to a reader", os.write, reader, b"")
    parent = os.open(".", os.O_RDONLY)
    call("read a directory", os.read, parent, 10)
    call("pread a directory", os.pread, parent, 10, 0)
    call("ftruncate a directory", os.ftruncate, parent, 0)
    call("fsync a directory", os.fsync, parent)
    call("fdatasync a reader", os.fdatasync, reader)
    os.mkfifo("fifo")
    fifo = os.open("fifo", os.O_RDWR)
    call("fsync a fifo", os.fsync, fifo)
    call("ftruncate a fifo", os.ftruncate, fifo, 0)
    call("pread a fifo", os.pread, fifo, 1, 0)
    for label, one in (("file", descriptor), ("reader", reader), ("directory", parent), ("fifo", fifo)):
        for mode in (0, 1, 2, 3, 0x40, 0x80):
            for offset, length in ((0, 10), (-1, 10), (0, 0), (0, -1), (1 << 62, 1 << 62)):
                if mode in (0x40, 2) and label == "file":
                    continue
                call(f"fallocate {label} {mode} {offset} {length}", lambda: checked(
                    libc.fallocate64(one, mode, ctypes.c_long(offset), ctypes.c_long(length))))
    print(os.fstat(descriptor).st_size)
    for advice in range(8):
        call(f"fadvise {advice}", os.posix_fadvise, descriptor, 0, 0, advice)
    call("sync_file_range", lambda: checked(libc.sync_file_range(descriptor, ctypes.c_long(0), ctypes.c_long(100), 7)))
    call("syncfs", lambda: checked(libc.syncfs(descriptor)))
    call("readahead", lambda: checked(libc.readahead(descriptor, ctypes.c_long(0), 100)))


def bad_pointers():
    """Invalid pointers fail with EFAULT."""
    touch("file", b"content" * 1000)
    os.symlink("file", "link")
    descriptor = os.open("file", os.O_RDWR)
    touch("quiet", b"content")
    os.utime("quiet", (1, 1))
    paged = os.open("quiet", os.O_RDONLY)  # the kernel checks the buffer of a direct read before kvfs gets the request
    bad = ctypes.c_void_p(1)
    for label, function in {
            "read": lambda: libc.read(descriptor, bad, 10), "write": lambda: libc.write(descriptor, bad, 10),
            "pread at the end": lambda: libc.pread(paged, bad, 10, ctypes.c_long(7)),
            "stat": lambda: libc.stat(b"file", bad), "stat of": lambda: libc.stat(bad, bad), "open": lambda: libc.open(bad, 0),
            "readlink": lambda: libc.readlink(b"link", bad, 10), "readlink of no size": lambda: libc.readlink(b"link", bad, 0),
            "mkdir": lambda: libc.mkdir(bad, 0), "link": lambda: libc.link(b"file", bad),
            "rename": lambda: libc.rename(bad, b"x"), "symlink": lambda: libc.symlink(bad, b"x"),
            "unlink": lambda: libc.unlink(bad), "rmdir": lambda: libc.rmdir(bad),
            "getxattr": lambda: libc.getxattr(b"file", bad, bad, 10), "truncate": lambda: libc.truncate(bad, 0),
            "setxattr": lambda: libc.setxattr(b"file", b"user.x", bad, 10, 0), "chmod": lambda: libc.chmod(bad, 0),
            "statfs": lambda: libc.statfs(b"file", bad), "utimensat": lambda: libc.utimensat(AT_FDCWD, b"file", bad, 0)}.items():
        call(label, lambda: checked(function()))
    print(os.fstat(descriptor).st_size)


def pipes():
    """splice(2) and sendfile(2) from and to files."""
    touch("file", bytes(range(256)) * 400)
    source, target = os.open("file", os.O_RDWR), os.open("target", os.O_RDWR | os.O_CREAT)
    reader, writer = os.pipe()
    call("splice out", os.splice, source, writer, 5000)
    call("position", os.lseek, source, 0, 1)
    call("splice in", os.splice, reader, target, 3000)
    call("position", os.lseek, target, 0, 1)
    call("splice in elsewhere", os.splice, reader, target, 5000, None, 10000)
    call("position", os.lseek, target, 0, 1)
    print(os.fstat(target).st_size, crc_of(target))
    call("splice out from", os.splice, source, writer, 100, 102350)
    call("splice at the end", os.splice, source, writer, 100, 102400)
    call("got", lambda: len(os.read(reader, 1000)))
    appender = os.open("target", os.O_WRONLY | os.O_APPEND)
    os.write(writer, b"text")
    call("splice to an appender", os.splice, reader, appender, 4)
    call("splice between files", os.splice, source, target, 4)
    call("splice to a reader", os.splice, reader, os.open("file", os.O_RDONLY), 4)
    os.read(reader, 100)
    call("sendfile", os.sendfile, target, source, 0, 1 << 20)
    call("sendfile from", os.sendfile, target, source, 102300, 1 << 20)
    call("sendfile to an appender", os.sendfile, appender, source, 0, 100)
    print(os.fstat(target).st_size, crc_of(target))
    one, other = socket.socketpair()
    call("sendfile to a socket", os.sendfile, one.fileno(), source, 5, 20)
    call("got", other.recv, 100)


def crc_of(descriptor):
    import zlib
    return zlib.crc32(os.pread(descriptor, 1 << 22, 0))


def mappings():
    """Shared and private mappings: visibility of writes, access past the end of the file, truncation, timestamps."""
    page = mmap.PAGESIZE
    touch("file", b"a" * (3 * page + 100))
    descriptor = os.open("file", os.O_RDWR)
    shared = mapped(descriptor, 4 * page)
    call("behind the end in the last page", lambda: bytes(shared[3 * page + 100:]) == bytes(page - 100))
    os.ftruncate(descriptor, 4 * page)
    call("grown", os.pread, descriptor, 10, 3 * page + 98)
    os.pwrite(descriptor, b"written", page)
    call("a write shows", lambda: bytes(shared[page : page + 7]))
    shared[5:8] = b"map"
    call("a mapped write shows", os.pread, descriptor, 10, 0)
    private = mmap.mmap(descriptor, page, flags=mmap.MAP_PRIVATE)
    private[0:7] = b"private"
    call("a private one does not", os.pread, descriptor, 10, 0)
    os.ftruncate(descriptor, page)
    for label, at in (("within", 10), ("behind a cut", 2 * page)):
        for act in ("read", "write"):
            call(f"{act} {label}", lambda: fatal_signal_of(lambda: shared[at] if act == "read" else shared.__setitem__(at, 1)))
    os.ftruncate(descriptor, 3 * page)
    call("grown again", lambda: shared[2 * page])
    reader = os.open("file", os.O_RDONLY)
    for label, one, flags, prot in (("shared to write", reader, mmap.MAP_SHARED, 3), ("shared to read", reader, 1, 1),
                                    ("private to write", reader, 2, 3), ("from a writer", os.open("file", os.O_WRONLY), 1, 1),
                                    ("a directory", os.open(".", os.O_RDONLY), 1, 1)):
        call(f"map {label}", lambda: mmap.mmap(one, 10, flags=flags, prot=prot).close())
    os.fsync(descriptor)
    quiet_map = mmap.mmap(descriptor, page)
    show_times("write by mapping", ["file"], lambda: (quiet_map.__setitem__(0, 65), quiet_map.flush()))
    show_times("read by mapping", ["file"], lambda: quiet_map[1])
    os.unlink("file")
    shared[0:3] = b"end"
    call("without a name", os.pread, descriptor, 3, 0)
    child = os.fork()
    if child == 0:
        shared[10:13] = b"kid"
        os._exit(0)
    os.waitpid(child, 0)
    call("written by a child", lambda: (bytes(shared[10:13]), os.pread(descriptor, 3, 10)))


def mapped(descriptor, length):
    """Returns a shared mapping, which may extend past the end of the file."""
    libc.mmap.restype = ctypes.c_void_p
    address = libc.mmap(None, ctypes.c_size_t(length), 3, mmap.MAP_SHARED, descriptor, ctypes.c_long(0))
    return memoryview((ctypes.c_char * length).from_address(address)).cast("B")


def fatal_signal_of(function):
    """Runs the function in a child. Returns the signal that killed the child, or 0."""
    child = os.fork()
    if child == 0:
        function()
        os._exit(0)
    return os.waitpid(child, 0)[1] & 127


def inotify():
    """inotify(7) reports local operations."""
    libc.inotify_add_watch.argtypes = [ctypes.c_int, ctypes.c_char_p, ctypes.c_uint32]
    os.mkdir("d")
    os.mkdir("e")
    touch("d/there", b"x")
    descriptor = libc.inotify_init1(os.O_NONBLOCK)
    names = {libc.inotify_add_watch(descriptor, path, 0xfff): path.decode() for path in (b"d", b"e", b"d/there")}

    def events():
        data = b""
        while select.select([descriptor], [], [], 0)[0]:
            data += os.read(descriptor, 65536)
        result, cookies = [], []
        while data:
            watch, mask, cookie, length = struct.unpack_from("iIII", data)
            name = data[16 : 16 + length].rstrip(b"\0").decode()
            if cookie and cookie not in cookies:
                cookies.append(cookie)
            result.append(f"{names.get(watch)} {mask:x} {name} {cookies.index(cookie) if cookie else ''}".strip())
            data = data[16 + length :]
        return result
    for label, function in {
            "create": lambda: touch("d/file", b"content"), "read": lambda: read("d/there"),
            "write": lambda: touch("d/there", b"y"),
            "chmod": lambda: os.chmod("d/there", 0o600), "mkdir": lambda: os.mkdir("d/sub"), "list": lambda: os.listdir("d"),
            "rename": lambda: os.rename("d/file", "d/moved"), "move": lambda: os.rename("d/moved", "e/moved"),
            "link": lambda: os.link("d/there", "e/there"), "truncate": lambda: os.truncate("d/there", 0),
            "xattr": lambda: os.setxattr("d/there", USER_PREFIX + "x", b"v"), "utime": lambda: os.utime("d/there"),
            "move over": lambda: os.rename("e/moved", "d/there"), "unlink": lambda: os.unlink("e/there"),
            "rmdir": lambda: os.rmdir("d/sub"), "remove": lambda: os.rmdir("e")}.items():
        function()
        call(label, events)


def capabilities():
    """A write or a change of owner removes security.capability."""
    value = struct.pack("<IIIII", 0x02000001, 1 << 10, 0, 0, 0)

    def show_capability(path):
        call("  left", lambda: len(os.getxattr(path, "security.capability")))
    for label, function in {"write": lambda path: appended(path, b"x"), "truncate": lambda path: os.truncate(path, 1),
                            "chown": lambda path: os.chown(path, ALICE, -1), "chmod": lambda path: os.chmod(path, 0o700),
                            "read": read, "rename": lambda path: os.rename(path, path),
                            "fallocate": lambda path: fallocated(path, 0),
                            "punch": lambda path: fallocated(path, 3)}.items():
        for who in (0, ALICE):
            path = f"{label}-{who}"
            touch(path, b"content")
            os.chmod(path, 0o6777 if who else 0o777)  # see LIMITS in kvfs(8)
            call("set", os.setxattr, path, "security.capability", value)
            os.stat(path)
            as_user(who, who, lambda: call(f"{label} by {who}", quiet, function, path))
            show_capability(path)
            show(path)


def fallocated(path, mode):
    descriptor = os.open(path, os.O_RDWR)
    checked(libc.fallocate64(descriptor, mode, ctypes.c_long(0), ctypes.c_long(4096)))
    os.close(descriptor)


def appended(path, data):
    descriptor = os.open(path, os.O_WRONLY | os.O_APPEND)
    os.write(descriptor, data)
    os.close(descriptor)


def working_directory():
    """Working directories that are renamed or removed; the results of pathconf(3) and statvfs(3)."""
    os.makedirs("a/b/c")
    os.mkdir("other")
    home = os.open(".", os.O_RDONLY)
    here = os.getcwd()
    relative = lambda: os.path.relpath(os.getcwd(), here)
    os.chdir("a/b/c")
    os.rename("../../b", "../../../other/b2")
    call("moved", relative)
    call("up", lambda: sorted(os.listdir("..")))
    os.chdir("..")
    call("up again", relative)
    os.chdir("c")
    os.rmdir("../c")
    call("removed", relative)
    for label, function in {"list": lambda: os.listdir("."), "create": lambda: touch("x"), "mkdir": lambda: os.mkdir("x"),
                            "symlink": lambda: os.symlink("a", "x"), "stat": lambda: format_stat(os.stat(".")),
                            "up": lambda: os.path.samefile("..", f"{here}/other/b2"), "rename": lambda: os.rename("x", "y"),
                            "link": lambda: os.link(f"{here}/file", "x"), "chdir": lambda: os.chdir("."),
                            "chmod": lambda: os.chmod(".", 0o700)}.items():
        call(f"in what is gone: {label}", function)
    os.fchdir(home)
    touch("file")
    for name in sorted(os.pathconf_names):
        if name not in ("PC_REC_XFER_ALIGN", "PC_ALLOC_SIZE_MIN", "PC_REC_MIN_XFER_SIZE"):
            call(name, os.pathconf, "file", name)
    status = os.statvfs(".")
    print(status.f_namemax, status.f_blocks >= status.f_bfree >= status.f_bavail, status.f_files >= status.f_ffree > 0)


def sockets():
    """Unix sockets of each type: permission to connect, and renamed or removed socket files."""
    os.chmod(".", 0o777)
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM, socket.SOCK_SEQPACKET):
        server = socket.socket(socket.AF_UNIX, kind)
        os.umask(0o027)
        call("bind", server.bind, "s")
        os.umask(0o022)
        show("s")
        if kind != socket.SOCK_DGRAM:
            server.listen()
        connect = lambda: call("connect", socket.socket(socket.AF_UNIX, kind).connect, "s")
        connect()
        as_user(ALICE, ALICE, connect)
        os.chmod("s", 0o666)
        as_user(ALICE, ALICE, connect)
        os.rename("s", "t")
        connect()
        os.rename("t", "s")
        connect()
        os.unlink("s")
        connect()
    touch("file")
    call("no socket", socket.socket(socket.AF_UNIX).connect, "file")
    os.chmod(".", 0o755)
    as_user(ALICE, ALICE, lambda: call("bind where one may not", socket.socket(socket.AF_UNIX).bind, "u"))


def no_flags():
    """The ioctl(2) calls of lsattr(1) and chattr(1), on files without flags."""
    touch("file")
    os.mkdir("dir")
    for path in ("file", "dir"):
        def ioctl(command, size):
            return fcntl.ioctl(os.open(path, os.O_RDONLY), command, bytes(size))
        for who in (0, ALICE):
            as_user(who, who, lambda: [call(f"{name} {path} {who}", ioctl, command, size) for name, command, size in (
                ("get flags", 0x80086601, 8), ("get attributes", 0x801c581f, 28), ("set no flags", 0x40086602, 8),
                ("set no attributes", 0x401c5820, 28), ("unknown", 0x40086699, 8), ("terminal", termios.TCGETS, 60))])


def protected():
    """The fs.protected_* rules for other users' files in world-writable directories, and permission to move a
    directory."""
    os.mkdir("tmp")
    os.chmod("tmp", 0o1777)
    os.mkdir("open")
    os.chmod("open", 0o777)
    for parent in ("tmp", "open"):
        touch(f"{parent}/file", b"x")
        os.chown(f"{parent}/file", BOB, BOB)
        os.chmod(f"{parent}/file", 0o666)
        os.symlink("file", f"{parent}/link")
        os.lchown(f"{parent}/link", BOB, BOB)
        os.mkfifo(f"{parent}/fifo")
        os.chown(f"{parent}/fifo", BOB, BOB)
        os.chmod(f"{parent}/fifo", 0o666)
        touch(f"{parent}/closed", b"x")
        os.chmod(f"{parent}/closed", 0o600)
        os.mkdir(f"{parent}/roots", 0o755)
        os.mkdir(f"{parent}/hers", 0o755)
        os.chown(f"{parent}/hers", ALICE, ALICE)

        def attempts():
            for flag in (os.O_RDWR, os.O_RDWR | os.O_CREAT):
                for name in ("file", "link", "fifo"):
                    call(f"{parent}/{name} {flag:o}", try_open, f"{parent}/{name}", flag | os.O_NONBLOCK)
            for name in ("file", "link", "fifo", "closed"):
                call(f"link {parent}/{name}", os.link, f"{parent}/{name}", f"open/{parent}-{name}", follow_symlinks=False)
            for name in ("roots", "hers"):
                call(f"rename {parent}/{name} here", os.rename, f"{parent}/{name}", f"{parent}/{name}-2")
                call("  and back", os.rename, f"{parent}/{name}-2", f"{parent}/{name}")
                call(f"move {parent}/{name}", os.rename, f"{parent}/{name}", f"open/{parent}-{name}")
            call("a whiteout", os.mknod, f"{parent}/white", 0o020000, 0)
            call("a device", os.mknod, f"{parent}/null", 0o020666, 259)
            call("an attribute of the directory", os.setxattr, parent, USER_PREFIX + "x", b"v")
        as_user(ALICE, ALICE, attempts)


if __name__ == "__main__":
    main(globals())
