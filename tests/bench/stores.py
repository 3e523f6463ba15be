"""Store benchmarks: kvcored against redis-server, in throughput, memory per key and listing latency."""
import json
import os
import socket
import statistics
import struct
import threading
import time

import harness
from harness import progress

CASES = [(size, pipeline) for size in (64, 4096) for pipeline in (1, 16)]
KEYS, PER_DIRECTORY = 1000000, 1000
LS_TIMES, LS_WHOLE_S, LS_BAR_MS = 200, 0.5, 2
REDIS_BAR = 1.0


def rates(runner, options, report):
    compare(runner, options, report, ["-p", str(runner.redis())], ["-s", runner.kvcored()[0]])


def compare(runner, options, report, to_redis, to_kvcored, how="", share=1.0, setup_s=0.0):
    """Compares throughput.

    `to_redis` and `to_kvcored` are the load generators' connection arguments. `share` scales the number of requests and
    keys. `setup_s` is redis-benchmark's time to connect, which is subtracted because `kv bench` does not count it.
    """
    seen = {}
    for _ in range(options.rounds):
        for size, pipeline in CASES:
            progress(f"store{how}: {size} bytes, pipeline {pipeline}")
            requests = str(int((100000 if pipeline == 1 else 400000) * options.scale * share))
            common = ["-t", "set,get", "-c", "50", "-P", str(pipeline), "-d", str(size), "-n", requests,
                      "-r", str(int(100000 * share))]
            theirs = runner.run("redis-benchmark", *to_redis, "--csv", *common)
            for line in theirs.splitlines():
                cells = [cell.strip('"') for cell in line.split(",")]
                if cells[0] in ("SET", "GET"):
                    took_s = int(requests) / float(cells[1])
                    rate = int(requests) / (took_s - min(setup_s, took_s / 2))
                    seen.setdefault((cells[0].lower(), size, pipeline, "redis"), []).append(rate)
            for row in json.loads(runner.run(os.path.join(harness.BIN, "kv"), *to_kvcored, "bench", "--json", *common)):
                seen.setdefault((row["test"], size, pipeline, "kvfs"), []).append(row["ops_per_s"])
    progress("")
    first = len(report.rows)
    for size, pipeline in CASES:
        for test in ("set", "get"):
            report.add(f"kvcored / redis{how}: {test} {size} B, pipeline {pipeline}", seen[test, size, pipeline, "kvfs"],
                       seen[test, size, pipeline, "redis"], REDIS_BAR, better="more", digits=0)
    report.table(f"Store beside redis{how}: requests per second, 50 connections", first)


def key_of(number):
    return b"dir%03d/file%06d" % (number // PER_DIRECTORY, number)


VALUE = b"v" * 64


def redis_mset(numbers):
    args = [b"MSET"] + [word for number in numbers for word in (key_of(number), VALUE)]
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in args)


def kvcored_mset(numbers, value=VALUE):
    """[0, 1, "mset", [key, value, ...]]: a fixarray of 4, a fixstr, an array 16 of fixstr and bin 8 or bin 16."""
    packed = (struct.pack(">BB", 0xc4, len(value)) if len(value) < 256 else struct.pack(">BH", 0xc5, len(value))) + value
    return (b"\x94\x00\x01\xa4mset\xdc" + struct.pack(">H", 2 * len(numbers)) +
            b"".join(bytes([0xa0 + len(key_of(number))]) + key_of(number) + packed for number in numbers))


REPLY_BYTES = 5  # "+OK\r\n"; [1, 1, nil, nil]


def receive(sock, count):
    data = bytearray()
    while len(data) < count:
        more = sock.recv(1 << 20)
        if not more:
            raise SystemExit("bench: the server closed the connection")
        data += more
    return bytes(data)


def fill(host, port, make_mset, keys):
    """Sends one mset per directory, all in one pipeline."""
    batches = [make_mset(range(first, first + PER_DIRECTORY)) for first in range(0, keys, PER_DIRECTORY)]
    with socket.create_connection((host, port)) as sock:
        sender = threading.Thread(target=lambda: [sock.sendall(batch) for batch in batches])
        sender.start()
        replies = receive(sock, REPLY_BYTES * len(batches))
        sender.join()
    if replies != replies[:REPLY_BYTES] * len(batches):
        raise SystemExit(f"bench: an mset was refused: {replies[:200]!r}")


def redis_memory(runner, port):
    lines = runner.run("redis-cli", "-p", str(port), "info", "memory").split()
    return int(next(line for line in lines if line.startswith("used_memory:")).split(":")[1])


def kvcored_memory(runner, address):
    return json.loads(runner.run(os.path.join(harness.BIN, "kv"), "-s", address, "--json", "info"))["memory"]["used_bytes"]


def ls_request(number):
    return b"\x94\x00\x01\xa2ls\x91\xa6dir%03d" % number


def ls_ms(host, port, directories):
    """Returns the median time in ms to list a directory over an open connection. Each sample lists a different
    directory, so that the CPU cache does not help."""
    times = []
    with socket.create_connection((host, port)) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.settimeout(LS_WHOLE_S)
        sock.sendall(ls_request(0))
        whole = bytearray()
        try:
            while True:
                whole += sock.recv(1 << 20)
        except TimeoutError:
            pass
        if whole.count(b"file") != PER_DIRECTORY:
            raise SystemExit(f"bench: ls gave {whole.count(b'file')} entries, not {PER_DIRECTORY}")
        sock.settimeout(None)
        for i in range(LS_TIMES):
            start = time.monotonic()
            sock.sendall(ls_request(i * directories // LS_TIMES))
            receive(sock, len(whole))  # every reply has the same length
            times.append((time.monotonic() - start) * 1000)
    return statistics.median(times)


def memory(runner, options, report):
    keys = int(KEYS * min(1, options.scale)) // PER_DIRECTORY * PER_DIRECTORY
    progress(f"{keys} keys: redis")
    redis_port = runner.redis()
    empty = redis_memory(runner, redis_port)
    fill("127.0.0.1", redis_port, redis_mset, keys)
    theirs = (redis_memory(runner, redis_port) - empty) / keys
    progress(f"{keys} keys: kvcored")
    address = runner.kvcored()[0]
    empty = kvcored_memory(runner, address)
    host, port = address.rsplit("/", 1)[-1].rsplit(":", 1)
    fill(host, int(port), kvcored_mset, keys)
    ours = (kvcored_memory(runner, address) - empty) / keys
    progress("")
    first = len(report.rows)
    report.append(f"kvcored / redis: bytes per key, {keys:,} keys", ours, theirs, theirs / ours, 1.0, digits=1)
    report.at_most(f"ls of one directory of {PER_DIRECTORY:,} among them over RPC, ms",
                   ls_ms(host, int(port), keys // PER_DIRECTORY), LS_BAR_MS, digits=3)
    report.table("Many keys, dirNNN/fileNNNNNN with 64-byte values", first)
