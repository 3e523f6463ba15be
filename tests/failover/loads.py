"""The clients of rounds.py and sharded.py, one process each. Each client verifies every reply and exits at the first
wrong one."""
import errno
import fcntl
import multiprocessing
import os
import subprocess
import time

from cluster import BIN, TIMEOUT_S, ErrorReply, call, connect, result_of
from harness import wait_until

LINE = b"%011d\n"
LINE_BYTES = 12
LINES = 1000  # lines per key


def die_with_parent():
    """Returns a command prefix. The shell covers a parent that is killed before setpriv has requested the signal."""
    return ["setpriv", "--pdeathsig", "KILL", "sh", "-c", f'[ $PPID = {os.getpid()} ] && exec "$@"', "sh"]


def shared(kind="q"):
    return multiprocessing.Value(kind, 0, lock=False)


def expect(what, found, wanted):
    if found != wanted:
        raise SystemExit(f"{what} is {found!r:.200}, and must be {wanted!r:.200}")


class Load:
    """A client that calls `step` in a loop. `done` counts the successful steps."""

    sleep_s = 0.01
    writes = runs_kv = False
    # Set while a disk is full, and shortly afterwards. A write may then be rejected, and must have no effect.
    disk_full = shared()

    def __init__(self, name):
        self.name, self.done, self.longest_s = name, shared(), shared("d")
        self.process = multiprocessing.get_context("fork").Process(target=self.run, daemon=True)

    def begin(self):
        pass

    def run(self):
        try:
            self.begin()
            while True:
                self.attempt()
                time.sleep(self.sleep_s)
        except SystemExit as wrong:
            raise SystemExit(f"{self.name}: {wrong}") from None

    def attempt(self):
        since = time.monotonic()
        while True:
            try:
                self.step()
                break
            except OSError as error:
                if not self.disk_full.value or not (error.errno == errno.ENOSPC or "ENOSPC" in str(error)):
                    raise SystemExit(repr(error)) from None
                time.sleep(0.02)
        self.longest_s.value = max(self.longest_s.value, time.monotonic() - since)
        self.done.value += 1


class Counter(Load):
    """Runs `kv incr` and expects each result to be one more than the last. `store` holds the arguments that name the
    store."""

    sleep_s, writes, runs_kv = 0.05, True, True

    def __init__(self, name, store):
        super().__init__(name)
        self.store = store

    def step(self):
        ran = subprocess.run(die_with_parent() + [f"{BIN}/kv", *self.store, "--timeout", "2m", "incr", self.name],
                             capture_output=True, text=True, check=False)
        if ran.returncode:
            raise OSError(f"kv incr ended with {ran.returncode}: {ran.stderr}")
        expect("the counter", int(ran.stdout), self.done.value + 1)


class Lines(Load):
    """Appends numbered lines, with a new key every thousand lines."""

    writes = True

    def key(self, number):
        return f"{self.name}/{number // LINES}"

    def check(self, get, first, count):
        """Checks that the lines from `first` to `count` exist once and in order. Returns an error message or None."""
        for start in range(first - first % LINES, count, LINES):
            wanted = b"".join(LINE % number for number in range(start, min(start + LINES, count)))
            found = get(self.key(start))[: len(wanted)]
            if found != wanted:
                return f"{self.key(start)} has {len(found)} bytes that end in {found[-24:]}, not {len(wanted)} and {wanted[-24:]}"
        return None


class SessionLines(Lines):
    """Appends through a resumable session, and resends each unanswered request to any node that accepts it."""

    sleep_s = 0.001

    def __init__(self, name, nodes):
        super().__init__(name)
        self.nodes, self.peer, self.session, self.sent = list(nodes), None, 0, 0

    def change(self, *request):
        self.sent += 1
        while True:
            try:
                if not self.peer:
                    self.resume()
                self.peer.id = (self.sent % 0xFFFF + 1 << 16 | self.sent // 0xFFFF) - 1  # reply slot in the low 16 bits
                return call(self.peer, *request)
            except OSError as error:
                if self.peer and isinstance(error, ErrorReply) and error.code not in ("MOVED", "LOADING"):
                    raise
                self.peer, self.nodes = None, self.nodes[1:] + self.nodes[:1]
                time.sleep(0.01)

    def resume(self):
        peer, hello = connect(self.nodes[0], timeout_s=0.5, session=self.session)
        if "loading" in hello:
            raise ConnectionRefusedError
        expect("`resumed`", hello["resumed"], int(self.session != 0))
        if hello.get("restarted"):
            call(peer, "claim")
        self.peer, self.session = peer, hello["session"]

    def step(self):
        number = self.done.value
        expect("the length", self.change("append", self.key(number), LINE % number), (number % LINES + 1) * LINE_BYTES)


class Ballast(SessionLines):
    """Uses up the nodes' preallocated log space while a disk is full. It writes many keys, so that a snapshot frees
    nothing."""

    sleep_s, writes = 0.01, False
    remaining = shared()  # number of values still to send, including those that will be rejected

    def step(self):
        if self.remaining.value > 0:
            self.remaining.value -= 1
            self.change("set", f"{self.name}/{self.remaining.value}", bytes(256 << 10))


class PageWriter(Load):
    """Overwrites a file through a mount, with more data than fits into one packet."""

    def __init__(self, name, mount):
        super().__init__(name)
        self.path = f"{mount.path}/{name}"

    def step(self):
        with open(os.open(self.path, os.O_WRONLY | os.O_CREAT), "wb", buffering=0) as file:
            expect("the length", file.write(bytes(4096)), 4096)


class MountLines(Lines):
    def __init__(self, name, mount):
        super().__init__(name)
        self.mount = mount

    def step(self):
        number = self.done.value
        with open(f"{self.mount.path}/{self.key(number)}", "ab", buffering=0) as file:
            file.write(LINE % number)
            expect("the length", os.fstat(file.fileno()).st_size, (number % LINES + 1) * LINE_BYTES)


class Reader(Load):
    """Expects to see every line that was acknowledged before its read started."""

    def __init__(self, name, lines):
        super().__init__(name)
        self.lines = lines

    def step(self):
        last = self.lines.done.value - 1
        found = self.read(self.lines.key(last), last % LINES * LINE_BYTES) if last >= 0 else None
        if found is not None:
            expect("the last line that was acknowledged", found, LINE % last)


class NodeReader(Reader):
    """Reads from a single node on that node's own host, so it can reach a deposed primary during any partition."""

    # The pid of the reader that last got a reply, and how often that has changed.
    served_by, changes = shared(), shared()

    def __init__(self, host, lines):
        super().__init__(f"the reader on {host.name}", lines)
        self.host, self.peer = host, None

    def begin(self):
        self.host.enter()

    def read(self, key, offset):
        try:
            self.peer = self.peer or connect("127.0.0.1", timeout_s=20)[0]
            self.peer.send(self.peer.request("getrange", key, offset, offset + LINE_BYTES - 1))
            found = result_of(self.peer)
        except OSError as error:
            if isinstance(error, ErrorReply) and error.code == "ENOENT":
                return b""
            self.peer = None
            time.sleep(0.03)
            return None
        if self.served_by.value != os.getpid():
            self.changes.value += self.served_by.value != 0
            self.served_by.value = os.getpid()
        return found


class MountReader(Reader):
    def __init__(self, name, lines, mount):
        super().__init__(name, lines)
        self.mount = mount

    def read(self, key, offset):
        with open(f"{self.mount.path}/{key}", "rb", buffering=0) as file:
            return os.pread(file.fileno(), LINE_BYTES, offset)


class Holder(Load):
    """Holds a lock and an unlinked file for the whole run. It reads the file after dropping it from the page cache."""

    sleep_s, writes = 0.03, True

    def __init__(self, name, mount):
        super().__init__(name)
        self.mount = mount

    def begin(self):
        fcntl.flock(os.open(f"{self.mount.path}/lock", os.O_CREAT | os.O_RDWR), fcntl.LOCK_EX)
        self.file = os.open(f"{self.mount.path}/nameless", os.O_CREAT | os.O_RDWR)
        os.unlink(f"{self.mount.path}/nameless")

    def step(self):
        number = self.done.value
        os.posix_fadvise(self.file, 0, 0, os.POSIX_FADV_DONTNEED)
        expect("the unlinked file", os.pread(self.file, 100, 0), LINE % (number - 1) if number else b"")
        os.pwrite(self.file, LINE % number, 0)


class Rival(Load):
    """Requests the holder's lock on another mount, and must never get it."""

    def __init__(self, name, mount, holder):
        super().__init__(name)
        self.mount, self.holder = mount, holder

    def begin(self):
        while not self.holder.done.value:
            time.sleep(0.01)
        self.file = os.open(f"{self.mount.path}/lock", os.O_RDWR)

    def step(self):
        try:
            fcntl.flock(self.file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return
        raise SystemExit("it has got the lock that another holds")


class Watcher(Load):
    """Expects exactly one event, in order, for each increment of a counter. Its `done` follows the counter's."""

    sleep_s = 0

    def __init__(self, name, counter, command):
        super().__init__(name)
        self.counter, self.command, self.index = counter, command, 0

    def begin(self):
        self.lines = subprocess.Popen(die_with_parent() + self.command, stdout=subprocess.PIPE, text=True).stdout

    def step(self):
        line = next(self.lines, "")
        words = line.split()
        expect(f"the line {line!r}", words[1:], ["change", self.counter.name])
        if int(words[0]) <= self.index or self.done.value > self.counter.done.value:
            raise SystemExit(f"{line!r} follows {self.index}, as event {self.done.value + 1} of {self.counter.done.value}")
        self.index = int(words[0])


class WideWatcher(Watcher):
    """A Watcher that picks the counter's events from those of all keys."""

    def begin(self):
        super().begin()
        self.lines = (line for line in self.lines if line.split()[2] == self.counter.name)


class Saver(Load):
    """Saves a file as an editor does: writes a temporary file and renames it."""

    writes = True

    def __init__(self, name, mount):
        super().__init__(name)
        self.path = f"{mount.path}/{name}"

    def step(self):
        temporary = f"{self.path}.{self.done.value % 7}"
        with open(temporary, "xb") as file:
            file.write(LINE % self.done.value)
        os.rename(temporary, self.path)


class SavedReader(Load):
    """Expects that the saved file always exists, and is never older than the last completed save."""

    def __init__(self, name, saver, mount):
        super().__init__(name)
        self.saver, self.path = saver, f"{mount.path}/{saver.name}"

    def step(self):
        last = self.saver.done.value - 1
        if last >= 0:
            with open(self.path, "rb") as file:
                found = file.read()
            if len(found) != LINE_BYTES or int(found) < last:
                raise SystemExit(f"it has read {found!r} after {last} was saved")


class Renamer(Load):
    """Renames one file through a cycle of names. After each rename, a mount must show the same file under the new name
    only."""

    sleep_s, writes = 0.03, True

    def __init__(self, name, names, mount, rename, runs_kv=False):
        super().__init__(name)
        self.names, self.mount, self.rename, self.runs_kv = names, mount, rename, runs_kv

    def begin(self):
        with open(f"{self.mount.path}/{self.names[0]}", "xb") as file:
            file.write(self.name.encode())
            self.inode = os.fstat(file.fileno()).st_ino

    def step(self):
        old, new = (self.names[(self.done.value + ahead) % len(self.names)] for ahead in (0, 1))
        self.rename(old, new)
        expect("the names", [name for name in self.names if os.path.lexists(f"{self.mount.path}/{name}")], [new])
        with open(f"{self.mount.path}/{new}", "rb") as file:
            expect("the file", (os.fstat(file.fileno()).st_ino, file.read()), (self.inode, self.name.encode()))


class ClientGroup:
    """All clients of a run. Those in `served` must progress while the store is available, and watchers must follow
    their counters."""

    def __init__(self, cluster, watchers, served, others=()):
        self.cluster, self.watchers, self.served, self.all = cluster, watchers, served, watchers + served + list(others)
        for load in served:
            load.sleep_s = max(load.sleep_s, cluster.links.kv_sleep_s * load.runs_kv)

    def check(self):
        self.cluster.check()
        for load in self.all:
            if not load.process.is_alive():
                raise SystemExit(f"{load.name} has failed")

    def await_progress(self, unless=lambda: False):
        """Waits until every client has completed a request that it sent after this call."""
        goals = {load: load.done.value + 2 for load in self.served}
        goals.update({watcher: watcher.counter.done.value + 2 for watcher in self.watchers})

        def behind():
            self.check()
            return [load.name for load, goal in goals.items() if load.done.value < goal]

        wait_until(lambda: not behind() or unless(), lambda: f"no reply for {', '.join(behind())}; {self.cluster.state()}",
                   TIMEOUT_S)

    def longest_pause(self):
        """Returns (seconds, client name) of the longest pause since the last call, among clients that use kvfs's own
        programs."""
        ours = [load for load in self.served if not isinstance(load, SessionLines)]
        longest = max((load.longest_s.value, load.name) for load in ours)
        for load in ours:
            load.longest_s.value = 0
        return longest

    def secrets(self):
        """Returns some of the keys and values that the clients send."""
        keys = [load.name for load in self.all if isinstance(load, (Counter, Saver)) or type(load) in (SessionLines, MountLines)]
        return [key for key in keys if len(key) >= 6] + ["nameless", (LINE % 1).decode()]

    def close(self):
        for load in reversed(self.all):  # the rival must end before the lock's holder
            if load.process.pid:
                load.process.kill()
