"""Checks of latency and the slow log that need control over pipelining: latency.py ADDRESS CHECK [ARGUMENT]."""
import os
import signal
import sys

from raw_client import RawClient


def call(client, method, *params):
    client.send(client.request(method, *params))
    _, _, error, result = client.receive()
    assert not error, error
    return result


def pipeline(client, requests):
    client.send(b"".join(client.request(*request) for request in requests))
    return [client.receive() for _ in requests]


def histogram(text):
    return {name: int(value) for name, value in (part.split("=") for part in text.split(","))}


def check_counts(client):
    """Requests that share a record are all counted, whatever they wait for."""
    sets_before = call(client, "info", "calls")["calls"].get("set", 0)
    pipeline(client, [("set", f"a/{i}", "1", {"durability": "synced"} if i % 7 == 0 else {}) for i in range(300)])
    pipeline(client, [("get", f"a/{i}") if i % 3 else ("incr", f"a/{i}/below") for i in range(600)])
    info = call(client, "info")
    counts = {op: histogram(info["latency"][op])["count"] for op in ("set", "get", "incr")}
    assert counts == {"set": sets_before + 300, "get": 400, "incr": 200}, counts
    assert (info["errors"]["set"], info["errors"]["get"]) == (0, 0), info["errors"]
    assert info["errors"]["incr"] == 100, info["errors"]


def check_culprit(client):
    """With a threshold of 1 ms: a slow request in a pipeline has its own row."""
    call(client, "mset", "small", "x", "big", bytes(64 << 20))
    call(client, "slowlog_reset")
    pipeline(client, [("get", "small"), ("get", "big")])
    rows = call(client, "slowlog")
    slow = [row for row in rows if row["operation"] == "get" and row["key"] == "big"]
    assert len(slow) == 1 and slow[0]["requests"] == 1 and slow[0]["run_us"] >= 1000, rows
    for row in rows:
        phases = sum(row[name + "_us"] for name in ("queue", "run", "disk", "replica", "recall", "migration", "bucket"))
        assert 0 <= row["duration_us"] - phases <= 7, row
    assert [row["id"] for row in rows] == sorted((row["id"] for row in rows), reverse=True)
    assert all(row["id"] > rows[0]["id"] for row in call(client, "slowlog", {"since": rows[0]["id"]}))


def check_blocking(client):
    """With a threshold of 0: a watch is counted and logged while it still blocks, and not again when it ends."""
    watcher = RawClient(sys.argv[1])
    since = call(watcher, "set", "w", "1")
    watcher.send(watcher.request("watch", "w", {"since": since}))
    call(watcher, "whoami")
    before = call(client, "info", "latency")["latency"]["watch"]
    assert histogram(before)["count"] == 1, before
    call(client, "set", "w", "2")
    assert not watcher.receive()[2]
    assert call(client, "info", "latency")["latency"]["watch"] == before
    assert len([row for row in call(client, "slowlog") if row["operation"] == "watch"]) == 1


def check_stopped_replica(client, pid):
    """The reply to whoami overtakes that to the write, which proves that the write is waiting. `clients` overtakes
    it too. `locks` waits, but stays out of the slow log."""
    os.kill(int(pid), signal.SIGSTOP)
    client.send(client.request("set", "on/replica", "x"))
    client.send(client.request("locks"))
    for method in ["whoami", "clients"] * 100:  # also makes the wait the longest phase of `locks`
        client.send(client.request(method))
        assert client.receive()[1] == client.id, method
    os.kill(int(pid), signal.SIGCONT)
    assert not client.receive()[2] and not client.receive()[2]
    rows = [row for row in call(client, "slowlog") if row["operation"] == "locks"]
    assert all(row["replica_us"] <= row["duration_us"] / 2 + 1 for row in rows), rows


def check_polls(client):
    """`clients` overtakes a read that is waiting."""
    client.send(client.request("get", "waits") + client.request("clients"))
    _, reply_id, error, _ = client.receive()
    assert (reply_id, error) == (client.id, None)


globals()["check_" + sys.argv[2]](RawClient(sys.argv[1]), *sys.argv[3:])
