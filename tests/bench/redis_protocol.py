"""Benchmarks of the Redis protocol: kvcored against Valkey or Redis under redis-benchmark, and against its own protocol."""
import csv
import hashlib
import re
import resource
from argparse import Namespace

import keyload
from harness import Runner, cpu_ns, progress
from keyload import Case, Result, Server
from report import Report

PIPELINES = (1, 16)
# The requests of one measurement at scale 1, for each pipeline. An mset has ten keys.
REQUESTS = {"set": (60000, 400000), "get": (60000, 400000), "incr": (60000, 400000), "mset": (40000, 80000),
            "lock script": (40000, 120000), "limiter script": (40000, 120000)}
FILL_REQUESTS = 7 * keyload.KEYS  # random keys, which leaves one in a thousand missing
PEER_BAR, SCRIPT_BAR, OWN_PROTOCOL_BAR = 1.0, 0.9, 0.95

# A release that succeeds needs a lock to release, so the script takes it first. redis-benchmark can repeat only one command.
LOCK_SCRIPT = """redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', 30000)
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end
return redis.error_reply('ERR the lock was not held')"""
# A fixed window, with the commands that rate-limiter-flexible sends.
LIMITER_SCRIPT = """redis.call('set', KEYS[1], 0, 'EX', ARGV[2], 'NX')
return {redis.call('incrby', KEYS[1], ARGV[1]), redis.call('pttl', KEYS[1])}"""
# Each script with its key and arguments.
SCRIPTS = {"lock script": (LOCK_SCRIPT, "lock:__rand_int__", "0123456789abcdef" * 2),
           "limiter script": (LIMITER_SCRIPT, "limit:__rand_int__", "1", "3600")}


def children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def arguments_of(test: str) -> list[str]:
    if test not in SCRIPTS:
        return ["-t", test]
    source, *arguments = SCRIPTS[test]
    return ["evalsha", hashlib.sha1(source.encode()).hexdigest(), "1", *arguments]


def redis_benchmark(runner: Runner, server: Server, test: str, pipeline: int, requests: int) -> Result:
    """redis-benchmark fails at the first error reply, so errors cannot pass for speed."""
    pid = server.processes[0].pid
    client_s, server_ns = children_cpu_s(), cpu_ns(pid)
    output = runner.run(*runner.on_client_cpu, "redis-benchmark", "-h", "127.0.0.1", "-p", str(server.port), "--csv",
                        "-P", str(pipeline), "-n", str(requests), "-r", str(keyload.KEYS),
                        "-d", str(keyload.VALUE_BYTES), *arguments_of(test))
    rate = float(list(csv.reader(output.splitlines()))[-1][1])
    result = Result(requests, requests / rate, children_cpu_s() - client_s, (cpu_ns(pid) - server_ns) / 1e9)
    runner.wait_until_idle()
    return result


def against_peer(runner: Runner, options: Namespace, report: Report) -> None:
    address, ours = runner.kvcored()
    port, theirs = runner.peer()
    servers = keyload.kvcored(address, [ours]), keyload.peer(port, [theirs])
    first = len(report.rows)
    for server in servers:
        for source, *_ in SCRIPTS.values():
            runner.run("redis-cli", "-e", "-h", "127.0.0.1", "-p", str(server.port), "script", "load", source)
        for test in "set", "incr":
            redis_benchmark(runner, server, test, max(PIPELINES), FILL_REQUESTS)
    for test, counts in REQUESTS.items():
        for pipeline, count in zip(PIPELINES, counts):
            title = f"redis-benchmark {test}, pipeline {pipeline}"
            if not re.search(options.rows, title):
                continue
            progress(title)
            results: tuple[list[Result], list[Result]] = [], []
            order = list(zip(servers, results))
            for _ in range(options.rounds):
                for server, rounds in order:
                    rounds.append(redis_benchmark(runner, server, test, pipeline, int(count * options.scale)))
                order.reverse()
            keyload.add_row(report, title, *results, SCRIPT_BAR if test in SCRIPTS else PEER_BAR)
    progress("")
    report.table(f"Redis protocol on both, no persistence, {keyload.KEYS:,} keys: requests per second, 50 connections", first)
    runner.kill([ours, theirs])


def against_own_protocol(runner: Runner, options: Namespace, report: Report) -> None:
    """Uses keyload, because redis-benchmark speaks only one of the two protocols."""
    address, process = runner.kvcored()
    own = keyload.kvcored(address, [process])
    first = len(report.rows)
    keyload.compare(runner, options, report, ", RESP against MessagePack", (own._replace(protocol="resp"), own),
                    [Case(test, pipeline, OWN_PROTOCOL_BAR) for pipeline in PIPELINES for test in ("set", "get")])
    report.table("One kvcored in the Redis protocol (ours) and in its own (theirs): requests per second", first)


def run(runner: Runner, options: Namespace, report: Report) -> None:
    against_peer(runner, options, report)
    if not options.rows:
        against_own_protocol(runner, options, report)
