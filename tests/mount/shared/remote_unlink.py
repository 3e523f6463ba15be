"""Opens files on one mount, unlinks them through other clients, and keeps using them.

    remote_unlink.py THEIRS OURS

KV_STORE names the server of both mounts.
"""
import json
import mmap
import os
import subprocess
import sys
import time

theirs, ours = sys.argv[1:]


def kv(*arguments):
    return subprocess.run(["kv", *arguments], check=True, capture_output=True, text=True).stdout


def info(section, field):
    return json.loads(kv("--json", "info", section))[section][field]


def wait_until(condition, what):
    deadline = time.monotonic() + 10
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.01)


def replace(name):
    with open(f"{theirs}/other", "w") as other:
        other.write("other")
    os.rename(f"{theirs}/other", f"{theirs}/{name}")


def expire(name):
    kv("expire", name, "0.05")
    wait_until(lambda: not os.path.exists(f"{theirs}/{name}"), "the file has expired")


METHODS = {
    "unlink": lambda name: os.unlink(f"{theirs}/{name}"),
    "kv del": lambda name: kv("del", name),
    "rename over it": replace,
    "expiry": expire,
}


def use(file, mapped, size, method):
    status = os.fstat(file)
    assert (status.st_nlink, status.st_size) == (0, size), f"{method}: {status}"
    assert os.pread(file, 5, size - 5) == b"xxxxx", method
    assert os.pwrite(file, b"new", 10) == 3, method
    assert os.pread(file, 5, 9) == b"xnewx", method
    assert mapped[size - 1] == ord("x"), method
    mapped[size - 1] = ord("y")
    mapped.flush()
    os.ftruncate(file, 2 * size)
    assert os.fstat(file).st_size == 2 * size, method
    assert os.pread(file, 3, size - 2) == b"xy\0", method
    os.fsync(file)


used = info("memory", "used_bytes")
for method, remove in METHODS.items():
    for size in 100, 300000:
        with open(f"{theirs}/file", "wb") as made:
            made.write(b"x" * size)
        file = os.open(f"{ours}/file", os.O_RDWR)
        mapped = mmap.mmap(file, size)
        remove("file")
        # Wait until the server's in-use query has completed.
        wait_until(lambda: info("leases", "farewell_bytes") == 0, "no in-use query is pending")
        use(file, mapped, size, method)
        assert info("keyspace", "held") == 1, method
        mapped.close()
        os.close(file)
        wait_until(lambda: info("keyspace", "held") == 0, f"the last close frees the file ({method})")
        if os.path.exists(f"{theirs}/file"):
            os.unlink(f"{theirs}/file")
wait_until(lambda: info("memory", "used_bytes") < used + 50000, "all memory is freed")

# A rename on another mount does not affect an open file.
os.mkdir(f"{theirs}/dir")
with open(f"{theirs}/file", "wb") as made:
    made.write(b"x" * 100)
with open(f"{ours}/file", "r+b", buffering=0) as file:
    os.rename(f"{theirs}/file", f"{theirs}/dir/moved")
    assert file.read(3) == b"xxx"
    file.write(b"y")
    assert os.fstat(file.fileno()).st_nlink == 1
    assert kv("get", "dir/moved")[:5] == "xxxyx"
