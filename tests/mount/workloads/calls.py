"""The system calls of random_calls.py: how to generate each call's arguments, and how to make the call in one tree.

A location is (slot, path). The path is relative to the root of the tree or, if a slot is given, to the directory open
in that slot. A slot holds a descriptor that refers to the same file in both trees.
"""
import ctypes
import errno
import mmap
import os
import stat
import struct
import zlib

from differential import (ALICE, AT_FDCWD, BOB, RENAME_EXCHANGE, RENAME_NOREPLACE, TEAM, checked, libc, USER_PREFIX,
                          link_following, wait_for_clock_tick)

SLOTS = 5
CLOSED = 999  # a descriptor that is not open
FILES = ("a", "b", "c")  # Most files and most directories get these names, so that about half of the calls succeed.
DIRS = ("d", "e")
NAMES = FILES + DIRS
SET_BEFORE_NS = 978_307_200 * 10**9  # 2001: any earlier timestamp was set by utimensat(2)
LONG = 300_000
KEEP_SIZE, PUNCH_HOLE = 1, 2
SAME = {errno.EEXIST: errno.ENOTEMPTY}  # rmdir and rename may return either


class User:
    def __init__(self, uid, gid, groups):
        self.uid, self.gid, self.groups = uid, gid, groups

    def enter(self):
        os.seteuid(0)
        os.setgroups(self.groups)
        os.setegid(self.gid)
        os.seteuid(self.uid)


class Tree:
    """A tree under test. Its root is far below `top`, so that a chain of symbolic links to ".." cannot escape."""

    def __init__(self, top):
        self.top = top
        self.root = top + "/1" * 12
        self.files = {}  # slot -> descriptor
        self.recorded = {}  # inode -> times

    def begin(self):
        os.umask(0o022)
        os.makedirs(self.root)
        os.chmod(self.root, 0o777)

    def end(self):
        for descriptor in self.files.values():
            os.close(descriptor)
        self.files = {}

    def call(self, name, arguments):
        try:
            return CALLS[name][1](self, *arguments)
        except OSError as error:
            code = SAME.get(error.errno, error.errno)
            return errno.errorcode.get(code, code)

    def path(self, location):
        slot, path = location
        return f"{self.root}/{path}" if slot is None else f"/proc/self/fd/{self.file(slot)}/{path}"

    def file(self, slot):
        return self.files.get(slot, CLOSED)

    def put(self, slot, descriptor):
        if slot in self.files:
            os.close(self.files[slot])
        self.files[slot] = descriptor

    def comparable(self, status):
        """Returns the fields of a struct stat that must match between the trees."""
        directory = stat.S_ISDIR(status.st_mode)
        times = None
        if not stat.S_ISFIFO(status.st_mode):  # see LIMITS in kvfs(8)
            times = [then if then < SET_BEFORE_NS else "now" for then in (status.st_mtime_ns, status.st_atime_ns)]
            if status.st_ino in self.recorded:
                times.append([now == recorded for now, recorded in zip(times_of(status), self.recorded[status.st_ino])])
        return (oct(status.st_mode), status.st_nlink, status.st_uid, status.st_gid,
                None if directory else status.st_size, status.st_rdev if not directory else 0, times)

    def walk(self):
        """Returns a map from every path to its comparable state, which includes hard-link identity."""
        found, first = {}, {}
        for path in sorted(os.path.join(parent, name) for parent, dirs, files in os.walk(self.top)
                           for name in dirs + files):
            status = os.lstat(path)
            short = os.path.relpath(path, self.top)
            found[short] = (self.comparable(status), attributes(path), contents(path, status),
                            first.setdefault(status.st_ino, short) if not stat.S_ISDIR(status.st_mode) else None)
        return found


def times_of(status):
    return status.st_mtime_ns, status.st_ctime_ns


def attributes(path):
    return sorted((name, zlib.crc32(os.getxattr(path, name, follow_symlinks=False)))
                  for name in os.listxattr(path, follow_symlinks=False) if name != "security.selinux")


def contents(path, status):
    if stat.S_ISLNK(status.st_mode):
        return os.readlink(path)
    if not stat.S_ISREG(status.st_mode):
        return None
    with open(path, "rb") as file:
        return digest(file.read())


def digest(data):
    return len(data), zlib.crc32(data)


# --- arguments ---


def a_slot(rng):
    return rng.randrange(SLOTS)


def a_path(rng, last=FILES):
    above = [rng.choice(DIRS if rng.random() < 0.95 else NAMES) for _ in range(rng.choice((0, 0, 1, 1, 2, 3)))]
    path = "/".join(above + [rng.choice(last if rng.random() < 0.8 else NAMES)])
    odd = rng.random()
    if odd < 0.02:
        return path + "/"
    if odd < 0.03:
        return path + rng.choice(("/.", "/..", "/../" + rng.choice(NAMES)))
    if odd < 0.04:
        return path + rng.choice(("n" * 255, "n" * 253 + "/x", "/" + "n" * 256))
    return path


def a_location(rng):
    return (a_slot(rng) if rng.random() < 0.05 else None, a_path(rng))


def a_dir(rng):
    return (a_slot(rng) if rng.random() < 0.05 else None, a_path(rng, DIRS))


def any_location(rng):
    return rng.choice((a_location, a_dir))(rng)


def a_dir_mode(rng):
    return rng.choice((0o777, 0o755, 0o777, a_mode(rng)))


def a_mode(rng):
    return rng.choice((0o644, 0o600, 0o666, 0o777, 0o755, 0o700, 0o000, 0o444, 0o711, 0o2755, 0o4755, 0o6777, 0o2644,
                       0o1777, 0o3777, 0o7777, 0o2070))


def an_offset(rng):
    return rng.choice((0, 0, rng.randrange(300), rng.randrange(20_000), rng.randrange(LONG),
                       4096 * rng.randrange(20), 65536 * rng.randrange(4)))


def a_length(rng):
    return rng.choice((0, 1, rng.randrange(300), rng.randrange(5000), 4096, 65536, rng.randrange(100_000)))


def data_of(seed, length):
    return (b"%08x" % (seed * 2654435761 % (1 << 32)) * (length // 8 + 1))[:length]


def some_data(rng):
    return rng.randrange(1, 1000), a_length(rng)


def attribute_data(rng):
    """Keeps an inode's attributes below 256 KiB in total (LIMITS in kvfs(8)). Values over 64 KiB are rejected."""
    return rng.randrange(1, 1000), rng.choice((0, 1, rng.randrange(300), 4096, rng.randrange(25_000), 66_000))


def an_id(rng):
    return rng.choice((-1, 0, ALICE, BOB, TEAM))


def a_time(rng):
    return rng.choice((rng.randrange(-10**18, SET_BEFORE_NS), rng.randrange(SET_BEFORE_NS)))


def an_attribute(rng):
    return rng.choice((USER_PREFIX + "one", USER_PREFIX + "two", USER_PREFIX + "three", "trusted.one", "security.one",
                       USER_PREFIX.ljust(255, "n"), USER_PREFIX.ljust(256, "n"), "nowhere.one", USER_PREFIX))


def an_acl(rng):
    """Returns a value for system.posix_acl_*: a version, then sorted (tag, permissions, id) entries."""
    entries = [(0x01, rng.randrange(8), -1)]
    named = rng.sample((ALICE, BOB), rng.randrange(3))
    entries += [(0x02, rng.randrange(8), uid) for uid in sorted(named)]
    entries.append((0x04, rng.randrange(8), -1))
    if rng.random() < 0.3:
        entries.append((0x08, rng.randrange(8), TEAM))
    if len(entries) > 2 or rng.random() < 0.3:
        entries.append((0x10, rng.randrange(8), -1))
    entries.append((0x20, rng.randrange(8), -1))
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", tag, bits, who & 0xffffffff) for tag, bits, who in entries)
    return acl[:-1] if rng.random() < 0.03 else acl


OPEN_FLAGS = (os.O_CREAT, os.O_CREAT, os.O_EXCL, os.O_TRUNC, os.O_APPEND, os.O_DIRECTORY, os.O_NOFOLLOW, os.O_DSYNC)


def open_flags(rng):
    flags = rng.choice((os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_RDWR))
    odd = rng.random()
    if odd < 0.04:
        return flags | os.O_TMPFILE | rng.choice((0, 0, os.O_EXCL))
    if odd < 0.1:
        return os.O_RDONLY | os.O_DIRECTORY
    if odd < 0.12:
        return os.O_PATH | rng.choice((0, os.O_NOFOLLOW, os.O_DIRECTORY))
    for flag in OPEN_FLAGS:
        if rng.random() < 0.25:
            flags |= flag
    if flags & os.O_CREAT and flags & os.O_DIRECTORY:  # the result depends on the kernel version
        flags &= ~os.O_DIRECTORY
    return flags


# --- calls on a path ---


def open_file(tree, slot, location, flags, mode):
    tree.put(slot, os.open(tree.path(location), flags | os.O_NONBLOCK | os.O_NOCTTY, mode))


def make_directory(tree, location, mode):
    os.mkdir(tree.path(location), mode)


def make_node(tree, location, kind, mode):
    os.mknod(tree.path(location), kind | mode, os.makedev(1, 3))


def make_symlink(tree, location, target):
    os.symlink(target, tree.path(location))


def make_link(tree, source, target, follow):
    if follow:
        link_following(tree.path(source), tree.path(target))
    else:
        os.link(tree.path(source), tree.path(target), follow_symlinks=False)


def link_open(tree, slot, target):
    link_following(f"/proc/self/fd/{tree.file(slot)}", tree.path(target))


def unlink(tree, location):
    os.unlink(tree.path(location))


def rmdir(tree, location):
    os.rmdir(tree.path(location))


def rename(tree, source, target, flags):
    checked(libc.renameat2(AT_FDCWD, os.fsencode(tree.path(source)), AT_FDCWD, os.fsencode(tree.path(target)), flags))


def chmod(tree, location, mode):
    os.chmod(tree.path(location), mode)


def chmod_dir(tree, location, mode):
    os.chmod(tree.path(location), mode)


def chown(tree, location, uid, gid, follow):
    if uid == gid == -1:  # see LIMITS in kvfs(8)
        return
    os.chown(tree.path(location), uid, gid, follow_symlinks=follow)


def utime(tree, location, times, follow):
    os.utime(tree.path(location), ns=times, follow_symlinks=follow)


def touch(tree, location):
    os.utime(tree.path(location))


def has_size(status, size):
    """Returns whether a truncate would keep the file's size. Such calls are skipped: see LIMITS in kvfs(8)."""
    return stat.S_ISREG(status.st_mode) and status.st_size == size


def truncate(tree, location, size):
    if not has_size(os.stat(tree.path(location)), size):
        os.truncate(tree.path(location), size)


def stat_path(tree, location, follow):
    return tree.comparable(os.stat(tree.path(location), follow_symlinks=follow))


def record_times(tree, location):
    """Records the timestamps, so that later calls compare whether they changed. Then waits for the coarse clock to
    tick."""
    status = os.lstat(tree.path(location))
    tree.recorded[status.st_ino] = times_of(status)
    wait_for_clock_tick()


def access(tree, location, mode):
    return os.access(tree.path(location), mode, effective_ids=True)


def listing(tree, location):
    return sorted((entry.name, entry.is_dir(follow_symlinks=False)) for entry in os.scandir(tree.path(location)))


def readlink(tree, location):
    return os.readlink(tree.path(location))


def read_whole(tree, location):
    descriptor = os.open(tree.path(location), os.O_RDONLY | os.O_NONBLOCK)
    try:
        return digest(os.read(descriptor, 1 << 21))
    finally:
        os.close(descriptor)


def set_attribute(tree, location, name, data, flags, follow):
    os.setxattr(tree.path(location), name, data_of(*data), flags, follow_symlinks=follow)


def get_attribute(tree, location, name, follow):
    return digest(os.getxattr(tree.path(location), name, follow_symlinks=follow))


def remove_attribute(tree, location, name, follow):
    os.removexattr(tree.path(location), name, follow_symlinks=follow)


def list_attributes(tree, location, follow):
    return sorted(os.listxattr(tree.path(location), follow_symlinks=follow))


def set_acl(tree, location, which, acl):
    os.setxattr(tree.path(location), "system.posix_acl_" + which, acl)


def get_acl(tree, location, which):
    return os.getxattr(tree.path(location), "system.posix_acl_" + which)


def remove_acl(tree, location, which):
    """Skips the cases where tmpfs differs from ext4 and xfs: it clears S_ISGID, and updates ctime if there is no
    ACL."""
    path, name = tree.path(location), "system.posix_acl_" + which
    os.getxattr(path, name)
    if not os.stat(path).st_mode & stat.S_ISGID:
        os.removexattr(path, name)


def set_umask(_, mask):
    os.umask(mask)


# --- calls on a descriptor ---


def close(tree, slot):
    os.close(tree.files.pop(slot, CLOSED))


def read(tree, slot, length):
    return digest(os.read(tree.file(slot), length))


def pread(tree, slot, offset, length):
    return digest(os.pread(tree.file(slot), length, offset))


def write(tree, slot, data):
    return os.write(tree.file(slot), data_of(*data))


def pwrite(tree, slot, offset, data):
    return os.pwrite(tree.file(slot), data_of(*data), offset)


def seek(tree, slot, offset, whence):
    if stat.S_ISDIR(os.fstat(tree.file(slot)).st_mode):  # directory offsets depend on the file system
        return None
    return os.lseek(tree.file(slot), offset, whence)


def ftruncate(tree, slot, size):
    if not has_size(os.fstat(tree.file(slot)), size):
        os.ftruncate(tree.file(slot), size)


def fallocate(tree, slot, mode, offset, length):
    checked(libc.fallocate64(tree.file(slot), mode, ctypes.c_long(offset), ctypes.c_long(length)))


def copy(tree, source, offset, target, target_offset, length):
    done = 0
    while part := os.copy_file_range(tree.file(source), tree.file(target), length - done, offset + done,
                                     target_offset + done):
        done += part
    return done


def send(tree, source, target, offset, length):
    """Skips copies within one file or to a fifo: sendfile(2) passes page references, which later writes could
    change."""
    if os.path.sameopenfile(tree.file(source), tree.file(target)) or stat.S_ISFIFO(os.fstat(tree.file(target)).st_mode):
        return None
    done = 0
    while part := os.sendfile(tree.file(target), tree.file(source), offset + done, length - done):
        done += part
        if done == length:
            break
    return done


def map_write(tree, slot, offset, data, private):
    length = os.fstat(tree.file(slot)).st_size
    if not length or length > LONG * 2:
        return
    data = data_of(*data)[: length - offset % length]
    flags = mmap.MAP_PRIVATE if private else mmap.MAP_SHARED
    with mmap.mmap(tree.file(slot), length, flags=flags) as mapping:
        mapping[offset % length : offset % length + len(data)] = data
        mapping.flush()


def map_read(tree, slot):
    length = os.fstat(tree.file(slot)).st_size
    if not length or length > LONG * 2:
        return None
    with mmap.mmap(tree.file(slot), length, prot=mmap.PROT_READ) as mapping:
        return digest(mapping[:])


def fstat(tree, slot):
    return tree.comparable(os.fstat(tree.file(slot)))


def fsync(tree, slot):
    os.fsync(tree.file(slot))


def fchmod(tree, slot, mode):
    os.fchmod(tree.file(slot), mode)


def fchown(tree, slot, uid, gid):
    if uid == gid == -1:
        return
    os.fchown(tree.file(slot), uid, gid)


def fset_attribute(tree, slot, name, data):
    os.setxattr(tree.file(slot), name, data_of(*data))


def flist_attributes(tree, slot):
    return sorted(os.listxattr(tree.file(slot)))


def flisting(tree, slot):
    return sorted(os.listdir(tree.file(slot)))


def often(rng):
    return rng.random() < 0.8


KINDS = (stat.S_IFREG, stat.S_IFREG, stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR)
TARGETS = NAMES + ("a/b", "../a", "..", ".", "b/c/d", "nowhere", "../../a", "a" * 300, "x/" * 2000, "x/" * 2047 + "x", "")
FALLOCATE = (0, 0, KEEP_SIZE, PUNCH_HOLE | KEEP_SIZE, PUNCH_HOLE | KEEP_SIZE, PUNCH_HOLE)
WHICH = ("access", "access", "default")

# name -> (weight, function, argument generator)
CALLS = {
    act.__name__: (weight, act, arguments)
    for weight, act, arguments in (
        (30, open_file, lambda c: (a_slot(c), a_location(c), open_flags(c), a_mode(c))),
        (6, make_directory, lambda c: (a_dir(c), a_dir_mode(c))),
        (2, make_node, lambda c: (a_location(c), c.choice(KINDS), a_mode(c))),
        (3, make_symlink, lambda c: (a_location(c), c.choice(TARGETS))),
        (4, make_link, lambda c: (a_location(c), a_location(c), c.random() < 0.3)),
        (2, link_open, lambda c: (a_slot(c), a_location(c))),
        (5, unlink, lambda c: (a_location(c),)),
        (3, rmdir, lambda c: (a_dir(c),)),
        (8, rename, lambda c: (any_location(c), any_location(c), c.choice((0, 0, RENAME_NOREPLACE, RENAME_EXCHANGE, 3)))),
        (5, chmod, lambda c: (a_location(c), a_mode(c))),
        (4, chmod_dir, lambda c: (a_dir(c), a_dir_mode(c))),
        (5, chown, lambda c: (any_location(c), an_id(c), an_id(c), c.random() < 0.5)),
        (3, utime, lambda c: (any_location(c), (a_time(c), a_time(c)), often(c))),
        (1, touch, lambda c: (any_location(c),)),
        (3, truncate, lambda c: (a_location(c), an_offset(c))),
        (14, stat_path, lambda c: (any_location(c), often(c))),
        (6, record_times, lambda c: (any_location(c),)),
        (2, access, lambda c: (any_location(c), c.randrange(8))),
        (3, listing, lambda c: (a_dir(c),)),
        (2, readlink, lambda c: (a_location(c),)),
        (5, read_whole, lambda c: (a_location(c),)),
        (3, set_attribute, lambda c: (any_location(c), an_attribute(c), attribute_data(c), c.choice((0, 0, 1, 2)), often(c))),
        (2, get_attribute, lambda c: (any_location(c), an_attribute(c), often(c))),
        (1, remove_attribute, lambda c: (any_location(c), an_attribute(c), often(c))),
        (1, list_attributes, lambda c: (any_location(c), often(c))),
        (2, set_acl, lambda c: (any_location(c), c.choice(WHICH), an_acl(c))),
        (1, get_acl, lambda c: (any_location(c), c.choice(WHICH))),
        (1, remove_acl, lambda c: (any_location(c), c.choice(WHICH))),
        (1, set_umask, lambda c: (c.choice((0, 0o022, 0o022, 0o077, 0o002)),)),
        (1, close, lambda c: (a_slot(c),)),
        (5, read, lambda c: (a_slot(c), a_length(c))),
        (5, pread, lambda c: (a_slot(c), an_offset(c), a_length(c))),
        (8, write, lambda c: (a_slot(c), some_data(c))),
        (6, pwrite, lambda c: (a_slot(c), an_offset(c), some_data(c))),
        (3, seek, lambda c: (a_slot(c), an_offset(c), c.randrange(3))),
        (3, ftruncate, lambda c: (a_slot(c), an_offset(c))),
        (4, fallocate, lambda c: (a_slot(c), c.choice(FALLOCATE), an_offset(c), a_length(c))),
        (3, copy, lambda c: (a_slot(c), an_offset(c), a_slot(c), an_offset(c), a_length(c))),
        (1, send, lambda c: (a_slot(c), a_slot(c), an_offset(c), a_length(c))),
        (3, map_write, lambda c: (a_slot(c), an_offset(c), some_data(c), c.random() < 0.2)),
        (2, map_read, lambda c: (a_slot(c),)),
        (6, fstat, lambda c: (a_slot(c),)),
        (1, fsync, lambda c: (a_slot(c),)),
        (3, fchmod, lambda c: (a_slot(c), a_mode(c))),
        (2, fchown, lambda c: (a_slot(c), an_id(c), an_id(c))),
        (1, fset_attribute, lambda c: (a_slot(c), an_attribute(c), attribute_data(c))),
        (1, flist_attributes, lambda c: (a_slot(c),)),
        (2, flisting, lambda c: (a_slot(c),)),
    )
}
ORDER = tuple(CALLS)
WEIGHTS = tuple(CALLS[name][0] for name in ORDER)


def prepare_for_two_mounts(tree, name):
    """Refreshes the attributes of open files, and returns whether the call can be compared across two mounts.

    The kernel revalidates an open file only on request, and a fifo does not connect two mounts (LIMITS in kvfs(8)). The
    kernel also cannot tell that both ends of a copy are the same file.
    """
    for descriptor in tree.files.values():
        os.fstat(descriptor)
    return name not in ("copy", "send", "make_node")


def random_call(rng):
    name = rng.choices(ORDER, WEIGHTS)[0]
    return name, CALLS[name][2](rng)
