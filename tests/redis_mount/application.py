#!/usr/bin/python3
"""A Redis application that runs beside a mount or an import.

    application.py write DIR SERVER...     changes keys below w/ at random, until the file DIR/stop exists
    application.py read DIR SERVER...      reads the key `hot` until then, and fails unless each value is complete
    application.py compare DIR SERVER...   fails unless DIR/export has exactly the servers' strings and hash fields

Each SERVER is the name of a socket in DIR. A command goes to the first server that executes it, so the application
works with any topology and through failovers. `write` and `read` count their commands in DIR/write and DIR/read.
"""
import collections
import os
import random
import sys
import time

import redis

PAUSE_S = 0.0002  # leaves CPU time for the programs under test
MODE, DIR = sys.argv[1:3]
# redis-py 4 reads these attributes to describe a reset connection, and raises AttributeError for a Unix socket.
redis.UnixDomainSocketConnection.host = redis.UnixDomainSocketConnection.port = None
# Unlike the constructor of redis-py 6, from_url does not retry with backoff when a server is down.
SERVERS = [redis.Redis.from_url(f"unix://{DIR}/{name}.sock") for name in sys.argv[3:]]


def execute(*command):
    for server in SERVERS:
        try:
            return server.execute_command(*command)
        except redis.RedisError:
            pass
    return None


def repeat(step):
    count = 0
    with open(f"{DIR}/{MODE}", "ab", buffering=0) as counter:
        while not os.path.exists(f"{DIR}/stop") and os.path.exists(DIR):
            step(count)
            time.sleep(PAUSE_S)
            count += 1
            if count % 100 == 0:
                counter.write(b".")


def write(count):
    """The names are few, so that types change, and hashes, fields and other keys compete for the same paths."""
    key = "w/" + "/".join(random.choices("abcdef", k=random.randint(1, 3)))
    field = random.choice("abcxyz")
    execute(*random.choice([("SET", key, count), ("SET", key, count, "EX", 1000), ("APPEND", key, "+"), ("DEL", key),
                            ("HSET", key, field, count), ("HSET", key, field, count), ("HDEL", key, field),
                            ("DEL", key), ("EXPIRE", key, 1000), ("PERSIST", key), ("PEXPIRE", key, 0)]))


def read(_count):
    value = execute("GET", "hot")
    if value is not None and not (value.startswith(b"begin") and value.endswith(b"end\n")):
        sys.exit(f"read an incomplete value of {len(value)} bytes: {value[:40]!r}")


def source_values():
    for server in SERVERS:
        if server.info("replication")["role"] != "master":
            continue
        for key in set(server.scan_iter(count=1000)):
            if server.type(key) == b"hash":
                yield from ((key + b"/" + field, value) for field, value in server.hgetall(key).items())
            else:
                yield key, server.get(key)


def copied_values():
    top = os.fsencode(f"{DIR}/export")
    for directory, _, names in os.walk(top):
        for path in (os.path.join(directory, name) for name in names):
            with open(path, "rb") as file:
                yield os.path.relpath(path, top).replace(b"/@value", b""), file.read()


def compare():
    source, copy = collections.Counter(source_values()), collections.Counter(copied_values())
    if source != copy or not source:
        sys.exit(f"of {sum(source.values())} values, missing: {list(source - copy)[:9]}; extra: {list(copy - source)[:9]}")


if MODE == "compare":
    compare()
else:
    random.seed(os.environ["KV_TEST_SEED"])
    repeat(write if MODE == "write" else read)
