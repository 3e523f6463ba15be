"""Compares kvproxy with twemproxy (nutcracker) in front of the same nodes, and with a direct connection.

No node writes a log. The server's CPU time in a row is that of the proxy and its nodes together.
"""
import os
import re
import shutil
import subprocess
from argparse import Namespace
from collections.abc import Sequence
from typing import NamedTuple

import harness
import keyload
from harness import Runner, progress
from keyload import Case, Server
from report import Report

RING_NODES = 3
TWEMPROXY_TARGET, DIRECT_TARGET = 1.0, 0.8
CASES = [Case(test, pipeline, None) for pipeline in (1, 16) for test in ("set", "get")]


class Comparison(NamedTuple):
    title: str
    ours: Server
    theirs: Server
    target: float = TWEMPROXY_TARGET
    keeps_order: bool = False  # a pipeline then takes several round trips, and has no target
    pipeline_min: int = 1


def kvproxy(runner: Runner, *args: str) -> tuple[str, subprocess.Popen]:
    process = runner.start(os.path.join(harness.BIN, "kvproxy"), "--listen", "127.0.0.1:0", *args)
    return harness.ready_address(process), process


def start_node(runner: Runner) -> Server:
    address, process = runner.kvcored()
    return keyload.kvcored(address, [process])


def start_kvproxy(runner: Runner, nodes: Sequence[Server], *args: str) -> Server:
    scheme = "kv+hash://" if len(nodes) > 1 else "kv://"
    address, process = kvproxy(runner, *args, scheme + ",".join(f"127.0.0.1:{node.port}" for node in nodes))
    return keyload.kvcored(address, [process, *(node.processes[0] for node in nodes)])


def start_twemproxy(runner: Runner, nodes: Sequence[Server]) -> Server:
    port = harness.free_port()
    config = harness.write_lines(os.path.join(runner.temp, f"nutcracker.{port}.yml"), "bench:",
                                 f"  listen: 127.0.0.1:{port}", "  redis: true", "  distribution: ketama", "  servers:",
                                 *(f"   - 127.0.0.1:{node.port}:1" for node in nodes))
    # At the default verbosity of 5, twemproxy formats the client's address for each request, which favours kvproxy.
    process = runner.start(shutil.which("nutcracker") or "/usr/sbin/nutcracker", "-c", config, "-v", "4",
                           "-a", "127.0.0.1", "-s", str(harness.free_port()))
    harness.wait_for_process(lambda: harness.is_listening(process, port), process, "nutcracker does not listen")
    return keyload.peer(port, [process, *(node.processes[0] for node in nodes)])


def with_resp(server: Server) -> Server:
    return server._replace(protocol="resp")


def servers_of(comparisons: Sequence[Comparison]) -> list[Server]:
    """Returns each server once, so that the rows which share a server also share its measurement."""
    return list({(server.protocol, server.port): server
                 for row in comparisons for server in (row.ours, row.theirs)}.values())


def compare(runner: Runner, options: Namespace, report: Report, nodes: str, comparisons: Sequence[Comparison]) -> None:
    first = len(report.rows)
    for server in servers_of(comparisons):  # the two proxies assign keys to different nodes
        keyload.fill(runner, server)
    for case in CASES:
        load = f"{case.test}, pipeline {case.pipeline}, {nodes}"
        if not re.search(options.rows, load):
            continue
        progress(f"proxy: {load}")
        rows = [row for row in comparisons if case.pipeline >= row.pipeline_min]
        servers = servers_of(rows)
        results = keyload.measure(runner, options, servers, case)
        for row in rows:
            target = None if row.keeps_order and case.pipeline > 1 else row.target
            keyload.add_row(report, f"{load}: {row.title}", results[servers.index(row.ours)],
                            results[servers.index(row.theirs)], target)
    progress("")
    report.table(f"kvproxy in front of {nodes}: requests per second, 64 B, 50 connections", first)


def compare_one_node(runner: Runner, options: Namespace, report: Report) -> None:
    node = start_node(runner)
    port, peer = runner.peer()
    ours, theirs = start_kvproxy(runner, [node]), start_twemproxy(runner, [node])
    with_peer = start_twemproxy(runner, [keyload.peer(port, [peer])])
    compare(runner, options, report, "1 node", [
        Comparison("RESP / twemproxy", with_resp(ours), theirs),
        Comparison("RESP / twemproxy with the peer", with_resp(ours), with_peer),
        Comparison("MessagePack / twemproxy", ours, theirs),
        Comparison("MessagePack / direct", ours, node, DIRECT_TARGET)])


def compare_ring(runner: Runner, options: Namespace, report: Report) -> None:
    """twemproxy keeps no order between nodes, like --split-pipelines. kvproxy's default keeps the order."""
    nodes = [start_node(runner) for _ in range(RING_NODES)]
    ours, theirs = start_kvproxy(runner, nodes), start_twemproxy(runner, nodes)
    split = start_kvproxy(runner, nodes, "--split-pipelines")
    compare(runner, options, report, f"{RING_NODES} nodes", [
        Comparison("RESP / twemproxy", with_resp(ours), theirs, keeps_order=True),
        Comparison("RESP, --split-pipelines / twemproxy", with_resp(split), theirs, pipeline_min=2),
        Comparison("MessagePack / twemproxy", ours, theirs)])


def run(runner: Runner, options: Namespace, report: Report) -> None:
    compare_one_node(runner, options, report)
    compare_ring(runner, options, report)
