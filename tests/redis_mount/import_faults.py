#!/usr/bin/python3
"""Imports from a Redis cluster under seeded writes, failovers and resharding: import_faults.py DIR

DIR has the sockets of the store (s.sock) and of the servers from start_redis_cluster. The import reaches the store
through a relay, which holds it after a chosen number of bytes. The faults happen then, so they are certain to precede
the end of the comparison. Status 0 must mean that the copy equals the cluster.
"""
import contextlib
import math
import os
import random
import signal
import socket
import socketserver
import subprocess
import sys
import threading
import time

import redis

DIR, SEED = sys.argv[1], os.environ["KV_TEST_SEED"]
ROUNDS, KEYS, TAGS, TIMEOUT_S = 18, 4000, 24, 60
SERVERS = [redis.Redis.from_url(f"unix://{DIR}/{name}.sock") for name in ("a", "a2", "b", "b2", "c", "c2")]
STORE = redis.Redis.from_url(f"unix://{DIR}/s.sock?db=1")


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.01)


def cluster(server, *args):
    return server.execute_command("cluster", *args)


def address(server):
    config = server.config_get("bind") | server.config_get("port")
    return config["bind"], int(config["port"])


def primaries():
    return [server for server in SERVERS if server.info("replication")["role"] == "master"]


def owners(server):
    return sorted((first, last, tuple(primary[:2])) for first, last, primary, *_ in cluster(server, "slots"))


def owner(slot):
    _, _, (_, port) = next(entry for entry in owners(SERVERS[0]) if entry[0] <= slot <= entry[1])
    return BY_PORT[port]


def await_agreement():
    wait_until(lambda: len({str(owners(server)) for server in SERVERS}) == 1 and len(primaries()) == 3)


def key_name(number):
    return f"{{{number % TAGS}}}{number}"


class Faults:
    def __init__(self):
        self.migration = None

    def write(self):
        self.end_migration()
        for _ in range(random.choice([1, 1, 3, 30])):
            number = random.randrange(KEYS + KEYS // 10)
            key, value, field = key_name(number), random.random(), random.choice(["f", "f/g", "h"])
            command = random.choice([("SET", key, value), ("SET", key, value, "EX", 9000), ("DEL", key),
                                     ("HSET", key, field, value), ("HDEL", key, field), ("PERSIST", key),
                                     ("EXPIRE", key, random.randrange(1, 9) * 1000)])
            try:
                owner(SLOTS[number % TAGS]).execute_command(*command)
            except redis.ResponseError as error:
                assert "WRONGTYPE" in str(error), error

    def begin_migration(self):
        self.end_migration()
        slot = random.choice(SLOTS)
        source = owner(slot)
        target = random.choice([server for server in primaries() if server is not source])
        cluster(target, "setslot", slot, "importing", cluster(source, "myid"))
        cluster(source, "setslot", slot, "migrating", cluster(target, "myid"))
        self.migration = slot, source, target
        self.move_keys(KEYS // TAGS // 2)

    def move_keys(self, count):
        slot, source, target = self.migration
        if keys := cluster(source, "getkeysinslot", slot, count):
            source.migrate(*address(target), keys, 0, TIMEOUT_S * 1000)

    def end_migration(self):
        if self.migration:
            self.move_keys(KEYS)
            slot, source, target = self.migration
            for server in target, source:
                cluster(server, "setslot", slot, "node", cluster(target, "myid"))
            self.migration = None
            await_agreement()

    def reshard(self):
        self.begin_migration()
        self.end_migration()

    def fail_over(self):
        self.end_migration()
        current = primaries()
        replica = random.choice([server for server in SERVERS if server not in current])
        wait_until(lambda: replica.info("replication")["master_link_status"] == "up")
        cluster(replica, "failover", "takeover")
        await_agreement()

    def inject(self, count):
        chosen = random.choices([self.write, self.write, self.begin_migration, self.reshard, self.fail_over], k=count)
        for fault in chosen:
            fault()
        return [fault.__name__ for fault in chosen]


class Relay(socketserver.BaseRequestHandler):
    sent_bytes, hold_at_bytes = 0, math.inf
    is_held, is_released = threading.Event(), threading.Event()

    def send_replies(self, store):
        with contextlib.suppress(OSError):
            while data := store.recv(65536):
                self.request.sendall(data)

    def handle(self):
        with socket.socket(socket.AF_UNIX) as store, contextlib.suppress(OSError):
            store.connect(f"{DIR}/s.sock")
            threading.Thread(target=self.send_replies, args=(store,), daemon=True).start()
            while data := self.request.recv(4096):
                Relay.sent_bytes += len(data)
                if Relay.sent_bytes >= Relay.hold_at_bytes:
                    Relay.is_held.set()
                    Relay.is_released.wait()
                store.sendall(data)
            store.shutdown(socket.SHUT_RDWR)


def read_values(server):
    """Returns the value and the expiry time of each string and field, by its key in the store."""
    keys, values, pipeline = server.keys(), {}, server.pipeline(transaction=False)
    for key in keys:
        pipeline.get(key).execute_command("PEXPIRETIME", key)
    replies = pipeline.execute(raise_on_error=False)
    for key, value, expiry in zip(keys, replies[::2], replies[1::2]):
        if isinstance(value, bytes):
            values[key] = value, expiry
        else:
            values |= {key + b"/" + field: (value, expiry) for field, value in server.hgetall(key).items()}
    return values


def find_differences():
    source = {key: value for server in primaries() for key, value in read_values(server).items()}
    copy = read_values(STORE)
    assert len(source) > KEYS / 2
    return [key for key in source.keys() | copy.keys() if key not in source or key not in copy
            or source[key][0] != copy[key][0] or abs(source[key][1] - copy[key][1]) > TIMEOUT_S * 1000]


@contextlib.contextmanager
def start_import(*options):
    Relay.sent_bytes = 0
    url = "redis://%s:%d" % address(SERVERS[0])
    command = ["kv", "-s", f"kv+unix://{DIR}/hold.sock", "--timeout", f"{TIMEOUT_S}s", "import", *options, url, "@db1"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def hold_after(count_bytes):
    Relay.is_held.clear()
    Relay.is_released.clear()
    Relay.hold_at_bytes = Relay.sent_bytes + count_bytes


def inject_while_held(faults, process):
    wait_until(lambda: Relay.is_held.is_set() or process.poll() is not None)
    assert Relay.is_held.is_set(), process.stderr.read()
    names = faults.inject(random.randint(1, 2))
    Relay.hold_at_bytes = math.inf
    Relay.is_released.set()
    return names


def run_round(mode, faults):
    """Returns the faults, the exit status and the messages."""
    if mode == "once":
        Relay.sent_bytes = 0
        hold_after(random.uniform(0.01, 0.85) * IMPORT_BYTES)
    with start_import(*[] if mode == "once" else ["--follow"]) as process:
        names = []
        if mode != "once":
            wait_until(STORE.dbsize)  # the import handles signals by now
            names = faults.inject(4)
            if mode == "follow, with late faults":
                hold_after(random.uniform(0.01, 0.85) * VERIFY_BYTES)
            process.send_signal(signal.SIGTERM)
        if mode != "follow":
            names += ["hold", *inject_while_held(faults, process)]
        messages = process.communicate(timeout=2 * TIMEOUT_S)[1]
        return names, process.returncode, messages


def measure_bytes(*options):
    with start_import(*options) as process:
        messages = process.communicate(timeout=TIMEOUT_S)[1]
        assert process.returncode == 0 and not find_differences(), messages
    return Relay.sent_bytes


def fill():
    for tag, slot in enumerate(SLOTS):
        pipeline = owner(slot).pipeline(transaction=False)
        for number in range(tag, KEYS, TAGS):
            if number % 10:
                pipeline.set(key_name(number), number, ex=5000 if number % 3 else None)
            else:
                pipeline.hset(key_name(number), mapping={"f": number, "f/g": number})
        pipeline.execute()


def main():
    statuses, faults = [], Faults()
    for number in range(ROUNDS):
        random.seed(f"{SEED}/{number}")
        mode = ["once", "follow", "once", "follow, with late faults"][number % 4]
        STORE.flushdb()
        names, status, messages = run_round(mode, faults)
        faults.end_migration()
        differences = find_differences()
        print(f"seed {SEED}, round {number}: {mode}, {names}: status {status}, {len(differences)} differences")
        assert status in (0, 1, 4) and not (status == 0 and differences), f"{differences[:9]}\n{messages}"
        assert status == 0 or mode != "follow", messages
        statuses.append(status)
    assert any(statuses) and not all(statuses)


BY_PORT = {address(server)[1]: server for server in SERVERS}
SLOTS = [cluster(SERVERS[0], "keyslot", key_name(tag)) for tag in range(TAGS)]
socketserver.ThreadingUnixStreamServer.daemon_threads = True
threading.Thread(target=socketserver.ThreadingUnixStreamServer(f"{DIR}/hold.sock", Relay).serve_forever,
                 daemon=True).start()
fill()
IMPORT_BYTES, VERIFY_BYTES = measure_bytes(), measure_bytes("--verify")
main()
