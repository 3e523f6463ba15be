"""Shared code of the conform_*.py programs. Each runs system calls in a directory and prints the results, so that its
output on kvfs can be compared with its output on another file system.

    conform_names.py DIRECTORY CASE...

runs each function CASE in a new subdirectory of that name. Values that may differ between any two local file systems
(directory sizes, inode numbers, the time of day) are never printed.
"""
import ctypes
import errno
import os
import stat
import sys
import time
import traceback

libc = ctypes.CDLL(None, use_errno=True)
AT_FDCWD, AT_SYMLINK_FOLLOW = -100, 0x400
CLOCK_REALTIME_COARSE = 5
RENAME_NOREPLACE, RENAME_EXCHANGE, RENAME_WHITEOUT = 1, 2, 4
# Two users, and a group that both can join. The ids need no entries in the user database.
ALICE, BOB, TEAM = 60001, 60002, 60100
# An ordinary user plays every role.
IS_ROOT = os.geteuid() == 0
if not IS_ROOT:
    ALICE, BOB, TEAM = os.geteuid(), os.geteuid(), os.getegid()
# The namespace for ordinary extended attributes. shared_mount.bash picks one that the reference supports.
USER_PREFIX = os.environ.get("KV_XATTR_PREFIX", "user.")


def errno_name(code):
    return errno.errorcode.get(code, str(code))


def call(label, function, *arguments, **more):
    """Calls the function, and prints its return value or its errno."""
    try:
        result = function(*arguments, **more)
    except OSError as error:
        print(f"{label}: {errno_name(error.errno)}")
        return None
    print(f"{label}: {'ok' if result is None else result}")
    return result


def quiet(function, *arguments, **more):
    """Discards the function's return value, so that call() prints only "ok" or the errno."""
    function(*arguments, **more)


def checked(result):
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


def renameat2(source, target, flags):
    checked(libc.renameat2(AT_FDCWD, os.fsencode(source), AT_FDCWD, os.fsencode(target), flags))


def link_following(source, target):
    """Before Python 3.13, os.link() ignores follow_symlinks=True."""
    checked(libc.linkat(AT_FDCWD, os.fsencode(source), AT_FDCWD, os.fsencode(target), AT_SYMLINK_FOLLOW))


def try_open(path, flags, mode=0o666):
    """Opens the file and closes it again."""
    os.close(os.open(path, flags, mode))


def touch(path, content=b"", mode=0o666):
    descriptor = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_TRUNC, mode)
    os.write(descriptor, content)
    os.close(descriptor)


def make_device(path, mode, major, minor):
    """An ordinary user cannot create a device, and gets a socket instead."""
    if not IS_ROOT:
        mode = stat.S_IFSOCK | stat.S_IMODE(mode)
    os.mknod(path, mode, os.makedev(major, minor))


def read(path):
    with open(path, "rb") as file:
        return file.read()


def format_stat(status):
    kind = stat.filemode(status.st_mode)[0]
    size = "" if stat.S_ISDIR(status.st_mode) else f" size {status.st_size}"
    device = f" rdev {os.major(status.st_rdev)},{os.minor(status.st_rdev)}" if kind in "bc" else ""
    return (f"{kind} {stat.S_IMODE(status.st_mode):04o} links {status.st_nlink}"
            f" owner {status.st_uid}:{status.st_gid}{size}{device}")


def show(path, label=None):
    call(label or path, lambda: format_stat(os.lstat(path)))


def as_user(uid, gid, function, groups=()):
    """Runs the function in a child process with these credentials."""
    sys.stdout.flush()
    child = os.fork()
    if child == 0:
        status = 1
        try:
            if IS_ROOT:
                os.setgroups(list(groups))
                os.setresgid(gid, gid, gid)
                os.setresuid(uid, uid, uid)
            function()
            status = 0
        except Exception:
            traceback.print_exc()
        finally:
            sys.stdout.flush()
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0, "the child failed"


def times(path):
    status = os.lstat(path)
    return status.st_atime_ns, status.st_mtime_ns, status.st_ctime_ns


def wait_for_clock_tick():
    """Waits until the clock of local file systems is past every time stamp so far."""
    now = time.time_ns()
    while time.clock_gettime_ns(CLOCK_REALTIME_COARSE) <= now:
        time.sleep(0.001)


def show_times(label, paths, function, *arguments):
    """Calls the function, and prints which time stamps of each path changed. For a rename, write "old=new"."""
    pairs = [path.split("=") * 2 for path in paths]
    before = [times(pair[0]) for pair in pairs]
    wait_for_clock_tick()
    call(label, quiet, function, *arguments)
    for pair, old in zip(pairs, before):
        try:
            new = times(pair[1])
        except OSError as error:
            print(f"  {pair[0]}: {errno_name(error.errno)}")
            continue
        changed = [name for name, was, now in zip(("atime", "mtime", "ctime"), old, new) if was != now]
        assert all(now >= was for was, now in zip(old, new)) or "utime" in label, f"{label}: time went back"
        print(f"  {pair[0]}: {' '.join(changed) or 'none'}")


def main(cases):
    os.umask(0o022)
    folder = os.path.abspath(sys.argv[1])
    for case in sys.argv[2:]:
        os.chdir(folder)
        os.mkdir(case)
        os.chdir(case)
        cases[case]()
