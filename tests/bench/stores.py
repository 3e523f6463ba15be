"""Store benchmarks: kvcored against Valkey or Redis without persistence, in throughput, memory per key and listing
latency."""
import socket
import statistics
import struct
import threading
import time
from argparse import Namespace

import keyload
from harness import Runner, progress, resident_bytes
from keyload import Case
from report import Report

KEYS, PER_DIRECTORY = 1000000, 1000
LS_TIMES, LS_WHOLE_S, LS_BAR_MS = 200, 0.5, 2
RESIDENT_BAR_BYTES, SETS_PER_KEY = 150, 3
SINGLE_BAR, PIPELINED_BAR = 1.1, 1.2


def cases(pipeline, bar):
    return [Case(test, pipeline, bar) for test in ("set", "get")]


def start_both(runner):
    address, ours = runner.kvcored()
    port, theirs = runner.peer()
    return keyload.kvcored(address, [ours]), keyload.peer(port, [theirs])


def rates(runner, options, report):
    first = len(report.rows)
    for value_bytes, pipelined_bar in (64, PIPELINED_BAR), (4096, SINGLE_BAR):
        servers = start_both(runner)
        keyload.compare(runner, options, report, "", servers, cases(1, SINGLE_BAR) + cases(16, pipelined_bar),
                        value_bytes=value_bytes)
        runner.kill([server.processes[0] for server in servers])
    report.table(f"No persistence, {keyload.KEYS:,} keys: requests per second, 50 connections", first)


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


def peer_memory(runner, port):
    lines = runner.run("redis-cli", "-p", str(port), "info", "memory").split()
    return int(next(line for line in lines if line.startswith("used_memory:")).split(":")[1])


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


def scaled_keys(options: Namespace) -> int:
    return max(1, int(KEYS * min(1, options.scale)) // PER_DIRECTORY) * PER_DIRECTORY


def many_keys(runner, options, report):
    keys, servers, first = scaled_keys(options), start_both(runner), len(report.rows)
    progress(f"{keys} keys")
    keyload.compare(runner, options, report, f", {keys:,} keys", servers, cases(16, PIPELINED_BAR), keys)
    report.at_most(f"ls of one directory of {PER_DIRECTORY:,} keys, ms",
                   ls_ms("127.0.0.1", servers[0].port, keys // PER_DIRECTORY), LS_BAR_MS, digits=3)
    report.table("Many keys of 17 bytes, with values of 64 bytes: requests per second", first)
    runner.kill([server.processes[0] for server in servers])


def bytes_per_key(runner: Runner, server: keyload.Server, keys: int) -> list[float]:
    """Sets random keys on an empty server. Returns the resident and the reported bytes for each key that then exists."""
    def memory() -> tuple[int, int]:
        runner.wait_until_idle()
        return resident_bytes(server.processes[0].pid), peer_memory(runner, server.port)

    empty = memory()
    keyload.run(runner, server, "set", "-P64", f"-n{SETS_PER_KEY * keys}", f"-r{keys}")
    count = int(runner.run("redis-cli", "-p", str(server.port), "dbsize"))
    return [(full - base) / count for full, base in zip(memory(), empty)]


def key_memory(runner: Runner, options: Namespace, report: Report) -> None:
    keys, servers, first = scaled_keys(options), start_both(runner), len(report.rows)
    (our_resident, our_used), (their_resident, their_used) = (bytes_per_key(runner, server, keys) for server in servers)
    report.beside("resident bytes per key", our_resident, their_resident, RESIDENT_BAR_BYTES, digits=1)
    report.beside("bytes per key that the server reports", our_used, their_used, None, digits=1)
    report.table(f"Memory after {SETS_PER_KEY * keys:,} sets on {keys:,} keys of 17 bytes, with values of 64 bytes", first)
    runner.kill([server.processes[0] for server in servers])
