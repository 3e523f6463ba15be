"""Watches a cluster as a thin client; see kv_shards.bats.

    thin_watcher.py PROXY OTHER_PROXY IDLE_NODE KEY      KEY must belong to another shard than IDLE_NODE
"""
import sys

from raw_client import RawClient

first, second, idle = map(RawClient, sys.argv[1:4])
key = sys.argv[4]


def next_event(proxy, options):
    """Writes the key, checks the resulting event, and returns the reply's last row, which is the cursor."""
    version = first.call("set", key, "x")
    *events, last = proxy.call("watch", options)
    assert [(event["index"], event["key"]) for event in events] == [(version, key)], events
    return last


position = first.call("watch")[-1]
for _ in range(50):
    position = next_event(first, {"since": position["index"], "history": position["history"]})
info = idle.call("info")
assert info["watch"]["waiting"] == 1 and info["calls"]["watch"] == 2, (info["watch"], info["calls"])

# Repeat a request, as a client does after a lost reply.
before = {"since": position["index"], "history": position["history"]}
position = next_event(first, before)
assert first.call("watch", before)[-1]["index"] == position["index"]

second.expect_error("ERANGE", "read the keys again", "watch",
                    {"since": position["index"], "history": position["history"]})
second.expect_error("EINVAL", "invalid cursor", "watch", {"cursor": "nonsense"})
for proxy in (second, first, second):
    position = next_event(proxy, {"cursor": position["cursor"]})
