"""Changes files in the middle of their download, and checks that the rest shows the change.

    downloads.py MOUNT paged|direct|mapped      the mount decides whether a descriptor is direct
"""
import mmap
import os
import random
import subprocess
import sys

MOUNT, MODE = sys.argv[1:]
MIB, STEP = 1 << 20, 128 << 10
FILE_BYTES, FIRST_BYTES, CHANGED_AT = 5 * MIB, MIB, 4 * MIB  # the kernel's own read-ahead ends before CHANGED_AT
OLD = random.Random(os.environ["KV_TEST_SEED"]).randbytes(FILE_BYTES)
NEW = b"new" * 1000


def kv(*words, value=b""):
    subprocess.run(["kv", *words], input=value, check=True, stdout=subprocess.DEVNULL)


def overwrite(path):
    fd = os.open(path, os.O_WRONLY)
    os.pwrite(fd, NEW, CHANGED_AT)
    os.close(fd)
    return OLD[:CHANGED_AT] + NEW + OLD[CHANGED_AT + len(NEW) :]


def change(name):
    """Returns the new contents. The mount `near` is another host."""
    near = f"{MOUNT}/../near/{name}"
    if name == "overwrite":
        return overwrite(near)
    if name == "own-write":
        return overwrite(f"{MOUNT}/{name}")
    if name == "truncate":
        os.truncate(near, CHANGED_AT)
        os.truncate(near, CHANGED_AT + STEP)
        return OLD[:CHANGED_AT] + bytes(STEP)
    if name == "append":
        kv("append", name, value=NEW)
        return OLD + NEW
    kv("set", name, value=OLD[::-1])
    return OLD[::-1]


def read(fd, mapping, start, end):
    if mapping:
        return mapping[start:end]
    return b"".join(os.pread(fd, STEP, at) for at in range(start, end, STEP))


for name in "overwrite", "own-write", "truncate", "append", "replace":
    kv("set", name, value=OLD)
    fd = os.open(f"{MOUNT}/{name}", os.O_RDONLY)
    mapping = mmap.mmap(fd, 0, prot=mmap.PROT_READ) if MODE == "mapped" else None
    assert read(fd, mapping, 0, FIRST_BYTES) == OLD[:FIRST_BYTES], name
    expected = change(name)
    if mapping:
        os.fstat(fd)  # a write may return before mapped pages are dropped
    end = min(len(expected), FILE_BYTES) if mapping else FILE_BYTES + STEP
    assert read(fd, mapping, CHANGED_AT, end) == expected[CHANGED_AT:end], name
    os.close(fd)
