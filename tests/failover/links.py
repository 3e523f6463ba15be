"""How the programs of rounds.py and sharded.py reach each other: in plaintext, or with `--tls` as an operator would have it
between hosts. Then

- each host has a certificate for its own name only, and every server requires one of its clients;
- the first mount is a user's, and the second goes through a kvproxy, as does one key client, which is that user's too;
- all traffic is captured, and nothing of what the clients have said may show in it (capture.py).
"""
import os
import ssl
import subprocess
from unittest import mock

from capture import Capture
from rig import BIN, Mount

USER, USER_PASSWORD = "alice-of-the-mount", "looking-glass"
PROXY = "clients:7500"


class Plaintext:
    scheme = "kv"
    context = None  # for the tests' own connections
    kv_rest_s = 0  # the least pause of a client that starts `kv` for each step

    def __init__(self, folder, logs, names):
        self.folder, self.logs, self.names = folder, logs, names
        self.proxy = None

    def settings(self, _):
        """Of a server on that host."""
        return {}

    def options(self, name):
        return [f"--{word}={value}" for word, value in self.settings(name).items()]

    def watch(self, hosts):
        """Before the first program starts."""

    def mount(self, cluster, first, second):
        """Adds two mounts of these addresses to the cluster's."""
        self.add_mount(cluster, "A", first)
        self.add_mount(cluster, "B", second)

    def start_proxy(self, store):
        """Returns the proxy's address. Only the first call starts one."""
        if not self.proxy:
            with open(f"{self.logs}/proxy.log", "a", encoding="utf-8") as log:
                self.proxy = subprocess.Popen([f"{BIN}/kvproxy", "--listen", PROXY, "--password-file",
                                               f"{self.folder}/password", "--timeout", "2m", *self.options("clients"), store],
                                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, text=True)
            if " ready" not in self.proxy.stdout.readline():
                raise SystemExit("kvproxy did not start")
        return f"{self.scheme}://{PROXY}"

    @staticmethod
    def add_mount(cluster, name, address):
        cluster.address_as, cluster.has_users = lambda *_: address, False  # what Mount asks; a user is in the address
        cluster.mounts.append(Mount(cluster, name))

    def by_proxy(self, address):
        """The words with which `kv` reaches that store, through the proxy if there is one."""
        return ["-s", address]

    def check(self, secrets):
        """After the last round."""

    def close(self):
        if self.proxy:
            self.proxy.kill()
            self.proxy.wait()


class Tls(Plaintext):
    scheme = "kvs"
    kv_rest_s = 0.5  # handshakes make each start many times as dear

    def __init__(self, folder, logs, names):
        super().__init__(folder, logs, names)
        self.capture = None
        subprocess.run([f"{os.path.dirname(__file__)}/certify", folder, "clients", *names], check=True)
        subprocess.run([f"{BIN}/kv", "passwd", "-f", f"{folder}/users", USER, "write=/"], input=USER_PASSWORD, text=True,
                       stdout=subprocess.DEVNULL, check=True)
        with open(f"{folder}/user-password", "w", encoding="ascii") as file:
            file.write(USER_PASSWORD)
        os.environ.update(KV_TLS_CA_CERT_FILE=f"{folder}/ca.crt", KV_TLS_CERT_FILE=f"{folder}/clients.pem")
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname = False  # a reader on a node's own host calls it 127.0.0.1
        self.context.load_verify_locations(f"{folder}/ca.crt")
        self.context.load_cert_chain(f"{folder}/clients.pem")

    def settings(self, name):
        return {"tls-cert-file": f"{self.folder}/{name}.pem", "tls-ca-cert-file": f"{self.folder}/ca.crt",
                "tls-auth-clients": "required", "users-file": f"{self.folder}/users"}

    def watch(self, hosts):
        self.capture = Capture(self.folder, hosts)

    def mount(self, cluster, first, second):
        self.start_proxy(second)
        with mock.patch.dict(os.environ, KV_PASSWORD=USER_PASSWORD):
            self.add_mount(cluster, "A", first.replace("://", f"://{USER}@"))
        self.add_mount(cluster, "B", f"{self.scheme}://{PROXY}")

    def by_proxy(self, _):
        return ["-s", f"{self.scheme}://{USER}@{PROXY}", "--password-file", f"{self.folder}/user-password"]

    def check(self, secrets):
        self.capture.check([*secrets, os.environ["KV_PASSWORD"], USER, USER_PASSWORD])

    def close(self):
        super().close()
        if self.capture:
            self.capture.close()
