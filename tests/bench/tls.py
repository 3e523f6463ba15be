"""The rows of TLS: kvcored beside redis-server, and a mount with TLS beside one without.

All use TLS 1.3 with one cipher suite and one certificate. Both mounts reach their kvcored by TCP over loopback."""
import os
import statistics
from argparse import Namespace

import rig as rigs
import stores
from mounts import TITLES, drop_caches
from report import Report
from rig import Rig, Subject, await_for, progress

SUITE = "TLS_AES_128_GCM_SHA256"  # kvcored's first choice
STORE_SHARE = 0.15  # of the requests and keys of the part `store`
STORE_ROUNDS_MAX = 3
FILES, MIBS = 2000, 64
LARGE_BAR, SMALL_BAR = 0.6, 0.85
# Load, size (files, or MiB), whether the kernel knows nothing when it begins, bar.
LOADS = [("create", FILES, False, SMALL_BAR), ("stat", FILES, True, SMALL_BAR), ("read", FILES, True, SMALL_BAR),
         ("unlink", FILES, False, SMALL_BAR), ("seqwrite", MIBS, False, None), ("seqread", MIBS, True, LARGE_BAR)]


def run(rig: Rig, options: Namespace, report: Report) -> None:
    folder = rig.folder("certificates")
    rig.run(os.path.join(rigs.TOP, "tests/failover/certify"), folder, "127.0.0.1")
    certificate, authority = f"{folder}/127.0.0.1.pem", f"{folder}/ca.crt"
    serves, trusts = f"--tls-cert-file={certificate}", f"tls-ca-cert-file={authority}"
    to_redis = ["-p", str(redis(rig, certificate)), "--tls", "--cacert", authority, "--tls-ciphersuites", SUITE]
    fewer = Namespace(scale=options.scale, rounds=min(options.rounds, STORE_ROUNDS_MAX))
    stores.compare(rig, fewer, report, to_redis, ["-s", rig.kvcored(serves)[0], f"--{trusts}"], ", TLS", STORE_SHARE,
                   handshakes_s(rig, to_redis))
    if os.geteuid() != 0:
        print("Without the rows of a mount with TLS: dropping the kernel's caches takes root")
        return
    kvfs = os.path.join(rigs.BIN, "kvfs")
    secure = rig.mount("secure", kvfs, "-f", "-o", trusts, rig.kvcored(serves)[0])
    plain = rig.mount("plain", kvfs, "-f", rig.kvcored()[0])
    compare_mounts(rig, options, report, secure, plain)
    rig.unmount(secure)
    rig.unmount(plain)


def redis(rig: Rig, certificate: str) -> int:
    port = rigs.free_port()
    process = rig.start("redis-server", "--port", "0", "--bind", "127.0.0.1", "--tls-port", str(port), "--save", "",
                        "--appendonly", "no", "--tls-cert-file", certificate, "--tls-key-file", certificate,
                        "--tls-auth-clients", "no", "--tls-protocols", "TLSv1.3", "--tls-ciphersuites", SUITE)
    await_for(lambda: rigs.answers(port), process, "redis-server does not listen with TLS")
    return port


def handshakes_s(rig: Rig, to_redis: list[str]) -> float:
    """What redis-benchmark takes for 50 connections with a request each."""
    rows = rig.run("redis-benchmark", *to_redis, "--csv", "-t", "set,get,incr", "-c", "50", "-n", "50").splitlines()[1:]
    return statistics.median(50 / float(row.split(",")[1].strip('"')) for row in rows)


def compare_mounts(rig: Rig, options: Namespace, report: Report, secure: Subject, plain: Subject) -> None:
    fsload = rig.build(os.path.join(rigs.TOP, "tests/bench/fsload.c"))
    took: dict[tuple[str, Subject], list[float]] = {}
    for number in range(options.rounds):
        for load, count, is_cold, _ in LOADS:
            progress(f"mounts, TLS: {load}")
            for subject in (plain, secure) if number % 2 else (secure, plain):
                if is_cold:
                    drop_caches(subject.path)
                size = str(max(8, int(count * options.scale)))
                took.setdefault((load, subject), []).append(float(rig.run(fsload, subject.path, load, size)))
        for subject in secure, plain:
            os.unlink(os.path.join(subject.path, "big"))
    progress("")
    first = len(report.rows)
    for load, _, _, bar in LOADS:
        report.add(f"mount, TLS / without: {TITLES[load]}", took[load, secure], took[load, plain], bar)
    report.table("Mount of a kvcored over loopback, with TLS beside without: microseconds", first)
