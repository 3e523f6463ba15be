"""Opens files by one mount, has their names taken away by others, and goes on using them.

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
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.01)


def replace(name):
    with open(f"{theirs}/other", "w") as other:
        other.write("other")
    os.rename(f"{theirs}/other", f"{theirs}/{name}")


def expire(name):
    kv("expire", name, "0.05")
    wait_until(lambda: not os.path.exists(f"{theirs}/{name}"), "it has expired")


WAYS = {
    "unlink": lambda name: os.unlink(f"{theirs}/{name}"),
    "kv del": lambda name: kv("del", name),
    "rename over it": replace,
    "expiry": expire,
}


def use(file, mapped, size, way):
    status = os.fstat(file)
    assert (status.st_nlink, status.st_size) == (0, size), f"{way}: {status}"
    assert os.pread(file, 5, size - 5) == b"xxxxx", way
    assert os.pwrite(file, b"new", 10) == 3, way
    assert os.pread(file, 5, 9) == b"xnewx", way
    assert mapped[size - 1] == ord("x"), way
    mapped[size - 1] = ord("y")
    mapped.flush()
    os.ftruncate(file, 2 * size)
    assert os.fstat(file).st_size == 2 * size, way
    assert os.pread(file, 3, size - 2) == b"xy\0", way
    os.fsync(file)


used = info("memory", "used_bytes")
for way, remove in WAYS.items():
    for size in 100, 300000:
        with open(f"{theirs}/file", "wb") as made:
            made.write(b"x" * size)
        file = os.open(f"{ours}/file", os.O_RDWR)
        mapped = mmap.mmap(file, size)
        remove("file")
        # The server has asked who still uses it.
        wait_until(lambda: info("leases", "farewell_bytes") == 0, "nobody is asked any more")
        use(file, mapped, size, way)
        assert info("keyspace", "held") == 1, way
        mapped.close()
        os.close(file)
        wait_until(lambda: info("keyspace", "held") == 0, f"the file goes with the last that has it open ({way})")
        if os.path.exists(f"{theirs}/file"):
            os.unlink(f"{theirs}/file")
wait_until(lambda: info("memory", "used_bytes") < used + 50000, "all memory is given back")

# Who moved it does not matter to who has it open.
os.mkdir(f"{theirs}/dir")
with open(f"{theirs}/file", "wb") as made:
    made.write(b"x" * 100)
with open(f"{ours}/file", "r+b", buffering=0) as file:
    os.rename(f"{theirs}/file", f"{theirs}/dir/moved")
    assert file.read(3) == b"xxx"
    file.write(b"y")
    assert os.fstat(file.fileno()).st_nlink == 1
    assert kv("get", "dir/moved")[:5] == "xxxyx"
