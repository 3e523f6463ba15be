"""Creates, renames, reads, lists and removes a few names at random, racing with other processes.

    hammer.py DIRECTORY SECONDS SEED

Fails if a call takes longer than 15 s, or returns an error that a race cannot explain.
"""
import errno
import os
import random
import sys
import time

directory, seconds, seed = sys.argv[1], float(sys.argv[2]), sys.argv[3]
print(f"hammer.py {directory}: seed {seed}")
choose = random.Random(seed)
expected = {errno.EPERM, errno.ENOENT, errno.EEXIST, errno.EISDIR, errno.ENOTDIR, errno.ENOTEMPTY, errno.ESTALE}


def write(name):
    with open(name, "w", encoding="ascii") as file:
        file.write(name)


def read(name):
    with open(name, encoding="ascii") as file:
        file.read()


def name():
    return f"{directory}/n{choose.randrange(3)}"


operations = [lambda: write(name()), lambda: os.rename(name(), name()), lambda: os.mkdir(name()), lambda: read(name()),
              lambda: os.unlink(name()), lambda: os.rmdir(name()), lambda: os.listdir(directory), lambda: os.stat(name()),
              lambda: os.link(name(), name())]
end = time.monotonic() + seconds
while time.monotonic() < end:
    began = time.monotonic()
    try:
        choose.choice(operations)()
    except OSError as error:
        assert error.errno in expected, error
    assert time.monotonic() - began < 15, "stuck"
