"""TLS benchmarks: kvcored against redis-server, and a mount with TLS against one without.

All use TLS 1.3 with the same cipher suite and certificate. Both mounts reach their kvcored over loopback TCP.
"""
import os
import statistics
from argparse import Namespace

import harness
import stores
from mounts import TITLES, drop_caches
from report import Report
from harness import Runner, Subject, wait_for_process, progress

SUITE = "TLS_AES_128_GCM_SHA256"  # kvcored's first choice
STORE_SHARE = 0.15  # fraction of the requests and keys of the part `store`
STORE_ROUNDS_MAX = 3
FILES, MIBS = 2000, 64
LARGE_BAR, SMALL_BAR = 0.6, 0.85
# Load, size (files or MiB), whether it starts with empty kernel caches, and bar.
LOADS = [("create", FILES, False, SMALL_BAR), ("stat", FILES, True, SMALL_BAR), ("read", FILES, True, SMALL_BAR),
         ("unlink", FILES, False, SMALL_BAR), ("seqwrite", MIBS, False, None), ("seqread", MIBS, True, LARGE_BAR)]


def run(runner: Runner, options: Namespace, report: Report) -> None:
    workdir = runner.workdir("certificates")
    runner.run(os.path.join(harness.TOP, "tests/failover/certify"), workdir, "127.0.0.1")
    certificate, authority = f"{workdir}/127.0.0.1.pem", f"{workdir}/ca.crt"
    serves, trusts = f"--tls-cert-file={certificate}", f"tls-ca-cert-file={authority}"
    to_redis = ["-p", str(redis(runner, certificate)), "--tls", "--cacert", authority, "--tls-ciphersuites", SUITE]
    fewer = Namespace(scale=options.scale, rounds=min(options.rounds, STORE_ROUNDS_MAX))
    stores.compare(runner, fewer, report, to_redis, ["-s", runner.kvcored(serves)[0], f"--{trusts}"], ", TLS", STORE_SHARE,
                   handshakes_s(runner, to_redis))
    if os.geteuid() != 0:
        print("Skipping the TLS mount benchmarks: dropping the kernel's caches needs root")
        return
    kvfs = os.path.join(harness.BIN, "kvfs")
    secure = runner.mount("secure", kvfs, "-f", "-o", trusts, runner.kvcored(serves)[0])
    plain = runner.mount("plain", kvfs, "-f", runner.kvcored()[0])
    compare_mounts(runner, options, report, secure, plain)
    runner.unmount(secure)
    runner.unmount(plain)


def redis(runner: Runner, certificate: str) -> int:
    port = harness.free_port()
    process = runner.start("redis-server", "--port", "0", "--bind", "127.0.0.1", "--tls-port", str(port), "--save", "",
                           "--appendonly", "no", "--tls-cert-file", certificate, "--tls-key-file", certificate,
                           "--tls-auth-clients", "no", "--tls-protocols", "TLSv1.3", "--tls-ciphersuites", SUITE)
    wait_for_process(lambda: harness.is_listening(port), process, "redis-server does not listen with TLS")
    return port


def handshakes_s(runner: Runner, to_redis: list[str]) -> float:
    """Returns the time that redis-benchmark needs for 50 connections with one request each."""
    rows = runner.run("redis-benchmark", *to_redis, "--csv", "-t", "set,get,incr", "-c", "50", "-n", "50").splitlines()[1:]
    return statistics.median(50 / float(row.split(",")[1].strip('"')) for row in rows)


def compare_mounts(runner: Runner, options: Namespace, report: Report, secure: Subject, plain: Subject) -> None:
    fsload = runner.build(os.path.join(harness.TOP, "tests/bench/fsload.c"))
    took: dict[tuple[str, Subject], list[float]] = {}
    for number in range(options.rounds):
        for load, count, is_cold, _ in LOADS:
            progress(f"mounts, TLS: {load}")
            for subject in (plain, secure) if number % 2 else (secure, plain):
                if is_cold:
                    drop_caches(subject.path)
                size = str(max(8, int(count * options.scale)))
                took.setdefault((load, subject), []).append(float(runner.run(fsload, subject.path, load, size)))
        for subject in secure, plain:
            os.unlink(os.path.join(subject.path, "big"))
    progress("")
    first = len(report.rows)
    for load, _, _, bar in LOADS:
        report.add(f"mount, TLS / without: {TITLES[load]}", took[load, secure], took[load, plain], bar)
    report.table("Mount of a kvcored over loopback, with TLS beside without: microseconds", first)
