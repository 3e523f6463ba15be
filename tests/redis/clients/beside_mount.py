"""Checks that a mount and a Redis client see each other's writes as soon as those have returned.

    beside_mount.py HOST:PORT MOUNT ROUNDS

Each check reads through the mount, so the mount has cached what the next command changes. A second thread reads all the
time, so that reads also overlap writes.
"""
import concurrent.futures
import os
import pathlib
import sys

import redis

client = redis.Redis.from_url("redis://" + sys.argv[1])
mount = pathlib.Path(sys.argv[2])
acknowledged, is_done = 0, False


def expect_files(**expected):
    """Compares the directory d with the expected contents, by listing, stat and read. None stands for no file."""
    for name, value in expected.items():
        file = mount / "d" / name
        actual = (file.stat().st_size, file.read_text()) if file.exists() else None
        assert actual == (value and (len(value), value)), (name, value, actual)
    names = os.listdir(mount / "d")
    assert sorted(names) == [name for name, value in expected.items() if value], names


def write_round(text):
    client.set("d/a", text)
    expect_files(a=text, b=None)
    client.append("d/a", "+")
    expect_files(a=text + "+", b=None)
    client.setrange("d/a", len(text), "-")
    expect_files(a=text + "-", b=None)
    client.rename("d/a", "d/b")
    expect_files(a=None, b=text + "-")
    client.pipeline().set("d/a", 1).set("d/b", 2).incr("d/a").execute()
    expect_files(a="2", b="2")
    (mount / "d/b").write_text(text)
    assert client.get("d/b") == text.encode()
    client.copy("d/b", "d/a", replace=True)
    expect_files(a=text, b=text)
    client.delete("d/a")
    expect_files(a=None, b=text)
    client.expire("d/b", 0)
    expect_files(a=None, b=None)
    client.set(text, "file")
    assert (mount / text).read_text() == "file"
    client.set(f"{text}/below", "x")
    assert (mount / text / "@value").read_text() == "file"


def read_counter():
    while not is_done:
        least = acknowledged
        value = int((mount / "counter").read_text()) - 1000000
        assert value >= least, f"read {value} after {least} was acknowledged"


(mount / "d").mkdir()
client.set("counter", 1000000)
with concurrent.futures.ThreadPoolExecutor() as pool:
    reader = pool.submit(read_counter)
    try:
        for number in range(int(sys.argv[3])):
            write_round(str(number * 997))
            for _ in range(10):
                acknowledged = client.incr("counter") - 1000000
    finally:
        is_done = True
    reader.result()
