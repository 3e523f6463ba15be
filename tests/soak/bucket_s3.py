"""make soak ON=s3: three members with 256 MiB each serve a cache of 2.5 GB in S3 to ccache and npm on two mounts.

The load and the conditions that fail the run are those of bucket.py. The members have the default timeouts, and each has
a cgroup and a credentials file of its own. The events are:
  - failovers: the primary is killed, or is stopped and later continues, or switches over;
  - a member loses its data directory, and an empty one replaces it;
  - the members get a new S3 key, and the server then revokes the old one;
  - the S3 server is down, or hangs while the primary is killed.

Programs may get errors only while the S3 server is out. After each event, `kv cluster check` must pass.

The test needs root for the cgroups, 8 GB in TMPDIR, and the S3 server of `scripts/install s3`.
"""
import collections
import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import bucket
from topology import BIN, disk_bytes
import cgroup  # topology has extended sys.path
from harness import HOST, Node, wait_until
from s3_server import BUCKET, S3Server

PREFIX = "soak"
OBJECT_KEY = re.compile(rf"{PREFIX}/kvfs-\w+/\w\w/\w{{16}}")
RECOVERY_S = 180
PAUSE_MAX_S = 15  # longer than the mounts' leases


class Members(bucket.Store):
    NODE_COUNT = 3
    GARBAGE_TIMEOUT_S = 180  # a new primary lists the bucket again after a minute

    def __init__(self, groups, max_bytes):
        super().__init__(groups, max_bytes)
        self.s3, self.is_cut_off, self.next_outage_hangs = S3Server(f"{self.workdir}/s3"), False, False
        self.totals, self.last_sample = collections.Counter(), (None, {})

    def __exit__(self, kind, error, trace):
        for node in self.nodes:
            node.process.send_signal(signal.SIGCONT)
        super().__exit__(kind, error, trace)

    def remove_workdir(self):
        self.s3.stop()
        super().remove_workdir()

    def start_nodes(self):
        self.write_password()
        self.s3.start()
        with contextlib.ExitStack() as sockets:
            ports = [sockets.enter_context(socket.create_server((HOST, 0))).getsockname()[1]
                     for _ in range(2 * self.NODE_COUNT)]

        members = ",".join(f"{HOST}:{port}" for port in ports[::2])
        for number, group in enumerate(self.groups):
            node = Node(self, number, is_replica=False)
            node.ports, node.prefix = [ports[2 * number]], cgroup.command_prefix(group)
            node.options = ["--members", members, "--sentinel-port", str(ports[2 * number + 1]),
                            "--s3-credentials", self.credentials_path(node)]
            self.install_key(node)
            node.start()
            self.nodes.append(node)
        self.await_health()

    def users_option(self):
        return ["--maxmemory-policy", "allkeys-lru", "--bucket", f"s3://{BUCKET}/{PREFIX}",
                "--s3-endpoint", self.s3.endpoint, "--max-size", str(self.max_bytes)]

    def credentials_path(self, node):
        return f"{self.workdir}/credentials{node.number}"

    def install_key(self, node):
        os.replace(shutil.copy(self.s3.credentials, f"{self.workdir}/credentials.new"), self.credentials_path(node))

    def cut_off_bucket(self):
        self.is_cut_off = True
        if self.next_outage_hangs:
            os.kill(self.s3.pid, signal.SIGSTOP)
        else:
            self.s3.stop()

    def restore_bucket(self):
        self.is_cut_off = False
        if self.s3.pid:
            os.kill(self.s3.pid, signal.SIGCONT)
        else:
            self.s3.start()

    def is_serving(self, node):
        with contextlib.suppress(OSError, AssertionError, TypeError), self.client(node) as client:  # TypeError: closed
            info = client.call("info", "replication")["replication"]
            return info["role"] == "primary" and info["serving"]
        return False

    def serving(self, nodes):
        return next(filter(self.is_serving, nodes), None)

    def primary(self):
        return bucket.Harness.primary(self)

    def info(self, section):
        """Retries, because a busy machine can cause a failover at any time."""
        replies = []

        def has_reply():
            with contextlib.suppress(OSError, AssertionError, TypeError):
                replies.append(bucket.Store.info(self, section))
            return replies and (section != "bucket" or "size_bytes" in replies[-1])

        wait_until(has_reply, "no primary replies")
        return replies[-1]

    def await_health(self):
        outputs = []

        def is_healthy():
            time.sleep(0.5)
            outputs.append(subprocess.run([f"{BIN}/kv", "-s", self.address_for(None), "cluster", "check"], text=True,
                                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False))
            return outputs[-1].returncode == 0 and all(node.run_kv("ready")[1] for node in self.nodes)

        wait_until(is_healthy, lambda: f"the store is not healthy: {outputs[-1].stdout}", RECOVERY_S)

    def counts(self):
        """A new primary has counters of its own, so each failover omits the time since the previous call."""
        process = self.primary().process
        values = {name: self.info(section)[name] for section, name in bucket.COUNTERS}
        last_process, last_values = self.last_sample
        if process is last_process:
            self.totals.update({name: max(0, value - last_values[name]) for name, value in values.items()})
        self.last_sample = process, values
        self.totals["lost"] = Path(self.log.name).read_text("utf-8").count("so its files are evicted")
        return self.totals.copy()

    def fill(self):
        super().fill()
        self.totals.clear()

    def poll(self):
        super().poll()
        self.counts()

    def measure_disk(self):
        return disk_bytes(f"{self.workdir}/data{self.primary().number}")

    def count_objects(self):
        time.sleep(1)  # a listing is expensive
        return sum(1 for key in self.s3.objects(PREFIX) if OBJECT_KEY.fullmatch(key))


class MembersTrial(bucket.Trial):
    EVENTS = ("kill", "pause", "rotate_key", "switch_over", "outage", "replace_member", "pause", "outage_with_kill")
    PROGRAMS = ("ccache", "npm")

    def await_failover(self, primary):
        start_s = time.monotonic()
        others = [node for node in self.store.nodes if node is not primary]
        wait_until(lambda: self.store.serving(others), "the sentinels do not fail over")
        return f"a failover in {time.monotonic() - start_s:.1f} s"

    def await_health(self):
        start_s = time.monotonic()
        self.store.await_health()
        return f"healthy after {time.monotonic() - start_s:.1f} s"

    def kill_primary(self):
        self.store.measure_peak()
        (primary := self.store.primary()).kill()
        failover = self.await_failover(primary)
        time.sleep(self.random.uniform(0, bucket.DOWN_MAX_S))
        primary.start()
        return failover

    def kill(self):
        """During an outage, the check cannot pass."""
        failover = self.kill_primary()
        return failover if self.store.is_cut_off else f"kill: {failover}, {self.await_health()}"

    def pause(self):
        primary, pause_s = self.store.primary(), self.random.uniform(0, PAUSE_MAX_S)
        primary.process.send_signal(signal.SIGSTOP)
        failover = self.await_failover(primary)
        time.sleep(pause_s)
        primary.process.send_signal(signal.SIGCONT)
        return f"SIGSTOP: {failover}, SIGCONT {pause_s:.1f} s later, {self.await_health()}"

    def switch_over(self):
        wait_until(lambda: self.store.primary().run_kv("failover")[1], "no switchover succeeds")
        return f"switchover: {self.await_health()}"

    def replace_member(self):
        """The new member then becomes the primary, so it must serve files that it has never had."""
        primary = self.store.primary()
        node = self.random.choice([each for each in self.store.nodes if each is not primary])
        self.store.measure_peak()
        node.kill()
        shutil.rmtree(f"{self.store.workdir}/data{node.number}")
        node.start()
        health = self.await_health()

        wait_until(lambda: self.store.primary() is node or self.store.primary().run_kv("failover", node.address)[1],
                   "the new member does not take over")
        self.store.await_health()
        return f"replaced member: {health}"

    def rotate_key(self):
        server = self.store.s3
        old_key = shutil.copy(server.credentials, f"{self.store.workdir}/credentials.old")
        server.add_key(server.credentials)
        for node in self.store.nodes:
            self.store.install_key(node)
            self.wait(1)
        server.remove_key(old_key)
        return f"new S3 key: {self.await_health()}"

    def outage(self, has_kill=False):
        self.store.next_outage_hangs = has_kill
        return f"{super().outage(has_kill)}; {self.await_health()}"


if __name__ == "__main__":
    sys.exit(bucket.main(__doc__, Members, MembersTrial))
