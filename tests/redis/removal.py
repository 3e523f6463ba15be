"""Checks of DEL, UNLINK and transactions that remove more keys than fit in one request.

    removal.py CHECK HOST:PORT [ARGUMENT...]
"""
import sys

from connection import Client, encode, expect

ABORTED = "-EXECABORT Transaction discarded because of previous errors."
REQUEST_KEYS_MAX = 65536


def fill(client, count, prefix="k"):
    keys = [f"{prefix}{i}" for i in range(count)]
    for start in range(0, count, 10000):
        expect(client.run(["MSET"] + [word for key in keys[start:start + 10000] for word in (key, "v")]), ["OK"])
    return keys


def run_transaction(client, commands):
    return client.run("MULTI", *commands, "EXEC")[-1]


def check_counts(address):
    """The commands end within a step, span several steps, and end with a step."""
    client = Client(address)
    keys = fill(client, 70000)
    expect(client.run("SET kept 1", ["UNLINK", "missing", *keys, keys[0]], "DBSIZE"), ["OK", "70000", "1"])
    expect(client.run("SELECT 1"), ["OK"])
    fill(client, 70000)
    sizes, commands = [4095, 1, 0, 2, 10000, 1, 55901], []
    for size in sizes:
        commands.append(["DEL", *keys[:size]] if size else "DEL missing")
        keys = keys[size:]
    expect(run_transaction(client, commands), [str(size) for size in sizes])
    expect(client.run("DBSIZE", "SELECT 0", "DBSIZE"), ["0", "OK", "1"])


def check_rejected(address):
    client = Client(address)
    removal = ["DEL", "kept"] + ["missing"] * REQUEST_KEYS_MAX
    client.run("SET kept 1")
    expect(client.run(removal + ["k" * 9000]), ["-ERR key too long"])
    for commands in [removal, "GET kept"], ["GET kept", removal], [removal, ["DEL", "k" * 9000]], [removal, "SELECT 1"]:
        expect(run_transaction(client, commands), ABORTED)
    client.run("WATCH kept")
    expect(run_transaction(client, [removal]), ABORTED)
    expect(client.run("MULTI", removal, "DISCARD", "GET kept"), ["OK", "QUEUED", "OK", "1"])


def check_long_keys(address):
    client = Client(address)
    keys = [f"{i:08000}" for i in range(9000)]
    expect(client.run(["SET", keys[-1], "v"], ["DEL", *keys], ["SET", keys[-1], "v"]), ["OK", "1", "OK"])
    expect(run_transaction(client, [["DEL", *keys[:5000]], ["DEL", *keys[5000:]]]), ["0", "1"])


def check_partial(address):
    client = Client(address)
    client.run("AUTH app secret")
    keys = fill(client, 5000, "own/") + ["own/missing"] * REQUEST_KEYS_MAX
    replies = client.run("MULTI", ["DEL", *keys, "other"], "EXEC", "EXISTS own/0")
    assert replies[1].startswith("-NOPERM") and replies[2:] == [ABORTED, "1"], replies
    first, last, left = client.run(["DEL", "other", *keys], ["DEL", *keys, "other"], "EXISTS own/0")
    assert first.startswith("-NOPERM"), first
    assert last.startswith("-ERR stopped after removing 5000 keys") and "NOPERM" in last and left == "0", last


def check_partial_at_proxy(address):
    """The proxy leaves permissions to the node, so a step of the transaction fails."""
    client = Client(address)
    client.run("AUTH app secret")
    keys = fill(client, 5000, "own/") + ["own/missing"] * REQUEST_KEYS_MAX
    reply = run_transaction(client, [["DEL", *keys], "DEL other"])
    assert reply.startswith("-ERR stopped after removing 5000 keys") and "NOPERM" in reply, reply


def check_two_shards(address, here, there):
    client = Client(address)
    client.run(f"SET {here} 1")
    replies = client.run("MULTI", ["DEL", *[here] * 70000], ["DEL", there], "EXEC", ["GET", here])
    assert replies[2].startswith("-CROSSSLOT") and replies[3:] == [ABORTED, "1"], replies


def check_million(address):
    """Encodes the commands itself, because Client takes seconds for that."""
    client, count = Client(address), 1000000
    keys = [b"$12\r\ncache_%06d\r\n" % i for i in range(count)]

    def exchange(commands, replies):
        client.socket.sendall(commands)
        assert client.input.read(len(replies)) == replies

    def set_keys(end):
        for start in range(0, end, 10000):
            exchange(b"*20001\r\n$4\r\nMSET\r\n" + b"$0\r\n\r\n".join(keys[start:start + 10000] + [b""]), b"+OK\r\n")

    set_keys(count)
    exchange(b"*1000001\r\n$3\r\nDEL\r\n" + b"".join(keys), b":1000000\r\n")
    set_keys(100000)
    exchange(b"*2\r\n$3\r\nDEL\r\n".join([encode("MULTI"), *keys]), b"+OK\r\n" + b"+QUEUED\r\n" * count)
    exchange(encode("EXEC", "DBSIZE"), b"*1000000\r\n" + b":1\r\n" * 100000 + b":0\r\n" * 900000 + b":0\r\n")


if __name__ == "__main__":
    globals()["check_" + sys.argv[1]](*sys.argv[2:])
