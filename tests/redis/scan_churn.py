"""Checks that SCAN ends and returns each stable key once, while other keys are replaced between its calls.

    scan_churn.py HOST:PORT DATABASE PREFIX KEYS_PER_CALL
"""
import sys

import redis

STABLE_KEYS = 1100  # too many for the first call to return them all
COUNT = 200

host, port = sys.argv[1].rsplit(":", 1)
client = redis.Redis(host, int(port), int(sys.argv[2]), decode_responses=True)
prefix, rate = sys.argv[3], int(sys.argv[4])


def batch(number):
    return [f"{prefix}new:{number}:{i}" for i in range(rate)]


stable = [f"{prefix}stable:{i}" for i in range(STABLE_KEYS)]
client.mset(dict.fromkeys(stable + batch(0), 1))
cursor, seen = 0, []
for call in range(30 + rate // COUNT):
    cursor, page = client.scan(cursor, match=f"{prefix}*", count=COUNT)
    assert cursor < 2**53
    seen += (key for key in page if "stable:" in key)
    if cursor == 0:
        break
    client.mset(dict.fromkeys(batch(call + 1), 1))
    client.delete(*batch(call))
assert cursor == 0, f"SCAN has not ended after {call + 1} calls"
assert sorted(seen) == sorted(stable)
