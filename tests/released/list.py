#!/usr/bin/env python3
"""Prints the metadata and a content hash of each file on a mount, in a format that is stable across releases.

    list.py DIR
"""
import hashlib
import os
import stat
import sys


def contents(path, mode):
    if stat.S_ISLNK(mode):
        return os.readlink(path)
    if stat.S_ISREG(mode):
        with open(path, "rb") as file:
            return hashlib.sha256(file.read()).hexdigest()[:16]
    return "-"


def describe(path):
    status = os.lstat(path)
    xattrs = {} if stat.S_ISLNK(status.st_mode) else {
        name: os.getxattr(path, name).hex() for name in sorted(os.listxattr(path)) if not name.startswith("user.kv.")}
    size = 0 if stat.S_ISDIR(status.st_mode) else status.st_size
    print(path, oct(status.st_mode), status.st_uid, status.st_gid, status.st_nlink, size, status.st_rdev,
          status.st_mtime_ns, contents(path, status.st_mode), xattrs)


os.chdir(sys.argv[1])
for folder, folders, files in os.walk("."):
    folders.sort()
    for name in sorted(folders + files):
        describe(os.path.join(folder, name))
