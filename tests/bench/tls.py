"""TLS benchmarks: kvcored against Valkey or Redis, and a mount with TLS against one without.

All use TLS 1.3 with the same cipher suite and certificate. Both mounts reach their kvcored over loopback TCP.
"""
import os
from argparse import Namespace

import harness
import keyload
import stores
from mounts import TITLES, drop_caches
from report import Report
from harness import Runner, Subject, wait_for_process, progress

KEYS = 15000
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
    compare_servers(runner, options, report, certificate, authority)
    if os.geteuid() != 0:
        print("Skipping the TLS mount benchmarks: dropping the kernel's caches needs root")
        return
    kvfs = os.path.join(harness.BIN, "kvfs")
    secure = runner.mount("secure", kvfs, "-f", "-o", trusts, runner.kvcored(serves)[0])
    plain = runner.mount("plain", kvfs, "-f", runner.kvcored()[0])
    compare_mounts(runner, options, report, secure, plain)
    runner.unmount(secure)
    runner.unmount(plain)


def compare_servers(runner: Runner, options: Namespace, report: Report, certificate: str, authority: str) -> None:
    address, ours = runner.kvcored(f"--tls-cert-file={certificate}")
    port = harness.free_port()
    theirs = runner.peer("--tls-port", str(port), "--tls-cert-file", certificate, "--tls-key-file", certificate,
                         "--tls-auth-clients", "no")[1]
    wait_for_process(lambda: harness.is_listening(theirs, port), theirs, f"{harness.PEER} does not listen with TLS")
    servers = keyload.kvcored(address, [ours], "-a", authority), keyload.peer(port, [theirs], "-a", authority)
    first = len(report.rows)
    for value_bytes in 64, 4096:
        keyload.compare(runner, options, report, ", TLS", servers, stores.cases(1, 1.0) + stores.cases(16, 1.0), KEYS,
                        value_bytes)
    report.table("With TLS: requests per second, 50 connections", first)
    runner.kill([ours, theirs])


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
