"""The transport between the programs of rounds.py and sharded.py: plaintext, or with `--tls` a production-like TLS
setup. With TLS:

- Each host has a certificate for its own name only, and every server requires a client certificate.
- The first mount logs in as a user. The second goes through kvproxy, as does one key-value client of that user.
- All traffic is captured, and none of the clients' data may appear in it (capture.py).
"""
import os
import ssl
import subprocess
from unittest import mock

from capture import Capture
from harness import BIN, Mount

USER, USER_PASSWORD = "alice-of-the-mount", "looking-glass"
PROXY = "clients:7500"


class Plaintext:
    scheme = "kv"
    context = None  # for the tests' own connections
    kv_sleep_s = 0  # minimum pause of a client that starts `kv` for each step

    def __init__(self, workdir, logs, names):
        self.workdir, self.logs, self.names = workdir, logs, names
        self.proxy = None

    def settings(self, _):
        """Returns the settings of a server on the named host."""
        return {}

    def options(self, name):
        return [f"--{word}={value}" for word, value in self.settings(name).items()]

    def start_capture(self, hosts):
        """Starts the packet capture, if any. Call this before the first program starts."""

    def mount(self, cluster, first, second):
        """Mounts both addresses and adds the mounts to the cluster."""
        self.add_mount(cluster, "A", first)
        self.add_mount(cluster, "B", second)

    def start_proxy(self, store):
        """Returns the proxy's address. Only the first call starts one."""
        if not self.proxy:
            with open(f"{self.logs}/proxy.log", "a", encoding="utf-8") as log:
                self.proxy = subprocess.Popen([f"{BIN}/kvproxy", "--listen", PROXY, "--password-file",
                                               f"{self.workdir}/password", "--timeout", "2m", *self.options("clients"), store],
                                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, text=True)
            if " ready" not in self.proxy.stdout.readline():
                raise SystemExit("kvproxy did not start")
        return f"{self.scheme}://{PROXY}"

    @staticmethod
    def add_mount(cluster, name, address):
        cluster.mount_options = ""
        cluster.address_as, cluster.has_users = lambda *_: address, False  # the attributes that Mount needs
        cluster.mounts.append(Mount(cluster, name))

    def by_proxy(self, address):
        """Returns the `kv` arguments for reaching the store, through the proxy if there is one."""
        return ["-s", address]

    def check(self, secrets):
        """Checks the packet capture, if any. Call this after the last round."""

    def close(self):
        if self.proxy:
            self.proxy.kill()
            self.proxy.wait()


class Tls(Plaintext):
    scheme = "kvs"
    kv_sleep_s = 0.5  # handshakes make each start much more expensive

    def __init__(self, workdir, logs, names):
        super().__init__(workdir, logs, names)
        self.capture = None
        subprocess.run([f"{os.path.dirname(__file__)}/certify", workdir, "clients", *names], check=True)
        subprocess.run([f"{BIN}/kv", "passwd", "-f", f"{workdir}/users", USER, "write=/"], input=USER_PASSWORD, text=True,
                       stdout=subprocess.DEVNULL, check=True)
        with open(f"{workdir}/user-password", "w", encoding="ascii") as file:
            file.write(USER_PASSWORD)
        os.environ.update(KV_TLS_CA_CERT_FILE=f"{workdir}/ca.crt", KV_TLS_CERT_FILE=f"{workdir}/clients.pem")
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname = False  # a reader on a node's own host connects to 127.0.0.1
        self.context.load_verify_locations(f"{workdir}/ca.crt")
        self.context.load_cert_chain(f"{workdir}/clients.pem")

    def settings(self, name):
        return {"tls-cert-file": f"{self.workdir}/{name}.pem", "tls-ca-cert-file": f"{self.workdir}/ca.crt",
                "tls-auth-clients": "required", "users-file": f"{self.workdir}/users"}

    def start_capture(self, hosts):
        self.capture = Capture(self.workdir, hosts)

    def mount(self, cluster, first, second):
        self.start_proxy(second)
        with mock.patch.dict(os.environ, KV_PASSWORD=USER_PASSWORD):
            self.add_mount(cluster, "A", first.replace("://", f"://{USER}@"))
        self.add_mount(cluster, "B", f"{self.scheme}://{PROXY}")

    def by_proxy(self, _):
        return ["-s", f"{self.scheme}://{USER}@{PROXY}", "--password-file", f"{self.workdir}/user-password"]

    def check(self, secrets):
        self.capture.check([*secrets, os.environ["KV_PASSWORD"], USER, USER_PASSWORD])

    def close(self):
        super().close()
        if self.capture:
            self.capture.close()
