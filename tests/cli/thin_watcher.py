"""A thin client watches a cluster.   thin_watcher.py PROXY OTHER-PROXY QUIET-NODE KEY, where KEY is not the quiet node's"""
import sys

from raw_client import RawClient

first, second, quiet = map(RawClient, sys.argv[1:4])
key = sys.argv[4]


def next_event(proxy, options):
    """Changes the key, and returns the last row of the answer that tells of it."""
    version = first.call("set", key, "x")
    *events, last = proxy.call("watch", options)
    assert [(event["index"], event["key"]) for event in events] == [(version, key)], events
    return last


place = first.call("watch")[-1]
for _ in range(50):
    place = next_event(first, {"since": place["index"], "history": place["history"]})
figures = quiet.call("info")
assert figures["watch"]["waiting"] == 1 and figures["calls"]["watch"] == 2, (figures["watch"], figures["calls"])

# A request whose answer was lost is repeated.
before = {"since": place["index"], "history": place["history"]}
place = next_event(first, before)
assert first.call("watch", before)[-1]["index"] == place["index"]

second.expect_error("ERANGE", "read the keys again", "watch", {"since": place["index"], "history": place["history"]})
second.expect_error("EINVAL", "invalid cursor", "watch", {"cursor": "nonsense"})
for proxy in (second, first, second):
    place = next_event(proxy, {"cursor": place["cursor"]})
