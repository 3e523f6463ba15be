"""Crashes the daemons of some mounts of one store, while programs on each append to dir/log and watch it.

    random_crashes.py CRASHES MOUNT...

A signal goes to a random thread. Each mount must then get a new daemon, the old one must exit, and every writer must
make progress. At the end, the log must contain each acknowledged line once, and each failed line at most once.
"""
import collections
import contextlib
import ctypes
import errno
import multiprocessing
import os
import random
import resource
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

WRITERS_PER_MOUNT = 2
TIMEOUT_S = 60
IN_ALL_EVENTS = 0xfff
libc = ctypes.CDLL(None, use_errno=True)


def wait_until(condition, message):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, message
        time.sleep(0.01)


class Writer:
    def __init__(self, mount, name, stop):
        self.mount, self.name, self.stop = mount, name, stop
        self.count = multiprocessing.Value("q", 0, lock=False)
        self.results, self.sender = multiprocessing.Pipe(False)
        self.process = multiprocessing.Process(target=self.run, daemon=True)
        self.process.start()

    def run(self):
        path, failed = f"{self.mount}/dir/log", set()
        while not self.stop.value:
            fd = os.open(path, os.O_WRONLY | os.O_APPEND)
            try:
                os.write(fd, f"{self.name} {self.count.value}\n".encode())
            except OSError as error:
                assert error.errno == errno.EIO, error
                failed.add(self.count.value)
            os.close(fd)
            os.stat(path)
            self.count.value += 1
        self.sender.send(failed)

    def await_progress(self):
        goal = self.count.value + 2
        wait_until(lambda: self.count.value >= goal or not self.process.is_alive(), f"{self.name} hangs")
        assert self.process.is_alive(), f"{self.name} has failed"

    def check(self, lines):
        assert self.results.poll(TIMEOUT_S), f"{self.name} does not end"
        failed = self.results.recv()
        for number in range(self.count.value):
            found = lines.pop(f"{self.name} {number}", 0)
            assert found == 1 or (not found and number in failed), f"{self.name} {number} occurs {found} times"
        return len(failed)


def read_daemon(mount):
    """Uses another process, because a read of a mount that hangs would never return."""
    command = ["sed", "-n", "s/^pid: //p", f"{mount}/.kvfs/stats"]
    return int(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=TIMEOUT_S).stdout)


def has_exited(pid):
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return not Path(f"/proc/{pid}/status").read_text()
    return True


def crash_repeatedly(mount, count, writers):
    rng = random.Random(f"{os.environ['KV_TEST_SEED']} {os.path.basename(mount)}")
    for number in range(count):
        daemon = read_daemon(mount)
        resource.prlimit(daemon, resource.RLIMIT_CORE, (0, 0))
        time.sleep(rng.uniform(0, 0.2))
        thread = rng.choice([daemon, rng.choice([int(name) for name in os.listdir(f"/proc/{daemon}/task")])])
        crash_signal = rng.choice((signal.SIGSEGV, signal.SIGABRT))
        if libc.tgkill(daemon, thread, crash_signal) != 0:  # the thread has ended
            os.kill(daemon, crash_signal)
        wait_until(lambda: has_exited(daemon), f"{mount}: the daemon does not exit after crash {number + 1}")
        for writer in writers:
            writer.await_progress()


def main():
    crashes, mounts = int(sys.argv[1]), sys.argv[2:]
    stop = multiprocessing.Value("b", 0, lock=False)
    watcher = libc.inotify_init()
    for mount in mounts:
        assert libc.inotify_add_watch(watcher, f"{mount}/dir".encode(), IN_ALL_EVENTS) > 0
    writers = {mount: [Writer(mount, f"{os.path.basename(mount)}{number}", stop) for number in range(WRITERS_PER_MOUNT)]
               for mount in mounts}
    with ThreadPoolExecutor(len(mounts)) as pool:
        list(pool.map(lambda mount: crash_repeatedly(mount, crashes // len(mounts), writers[mount]), mounts))
    stop.value = 1
    everyone = [writer for mount in mounts for writer in writers[mount]]
    wait_until(lambda: all(writer.results.poll() for writer in everyone), "a writer does not end")
    log = subprocess.run(["kv", "get", "dir/log"], check=True, stdout=subprocess.PIPE).stdout
    for mount in mounts:
        assert Path(f"{mount}/dir/log").read_bytes() == log, f"{mount} shows another log than the store"
    lines = collections.Counter(log.decode().splitlines())
    failures = sum(writer.check(lines) for writer in everyone)
    assert not lines, f"no writer has written {list(lines)[:5]}"
    print(f"{crashes} crashes, {sum(writer.count.value for writer in everyone)} appends, {failures} failed")


if __name__ == "__main__":
    multiprocessing.set_start_method("fork")
    main()
