"""Writes with redis-py until SIGTERM, and prints the number of each key NAME/keys/NUMBER that was acknowledged.

    writer.py NAME sentinel HOST:PORT,HOST:PORT,...     continues after a lost connection, like any Sentinel client
    writer.py NAME proxy HOST:PORT                      fails at the first error

It also increments NAME/count. An increment without a reply may or may not have happened; any other gap or repetition in
the results is a failure.
"""
import itertools
import signal
import sys
import time

import redis

PAUSE_S = 0.002  # leaves CPU time for the servers
TIMEOUT_S = 0.5  # detects a primary that hangs


def main(name, mode, addresses):
    addresses = [(host, int(port)) for host, port in (address.split(":") for address in addresses.split(","))]
    if mode == "sentinel":
        client = redis.Sentinel(addresses, socket_timeout=TIMEOUT_S).master_for("cache")
        tolerated = (redis.ConnectionError, redis.TimeoutError)
    else:
        # The constructor of redis-py 6 would hide errors by retrying.
        client, tolerated = redis.Redis.from_url("redis://%s:%d" % addresses[0]), ()
    signals = []
    signal.signal(signal.SIGTERM, lambda *_: signals.append(True))
    acknowledged = uncertain = count = 0
    for number in itertools.count():
        if signals:
            return
        time.sleep(PAUSE_S)
        try:
            client.set(f"{name}/keys/{number}", number)
            print(number, flush=True)
            uncertain += 1
            previous, count = count, client.incr(f"{name}/count")
        except tolerated:
            continue
        acknowledged, uncertain = acknowledged + 1, uncertain - 1
        assert previous < count <= acknowledged + uncertain, (previous, count, acknowledged, uncertain)


main(*sys.argv[1:])
