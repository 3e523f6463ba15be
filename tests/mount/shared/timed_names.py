"""Usage: timed_names.py MOUNT OTHER_MOUNT CHECK...

Checks that the first mount caches names and still sees each change made on the other.
"""
import os
import subprocess
import sys
import tempfile
import time

CALLS, LOOKUPS_PER_CALL_MAX, WAIT_S = 1000, 0.2, 60
MOUNT, OTHER = sys.argv[1:3]


def count_lookups():
    with open(f"{MOUNT}/.kvfs/stats") as stats:
        return next(int(line.split()[1]) for line in stats if line.startswith("calls.lookup:"))


def await_cached(path, calls=20):
    """A mount caches no names for a second after a writer has waited for it."""
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        before = count_lookups()
        for _ in range(calls):
            os.path.exists(path)
        if count_lookups() - before <= calls * LOOKUPS_PER_CALL_MAX:
            return
    sys.exit(f"the kernel does not cache {path}")


def write(path, text):
    with open(path, "w") as file:
        file.write(text)


def new_tree():
    """Returns the two paths of a new directory, which has the files `file` and `sub/file`."""
    there = tempfile.mkdtemp(dir=OTHER)
    os.mkdir(f"{there}/sub")
    write(f"{there}/file", "old")
    write(f"{there}/sub/file", "old")
    return f"{MOUNT}/{os.path.basename(there)}", there


def check_files():
    await_cached(new_tree()[0] + "/sub/file", calls=CALLS)


def check_missing():
    await_cached(new_tree()[0] + "/sub/missing", calls=CALLS)


def check_changes():
    here, there = new_tree()
    await_cached(f"{here}/file")
    os.rename(f"{there}/sub/file", f"{there}/file")
    assert os.stat(f"{here}/file").st_ino == os.stat(f"{there}/file").st_ino
    for _ in range(8):
        assert not os.path.exists(f"{here}/new")
    write(f"{there}/new", "new")
    assert os.path.exists(f"{here}/new")

    here, there = new_tree()
    await_cached(f"{here}/sub/file")
    os.rename(f"{there}/sub", f"{there}/moved")
    assert not os.path.exists(f"{here}/sub/file")

    here, there = new_tree()
    await_cached(f"{here}/file")
    os.rename(f"{here}/file", f"{here}/renamed")
    os.rename(f"{there}/renamed", f"{there}/again")
    assert not os.path.exists(f"{here}/renamed")

    here, there = new_tree()
    subdirectory = os.open(f"{here}/sub", os.O_PATH)
    await_cached(f"{here}/sub/file")
    subprocess.run(["kv", "rm", "-r", os.path.basename(there)], check=True)
    assert not os.access("file", os.F_OK, dir_fd=subdirectory)
    assert not os.path.exists(here)


for name in sys.argv[3:]:
    {"files": check_files, "missing": check_missing, "changes": check_changes}[name]()
