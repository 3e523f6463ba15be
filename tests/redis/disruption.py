"""Clients that send random pipelines and often leave in the middle of one, while shell commands disrupt the servers.

    disruption.py HOST:PORT[,HOST:PORT...] COMMAND...

Every command is followed by an ECHO, which reveals a reply that is lost, doubled or out of order. The servers must have
the password "secret", and the user alice with the password "hers" and write=jobs.
"""
import concurrent.futures
import contextlib
import errno
import os
import random
import socket
import struct
import subprocess
import sys
import threading

from connection import Client, encode, expect, wait_until

CLIENTS = 4
ROUNDS_BETWEEN_COMMANDS = 40
COMMANDS = """SET jobs/a 1;GET jobs/a;INCR jobs/n;MSET a 1 b 2 c 3;MGET a b c jobs/a;DEL a b;RENAME c d;RENAME d c;KEYS *
DBSIZE;SCAN 0;RANDOMKEY;INFO;ROLE;WAIT 0 0;CONFIG GET *;CLIENT LIST;CLIENT INFO;CLIENT SETNAME x;SLOWLOG GET;TIME;PING
CLUSTER SLOTS;CLUSTER NODES;COMMAND INFO get;WATCH jobs/a;UNWATCH;SELECT 1;SELECT 0;HELLO 2;HELLO 3;READONLY;nosuch
AUTH alice hers;AUTH secret;AUTH secret""".replace("\n", ";").split(";")
LARGE = [["SET", "jobs/large", "v" * 300000], "GET jobs/large"]


def random_commands(rng):
    kind = rng.random()
    if kind < 0.1:
        return ["MULTI", *rng.choices(COMMANDS, k=rng.randrange(5)), rng.choice(["EXEC"] * 5 + ["DISCARD"])]
    if kind < 0.12:
        return ["RESET", "AUTH secret"]
    if kind < 0.125:
        return [rng.choice(["CLIENT KILL USER alice", "CLIENT KILL TYPE normal SKIPME no"])]
    return [rng.choice(LARGE if kind < 0.16 else COMMANDS)]


def run_round(rng, address):
    groups = [["AUTH secret"]] + [random_commands(rng) for _ in range(rng.randrange(40))]
    data = b"".join(encode(*group, f"ECHO {i}") for i, group in enumerate(groups))
    leaves = rng.random() < 0.5
    client = Client(address)
    with client.socket, client.input:
        client.socket.sendall(data[: rng.randrange(len(data) + 1)] if leaves and rng.random() < 0.5 else data)
        if leaves:
            client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", rng.randrange(2), 0))
        if leaves or rng.random() < 0.5:
            client.socket.shutdown(socket.SHUT_WR)
        for i, group in enumerate(groups[: rng.randrange(len(groups))] if leaves else groups):
            *replies, echo = client.replies(len(group) + 1)
            if not echo.startswith("-LOADING"):
                expect((group, echo), (group, str(i)))


def run_client(seed, addresses, rounds, is_over):
    rng = random.Random(seed)
    while not is_over.is_set():
        try:
            with contextlib.suppress(EOFError, ConnectionError):
                run_round(rng, rng.choice(addresses))
                rounds.append(seed)
        except OSError as error:
            if error.errno != errno.ENOTCONN:
                raise


def main(addresses, *commands):
    seed = int(os.environ["KV_TEST_SEED"])
    print("KV_TEST_SEED", seed)
    rounds, is_over = [], threading.Event()
    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(run_client, seed + i, addresses.split(","), rounds, is_over) for i in range(CLIENTS)]
        try:
            for command in commands:
                goal = len(rounds) + ROUNDS_BETWEEN_COMMANDS
                wait_until(lambda: len(rounds) >= goal or any(client.done() for client in clients))
                subprocess.run(command, shell=True, check=True)
        finally:
            is_over.set()
            for client in clients:
                client.result()


if __name__ == "__main__":
    main(*sys.argv[1:])
