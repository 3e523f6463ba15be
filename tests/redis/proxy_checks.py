"""Checks kvproxy with redis-py.

    proxy_checks.py HOST:PORT CHECK [ARGUMENT...]
"""
import os
import random
import signal
import socket
import subprocess
import sys
import threading
import time

import redis


def connect(**options):
    host, port = sys.argv[1].rsplit(":", 1)
    return redis.Redis(host, int(port), single_connection_client=True, **options)


def until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.005)


def run_pipeline(connection, commands):
    """Returns the raw replies, with errors as text. Unlike redis-py's commands, this never retries."""
    connection.send_packed_command(connection.pack_commands(commands))
    replies = []
    for _ in commands:
        try:
            replies.append(connection.read_response())
        except redis.ResponseError as error:
            replies.append(error)
    return as_text(replies)


def as_text(reply):
    if isinstance(reply, list):
        return [as_text(element) for element in reply]
    return str(reply) if isinstance(reply, Exception) else reply


def scan_all(connection, *options):
    cursor, keys = b"0", []
    while True:
        (cursor, page), = run_pipeline(connection, [("SCAN", cursor, *options)])
        keys += page
        if cursor == b"0":
            return sorted(keys)


def random_commands(rng, keys):
    def key():
        return rng.choice(keys)

    def some():
        return rng.choices(keys, k=rng.randint(1, 6))

    def splittable():
        return rng.choice([
            ("SET", key(), rng.randint(0, 99)), ("SET", key(), "text", "EX", 5000), ("GET", key()), ("INCR", key()),
            ("PERSIST", key()), ("MGET", *some()), ("MSET", *(x for k in some() for x in (k, rng.randint(0, 99)))),
            (rng.choice(["DEL", "UNLINK", "EXISTS", "TOUCH"]), *some())])

    return rng.choice([
        [splittable()], [splittable()], [splittable()], [splittable()],
        [("MULTI",), *(splittable() for _ in range(rng.randint(0, 5))), ("EXEC",)],
        [("MULTI",), splittable(), ("SELECT", rng.randint(0, 1)), splittable(), ("EXEC",)],
        [(rng.choice(["RENAME", "RENAMENX"]), key(), key())],
        [rng.choice([("DBSIZE",), ("SELECT", rng.randint(0, 1)), ("MSET", key(), 1, key()), ("SCAN", "x")])]])


def check_like_redis(real_socket, rounds):
    """Random pipelines get the replies of a real Redis. Needs --split-transactions and redis-allow-flush."""
    seed = int(os.environ["KV_TEST_SEED"])
    print("seed", seed)
    rng = random.Random(seed)
    real = redis.Redis(unix_socket_path=real_socket, single_connection_client=True)
    proxy = connect()
    ours, theirs = proxy.connection, real.connection
    keys = [b"", b"a", b"a/b", b"a/b/c", b"b", b"b//", b"c/\0\xff", b"d/e/f", b"spread", b"x" * 600, b"@db1"]
    keys += [b"e/@value"] + [b"spread/%d%s" % (i, rest) for i in range(4) for rest in (b"", b"/x")]
    for _ in range(int(rounds)):
        commands = [command for _ in range(20) for command in random_commands(rng, keys)]
        for command, got, expected in zip(commands, run_pipeline(ours, commands), run_pipeline(theirs, commands)):
            assert got == expected, (command, got, expected, commands)
        expected = scan_all(theirs)
        assert scan_all(ours, "COUNT", rng.choice([1, 3, 100])) == expected
        assert sorted(run_pipeline(ours, [("KEYS", "*")])[0]) == expected
        assert scan_all(ours, "MATCH", "spread/*") == scan_all(theirs, "MATCH", "spread/*")
        assert run_pipeline(ours, [("RANDOMKEY",)])[0] in (expected or [None])
        ttls = [("TTL", key) for key in keys]
        assert [min(t, 0) for t in run_pipeline(ours, ttls)] == [min(t, 0) for t in run_pipeline(theirs, ttls)]
        if rng.random() < 0.2:
            flush = [(rng.choice(["FLUSHDB", "FLUSHALL"]),), ("DBSIZE",)]
            assert run_pipeline(ours, flush) == run_pipeline(theirs, flush)


def check_transactions(one, also_one, two):
    """`one` and `also_one` are in different slots of a shard, and `two` is on another shard."""
    r = connect()
    assert r.pipeline().set(one, 1).incr(also_one).mget(one, also_one).execute() == [True, 1, [b"1", b"1"]]

    def error_of(*commands):
        return run_pipeline(r.connection, commands)[-1]

    def rejection_of(*commands):
        *_, rejection, aborted = run_pipeline(r.connection, [*commands, ("EXEC",)])
        assert "Transaction discarded" in aborted, aborted
        return rejection

    assert "kvproxy --split-transactions" in rejection_of(("MULTI",), ("INCR", one), ("INCR", two))
    assert "watched keys" in rejection_of(("WATCH", two), ("MULTI",), ("INCR", one))
    assert "watched keys" in error_of(("WATCH", one, two))
    assert "'dbsize' needs all shards" in rejection_of(("MULTI",), ("INCR", one), ("DBSIZE",))
    assert error_of(("MSETNX", two, 1, one + "/x", 1)).startswith("CROSSSLOT")
    assert r.mget(one, two) == [b"1", None]
    assert error_of(("WATCH", one), ("MULTI",), ("INCR", also_one), ("EXEC",)) == [2]
    assert error_of(("WATCH", one), ("INCR", one), ("MULTI",), ("INCR", also_one), ("EXEC",)) is None


def check_cluster_client():
    """A client of Redis Cluster finds only the proxy."""
    host, port = sys.argv[1].rsplit(":", 1)
    r = redis.RedisCluster(host, int(port))
    assert [node.name for node in r.get_nodes()] == [sys.argv[1]]
    assert [r.incr(f"cluster{i}") for i in range(30)] == [1] * 30
    assert len(list(r.scan_iter("cluster*"))) == 30


def check_order(one, two, pid, splits):
    """While the shard of `one` is stopped, a later command for `two` runs only with --split-pipelines."""
    writer, reader = connect(), connect()
    writer.delete(one, two)
    os.kill(int(pid), signal.SIGSTOP)
    try:
        writer.connection.send_packed_command(writer.connection.pack_commands([("SET", one, 1), ("SET", two, 2)]))
        if splits == "yes":
            until(lambda: reader.get(two))
        else:
            assert not any(reader.get(two) for _ in range(200))
    finally:
        os.kill(int(pid), signal.SIGCONT)
    assert [writer.connection.read_response() for _ in range(2)] == [b"OK", b"OK"]


def check_load(*script):
    """Pipelines, renames and scans stay exact and without errors while a shell command runs."""
    stable = sorted(b"stable%d" % i for i in range(500))
    connect().mset(dict.fromkeys(stable, 1))
    errors, rounds, done = [], {}, threading.Event()

    def count(connection, n):
        keys = [f"counter{i}" for i in range(8)]
        commands = [c for key in keys for c in (("GET", key), ("INCR", key))] + [("MGET", *keys)]
        commands += [("MSET", *(x for key in keys for x in (key + "x", "old")))] + [("SET", k + "x", n) for k in keys]
        commands += [("MGET", *(key + "x" for key in keys))]
        expected = [b"%d" % n if n else None, n + 1] * 8 + [[b"%d" % (n + 1)] * 8] + [b"OK"] * 9 + [[b"%d" % n] * 8]
        assert (got := run_pipeline(connection, commands)) == expected, (n, got)

    def rename(connection, n):
        old, new = f"token{n % 7}/{n}", f"token{(n + 1) % 7}/{n + 1}"
        got = run_pipeline(connection, [("INCR", old), ("RENAME", old, new), ("MGET", old, new)])
        assert got == [n + 1, b"OK", [None, b"%d" % (n + 1)]], (n, got)

    def scan(connection, _):
        assert scan_all(connection, "MATCH", "stable*", "COUNT", 20) == stable
        assert sorted(run_pipeline(connection, [("KEYS", "stable*")])[0]) == stable

    def repeat(step):
        client = connect()
        try:
            while not done.is_set():
                step(client.connection, rounds[step])
                rounds[step] += 1
        except Exception as error:
            errors.append(error)

    def all_advance():
        before = dict(rounds)
        until(lambda: errors or all(rounds[step] > before[step] + 1 for step in rounds))

    rounds.update(dict.fromkeys((count, rename, scan), 0))
    threads = [threading.Thread(target=repeat, args=(step,), daemon=True) for step in rounds]
    for thread in threads:
        thread.start()
    for command in script:
        all_advance()
        subprocess.run(command, shell=True, check=True, stdout=subprocess.DEVNULL)
    all_advance()
    done.set()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]


def open_socket():
    host, port = sys.argv[1].rsplit(":", 1)
    return socket.create_connection((host, int(port)), 60)


def peak_mb(pid):
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmHWM")) >> 10


def check_slow_reader(pid, node):
    """Clients that request gigabytes and read nothing make the node send only a few values, also after short replies."""
    r, direct = connect(), redis.Redis.from_url("redis://" + node)
    r.mset({"large": b"x" * (2 << 20), "small": 1})
    before_mb, idle = peak_mb(pid), []
    for commands in b"GET large", b"MGET large small", b"GET large\r\nINCR n", b"GETEX large", b"SET large 1 NX GET":
        idle.append(open_socket())
        idle[-1].sendall(b"GET small\r\n" * 300 + (commands + b"\r\n") * 2000)
        until(lambda: b"$2097152" in idle[-1].recv(4096, socket.MSG_PEEK))
    for _ in range(200):
        assert r.strlen("large") == 2 << 20
    sent_mb = direct.info("stats")["total_net_output_bytes"] >> 20
    assert sent_mb < 200, sent_mb
    assert peak_mb(pid) - before_mb < 500  # the sanitizers keep freed memory


def check_repeated_reads():
    """Reads whose replies exceed their limit keep their place, also if the client writes everything before it reads."""
    r, rng = connect(), random.Random(1)
    sizes = {f"k{i}": size for i, size in enumerate([8] * 12 + [40_000, 300_000, 1_500_000])}
    values = {key: key.encode().ljust(size, b".") for key, size in sizes.items()}
    r.mset(values)
    commands, expected = [], []
    for i in range(6):
        for key in ["k0"] * 100 + rng.choices(list(values), k=40):
            other = rng.choice(list(values))
            command, reply = rng.choice([(("GET", key), values[key])] * 5 + [
                (("MGET", key, "none"), [values[key], None]), (("STRLEN", other), sizes[other]), (("PING",), b"PONG")])
            commands.append(command)
            expected.append(reply)
        values["k14"] = (b"%d" % i).ljust(sizes["k14"], b".")
        commands.append(("SET", "k14", values["k14"]))
        expected.append(b"OK")
    assert run_pipeline(r.connection, commands) == expected


def check_repeated_order():
    """A read that follows a repeated one does not see an older state than that one."""
    r, size = connect(), 16 << 20
    r.mset({"small": 1, "filler": b"x" * size, "data": b"o" * 1_000_000, "version": "old"})
    with open_socket() as sock:
        sock.sendall(b"GET small\r\nGET filler\r\nGET data\r\nGET version\r\nQUIT\r\n")
        until(lambda: b"$%d" % size in sock.recv(64, socket.MSG_PEEK))
        r.mset({"data": b"n" * 1_000_000, "version": "new"})
        *_, data, _, version, _ = sock.makefile("rb").read().split()
    assert (data[:1], version) != (b"n", b"old")


def check_full_shard(down, healthy):
    """More requests for a shard that is down than the proxy holds for one shard do not affect another shard."""
    waiting = [open_socket() for _ in range(280)]
    for sock in waiting:
        sock.sendall(b"EXISTS %s\r\n" % healthy.encode() * 40 + b"EXISTS %s\r\n" % down.encode() * 300)
        replies = sock.makefile("rb")
        assert [replies.readline()[:1] for _ in range(40)] == [b":"] * 40
    assert run_pipeline(connect().connection, [("GET", down)])[0].startswith("TRYAGAIN")
    assert connect().set(healthy, 1)


def check_spanning_down_shard(down, healthy):
    """A command with keys on both shards does not delay other clients' commands for its healthy key."""
    r, waiting = connect(socket_timeout=30), []
    for name in "MGET", "WATCH", "COPY", "RENAME", "EVAL return(1) 2":
        waiting.append(open_socket())
        waiting[-1].sendall(f"{name} {down} {healthy}\r\n".encode())
        assert r.ping() and r.set(healthy, 1)


if __name__ == "__main__":
    globals()["check_" + sys.argv[2]](*sys.argv[3:])
