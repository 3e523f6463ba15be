"""Sentinels, and perhaps an etcd, on the hosts of hosts.bash; what can go wrong with them; and how to ask them."""
import contextlib
import os
import shutil
import signal
import socket
import subprocess
import time

import msgpack

from linearizable import Value

PORT = 27400
PASSWORD = "sesame"
SENTINELS = ["s1", "s2", "s3", "s4"]  # one of them is spare
ETCDS = ["e1", "e2", "e3"]
WATCHED = "cache"  # the sentinels watch this register, for a shard that does not exist


class Refused(Exception):
    """The sentinel has answered with an error."""


FAILURES = (Refused, OSError)


def pack(*fields):
    """Numbers and byte strings, as kvcore/rpc/packed.h has them."""
    out = bytearray()
    for field in fields:
        number = field if isinstance(field, int) else len(field)
        while number > 127:
            out.append(number & 127 | 128)
            number >>= 7
        out.append(number)
        out += b"" if isinstance(field, int) else field
    return bytes(out)


def unpack_value(data):
    numbers, at = [], 0
    for _ in range(4):
        end = next(i for i in range(at, len(data)) if data[i] < 128) + 1
        numbers.append(sum((byte & 127) << 7 * i for i, byte in enumerate(data[at:end])))
        at = end
    _, version, request, length = numbers
    return Value(version, request, data[at:at + length])


class Link:
    """A connection to one sentinel, made again after it broke."""

    def __init__(self, host, patience_s=3):
        self.host, self.patience_s, self.socket = host, patience_s, None

    def call(self, operation, *arguments):
        try:
            if not self.socket:
                self.socket = socket.create_connection((self.host, PORT), timeout=self.patience_s)
                self.answers = msgpack.Unpacker()
                self.call("hello", {"password": PASSWORD})
            self.socket.sendall(msgpack.packb([0, 1, operation, arguments]))
            while not (answer := next(self.answers, None)):
                data = self.socket.recv(1 << 16)
                if not data:
                    raise ConnectionError(f"{self.host} has closed the connection")
                self.answers.feed(data)
        except OSError:
            self.socket = None
            raise
        if answer[2]:
            raise Refused(answer[2][1])
        return answer[3]

    def swap(self, name, expected, value):
        return unpack_value(self.call("register", pack(1, 0, expected, name.encode(), *value)))

    def get(self, name):
        return self.swap(name, 0, (0, 0, b""))


def wait_for(what, attempt, patience_s=40):
    """Returns the first result of `attempt` that is true. A failed call counts as not yet."""
    deadline, last = time.monotonic() + patience_s, None
    while time.monotonic() < deadline:
        try:
            if last := attempt():
                return last
        except FAILURES as failure:
            last = failure
        time.sleep(0.02)
    raise AssertionError(f"waited {patience_s} s in vain for {what}; last: {last!r}")


class Rig:
    def __init__(self, on_etcd, folder, hosts):
        """`hosts`: for each name the process that keeps its network. FOLDER/NAME is that host's small disk."""
        self.on_etcd, self.folder, self.hosts = on_etcd, folder, hosts
        self.sentinels, self.spare = SENTINELS[:3], SENTINELS[3]
        self.servers = SENTINELS + (ETCDS if on_etcd else [])
        self.processes = {}
        self.deaths_of_full_disks = 0

    @property
    def keepers(self):
        """Those who keep the registers on their disks."""
        return ETCDS if self.on_etcd else self.sentinels

    def at(self, host, *command):
        return ["nsenter", f"--net=/proc/{self.hosts[host]}/ns/net", *command]

    def etcd_command(self, host):
        url = {name: f"http://{socket.gethostbyname(name)}" for name in ETCDS}
        return ["etcd", f"--name={host}", f"--data-dir={self.folder}/{host}/data", "--pre-vote", "--logger=zap",
                "--log-level=error", "--heartbeat-interval=50", "--election-timeout=400",
                f"--listen-client-urls={url[host]}:2379", f"--advertise-client-urls={url[host]}:2379",
                f"--listen-peer-urls={url[host]}:2380", f"--initial-advertise-peer-urls={url[host]}:2380",
                "--initial-cluster=" + ",".join(f"{name}={url[name]}:2380" for name in ETCDS)]

    def sentinel_command(self, host):
        path = f"{self.folder}/{host}.conf"
        with open(path, "w") as file:
            print(f'listen = {{"{host}:{PORT}"}}', file=file)
            print(f'password-file = "{self.folder}/password"', file=file)
            print(f"sentinels = {{{', '.join(sorted({host, *self.sentinels}))}}}", file=file)
            print(f"etcd = {{{', '.join(ETCDS)}}}" if self.on_etcd else f'dir = "{self.folder}/{host}/data"', file=file)
            print(f'monitor {WATCHED} {{\nnodes = {{"127.0.0.1:7400"}}\ndown-after = 1h\n}}', file=file)
        return [os.environ["KV_BIN"] + "/kvsentinel", "-c", path]

    def start(self, *hosts):
        for host in hosts:
            command = self.etcd_command(host) if host in ETCDS else self.sentinel_command(host)
            with open(f"{self.folder}/{host}.log", "a") as log:
                self.processes[host] = subprocess.Popen(self.at(host, *command), stdin=subprocess.DEVNULL, stdout=log,
                                                        stderr=log)

    def kill(self, *hosts):
        for host in hosts:
            self.expect_running(host)
            self.processes[host].kill()
        for host in hosts:
            self.processes.pop(host).wait()

    def wipe(self, host):
        shutil.rmtree(f"{self.folder}/{host}/data", ignore_errors=True)

    def wait_until_listening(self, host):
        def listens():
            self.expect_running(host)
            return Link(host).call("ping")
        wait_for(f"{host} to listen", listens)

    def expect_running(self, host):
        assert self.processes[host].poll() is None, f"{host} has ended by itself: {self.processes[host].returncode}"

    def __enter__(self):
        with open(os.open(f"{self.folder}/password", os.O_WRONLY | os.O_CREAT, 0o600), "w") as file:
            print(PASSWORD, file=file)
        self.start(*(ETCDS if self.on_etcd else []), *self.sentinels)
        return self

    def __exit__(self, failure, *_):
        """A sentinel has to end well when it is told to."""
        try:
            for host in [] if failure else self.sentinels:
                self.processes[host].terminate()
                assert self.processes[host].wait(20) == 0, f"{host} has ended with {self.processes[host].returncode}"
        finally:
            for process in self.processes.values():
                process.kill()
                process.wait()

    # Faults: each lasts for the body of a `with`.

    @contextlib.contextmanager
    def killed(self, *hosts):
        self.kill(*hosts)
        yield
        self.start(*hosts)

    @contextlib.contextmanager
    def paused(self, host):
        self.processes[host].send_signal(signal.SIGSTOP)
        yield
        self.processes[host].send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def dropping(self, host, hooks, others):
        addresses = ", ".join(socket.gethostbyname(other) for other in others if other != host)
        rules = "add table inet faults\n"
        for hook in hooks:
            rules += f"add chain inet faults {hook} {{ type filter hook {hook} priority 0; }}\n"
            rules += f"add rule inet faults {hook} ip {'saddr' if hook == 'input' else 'daddr'} {{ {addresses} }} drop\n"
        subprocess.run(self.at(host, "nft", "-f", "-"), input=rules, text=True, check=True)
        yield
        subprocess.run(self.at(host, "nft", "flush", "ruleset"), check=True)

    def cut_off(self, host):
        """From its equals only. It is still asked, and must not answer with what is old."""
        return self.dropping(host, ["input", "output"], ETCDS if self.on_etcd else SENTINELS)

    def deaf(self, host):
        return self.dropping(host, ["input"], self.servers)

    def mute(self, host):
        return self.dropping(host, ["output"], self.servers)

    @contextlib.contextmanager
    def full(self, host):
        """etcd ends when it cannot write, and is started again. A sentinel has to live on."""
        path = f"{self.folder}/{host}/filler"
        assert os.path.ismount(os.path.dirname(path))
        with open(path, "wb", buffering=0) as filler:
            for piece in 1 << 20, 4096:
                with contextlib.suppress(OSError):
                    while True:
                        os.posix_fallocate(filler.fileno(), os.path.getsize(path), piece)
        # A write that fits no room which was reserved beforehand.
        with contextlib.suppress(*FAILURES):
            link = Link(self.sentinels[0])
            version = link.get("ballast").version
            link.swap("ballast", version, Value(version + 1, 1, bytes(1 << 19)))
        yield
        os.unlink(path)
        if host in ETCDS:  # it may be just about to end
            self.deaths_of_full_disks += self.processes[host].poll() is not None
            self.processes[host].kill()
            self.processes[host].wait()
            self.start(host)
