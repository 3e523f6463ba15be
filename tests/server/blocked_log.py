"""Usage: blocked_log.py pipe|socket|terminal DIRECTORY. Runs a node whose log is first unread, then read, then closed."""
import json
import os
import pty
import select
import signal
import socket
import subprocess
import sys
import time

kind, directory = sys.argv[1:]
address = f"{directory}/{kind}.sock"
if kind == "socket":
    reader, writer = (end.detach() for end in socket.socketpair())
else:
    reader, writer = os.pipe() if kind == "pipe" else pty.openpty()


def kv(*args):
    return subprocess.run(["kv", "-s", f"kv+unix://{address}", *args], stdout=subprocess.PIPE, timeout=30)


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "timed out"


def log_a_line():
    """A failed reload logs its error, which quotes the long name."""
    assert kv("config", "reload").returncode == 4


def has_dropped():
    for _ in range(100):
        node.send_signal(signal.SIGUSR1)
        os.sched_yield()
    return json.loads(kv("--json", "info", "server").stdout)["server"]["log_dropped"] > 0


def has_reported():
    global seen
    log_a_line()
    while select.select([reader], [], [], 0)[0]:
        seen += os.read(reader, 1 << 16)
    return b"log lines, because the log was not read" in seen


seen = b""
config = f"{directory}/{'x' * 250}"
open(config, "w").close()
node = subprocess.Popen(["kvcored", "-c", config, "--unix", address], stdout=writer, stderr=writer)
try:
    wait_until(lambda: kv("ping").returncode == 0)
    with open(config, "w") as file:
        file.write("y" * 200 + " = 1\n")
    wait_until(has_dropped)
    assert os.get_blocking(writer)
    wait_until(has_reported)
    os.close(reader)
    log_a_line()
    assert kv("set", "key", "value").returncode == 0
    node.terminate()
    assert node.wait(30) == 0
finally:
    node.kill()
    node.wait()
