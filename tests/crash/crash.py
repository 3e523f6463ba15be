"""Kills a store with SIGKILL at random moments under load, restarts it, and checks its contents.

    crash.py KIND SNAPSHOTS ROUNDS SEED DIRECTORY [bucket]      SNAPSHOTS: yes (continuously) or no

Each worker has its own directory and a model of it, and issues its writes in order. After a crash, the directory must
match the model after the last acknowledged write, or after one of the writes that were still in flight. A partial write
is an error. KV_BIN is the directory of the programs under test. The seed determines everything except the point in the
load at which the kill arrives.

KIND selects how the load reaches the store:
- rpc: pipelined requests.
- embedded: a mount with an embedded store.
- mounted: a mount of the server; system calls wait for the server to restart.

With `bucket`, the server has a bucket that is slow and fails (tests/lib/faulty_bucket.py). The workers then pause, so that
their files become cold. No write may fail, and in the end no object may be leaked or lost.
"""
import concurrent.futures
import contextlib
import os
import random
import signal
import socket
import subprocess
import sys
import threading
import time

import msgpack

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../lib"))
import mount_processes  # pylint: disable=wrong-import-position
from faulty_bucket import FaultyBucket  # pylint: disable=wrong-import-position
from raw_client import RawClient  # pylint: disable=wrong-import-position

BIN = os.environ["KV_BIN"]
WORKERS, PIPELINE, NAMES = 4, 8, 12
LOAD_S = (0.02, 0.15)
BUCKET_UPLOADS = (5, 40)  # before each kill
BUCKET_PAUSE_S = 0.02  # the longest after a worker's writes
EXTRA_ROUNDS_MAX = 100  # until enough cold files have been read
TIMEOUT_S = 60
PAGE = 4096


class Node:
    """A MessagePack-RPC connection to the store."""

    def __init__(self, path):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(path)
        self.socket.settimeout(TIMEOUT_S)
        self.unpacker = msgpack.Unpacker(raw=True, strict_map_key=False, max_buffer_size=1 << 28)
        self.id = 0

    def send(self, *requests):
        self.socket.sendall(b"".join(msgpack.packb([0, self.id + i, request[0], request[1:]])
                                     for i, request in enumerate(requests)))
        self.id += len(requests)

    def receive(self):
        """Waits for at least one reply and returns all that have arrived. Returns [] if the connection is closed."""
        while True:
            got = list(self.unpacker)
            if got:
                return got
            try:
                data = self.socket.recv(1 << 16)
            except ConnectionError:
                return []
            if not data:
                return []
            self.unpacker.feed(data)

    def call(self, *request):
        self.send(request)
        for _, _, error, result in self.receive():
            if error:
                raise RuntimeError(error)
            return result
        raise ConnectionError


def value(rng):
    size = rng.choice((0, 8, 64, 200, 3000, 9000, 70000))
    return rng.randbytes(16) * (size // 16) + b"." * (size % 16)


def change(rng, model, files):
    """Returns a random valid write as (kind, arguments...). `files` selects system calls instead of requests."""
    names = ["n%d" % i for i in range(NAMES)]
    name, other = rng.sample(names, 2)
    kinds = ["set", "append", "del", "rename"] + (["truncate"] if files else ["mset", "incr"])
    kind = rng.choice(kinds)
    if kind in ("append", "del", "rename", "truncate") and name not in model:
        kind = "set"
    if kind == "mset":
        return kind, {name: value(rng), other: value(rng)}
    if kind in ("set", "append"):  # an empty append is a no-op, so its reply may overtake those of writes
        return kind, name, value(rng) or (b"x" if kind == "append" else b"")
    if kind == "truncate":
        return kind, name, rng.choice((0, 5, 4096))
    return (kind, name, other) if kind == "rename" else (kind, name)


def steps(model, operation, files):
    """Yields each state that a crash during the write may leave. The last one is the completed write."""
    kind, name, *rest = operation
    state = dict(model)
    if kind == "set":
        if files:  # open with O_TRUNC, then write
            state[name] = b""
            yield dict(state)
        state[name] = rest[0]
    elif kind == "append":
        before = len(state[name])
        whole = state[name] + rest[0]
        for cut in range(before // PAGE * PAGE + PAGE, len(whole), PAGE) if files else ():
            state[name] = whole[:cut]  # the kernel may split a write at a page boundary
            yield dict(state)
        state[name] = whole
    elif kind == "truncate":
        state[name] = state[name][:rest[0]].ljust(rest[0], b"\0")
    elif kind == "del":
        del state[name]
    elif kind == "rename":
        state[rest[0]] = state.pop(name)
    elif kind == "mset":
        state.update(name)
    elif kind == "incr":
        state["counter"] = b"%d" % (int(state.get("counter", b"0")) + 1)
    yield state


class Worker(threading.Thread):
    """Writes to its directory until it is stopped or the store dies. `allowed` lists the valid states."""

    def __init__(self, name, seed, model):
        super().__init__(daemon=True)
        self.directory, self.rng = name, random.Random(seed)
        self.allowed = [model]
        self.stopping = False
        self.done = 0
        self.error = None
        self.pause_s = 0

    def pause(self):
        if self.pause_s:
            time.sleep(self.rng.uniform(0, self.pause_s))

    def run(self):
        try:
            self.work()
        except Exception as error:  # reported by the main thread
            self.error = error


class RequestWorker(Worker):
    def __init__(self, name, seed, model, path, options):
        super().__init__(name, seed, model)
        self.path, self.options = path, options

    def request(self, operation):
        kind, name, *rest = operation
        place = lambda key: f"{self.directory}/{key}"
        if kind == "mset":
            return ["mset"] + [x for key, v in name.items() for x in (place(key), v)] + [self.options]
        if kind == "rename":
            return ["rename", place(name), place(rest[0]), self.options]
        if kind == "incr":
            return ["incr", place("counter"), 1, self.options]
        return [kind, place(name)] + rest + [self.options]

    def work(self):
        node = Node(self.path)
        while not self.stopping:
            self.pause()
            state, requests = self.allowed[-1], []
            for _ in range(self.rng.randint(1, PIPELINE)):
                operation = change(self.rng, state, False)
                requests.append(self.request(operation))
                *_, state = steps(state, operation, False)
                self.allowed.append(state)
            try:
                node.send(*requests)
            except ConnectionError:
                return
            waiting, base = set(range(node.id - len(requests), node.id)), node.id - len(requests)
            while waiting:
                got = node.receive()
                if not got:
                    return
                for _, msgid, error, _ in got:
                    assert not error, error
                    waiting.remove(msgid)
                    self.done += 1
                    if msgid >= base:  # all earlier requests were executed before this one
                        del self.allowed[:msgid + 1 - base]
                        base = msgid + 1


class FileWorker(Worker):
    """Writes through a mount. With `survives`, the mount waits for the server's restart, so no call may fail."""

    def __init__(self, name, seed, model, mount, survives):
        super().__init__(name, seed, model)
        self.path, self.survives = os.path.join(mount, name), survives
        os.makedirs(self.path, exist_ok=True)

    def perform(self, operation, reached):
        kind, name, *rest = operation
        at = os.path.join(self.path, name)
        if kind in ("set", "append"):
            file = os.open(at, os.O_WRONLY | os.O_CREAT | (os.O_TRUNC if kind == "set" else os.O_APPEND), 0o644)
            try:
                if kind == "set":
                    reached()
                if rest[0] and os.write(file, rest[0]) < len(rest[0]):
                    raise OSError("short write")
                if self.rng.random() < 0.1:
                    os.fsync(file)
            finally:
                os.close(file)
        elif kind == "truncate":
            os.truncate(at, rest[0])
        elif kind == "del":
            os.unlink(at)
        elif kind == "rename":
            os.rename(at, os.path.join(self.path, rest[0]))
        reached()

    def work(self):
        while not self.stopping:
            self.pause()
            operation = change(self.rng, self.allowed[-1], True)
            if len(operation) > 2 and isinstance(operation[2], bytes):
                operation = (*operation[:2], operation[2][:PAGE])
            states = list(steps(self.allowed[-1], operation, True))
            before = self.allowed[-1]
            if operation[0] == "set" and operation[1] in before:
                states.insert(0, before)  # the O_TRUNC of an existing file may not have arrived
            self.allowed = [before] + states
            position = [0]

            def reached():
                position[0] += 1

            try:
                self.perform(operation, reached)
            except OSError:
                if self.survives or (not self.stopping and not self.killed.is_set()):
                    raise
                return
            self.allowed = states[-1:]
            self.done += 1


class Store:
    def __init__(self, kind, folder, snapshots, rng, has_bucket):
        self.kind, self.folder, self.snapshots, self.rng = kind, folder, snapshots, rng
        self.data = os.path.join(folder, "data")
        self.mount = os.path.join(folder, "mnt")
        self.socket = os.path.join(self.data, "kvfs.sock")
        self.process = self.kvfs = None
        os.makedirs(self.mount, exist_ok=True)
        self.bucket = FaultyBucket(folder, lambda: RawClient(f"kv+unix://{self.socket}", TIMEOUT_S)) if has_bucket else None
        if has_bucket and kind == "mounted":  # FileWorker writes one page at a time, and rarely during an upload
            del self.bucket.required_counts["wasted_puts"]

    def server(self):
        self.log = open(os.path.join(self.folder, "log"), "a")
        level = self.rng.choice(("written", "synced"))
        if self.kind == "embedded":
            options = f"durability={level},save=,snapshot-at-exit=no"
            self.process = subprocess.Popen([f"{BIN}/kvfs", "-f", "-o", options, self.data, self.mount],
                                            stdout=self.log, stderr=self.log)
            self.until(lambda: os.path.ismount(self.mount))
        else:
            command = [f"{BIN}/kvcored", "--unix", os.path.join(self.folder, "s.sock"), "--dir", self.data,
                       "--durability", level, "--save", ""]
            if self.bucket:
                command = self.bucket.command_prefix + command + self.bucket.server_options
            self.process = subprocess.Popen(command, stdout=self.log, stderr=self.log)
        self.until(self.is_serving)
        if self.kind == "mounted" and not self.kvfs:
            self.kvfs = subprocess.Popen([f"{BIN}/kvfs", "-f", "kv+unix://" + os.path.join(self.folder, "s.sock"), self.mount],
                                         stdout=self.log, stderr=self.log)
            self.until(lambda: os.path.ismount(self.mount))

    def is_serving(self):
        try:
            Node(self.socket).call("exists", "x")
            return True
        except (OSError, RuntimeError):
            return False

    def until(self, condition):
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            assert self.process.poll() is None, "the store ended: " + open(os.path.join(self.folder, "log")).read()[-2000:]
            assert time.monotonic() < deadline, "timed out"
            time.sleep(0.005)

    def kill(self):
        if self.kind == "embedded":
            mount_processes.kill_all(self.process.pid)
            subprocess.run(["fusermount3", "-u", "-z", self.mount], check=True)
        else:
            self.process.kill()
        self.process.wait()

    def stop(self):
        if self.kvfs:
            subprocess.run(["fusermount3", "-u", self.mount], check=True)
            self.kvfs.wait(TIMEOUT_S)
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(TIMEOUT_S) == 0

    def directory(self, name):
        node = Node(self.socket)
        try:
            names = node.call("ls", name)
        except RuntimeError:
            return {}
        return {key.decode(): self.read(node, f"{name}/{key.decode()}") for key in names}

    def read(self, node, key):
        """Repeats a read that the bucket has failed."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                return node.call("get", key)
            except RuntimeError as error:
                if not self.bucket or error.args[0][0] != b"EIO" or time.monotonic() > deadline:
                    raise

    def let_load_run(self, rng):
        if not self.bucket:
            time.sleep(rng.uniform(*LOAD_S))
            return

        self.bucket.force_uploads(rng.randint(*BUCKET_UPLOADS))
        self.bucket.save_counts()


def request_snapshots(node):
    """Runs until the store is killed."""
    with contextlib.suppress(ConnectionError):
        while True:
            node.call("snapshot")
            time.sleep(0.003)


def one_round(store, rng, models, seed):
    killed = threading.Event()
    workers = []
    for i in range(WORKERS):
        name, model = "w%d" % i, models[i]
        if store.kind == "rpc":
            options = {"durability": "synced"} if rng.random() < 0.2 else {}
            worker = RequestWorker(name, f"{seed} {i}", model, store.socket, options)
        else:
            worker = FileWorker(name, f"{seed} {i}", model, store.mount, store.kind == "mounted")
        worker.killed, worker.pause_s = killed, BUCKET_PAUSE_S * bool(store.bucket)
        workers.append(worker)
    if store.snapshots:
        snapshots = concurrent.futures.ThreadPoolExecutor(1).submit(request_snapshots, Node(store.socket))
    for worker in workers:
        worker.start()
    store.until(lambda: all(worker.done or not worker.is_alive() for worker in workers))
    store.let_load_run(rng)
    killed.set()
    for worker in workers:
        worker.stopping = True
    store.kill()
    if store.snapshots:
        snapshots.result()
    store.server()
    done = 0
    for i, worker in enumerate(workers):
        worker.join(TIMEOUT_S)
        assert not worker.is_alive(), f"{worker.directory} still waits"
        if worker.error:
            raise worker.error
        found = store.directory(worker.directory)
        if found not in worker.allowed:
            report_mismatch(worker, found)
        models[i] = found
        done += worker.done
    return done


def report_mismatch(worker, found):
    lines = [f"{worker.directory}: the contents match none of the {len(worker.allowed)} valid states"]
    for n, state in enumerate(worker.allowed):
        for name in sorted(set(state) | set(found)):
            if state.get(name) != found.get(name):
                lines.append(f"  state {n}: {name}: {summarize(state.get(name))}, found {summarize(found.get(name))}")
    raise AssertionError("\n".join(lines))


def summarize(data):
    return "nothing" if data is None else f"{len(data)} bytes {data[:12]!r}"


def main():
    kind, with_snapshots, rounds, seed, folder, *extras = sys.argv[1:]
    rng = random.Random(f"{kind} {with_snapshots} {seed}")
    store = Store(kind, folder, with_snapshots == "yes", rng, "bucket" in extras)
    models = [{} for _ in range(WORKERS)]
    total = kills = 0
    try:
        store.server()
        while kills < int(rounds) or (store.bucket and not store.bucket.is_covered() and kills < int(rounds) + EXTRA_ROUNDS_MAX):
            total += one_round(store, rng, models, f"{seed} {kills}")
            kills += 1
        if store.bucket:
            print(store.bucket.finish())
        store.stop()
    except BaseException:
        print(f"seed {seed}, {kind}, snapshots {with_snapshots}", flush=True)
        for process in (store.process, store.kvfs):
            if process and process.poll() is None:
                process.kill()
        subprocess.run(["fusermount3", "-u", "-z", store.mount], stderr=subprocess.DEVNULL)
        raise
    assert total > 0, "no change was ever acknowledged"
    print(f"{kind}, snapshots {with_snapshots}, seed {seed}: {kills} kills, {total} acknowledged changes, all there")


main()
