"""Bad, slow and numerous HTTP clients, for http.bats: http_client.py SCENARIO URL [ARGUMENT...]"""
import os
import random
import re
import resource
import socket
import ssl
import subprocess
import sys
import time
import urllib.parse

URL = urllib.parse.urlsplit(sys.argv[2])
PROBE = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
METRICS = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n"


def connect(source="127.0.0.1"):
    sock = socket.create_connection((URL.hostname, URL.port), 60, (source, 0))
    if URL.scheme == "http":
        return sock
    context = ssl.create_default_context(cafile="ca.pem")
    return context.wrap_socket(sock, server_hostname=URL.hostname, suppress_ragged_eofs=False)


def read_all(sock):
    return b"".join(iter(lambda: sock.recv(65536), b""))


def exchange(request):
    with connect() as sock:
        sock.sendall(request)
        return read_all(sock)


def status_of(request):
    """Returns 0 if the connection was closed without a response."""
    try:
        return int(exchange(request)[9:12] or 0)
    except (ConnectionError, ssl.SSLError):
        return 0


def assert_one_whole_response(response):
    head, body = response.split(b"\r\n\r\n", 1)
    assert head.startswith(b"HTTP/1.1 200"), head
    assert len(body) == int(re.search(rb"Content-Length: (\d+)", head)[1]), response


def is_closed(sock):
    sock.setblocking(False)
    try:
        return sock.recv(1) == b""
    except BlockingIOError:
        return False
    except ConnectionError:
        return True


def metric(name):
    return int(re.search(rb"\nkvfs_%s (\d+)" % name.encode(), exchange(METRICS))[1])


def assert_store_serves():
    assert subprocess.check_output(["kv", "incr", "served"]).strip().isdigit()


def open_fds(pid):
    return {int(name) for name in os.listdir("/proc/%d/fd" % pid)}


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def bad():
    """A bad request gets an error, or its connection is closed."""
    header = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n"
    for request, statuses in [
        (b"nonsense\r\n\r\n", {0, 400}),
        (b"GET /healthz HTTP/9.9\r\n\r\n", {400, 505}),
        (header + b"no colon\r\n\r\n", {400}),
        (b"GET /healthz%00x HTTP/1.0\r\n\r\n", {404}),
        (b"GET /../metrics HTTP/1.0\r\n\r\n", {404}),
        (b"GET /" + b"a" * 40000 + b" HTTP/1.1\r\n\r\n", {414}),
        (header + b"X: " + b"a" * 40000 + b"\r\n\r\n", {431}),
        (header + b"X: y\r\n" * 5000 + b"\r\n", {431}),
        (header + b"X: " + b"a" * 4000000, {431}),
        (b"GET /healthz?" + b"a=1&" * 2000 + b" HTTP/1.0\r\n\r\n", {414}),
        (b"\0\r\nGET /healthz?" + b"a&" * 15000 + b" HTTP/1.0\r\n\r\n", {400}),
        (b"GET /healthz?" + b"a=1&" * 500 + b" HTTP/1.0\r\n\r\n", {200}),
        (header + b"Cookie: " + b"a=1; " * 2000 + b"\r\n\r\n", {431}),
        (header + b"Cookie: " + b"; ".join([b"a=" + b"1" * 61] * 500) + b"\r\n\r\n", {200}),
        (header + b"X: " + b"a" * 32700 + b"\r\n\r\n", {200}),
        (b"\r\n" * 200000, {0, 400, 414}),
        (b"POST /healthz HTTP/1.1\r\nHost: localhost\r\nContent-Length: 999999999999\r\n\r\nx", {405}),
        (b"PUT /metrics HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n", {405}),
        (header + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n", {200, 400}),
        (b"OPTIONS * HTTP/1.1\r\nHost: localhost\r\n\r\n", {405}),
        (b"GET /healthz?verbose=1 HTTP/1.0\r\n\r\n", {200}),
    ]:
        status = status_of(request)
        assert status in statuses, (request[:60], status)
    generator = random.Random(int(os.environ["KV_TEST_SEED"]))
    for _ in range(100):
        damaged = bytearray(METRICS)
        damaged[generator.randrange(len(damaged))] = generator.randrange(256)
        with connect() as sock:
            sock.sendall(damaged[:generator.randrange(len(damaged) + 20)])
    assert status_of(PROBE) == 200
    assert_store_serves()


def unusual():
    """Pipelined, fragmented and half-closed requests get one whole response."""
    assert_one_whole_response(exchange(METRICS * 500))
    with connect() as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in METRICS:
            sock.sendall(bytes([byte]))
        assert_one_whole_response(read_all(sock))
    if URL.scheme == "http":
        with connect() as sock:
            sock.sendall(METRICS)
            sock.shutdown(socket.SHUT_WR)
            assert_one_whole_response(read_all(sock))
    assert exchange(b"HEAD" + METRICS[3:]).endswith(b"\r\n\r\n")


def crowd():
    """Idle connections lock out neither a probe from their own address nor a slow client from another."""
    with connect("127.0.0.2") as slow:
        slow.sendall(PROBE[:10])
        idle = [connect() for _ in range(100)]
        assert metric("http_connections") <= 33
        idle += [connect("127.0.0.%d" % (3 + i % 5)) for i in range(200)]
        assert metric("http_connections") <= 64
        assert_store_serves()
        slow.sendall(PROBE[10:])
        assert_one_whole_response(read_all(slow))


def slow():
    """A client that keeps sending headers, and one that sends nothing, are both closed in the end."""
    with connect() as silent, connect() as dripping:
        dripping.sendall(PROBE[:-2])
        deadline = time.monotonic() + 60
        while not is_closed(dripping) or not is_closed(silent):
            assert time.monotonic() < deadline
            assert status_of(PROBE) == 200
            assert_store_serves()
            try:
                dripping.send(b"X: y\r\n")
            except ConnectionError:
                pass
            time.sleep(0.5)
    assert metric("http_dropped_total") == 2


def descriptors(pid, path):
    """Probes pass when the store's clients have used up their descriptors, and HTTP recovers from having none."""
    pid = int(pid)
    idle_count = len(open_fds(pid))
    hard = resource.prlimit(pid, resource.RLIMIT_NOFILE)[1]
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (128, hard))
    clients = [socket.socket(socket.AF_UNIX) for _ in range(100)]
    for client in clients:
        client.connect(path)
    wait_until(lambda: set(range(80)) <= open_fds(pid))  # the rest is reserved
    idle = [connect() for _ in range(30)]
    for sock in idle[-3:]:
        sock.sendall(b"GET")
    assert status_of(PROBE) == 200
    assert metric("http_connections") <= 3
    for sock in idle + clients[1:]:
        sock.close()
    wait_until(lambda: metric("clients_connections") == 1)
    wait_until(lambda: len(open_fds(pid)) == idle_count + 1)
    for spare in (1, 2):  # a request needs three
        free = sorted(set(range(128)) - open_fds(pid))
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (free[spare], hard))
        assert status_of(PROBE) == 0
        clients[0].sendall(b"\x94\x00\x07\xa4ping\x90")
        assert b"pong" in clients[0].recv(100)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (128, hard))
    assert status_of(PROBE) == 200


globals()[sys.argv[1]](*sys.argv[3:])
