"""Hosts for wal_rules.py. Each is a mount, a relay between it and the node, and the programs that use it."""
import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import msgpack

import mount_processes
import wal_rules_program

TIMEOUT_S = 30


def wait_until(condition, what):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.02)


def expect(found, *allowed):
    assert found in allowed, f"expected {' or '.join(map(repr, allowed))}, found {found!r}"


def start_thread(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


class Relay:
    """Forwards whole messages. As in a partition, a cut delays them in both directions, and closes no connection."""

    UNCOUNTED = "ping", "recalled"  # these depend on timing

    def __init__(self, node):
        self.node = node
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.requests, self.limit = [], None
        self.delayed_method, self.delayed = None, []
        self.failing_data = None
        self.is_up, self.send_lock = threading.Event(), threading.Lock()
        self.is_up.set()
        start_thread(self.accept)

    def cut_after(self, count):
        """Starts to record requests. Only `count` of them pass, or all if it is None."""
        self.requests, self.limit = [], count

    def cut(self):
        self.is_up.clear()

    def restore(self):
        self.limit = None
        self.is_up.set()

    def delay(self, method):
        """From now on, only requests of this method wait for send_delayed. Other requests overtake them."""
        self.delayed_method = method

    def fail_write_of(self, data):
        """The next write that contains `data` gets an offset that the node rejects."""
        self.failing_data = data

    def send_delayed(self):
        with self.send_lock:
            for target, data in self.delayed:
                target.sendall(data)
            self.delayed.clear()

    def accept(self):
        while True:
            mount = self.listener.accept()[0]
            self.is_up.wait()
            node = socket.create_connection(self.node)
            start_thread(self.forward, mount, node)
            start_thread(self.forward, node, mount)

    def forward(self, source, target):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        parser, unsent, sent_bytes = msgpack.Unpacker(raw=True, strict_map_key=False), bytearray(), 0
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 18):
                parser.feed(data)
                unsent += data
                for message in parser:
                    length = parser.tell() - sent_bytes
                    is_request = message[0] == 0  # [0, id, method, parameters]
                    method, encoded = message[2].decode() if is_request else None, unsent[:length]
                    if method == "write" and self.failing_data and self.failing_data in encoded:
                        self.failing_data, message[3][1] = None, 1 << 62
                        encoded = msgpack.packb(message, use_bin_type=False)
                    self.send(target, encoded, method)
                    del unsent[:length]
                    sent_bytes += length

        self.is_up.wait()
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def send(self, target, data, method):
        if method and method not in self.UNCOUNTED:
            if len(self.requests) == self.limit:
                self.cut()
            self.requests.append(method)

        self.is_up.wait()
        with self.send_lock:
            if method and method == self.delayed_method:
                self.delayed.append((target, data))
            else:
                target.sendall(data)


class Program:
    """Runs wal_rules_program.py. It is not forked, because a child must not inherit SQLite's state."""

    def __init__(self, path):
        self.process = subprocess.Popen([sys.executable, "-IS", wal_rules_program.__file__, path], bufsize=0,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.child = None

    def start(self, *step):
        self.step = step
        self.process.stdin.write(f"{json.dumps(step)}\n".encode())
        return self

    def has_result(self, timeout_s=0):
        poll = select.poll()
        poll.register(self.process.stdout, select.POLLIN)
        return bool(poll.poll(timeout_s * 1000))

    def result(self):
        assert self.has_result(TIMEOUT_S), f"the program still waits in {self.step}"
        line = self.process.stdout.readline()
        return json.loads(line) if line else f"exit status {self.process.wait()}"

    def call(self, *step):
        return self.start(*step).result()

    def do(self, *step):
        result = self.call(*step)
        assert not isinstance(result, str), f"{step} has failed: {result}"
        return self

    def run_until(self, lock_call, *step):
        expect(self.do("pause_before", lock_call).call(*step), wal_rules_program.PAUSED)
        return self

    def resume(self):
        self.process.stdin.write(b"\n")
        return self

    def fork(self, parent_stays=False):
        """The child runs the further steps. Unless the parent stays, returns once it has exited."""
        self.child = os.pidfd_open(self.call("fork", parent_stays))
        if not parent_stays:
            self.process.wait()
        return self

    def kill(self):
        if self.child is not None:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(self.child, signal.SIGKILL)
            select.select([self.child], [], [])
        self.process.kill()
        self.process.wait()


class Host:
    """Only programs access the mount, so that the test itself cannot hang in it."""

    def __init__(self, directory, node, program="kvfs"):
        self.relay, self.programs = Relay(node), []
        self.point = tempfile.mkdtemp(prefix="host-", dir=directory)
        self.name = os.path.basename(self.point)
        options = os.environ.get("KV_MOUNT_OPTIONS")
        command = [*os.environ.get("KV_MOUNT_PREFIX", "").split(), program, "-f",
                   *(["-o", options] if options else []), f"kv://127.0.0.1:{self.relay.port}", self.point]
        with open(f"{self.point}.log", "w") as log:
            self.keeper = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(lambda: self.name in Path("/proc/self/mounts").read_text(), f"{self.name} is mounted")

    def __enter__(self):
        return self

    def __exit__(self, kind, error, traceback):
        if error:
            print(f"the log of {self.name}:", self.read_log()[-1500:], sep="\n")
            self.die()
        elif self.keeper.poll() is None:
            self.unmount()

    def read_log(self):
        return Path(f"{self.point}.log").read_text()

    def run(self, database):
        program = Program(f"{self.point}/{database}")
        self.programs.append(program)
        return program

    def unmount(self):
        self.relay.restore()
        for program in self.programs:
            program.kill()
        subprocess.run(["fusermount3", "-uz", self.point], check=True)
        self.keeper.terminate()  # a new mount namespace of an unrelated process may have a copy of the mount
        self.keeper.wait(TIMEOUT_S)

    def die(self):
        """The node notices only that the host is silent."""
        if self.keeper.poll() is not None:
            return
        self.relay.cut()
        mount_processes.kill_all(self.keeper.pid)
        self.keeper.wait()
        for program in self.programs:
            program.kill()
        subprocess.run(["fusermount3", "-uzq", self.point])

    def crash_daemon(self):
        """Returns once the keeper has started another daemon."""
        daemon = mount_processes.find_daemon(self.keeper.pid)
        os.kill(daemon, signal.SIGKILL)
        wait_until(lambda: mount_processes.find_daemon(self.keeper.pid) not in (daemon, self.keeper.pid),
                   "another daemon runs")
