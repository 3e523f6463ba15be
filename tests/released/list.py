#!/usr/bin/env python3
"""Prints the metadata and a content hash of each file on a mount, in a format that is stable across releases.

    list.py DIR
"""
import errno
import hashlib
import os
import stat
import sys

READ_BYTES_MAX = 16 << 20


def sparse_contents(fd):
    """Returns the offset and contents of each nonzero 4 KiB block, without reading the holes."""
    blocks, offset = [], 0
    while True:
        try:
            offset = os.lseek(fd, offset, os.SEEK_DATA) // 4096 * 4096
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            return b"".join(blocks)
        block = os.pread(fd, 4096, offset)
        if any(block):
            blocks.append(b"%d:%b" % (offset, block))
        offset += 4096


def contents(path, mode):
    if stat.S_ISLNK(mode):
        return os.readlink(path)
    if stat.S_ISREG(mode):
        with open(path, "rb") as file:
            data = file.read() if os.path.getsize(path) <= READ_BYTES_MAX else sparse_contents(file.fileno())
            return hashlib.sha256(data).hexdigest()[:16]
    return "-"


def describe(path):
    status = os.lstat(path)
    xattrs = {} if stat.S_ISLNK(status.st_mode) else {
        name: os.getxattr(path, name).hex() for name in sorted(os.listxattr(path)) if not name.startswith("user.kv.")}
    size = 0 if stat.S_ISDIR(status.st_mode) else status.st_size
    escaped = repr(os.fsencode(path))[2:-1]
    print(escaped, oct(status.st_mode), status.st_uid, status.st_gid, status.st_nlink, size, status.st_rdev,
          status.st_mtime_ns, contents(path, status.st_mode), xattrs)


os.chdir(sys.argv[1])
for folder, folders, files in os.walk("."):
    folders.sort(key=os.fsencode)
    for name in sorted(folders + files, key=os.fsencode):
        describe(os.path.join(folder, name))
