"""The subjects of the part `s3`: three members of kvfs, and other file systems on the same S3 server."""
import contextlib
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Optional

import harness
from harness import Runner
from raw_client import RawClient
from replicas import wait_until
from s3_server import BUCKET, REGION, S3Server

MEMBERS = 3
SENTINEL_PORT_OFFSET = 20000
MEMBER_PORTS = range(10000, 12000)  # so that the system chooses neither these nor their sentinels' ports
REPLY_TIMEOUT_S = 30
IDLE_SHARE, IDLE_SAMPLE_S, IDLE_SAMPLES_MAX = 0.2, 0.2, 15

PEER_PREFIX = "peers"
# Parallel transfers, as kvfs has them, and no request for each file's time.
RCLONE_OPTIONS = ("--use-server-modtime", "--vfs-fast-fingerprint", "--vfs-read-chunk-streams=16",
                  "--vfs-read-chunk-size=4M", "--s3-upload-concurrency=16")
S3FS_OPTIONS = "parallel_count=16"


def cpu_s(pids: list[int]) -> float:
    """Unlike harness.cpu_ns, this includes the threads that have ended, and is fast for hundreds of them."""
    stats = [Path(f"/proc/{pid}/stat").read_text("ascii") for pid in pids]
    ticks = sum(int(field) for stat in stats for field in stat.rpartition(")")[2].split()[11:13])
    return ticks / os.sysconf("SC_CLK_TCK")


def await_idle(runner: Runner) -> None:
    """Waits for the uploads and snapshots that follow a write. Idle members with their sentinels use some CPU time."""
    pids = [process.pid for process in runner.processes if process.poll() is None]
    for _ in range(IDLE_SAMPLES_MAX):
        before_s = cpu_s(pids)
        time.sleep(IDLE_SAMPLE_S)
        if cpu_s(pids) - before_s < IDLE_SHARE * IDLE_SAMPLE_S:
            return


@contextlib.contextmanager
def new_mount(runner: Runner, *command: str) -> Iterator[str]:
    """Yields a mount whose kernel has cached nothing."""
    mount = runner.mount(f"s3-{time.monotonic_ns()}", *command)
    try:
        yield mount.path
    finally:
        runner.unmount(mount)


# --- the bucket ---

class Bucket:
    """The S3 server behind a proxy that delays and counts its requests."""

    def __init__(self, runner: Runner, server: S3Server, delay_ms: int) -> None:
        self.runner, self.server = runner, server
        self.proxy = runner.start(harness.tool("http_delay"), str(server.port), str(delay_ms))
        self.endpoint = f"http://127.0.0.1:{int(self.proxy.stdout.readline())}"

    def count_requests(self) -> int:
        self.proxy.send_signal(signal.SIGUSR1)
        return int(self.proxy.stdout.readline())

    def cpu_s(self) -> float:
        return cpu_s([self.server.pid, self.proxy.pid])

    def node_options(self) -> list[str]:
        return [self.endpoint if option == self.server.endpoint else option for option in self.server.options()]

    def upload(self, sources: Path) -> None:
        """Stores the peers' files, without the delay."""
        self.runner.run(*self.rclone(self.server.endpoint), "copy", str(sources), f":s3:{BUCKET}/{PEER_PREFIX}")

    def peer_environment(self) -> list[str]:
        """With only this key, neither peer looks for credentials elsewhere."""
        key, secret = re.findall(r"= (\S+)", self.server.credentials.read_text("ascii"))
        return ["env", "-i", f"PATH={os.environ['PATH']}", f"HOME={self.runner.temp}", f"AWS_ACCESS_KEY_ID={key}",
                f"AWS_SECRET_ACCESS_KEY={secret}", f"RCLONE_S3_ACCESS_KEY_ID={key}", f"RCLONE_S3_SECRET_ACCESS_KEY={secret}"]

    def rclone(self, endpoint: str) -> list[str]:
        return [*self.peer_environment(), "rclone", "--s3-provider=Minio", f"--s3-endpoint={endpoint}",
                f"--s3-region={REGION}", "--s3-no-check-bucket"]

    def mount_rclone(self, cache_dir: str, is_writer: bool) -> contextlib.AbstractContextManager[str]:
        return new_mount(self.runner, *self.rclone(self.endpoint), "mount", *RCLONE_OPTIONS, f"--cache-dir={cache_dir}",
                         f"--vfs-cache-mode={'off' if is_writer else 'full'}", f":s3:{BUCKET}/{PEER_PREFIX}")

    def mount_s3fs(self, cache_dir: str, _is_writer: bool) -> contextlib.AbstractContextManager[str]:
        options = f"url={self.endpoint},endpoint={REGION},use_path_request_style,use_cache={cache_dir},{S3FS_OPTIONS}"
        return new_mount(self.runner, *self.peer_environment(), "s3fs", "-f", "-o", options, f"{BUCKET}:/{PEER_PREFIX}")


# --- kvfs ---

def is_free(port: int) -> bool:
    with socket.socket() as probe, contextlib.suppress(OSError):
        probe.bind(("127.0.0.1", port))
        return True
    return False


class Shard:
    """Three members on loopback, with their own sentinels."""

    def __init__(self, runner: Runner, directory: str, *options: str) -> None:
        self.runner, self.directory, self.options = runner, directory, options
        ports = (port for port in random.sample(MEMBER_PORTS, len(MEMBER_PORTS))
                 if is_free(port) and is_free(port + SENTINEL_PORT_OFFSET))
        self.addresses = [f"127.0.0.1:{next(ports)}" for _ in range(MEMBERS)]
        self.processes: dict[str, subprocess.Popen] = {}
        self.primary = ""
        for address in self.addresses:
            self.start(address)
        self.await_sync()

    def close(self) -> None:
        self.runner.kill(list(self.processes.values()))
        self.processes.clear()

    def start(self, address: str) -> None:
        self.processes[address] = self.runner.start(
            f"{harness.BIN}/kvcored", "--members", ",".join(self.addresses), "--listen", address, "--dir",
            f"{self.directory}/{address}", "--maxmemory-policy", "allkeys-lru", *self.options,
            log=f"{self.directory}/{address}.log")

    def try_call(self, address: str, *request: Any) -> Optional[Any]:
        """Returns None if the request fails."""
        with contextlib.suppress(OSError, TypeError):  # TypeError: the member has closed the connection
            client = RawClient(f"kv://{address}", REPLY_TIMEOUT_S)
            with client.socket:
                return client.try_call(*request)[1]
        return None

    def call(self, *request: Any) -> Any:
        client = RawClient(f"kv://{self.primary}", REPLY_TIMEOUT_S)
        with client.socket:
            error, result = client.try_call(*request)
        if error:
            raise SystemExit(f"bench: {request[0]} failed on the primary {self.primary}: {error[1]}")
        return result

    def find_primary(self) -> str:
        """Returns the member that accepts a write, or ""."""
        return next((address for address in self.processes if self.try_call(address, "set", "probe", b"x" * 64)), "")

    def nodes_in_sync(self) -> set[Any]:
        return {row["node"] for row in self.call("replicas") if row["in_sync"]}

    def await_primary(self) -> None:
        def has_primary() -> bool:
            self.primary = self.find_primary()
            return bool(self.primary)

        wait_until(has_primary, "the members have no primary")

    def await_sync(self) -> None:
        """Waits until the shard would survive the loss of its primary."""
        def is_healthy() -> bool:
            check = subprocess.run([f"{harness.BIN}/kv", "-s", self.url(), "--json", "sentinel", "status"],
                                   capture_output=True, text=True, check=False)
            shards = json.loads(check.stdout or "{}").get("shards", [])
            return any(row["state"] == "ok" and row["in_sync"] == MEMBERS for row in shards)

        wait_until(is_healthy, "the members are not in sync", pause_s=0.2)
        self.await_primary()

    def url(self) -> str:
        return f"kv://{','.join(self.addresses)}"

    def info(self, section: str) -> dict[str, Any]:
        return self.call("info", section)[section]

    def mounted(self) -> contextlib.AbstractContextManager[str]:
        return new_mount(self.runner, f"{harness.BIN}/kvfs", "-f", self.url())

    def fail_over(self) -> float:
        """Kills the primary, and returns the seconds until another member has accepted a write."""
        former, start_s = self.primary, time.monotonic()
        process = self.processes.pop(former)
        process.kill()
        self.await_primary()
        took_s = time.monotonic() - start_s

        self.runner.kill([process])
        self.start(former)
        wait_until(lambda: len(self.nodes_in_sync()) == MEMBERS, "the former primary does not return", pause_s=0.1)
        self.await_sync()
        return took_s

    def replace_replica(self) -> float:
        """Replaces a replica by an empty one, and returns the seconds until that is in sync."""
        address, known = next(address for address in self.addresses if address != self.primary), self.nodes_in_sync()
        self.runner.kill([self.processes.pop(address)])
        shutil.rmtree(f"{self.directory}/{address}")
        wait_until(lambda: len(self.nodes_in_sync()) < MEMBERS, "a dead replica stays in sync", pause_s=0.05)

        start_s = time.monotonic()
        self.start(address)
        wait_until(lambda: self.nodes_in_sync() - known, "the new member is not in sync", pause_s=0.02)
        took_s = time.monotonic() - start_s
        self.await_sync()
        return took_s
