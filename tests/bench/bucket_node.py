"""A single server for the part `bucket`: in a memory cgroup, with or without a bucket."""
import contextlib
import os
import signal
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Optional

import harness
from cgroup import memory_cgroup
from harness import Runner
from raw_client import RawClient

MIB = 1 << 20
PIPELINE_BYTES, PIPELINE_REQUESTS = 2 * MIB, 64
REPLY_TIMEOUT_S = 120


class Node:
    def __init__(self, runner: Runner, directory: str, options: list[str], cgroup: Optional[Path]) -> None:
        self.runner, self.directory, self.cgroup = runner, directory, cgroup
        self.address = f"kv://127.0.0.1:{harness.free_port()}"
        self.command = [os.path.join(harness.BIN, "kvcored"), "--listen", self.address.removeprefix("kv://"), "--dir",
                        directory, "--maxmemory-policy", "allkeys-lru", *options]
        if cgroup:  # from its start, so that the node derives maxmemory from the limit
            self.command = ["sh", "-c", f'echo $$ >{cgroup}/cgroup.procs && exec "$@"', "sh", *self.command]
        self.mount_count = self.limit_bytes = 0
        self.start()

    def start(self) -> float:
        """Returns the seconds until the node serves."""
        start_s = time.monotonic()
        self.process = self.runner.start(*self.command)
        if "ready" not in self.process.stdout.readline():
            raise SystemExit(f"bench: {' '.join(self.command)} did not start")
        took_s = time.monotonic() - start_s
        self.client = RawClient(self.address, REPLY_TIMEOUT_S)
        return took_s

    def stop(self) -> None:
        self.client.socket.close()
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(REPLY_TIMEOUT_S)
        self.runner.kill([self.process])

    def restart(self) -> float:
        self.stop()
        return self.start()

    def info(self, section: str) -> dict[str, Any]:
        return self.client.call("info", section)[section]

    def set_all(self, values: Iterable[tuple[str, bytes]]) -> None:
        """Sends the values in short pipelines."""
        requests: list[bytes] = []
        for key, value in values:
            requests.append(self.client.request("set", key, value))
            if len(requests) == PIPELINE_REQUESTS or sum(map(len, requests)) >= PIPELINE_BYTES:
                self.send_pipeline(requests)
        self.send_pipeline(requests)

    def send_pipeline(self, requests: list[bytes]) -> None:
        self.client.send(b"".join(requests))
        for _ in requests:
            if not (reply := self.client.receive()) or reply[2]:
                raise SystemExit(f"bench: a write failed: {reply[2] if reply else 'the node has exited'}")
        requests.clear()

    @contextlib.contextmanager
    def mounted(self) -> Iterator[str]:
        """Yields a new mount, whose kernel has cached nothing."""
        self.mount_count += 1
        mount = self.runner.mount(f"bucket-{self.process.pid}-{self.mount_count}", os.path.join(harness.BIN, "kvfs"),
                                  "-f", self.address)
        try:
            yield mount.path
        finally:
            self.runner.unmount(mount)


@contextlib.contextmanager
def running_node(runner: Runner, directory: str, *options: str, limit_bytes: int = 0) -> Iterator[Node]:
    with contextlib.ExitStack() as cleanup:
        cgroup = cleanup.enter_context(memory_cgroup(limit_bytes)) if limit_bytes else None
        node = Node(runner, directory, list(options), cgroup)
        node.limit_bytes = limit_bytes
        cleanup.callback(lambda: runner.kill([node.process]))
        yield node
