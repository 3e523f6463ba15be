"""An application of redis-py.

    redis_py.py plain|sentinel|cluster HOST:PORT[,HOST:PORT...] [PROTOCOL]

Expects the key from-kv to be "hello", and leaves app/greeting and app/visits. PROTOCOL 3 needs redis-py 5 or later.
"""
import logging
import sys
import threading

import redis

AWKWARD_KEYS = [b"view//users", b"https://example.org/a?b=%20", b"\x00\xff\r\n", b"long:" + b"x" * 1000, b"users/1",
                b"users/1/profile", b"../up", b"{tag}a"]


def expect(actual, expected):
    assert actual == expected, f"expected {expected!r:.300}, got {actual!r:.300}"


def expect_error(kind, text, function, *args):
    try:
        function(*args)
    except kind as error:
        assert text in str(error), error
    else:
        raise AssertionError(f"{function.__name__}{args} did not fail")


def use_strings(client):
    expect(client.get("from-kv"), b"hello")
    expect(client.set("app/greeting", "hello", nx=True), True)
    expect(client.set("app/greeting", "other", nx=True), None)
    expect(client.append("app/greeting", " world"), 11)
    expect(client.getrange("app/greeting", -5, -1), b"world")
    expect([client.incr("app/visits"), client.incrby("app/visits", 41)], [1, 42])
    expect(client.incrbyfloat("price", 1.5), 1.5)
    expect(client.getdel("price"), b"1.5")
    large = bytes(range(256)) * 4096
    client.set("large", large, ex=1000)
    expect(client.get("large"), large)
    assert 0 < client.ttl("large") <= 1000
    expect([client.persist("large"), client.ttl("large"), client.delete("large"), client.ttl("large")], [True, -1, 1, -2])
    expect_error(redis.ResponseError, "not an integer", client.incr, "app/greeting")


def use_many_keys(client):
    keys = AWKWARD_KEYS + [b"item:%d" % number for number in range(50)]
    pipeline = client.pipeline(transaction=False)
    for key in keys:
        pipeline.set(key, key).get(key)
    expect(pipeline.execute(), [reply for key in keys for reply in (True, key)])
    expect(set(client.scan_iter(count=20)), {b"from-kv", b"app/greeting", b"app/visits", *keys})
    expect(set(client.scan_iter(match="users/*")), {b"users/1", b"users/1/profile"})
    # A cluster client groups the keys of these commands by Redis's hash slot.
    expect(getattr(client, "mget_nonatomic", client.mget)(keys + ["missing"]), keys + [None])
    expect(client.delete(*keys), len(keys))


def use_transactions(client):
    expect(client.pipeline().set("bank/a", 100).set("bank/b", 0).get("bank/a").execute(), [True, True, b"100"])
    with client.pipeline() as pipeline:
        pipeline.watch("bank/a")
        client.set("bank/a", 100)
        pipeline.multi()
        pipeline.set("bank/b", "lost")
        expect_error(redis.WatchError, "", pipeline.execute)

    def transfer(pipeline):
        source, target = map(int, pipeline.mget("bank/a", "bank/b"))
        pipeline.multi()
        pipeline.set("bank/a", source - 1).set("bank/b", target + 1)

    threads = [threading.Thread(target=lambda: [client.transaction(transfer, "bank/a", "bank/b") for _ in range(5)])
               for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    expect(client.mget("bank/a", "bank/b"), [b"85", b"15"])
    expect(client.delete("bank/a", "bank/b"), 2)


def run_plain(addresses, options):
    client = redis.Redis(*addresses[0], client_name="app", **options)
    expect(client.client_getname() in ("app", b"app"), True)
    use_strings(client)
    use_many_keys(client)
    use_transactions(client)
    other = redis.Redis(*addresses[0], db=1, **options)
    expect([other.get("app/greeting"), other.set("k", "v"), other.dbsize()], [None, True, 1])
    expect([other.flushdb(), other.keys(), client.dbsize()], [True, [], 3])


def run_sentinel(addresses, options):
    sentinel = redis.Sentinel(addresses, min_other_sentinels=2, **options)
    client = sentinel.master_for("cache")
    use_strings(client)
    use_many_keys(client)
    use_transactions(client)
    expect(client.wait(2, 0), 2)
    expect(len(sentinel.discover_slaves("cache")), 2)
    replica = sentinel.slave_for("cache")
    while replica.get("app/visits") != b"42":
        pass
    expect_error(redis.ReadOnlyError, "", replica.set, "k", "v")


def run_cluster(addresses, options):
    logging.disable()  # redis-py 4.3 logs a traceback for every redirect
    client = redis.RedisCluster(*addresses[0], **options)
    use_strings(client)
    use_many_keys(client)
    expect(client.dbsize(target_nodes=client.PRIMARIES), 3)


def main(mode, addresses, protocol=None):
    addresses = [(host, int(port)) for host, port in (address.split(":") for address in addresses.split(","))]
    run = {"plain": run_plain, "sentinel": run_sentinel, "cluster": run_cluster}[mode]
    run(addresses, {"protocol": int(protocol)} if protocol else {})


main(*sys.argv[1:])
