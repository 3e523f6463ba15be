"""Runs keyload.c, the one load client of all throughput comparisons, and reports its results."""
import os
import statistics
import subprocess
from argparse import Namespace
from collections.abc import Sequence
from typing import NamedTuple, Optional

import harness
from harness import Runner, progress
from report import Report

KEYS, VALUE_BYTES = 100000, 64
SECONDS = 0.6  # of one measurement, at scale 1
CLIENT_BOUND_SHARE = 0.9


class Server(NamedTuple):
    protocol: str
    port: int
    processes: Sequence[subprocess.Popen]  # their CPU time is the server's
    options: Sequence[str] = ()  # of keyload


def kvcored(address: str, processes: Sequence[subprocess.Popen], *options: str) -> Server:
    return Server("msgpack", int(address.rsplit(":", 1)[1]), processes, options)


def peer(port: int, processes: Sequence[subprocess.Popen], *options: str) -> Server:
    return Server("resp", port, processes, options)


class Result(NamedTuple):
    requests: float
    seconds: float
    client_s: float
    server_s: float

    @property
    def rate(self) -> float:
        return self.requests / self.seconds

    @property
    def server_us(self) -> float:
        """The server's CPU time per request."""
        return self.server_s / self.requests * 1e6


class Case(NamedTuple):
    test: str
    pipeline: int
    target: Optional[float]


def run(runner: Runner, server: Server, test: str, *options: str) -> Result:
    program = runner.build(os.path.join(harness.TOP, "tests/bench/keyload.c"), "-D_GNU_SOURCE")
    pids = [f"-s{process.pid}" for process in server.processes]
    output = runner.run(*runner.on_client_cpu, program, *server.options, *pids, *options, server.protocol, test,
                        str(server.port))
    return Result(*map(float, output.split()))


def fill(runner: Runner, server: Server, keys: int = KEYS, value_bytes: int = VALUE_BYTES) -> None:
    run(runner, server, "fill", "-P16", f"-r{keys}", f"-d{value_bytes}")
    runner.wait_until_idle()


def measure(runner: Runner, options: Namespace, servers: Sequence[Server], case: Case,
            *args: str) -> list[list[Result]]:
    """Returns each server's result in each round. The order of the servers is reversed in every other round."""
    results: list[list[Result]] = [[] for _ in servers]
    order = list(zip(servers, results))
    for _ in range(options.rounds):
        for server, rounds in order:
            rounds.append(run(runner, server, case.test, f"-P{case.pipeline}", f"-t{SECONDS * options.scale}", *args))
            runner.wait_until_idle()
        order.reverse()
    return results


def cpu_shares(rounds: list[Result]) -> tuple[float, float]:
    """Returns the fraction of the time in which the client ran, and in which the server ran."""
    return (statistics.median(result.client_s / result.seconds for result in rounds),
            statistics.median(result.server_s / result.seconds for result in rounds))


def add_row(report: Report, what: str, ours: list[Result], theirs: list[Result], target: Optional[float],
            note: str = "") -> None:
    shares = [cpu_shares(rounds) for rounds in (ours, theirs)]
    cpu = "CPU % of client/server: " + ", ".join(f"{client * 100:.0f}/{server * 100:.0f}" for client, server in shares)
    time_us = "server us: " + ", ".join(f"{statistics.median(result.server_us for result in rounds):.2f}"
                                        for rounds in (ours, theirs))
    is_client_bound = any(client > max(server, CLIENT_BOUND_SHARE) for client, server in shares)
    report.add(what, [result.rate for result in ours], [result.rate for result in theirs], target, better="more",
               digits=0, note="; ".join(filter(None, ["CLIENT-BOUND" if is_client_bound else "", note, cpu, time_us])))


def compare(runner: Runner, options: Namespace, report: Report, what: str, servers: tuple[Server, Server],
            cases: Sequence[Case], keys: int = KEYS, value_bytes: int = VALUE_BYTES) -> None:
    """Fills a kvcored and its peer, and adds a row for each case. `what` is appended to the title of each row."""
    for server in servers:
        fill(runner, server, keys, value_bytes)
    for case in cases:
        title = f"{case.test} {value_bytes} B, pipeline {case.pipeline}{what}"
        progress(title)
        ours, theirs = measure(runner, options, servers, case, f"-r{keys}", f"-d{value_bytes}")
        add_row(report, title, ours, theirs, case.target)
    progress("")
