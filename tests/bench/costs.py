"""The cost of each operation at one tenth of its limit and at the limit (the rows are in cost_rows.py).

Each measurement has a new node with a log. While the operation runs, a second process pings the node every
millisecond. "wait" is the longest time that a ping took, and "stall" the most CPU time that the node's event loop used
during one ping; unlike the wait, the stall hardly depends on other load. Rows that write also have a replica, which is
measured in the same way, and their log is replayed afterwards.
"""
import multiprocessing
import os
import re
import resource
import shutil
import socket
import tempfile
import time

import msgpack

from cost_rows import ROWS
from report import print_table
from harness import progress

STALL_BAR_MS = 50
COPY_BYTES_PER_MS = 500_000  # into newly mapped memory
GROWTH_BAR = 30  # for ten times the size; n log n and cache misses stay below this, quadratic growth does not
GROWTH_FLOOR_MS = 5  # CPU times below this are noise
IDLE_S = 0.04
TIMEOUT_S = 20


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.unpacker = msgpack.Unpacker(raw=False, max_buffer_size=1 << 28, read_size=4096)
        self.longest_bytes = 0

    def send(self, requests):
        messages = [msgpack.packb([0, 0, request[0], request[1:]]) for request in requests]
        self.longest_bytes = max(self.longest_bytes, *map(len, messages))
        self.socket.sendall(b"".join(messages))

    def notify(self, requests):
        pack = msgpack.Packer().pack
        self.socket.sendall(b"".join(pack((2, request[0], request[1:])) for request in requests))

    def message(self):
        while True:
            for message in self.unpacker:
                return message
            data = self.socket.recv(1 << 20)
            if not data:
                raise ConnectionError("the node has closed the connection")
            self.unpacker.feed(data)

    def receive(self):
        while (message := self.message())[0] == 2:
            continue  # a notification
        if message[2]:
            raise RuntimeError(message[2])
        return message[3]

    def call(self, *request):
        self.send([request])
        return self.receive()

    def pipeline(self, requests, depth=2000):
        requests, results = list(requests), []
        for at in range(0, len(requests), depth):
            batch = requests[at:at + depth]
            self.send(batch)
            results += [self.receive() for _ in batch]
        return results

    def close(self):
        self.socket.close()


def cpu_ms(pid):
    """Returns the CPU time of the event loop's thread."""
    with open(f"/proc/{pid}/schedstat", encoding="ascii") as file:
        return int(file.read().split()[0]) / 1e6


def await_condition(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(0.005)


class Node:
    def __init__(self, runner, directory, *options):
        address, self.process = runner.kvcored("--dir", directory, "--save", "", "--lease", "3600s", *options)
        self.port = int(address.rsplit(":", 1)[1])
        self.clients = []
        self.client = self.connect()
        if "--replica-of" not in options:  # a node closes its connections when it joins a shard
            self.await_info("persistence", "loading", 0)

    def connect(self):
        self.clients.append(Client(self.port))
        return self.clients[-1]

    def info(self, section, field):
        return self.client.call("info", section)[section].get(field)

    def await_info(self, section, field, value):
        await_condition(lambda: self.info(section, field) == value)

    def is_idle(self):
        before = cpu_ms(self.process.pid)
        time.sleep(IDLE_S)
        with open(f"/proc/{self.process.pid}/stat", encoding="ascii") as file:
            is_sleeping = file.read().split()[2] == "S"
        return is_sleeping and cpu_ms(self.process.pid) - before < IDLE_S * 1000 / 10


def ping_until_stopped(node, nodes, pipe):
    if os.geteuid() == 0:
        os.nice(-10)  # a late wakeup of this process would count as a stall
    for client in (client for other in nodes for client in other.clients):
        client.close()  # an inherited socket would keep its session alive
    client, stall_ms, wait_ms = Client(node.port), 0.0, 0.0
    client.socket.settimeout(None)
    client.call("ping")
    pipe.send(None)
    while not pipe.poll(0.001):
        cpu_before, start = cpu_ms(node.process.pid), time.monotonic()
        client.call("ping")
        wait_ms = max(wait_ms, (time.monotonic() - start) * 1000)
        stall_ms = max(stall_ms, cpu_ms(node.process.pid) - cpu_before)
    pipe.send((stall_ms, wait_ms))


class Probe:
    """Measures one node from its creation until finish()."""

    def __init__(self, node, nodes):
        self.node = node
        self.pipe, child_end = multiprocessing.Pipe()
        self.process = multiprocessing.get_context("fork").Process(target=ping_until_stopped,
                                                                   args=(node, nodes, child_end))
        self.process.start()
        self.pipe.recv()
        self.cpu_before = cpu_ms(node.process.pid)

    def finish(self):
        self.pipe.send(None)
        stall_ms, wait_ms = self.pipe.recv()
        return {"cpu": cpu_ms(self.node.process.pid) - self.cpu_before, "stall": stall_ms, "wait": wait_ms}

    def close(self):
        self.process.kill()
        self.process.join()


def await_idle(nodes):
    index = nodes[0].info("server", "index")
    await_condition(lambda: all(node.info("server", "index") >= index and node.is_idle() for node in nodes))


def replay_ms(runner, directory, options):
    """Returns the CPU time of all threads for a restart from the log, which includes the row's preparation."""
    node = Node(runner, directory, *options)
    node.client.close()
    with open(f"/proc/{node.process.pid}/stat", encoding="ascii") as file:
        fields = file.read().split()
    return (int(fields[13]) + int(fields[14])) * 1000 / os.sysconf("SC_CLK_TCK")


def measure(runner, row, size):
    """Returns the metrics in ms, or None after a timeout."""
    directory = tempfile.mkdtemp(prefix="kvfs-bench.", dir=os.environ.get("KV_BENCH_DISK", "/var/tmp"))
    nodes, probes, running = [], [], list(runner.processes)
    options = row.options(size)
    try:
        nodes.append(Node(runner, f"{directory}/primary", *options))
        if row.writes:
            nodes.append(Node(runner, f"{directory}/replica", *options, "--replica-of", f"127.0.0.1:{nodes[0].port}"))
            nodes[0].await_info("replication", "in_sync", 2)
            nodes[1].client = nodes[1].connect()
        operation = row.prepare(nodes[0], size)
        await_idle(nodes)
        nodes[0].client.longest_bytes = 0
        probes += [Probe(node, nodes) for node in nodes]
        operation()
        await_idle(nodes)
        metrics = probes[0].finish()
        metrics["bar"] = STALL_BAR_MS + (nodes[0].client.longest_bytes + row.reply_bytes(size)) // COPY_BYTES_PER_MS
        if row.writes:
            metrics["replica"] = probes[1].finish()
            runner.kill([node.process for node in nodes])
            metrics["replay"] = replay_ms(runner, f"{directory}/primary", options)
        return metrics
    except (TimeoutError, socket.timeout):
        return None
    finally:
        for probe in probes:
            probe.close()
        runner.kill([process for process in runner.processes if process not in running])
        for client in (client for node in nodes for client in node.clients):
            client.close()
        shutil.rmtree(directory)


def add_to_report(report, what, tenth, full):
    """Returns the names of the bars that the row misses."""
    first = len(report.rows)
    report.at_most(f"{what}: growth", full["cpu"] / max(tenth["cpu"], GROWTH_FLOOR_MS), GROWTH_BAR)
    report.at_most(f"{what}: stall", full["stall"], full["bar"])
    if "replica" in full:
        report.at_most(f"{what}: replica", full["replica"]["stall"], full["bar"])
        report.at_most(f"{what}: replay", full["replay"] / max(tenth["replay"], 2 * GROWTH_FLOOR_MS), GROWTH_BAR)
    return [row["what"].split()[-1] for row in report.rows[first:] if not row["ok"]]


def cells_of(tenth, full):
    def both(read):
        return f"{read(tenth):,.0f} / {read(full):,.0f}"

    cells = [both(lambda m: m["cpu"]), both(lambda m: m["stall"]), both(lambda m: m["wait"]), str(full["bar"])]
    if "replica" not in full:
        return cells + ["", "", ""]
    return cells + [both(lambda m: m["replica"]["cpu"]), both(lambda m: m["replica"]["stall"]),
                    both(lambda m: m["replay"])]


def run(runner, options, report):
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    cells = [["", "size", "CPU", "stall", "wait", "target", "replica CPU", "replica stall", "replay CPU", "short"]]
    for row in (row for row in ROWS if re.search(options.rows, row.what)):
        progress(row.what)
        size = max(10, int(row.limit * min(1, options.scale)))
        tenth = measure(runner, row, size // 10)
        full = tenth and measure(runner, row, size)
        if full:
            missed = add_to_report(report, row.what, tenth, full)
            cells.append([row.what, f"{size:,}", *cells_of(tenth, full), " ".join(missed)])
        else:
            report.at_most(f"{row.what}: timeouts", 1, 0)
            cells.append([row.what, f"{size:,}", *[""] * 7, "timeout"])
    progress("")
    print_table("Operations at a tenth of the size / at the full size, in ms", cells)
