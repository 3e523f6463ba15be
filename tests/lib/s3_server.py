#!/usr/bin/python3
"""Runs MinIO on loopback, with the bucket `cache` and a key. `scripts/install s3` installs it; KV_MINIO names another.

    with S3Server(directory) as server:
        options = server.options("prefix")      # for kvcored
        server.stop()                           # an outage
        server.start()                          # with the same port, objects and keys

As a command, it leaves the server running. tests/lib/s3.bash wraps it.

    s3_server.py DIR start                      prints the endpoint; DIR/credentials has the first key
    s3_server.py DIR start-tls CERT KEY CA
    s3_server.py DIR stop
    s3_server.py DIR add-key FILE [POLICY]      writes a new key to FILE; the policy may be readonly or writeonly
    s3_server.py DIR add-session FILE           writes a temporary key with a session token to FILE
    s3_server.py DIR remove-key FILE            revokes the key in FILE
    s3_server.py DIR set-quota BYTES            0 removes the quota
    s3_server.py DIR list [PREFIX]              prints the objects' keys
    s3_server.py DIR put KEY <DATA
    s3_server.py DIR get KEY
    s3_server.py DIR delete KEY
"""

import hashlib
import hmac
import http.client
import io
import json
import os
import re
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
import zipfile
from pathlib import Path
from typing import Any
from urllib.parse import quote
from xml.etree import ElementTree

HOST, BUCKET, REGION = "127.0.0.1", "cache", "us-east-1"
PROGRAM = os.environ.get("KV_MINIO") or str(Path(__file__).resolve().parents[2] / "build/s3/bin/minio")
TIMEOUT_S = 60
SETTINGS = {
    # The server must contact no other host, and open no second port.
    "MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off", "MINIO_BROWSER": "off",
    "MINIO_SITE_REGION": REGION,
    "MINIO_CI_CD": "on",  # accepts a directory on the root disk, and reserves less memory
    "MINIO_API_ODIRECT": "off", "MINIO_API_DELETE_CLEANUP_INTERVAL": "5s", "MINIO_SCANNER_SPEED": "slowest",
}


class S3Error(Exception):
    pass


def reserve_port(port: int) -> socket.socket:
    """Returns a bound socket that does not listen. The kernel assigns its port to no other program, but the server can
    bind it. A connection in TIME_WAIT extends that for a minute after this process has exited."""
    holder = socket.socket()
    with socket.socket() as listener:
        for each in holder, listener:
            each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            each.bind((HOST, port))
            port = each.getsockname()[1]
        listener.listen()
        with socket.create_connection((HOST, port)):
            listener.accept()[0].close()
    return holder


def has_ended(pid: int) -> bool:
    try:
        return bool(re.search(r"State:\s[ZX].*Threads:\s1\s", Path(f"/proc/{pid}/status").read_text(), re.S))
    except OSError:
        return True


def write_credentials(path: Path, key: str, secret: str, token: str = "") -> None:
    """Replaces the file atomically."""
    text = f"[default]\naws_access_key_id = {key}\naws_secret_access_key = {secret}\n"
    temporary = Path(f"{path}.new")
    temporary.write_text(text + (f"aws_session_token = {token}\n" if token else ""))
    temporary.replace(path)


class S3Server:
    def __init__(self, directory: str | Path) -> None:
        self.directory = Path(directory).absolute()
        self.directory.mkdir(parents=True, exist_ok=True)
        self.credentials = self.directory / "credentials"
        self.state_file = self.directory / "state.json"
        self.state: dict[str, Any] = {"port": 0, "pid": 0, "secret": secrets.token_hex(20), "ca": ""}
        if self.state_file.exists():
            self.state = json.loads(self.state_file.read_text())
        self.process: subprocess.Popen | None = None
        self.port_holder: socket.socket | None = None

    def __enter__(self) -> "S3Server":
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def pid(self) -> int:
        return self.state["pid"]

    @property
    def port(self) -> int:
        return self.state["port"]

    @property
    def endpoint(self) -> str:
        return f"{'https' if self.state['ca'] else 'http'}://{HOST}:{self.port}"

    def options(self, prefix: str = "kvfs") -> list[str]:
        return ["--bucket", f"s3://{BUCKET}/{prefix}", "--s3-endpoint", self.endpoint,
                "--s3-credentials", str(self.credentials)]

    # --- the process ---

    def use_tls(self, cert: str, key: str, ca: str) -> None:
        """Call this before start. The certificate must be valid for 127.0.0.1."""
        (self.directory / "certs").mkdir(exist_ok=True)
        shutil.copy(cert, self.directory / "certs/public.crt")
        shutil.copy(key, self.directory / "certs/private.key")
        self.state["ca"] = os.path.abspath(ca)

    def start(self) -> None:
        if not os.access(PROGRAM, os.X_OK):
            raise S3Error(f"{PROGRAM} is missing: run `scripts/install s3`, or set KV_MINIO")
        is_new = not self.port
        self.port_holder = self.port_holder or reserve_port(self.port)
        self.state["port"] = self.port_holder.getsockname()[1]

        # The tests find their leftover processes by the variables KV_TEST_*.
        environment = {name: value for name, value in os.environ.items() if name.startswith(("KV_TEST_", "PATH"))}
        environment.update(SETTINGS, HOME=str(self.directory), MINIO_ROOT_USER="admin",
                           MINIO_ROOT_PASSWORD=self.state["secret"])
        with open(self.directory / "log", "a") as log:
            self.process = subprocess.Popen(
                [PROGRAM, "server", "--quiet", "--address", f"{HOST}:{self.port}", "--certs-dir", "certs", "data"],
                cwd=self.directory, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.state["pid"] = self.process.pid
        self.state_file.write_text(json.dumps(self.state))

        try:
            self.wait_until_ready()
            if is_new:
                self.request("PUT", f"/{BUCKET}")
                self.add_key(self.credentials)
        except BaseException:
            self.stop()
            raise

    def wait_until_ready(self) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                # This succeeds only once the server has loaded its buckets and its keys.
                self.request("GET", "/minio/health/cluster")
                return
            except (OSError, http.client.HTTPException, S3Error) as error:
                if has_ended(self.pid) or time.monotonic() > deadline:
                    raise S3Error(f"MinIO did not start: {error}\n{(self.directory / 'log').read_text()}") from None
            time.sleep(0.05)

    def stop(self) -> None:
        """Kills the server, which loses no object that it has acknowledged."""
        if not self.pid:
            return
        if not has_ended(self.pid):
            os.kill(self.pid, signal.SIGKILL)
        if self.process:
            self.process.wait()
        while not has_ended(self.pid):
            time.sleep(0.01)

        self.port_holder = self.port_holder or reserve_port(self.port)
        self.state["pid"] = 0
        self.state_file.write_text(json.dumps(self.state))

    # --- requests ---

    def sign(self, method: str, path: str, query: str, body: bytes, service: str) -> dict[str, str]:
        """Returns the headers of a request of the administrator, with AWS Signature Version 4."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        digest = hashlib.sha256(body).hexdigest()
        headers = {"host": f"{HOST}:{self.port}", "x-amz-content-sha256": digest, "x-amz-date": now}
        names, scope = ";".join(headers), f"{now[:8]}/{REGION}/{service}/aws4_request"
        canonical = "\n".join([method, path, query, *(f"{n}:{v}" for n, v in headers.items()), "", names, digest])

        key = b"AWS4" + self.state["secret"].encode()
        text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
        for part in *scope.split("/"), text:
            key = hmac.digest(key, part.encode(), "sha256")
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential=admin/{scope}, SignedHeaders={names}, " \
                                   f"Signature={key.hex()}"
        return headers

    def request(self, method: str, path: str, query: dict[str, str] | None = None, body: bytes = b"",
                service: str = "s3") -> bytes:
        path = quote(path)
        text = "&".join(f"{name}={quote(value, safe='')}" for name, value in sorted((query or {}).items()))
        headers = self.sign(method, path, text, body, service)
        if service == "sts":
            headers["content-type"] = "application/x-www-form-urlencoded"

        connection = http.client.HTTPConnection(HOST, self.port, timeout=TIMEOUT_S)
        if self.state["ca"]:
            context = ssl.create_default_context(cafile=self.state["ca"])
            connection = http.client.HTTPSConnection(HOST, self.port, timeout=TIMEOUT_S, context=context)
        try:
            connection.request(method, f"{path}?{text}" if text else path, body, headers)
            reply = connection.getresponse()
            data = reply.read()
        finally:
            connection.close()
        if reply.status >= 300:
            raise S3Error(f"{method} {path}: {reply.status} {data[:400]!r}")
        return data

    # --- keys ---

    def add_key(self, path: str | Path, policy: str = "readwrite") -> str:
        """Writes a new key to the file, and returns its id. Unlike add-user, import-iam needs no encrypted body."""
        key, secret = "KEY" + secrets.token_hex(8).upper(), secrets.token_hex(18) + "/+z"
        archive = io.BytesIO()
        with zipfile.ZipFile(archive, "w") as files:
            files.writestr("iam-assets/users.json", json.dumps({key: {"secretKey": secret, "status": "enabled"}}))
            files.writestr("iam-assets/user_mappings.json", json.dumps({key: {"version": 1, "policy": policy}}))
        self.request("PUT", "/minio/admin/v3/import-iam", body=archive.getvalue())
        write_credentials(Path(path), key, secret)
        return key

    def add_session(self, path: str | Path) -> None:
        reply = ElementTree.fromstring(self.request("POST", "/", body=b"Action=AssumeRole&Version=2011-06-15",
                                                    service="sts"))
        values = (reply.findtext(".//{*}" + name, "") for name in ("AccessKeyId", "SecretAccessKey", "SessionToken"))
        write_credentials(Path(path), *values)

    def remove_key(self, path: str | Path) -> None:
        key = re.findall(r"aws_access_key_id *= *(\S+)", Path(path).read_text())[0]
        self.request("DELETE", "/minio/admin/v3/remove-user", {"accessKey": key})

    # --- objects ---

    def set_quota(self, size: str) -> None:
        quota = {"quota": int(size), "size": int(size), "quotatype": "hard"}
        self.request("PUT", "/minio/admin/v3/set-bucket-quota", {"bucket": BUCKET}, json.dumps(quota).encode())

    def objects(self, prefix: str = "") -> dict[str, int]:
        """Returns the size of each object by its key."""
        found, query = {}, {"list-type": "2", "prefix": prefix}
        while True:
            page = ElementTree.fromstring(self.request("GET", f"/{BUCKET}", query))
            for entry in page.iterfind("{*}Contents"):
                found[entry.findtext("{*}Key", "")] = int(entry.findtext("{*}Size", ""))
            if page.findtext("{*}IsTruncated") != "true":
                return found
            query["continuation-token"] = page.findtext("{*}NextContinuationToken", "")

    def put(self, key: str, data: bytes) -> None:
        self.request("PUT", f"/{BUCKET}/{key}", body=data)

    def get(self, key: str) -> bytes:
        return self.request("GET", f"/{BUCKET}/{key}")

    def delete(self, key: str) -> None:
        self.request("DELETE", f"/{BUCKET}/{key}")


def main(directory: str, command: str, *arguments: str) -> None:
    server = S3Server(directory)
    if command == "start-tls":
        server.use_tls(*arguments)
    if command in ("start", "start-tls"):
        server.start()
        print(server.endpoint)
    elif command == "list":
        sys.stdout.writelines(f"{key}\n" for key in server.objects(*arguments))
    elif command == "put":
        server.put(arguments[0], sys.stdin.buffer.read())
    elif command == "get":
        sys.stdout.buffer.write(server.get(*arguments))
    elif command in ("stop", "add-key", "add-session", "remove-key", "set-quota", "delete"):
        getattr(server, command.replace("-", "_"))(*arguments)
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:]) if len(sys.argv) > 2 else sys.exit(__doc__)
    except S3Error as failure:
        sys.exit(f"s3_server.py: {failure}")
