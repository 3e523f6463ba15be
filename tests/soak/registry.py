"""A package registry on loopback.

By default it serves npm, and generates the tarball of package `soak-N` for any N, with the same bytes each time.
"""
import base64
import gzip
import hashlib
import http.server
import io
import json
import random
import re
import tarfile
import threading

PAYLOAD_BYTES = 128 << 10
FIRST_LARGE_PACKAGE, LARGE_PAYLOAD_BYTES = 1_000_000, 1 << 20  # the mean size


def package_payload(number):
    generator = random.Random(f"npm {number}")
    return generator.randbytes(PAYLOAD_BYTES if number < FIRST_LARGE_PACKAGE else generator.randrange(2 * LARGE_PAYLOAD_BYTES))


def package_tarball(number):
    manifest = json.dumps({"name": f"soak-{number}", "version": "1.0.0"}).encode()
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, data in (("package.json", manifest), ("payload", package_payload(number))):
            member = tarfile.TarInfo(f"package/{name}")
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
    return gzip.compress(archive.getvalue(), compresslevel=0, mtime=0)


def lock_entry(url, number):
    """The package's entry in package-lock.json."""
    digest = base64.b64encode(hashlib.sha512(package_tarball(number)).digest()).decode()
    return {"version": "1.0.0", "resolved": f"{url}/soak-{number}/-/soak-{number}-1.0.0.tgz", "integrity": f"sha512-{digest}"}


def find_tarball(path):
    match = re.fullmatch(r"/soak-(\d+)/-/.*\.tgz", path)
    return match and ("application/octet-stream", package_tarball(int(match[1])))


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        found = self.server.find(self.path)
        if not found:
            self.send_error(404)
            return
        content_type, body = found
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "public, max-age=86400")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        """Keeps the requests out of the report."""


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 1024  # the default of 5 drops the parallel connections of a large installation


def start_registry(find=find_tarball):
    """Serves until the process exits, and returns the URL. find(path) returns the content type and the body, or None."""
    server = Server(("127.0.0.1", 0), Handler)
    server.find = find
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"
