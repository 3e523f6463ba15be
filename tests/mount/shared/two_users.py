"""Root repeatedly creates and removes a private file on one mount, while another user opens the same name with O_CREAT
on another mount. The user must get either a file of their own or an error."""

import collections
import errno
import multiprocessing
import os
import sys
import time

SECONDS, NOBODY, SECRET = 2, 65534, b"secret"


def root(path, is_over):
    while not is_over.value:
        try:
            file = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600)
            os.write(file, SECRET)
            os.close(file)
            time.sleep(0.0005)
            os.unlink(path)
        except (FileExistsError, FileNotFoundError):
            pass  # the other user has created or removed the file


def user(path, until):
    os.chdir(os.path.dirname(path))  # the parent directories may be accessible only to root
    path = os.path.basename(path)
    os.setgroups([])
    os.setgid(NOBODY)
    os.setuid(NOBODY)
    seen = collections.Counter()
    while time.monotonic() < until or not seen["its own"]:
        assert time.monotonic() < until + 30, seen
        try:
            file = os.open(path, os.O_CREAT | os.O_RDWR, 0o600)
        except OSError as error:
            seen[errno.errorcode[error.errno]] += 1
            continue
        seen["another's" if os.fstat(file).st_uid != NOBODY or os.read(file, 10) == SECRET else "its own"] += 1
        os.close(file)
        try:
            os.unlink(path)
        except OSError:
            pass
    return seen


def main(here, there):
    is_over = multiprocessing.Value("b", False, lock=False)
    child = os.fork()
    if child == 0:
        root(here, is_over)
        os._exit(0)
    try:
        seen = user(there, time.monotonic() + SECONDS)
    finally:
        is_over.value = True
    assert os.waitpid(child, 0)[1] == 0
    print(dict(seen))
    return 1 if seen["another's"] else 0


sys.exit(main(*sys.argv[1:]))
