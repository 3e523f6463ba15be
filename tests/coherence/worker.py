"""The processes that make random calls on a few names, through a mount or as key clients, and record each call."""
import contextlib
import ctypes
import errno
import fcntl
import multiprocessing
import os
import random
import stat
import sys
import time

from exclusion import FILE, is_shared
from model import BELOW, BYTES, HELD, MODE, NAMES, UNKNOWN, Call, Node, is_in_root, key_in

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../lib"))
from raw_client import RawClient  # pylint: disable=wrong-import-position

NO_ANSWER = {errno.ETIMEDOUT, errno.EIO, errno.ENOTCONN, errno.ECONNABORTED, errno.ECONNRESET, errno.ECONNREFUSED,
             errno.EINTR, errno.EPIPE}
READ_BYTES = 1 << 16
NOBODY = 65534

libc = ctypes.CDLL(None)


def tokens_of(data):
    return tuple(data[at : at + BYTES] for at in range(0, len(data), BYTES))


def inode_of(file):
    """None: somebody has removed it already, which does not undo that it was made."""
    try:
        return os.fstat(file).st_ino
    except OSError:
        return None


def node_of(inode, mode, links, size):
    return Node("dir", inode) if stat.S_ISDIR(mode) else Node("file", inode, links, size // BYTES, stat.S_IMODE(mode))


def names_in(round_name, path, found):
    """The round's own names in a listing."""
    assert len(found) == len(set(found)), f"a name is listed twice: {found}"
    prefix = round_name if is_in_root(round_name) and not path else ""
    return frozenset(name[len(prefix):] for name in found if name.startswith(prefix))


def open_soon(path, flags):
    """A mount may be away for a while, since faults strike at any time."""
    for _ in range(3000):
        try:
            return os.open(path, flags)
        except OSError as error:
            if error.errno not in NO_ANSWER:
                raise
            time.sleep(0.01)
    return os.open(path, flags)


class ByMount:
    """The calls of model.py as system calls."""

    def __init__(self, folder, who):
        self.top, self.spare, self.locked = folder, f"{folder}/spare-{who}", None

    def begin(self, round_name):
        self.round = round_name
        self.held = {(name,): open_soon(self.path((name,)), os.O_RDWR) for name in HELD}
        self.held[()] = open_soon(self.path(()), os.O_PATH)  # another user may not find the way

    def end(self):
        while self.held:
            with contextlib.suppress(OSError):
                os.close(self.held.popitem()[1])

    def connect(self):
        pass

    def path(self, names):
        return f"{self.top}/{key_in(self.round, names)}"

    def is_orphan(self, path):
        """A file that was open when its mount was killed may still show cached bytes: kvfs(8)."""
        try:
            return path in self.held and not os.fstatvfs(self.held[path])
        except OSError:
            return True

    def stat(self, call):
        status = os.stat(self.path(call.path))
        return node_of(status.st_ino, status.st_mode, status.st_nlink, status.st_size)

    def seek(self, call):
        return os.lseek(self.held[call.path], 0, os.SEEK_END) // BYTES

    def access(self, call):
        """By another user, of the same group. (Python has no setfsuid(2).)"""
        libc.setfsuid(NOBODY)
        try:
            os.close(os.open(os.path.basename(self.path(call.path)), os.O_RDONLY, dir_fd=self.held[()]))
            return True
        except PermissionError:
            return False
        finally:
            libc.setfsuid(os.geteuid())

    def with_file(self, path, flags, act):
        file = os.open(path, flags, MODE)
        try:
            return act(file)
        finally:
            os.close(file)

    def read(self, call):
        if call.path in self.held and call.number % 4:
            return tokens_of(os.pread(self.held[call.path], READ_BYTES, 0))
        return tokens_of(self.with_file(self.path(call.path), os.O_RDONLY, lambda file: os.read(file, READ_BYTES)))

    def list(self, call):
        return names_in(self.round, call.path, os.listdir(self.path(call.path)))

    def create(self, call):
        return self.with_file(self.path(call.path), os.O_CREAT | os.O_EXCL | os.O_WRONLY, inode_of)

    def replace(self, call):
        def fill(file):
            os.write(file, call.token)
            return os.fstat(file).st_ino

        inode = self.with_file(self.spare, os.O_CREAT | os.O_TRUNC | os.O_WRONLY, fill)
        os.rename(self.spare, self.path(call.path))
        return inode

    def write(self, call):
        if call.path in self.held:
            os.pwrite(self.held[call.path], call.token, 0)
            return
        self.with_file(self.path(call.path), os.O_WRONLY, lambda file: os.pwrite(file, call.token, 0))

    def append(self, call):
        self.with_file(self.path(call.path), os.O_WRONLY | os.O_APPEND, lambda file: os.write(file, call.token))

    def truncate(self, call):
        os.truncate(self.path(call.path), 0)

    def chmod(self, call):
        os.chmod(self.path(call.path), call.mode)

    def mkdir(self, call):
        os.mkdir(self.path(call.path))

    def unlink(self, call):
        os.unlink(self.path(call.path))

    def rmdir(self, call):
        os.rmdir(self.path(call.path))

    def link(self, call):
        os.link(self.path(call.path), self.path(call.other))

    def rename(self, call):
        os.rename(self.path(call.path), self.path(call.other))

    def lock(self, call):
        file = os.open(f"{self.top}/{FILE}", os.O_CREAT | os.O_RDWR, MODE)
        try:
            fcntl.flock(file, fcntl.LOCK_NB | (fcntl.LOCK_SH if is_shared(call) else fcntl.LOCK_EX))
        except OSError:
            os.close(file)
            raise
        self.locked = file

    def unlock(self, call):
        """Or by the close alone."""
        file, self.locked = self.locked, None
        try:
            if is_shared(call):
                fcntl.flock(file, fcntl.LOCK_UN)
        finally:
            os.close(file)


class ByKey:
    """The same as requests of a key client."""

    def __init__(self, addresses, login):
        self.addresses, self.login, self.server, self.locked = addresses, login, None, None

    def begin(self, round_name):
        self.top = round_name

    def end(self):
        pass

    def connect(self):
        """To whichever node is the primary, as long as it takes: while it is not connected it has asked for nothing."""
        while not self.server:
            try:
                server = RawClient(self.addresses[0])
                while (problem := server.try_call("hello", self.login)[0]) or (
                        problem := server.try_call("stat", "")[0]):
                    if problem[0] == "MOVED":
                        raise ConnectionResetError
                    assert problem[0] == "LOADING", problem
                    time.sleep(0.01)
                self.server = server
            except (TypeError, OSError):
                self.addresses = self.addresses[1:] + self.addresses[:1]
                time.sleep(0.01)

    def ask(self, method, *params):
        try:
            problem, result = self.server.try_call(method, *params)
        except (TypeError, OSError) as lost:  # no answer: the connection has ended
            self.server = None
            raise ConnectionResetError(errno.ECONNRESET, "lost") from lost
        if problem:
            raise OSError(getattr(errno, problem[0], errno.EIO), problem[1])
        return result

    def key(self, names):
        return key_in(self.top, names)

    def stat(self, call):
        inode, _, mode, _, _, links, size = self.ask("stat", self.key(call.path))[:7]
        return node_of(inode, mode, links, size)

    def read(self, call):
        return tokens_of(self.ask("get", self.key(call.path)))

    def list(self, call):
        found = self.listing(self.key(call.path), {"after": self.top} if is_in_root(self.top) and not call.path else {})
        return names_in(self.top, call.path, [name.decode() if isinstance(name, bytes) else name for name in found])

    def listing(self, key, options):
        return self.ask("ls", key, options)

    def append(self, call):
        self.ask("append", self.key(call.path), call.token)

    def chmod(self, call):
        self.ask("setattr", self.key(call.path), {"mode": call.mode})

    def set(self, call):
        self.ask("set", self.key(call.path), call.token)

    def unlink(self, call):
        self.ask("unlink", self.key(call.path))

    def rename(self, call):
        self.ask("rename", self.key(call.path), self.key(call.other))

    def mkdir(self, call):
        self.ask("mkdir", self.key(call.path))


class ByShard(ByKey):
    """A key client of a cluster, by the rules of docs/reference/protocol.md."""

    def __init__(self, addresses, login):
        super().__init__(addresses, login)
        self.peers, self.owners = {}, {}  # a connection by its address; an address by a top-level name

    def connect(self):
        pass

    def ask_at(self, address, method, *params):
        """Error and result. A node that cannot be reached has been asked nothing, which is as good as MOVED."""
        if address not in self.peers:
            try:
                peer = RawClient(address)
                if problem := peer.try_call("hello", self.login)[0] or peer.try_call("stat", "")[0]:
                    return ["MOVED", "", problem[2], 1], None
            except (TypeError, OSError):
                return ["MOVED", "", None, 1], None
            self.peers[address] = peer
        try:
            problem, result = self.peers[address].try_call(method, *params)
        except (TypeError, OSError):
            problem, result = ["ECONNRESET", "lost"], None
        if problem and len(problem) < 4 and problem[0] in ("ECONNRESET", "MOVED", "LOADING"):
            del self.peers[address]
        return problem, result

    def ask(self, method, *params):
        top = params[0].partition("/")[0]
        while True:
            problem, result = self.ask_at(self.owners.get(top) or random.choice(self.addresses), method, *params)
            if not problem:
                return result
            if problem[0] != "MOVED" or len(problem) < 4:
                raise OSError(getattr(errno, problem[0], errno.EIO), problem[1])
            self.owners[top] = problem[2] and f"kv://{problem[2]}"
            time.sleep(0.001)

    def listing(self, key, options):
        while not key:
            runs = self.ask_at(random.choice(self.addresses), "slots")[1] or []
            parts = [self.part_of_root(addresses, {**options, "map": runs[0]["map"]})
                     for addresses in {run["addresses"] for run in runs}]
            if parts and None not in parts:
                return sum(parts, [])
            time.sleep(0.001)
        return super().listing(key, options)

    def part_of_root(self, addresses, options):
        answers = (self.ask_at(f"kv://{address}", "ls", "", options) for address in addresses.split())
        return next((names for problem, names in answers if not problem), None)


LOOKS = ["stat"] * 10 + ["read"] * 12 + ["list"] * 3
MOUNT_CALLS = LOOKS + ["create", "replace", "replace", "write", "write", "append", "truncate", "chmod", "chmod", "unlink", "link",
                       "link", "rename", "mkdir", "rmdir"] + ["lock"] * 4
KEY_CALLS = LOOKS + ["set"] * 3 + ["unlink", "rename", "mkdir"]
# Of HELD:
LOOKS_HELD = ["read"] * 16 + ["seek"] * 4 + ["access"] * 4 + ["stat"] * 2
MOUNT_CALLS_HELD = LOOKS_HELD + ["write", "write", "append", "truncate", "chmod"]
KEY_CALLS_HELD = ["read", "stat"] + ["set"] * 3 + ["append"] + ["chmod"] * 3


def a_path(chance, what):
    if what == "list":
        return () if chance.random() < 0.8 else (chance.choice(NAMES[2:]),)
    folderish = what in ("mkdir", "rmdir")
    name = chance.choice(NAMES[2:] if folderish == (chance.random() < 0.85) else NAMES[:2])
    below = not folderish and name in NAMES[2:] and chance.random() < 0.6
    return (name, BELOW) if below else (name,)


class Worker:
    """`until`: when the round ends; `resting`: no call is to begin; `busy`: one runs. All three are shared memory."""

    def __init__(self, who, by, seed, number, count, until, resting):
        self.who, self.by, self.chance = who, by, random.Random(f"{seed} {who}")
        self.until, self.resting, self.busy = until, resting, multiprocessing.Value("b", 0, lock=False)
        self.number, self.step = number + 1, count
        by_mount = isinstance(by, ByMount)
        self.kinds = MOUNT_CALLS if by_mount else KEY_CALLS
        self.kinds_held = MOUNT_CALLS_HELD if by_mount else KEY_CALLS_HELD
        if os.geteuid():
            self.kinds_held = [kind for kind in self.kinds_held if kind != "access"]
        self.on_held = 0  # of the calls, in this round
        self.extra = []  # kinds of calls that this round has more of
        self.locks = "lock" in self.kinds

    def leave_out(self, kinds):
        self.kinds = [kind for kind in self.kinds if kind not in kinds]
        self.kinds_held = [kind for kind in self.kinds_held if kind not in kinds]

    def next_call(self):
        # In rounds on the held files a lock is kept to the end, so through the round's fault, and the others go on asking.
        if self.on_held == 1 and self.locks and self.by.locked is None and self.chance.random() < 0.1:
            return self.new_call("lock", a_path(self.chance, "lock"))
        if self.chance.random() < self.on_held:
            return self.new_call(self.chance.choice(self.kinds_held), (self.chance.choice(HELD),))
        what = self.chance.choice(self.kinds + self.extra)
        if self.by.locked is not None and (what == "lock" or self.chance.random() < 0.2):
            what = "unlock"
        path, other = a_path(self.chance, what), ()
        if what in ("link", "rename"):
            while other in ((), path):
                other = a_path(self.chance, what)
        if what == "set":
            path = path[:1]  # it would make the directory, too
        return self.new_call(what, path, other)

    def new_call(self, what, path, other=()):
        self.number += self.step
        return Call(self.number, self.who, what, path, other, b"%-*d" % (BYTES, self.number), 0o700 + self.chance.randrange(64))

    @contextlib.contextmanager
    def at_work(self):
        """Not while the mount is away."""
        self.busy.value = 1
        while self.resting.value > 0:
            self.busy.value = 0
            time.sleep(0.001)
            self.busy.value = 1
        yield
        self.busy.value = 0

    def make(self, call):
        problem = result = None
        self.by.connect()
        with self.at_work():
            start = time.monotonic_ns()
            try:
                result = getattr(self.by, call.what)(call)
            except OSError as error:
                problem = UNKNOWN if error.errno in NO_ANSWER else errno.errorcode[error.errno]
            end = time.monotonic_ns()
            if self.resting.value < 0 and call.what in ("read", "seek") and self.by.is_orphan(call.path):
                problem, result = UNKNOWN, None
        return call._replace(start=start, end=end, error=problem, result=result)

    def round(self, name):
        """Random calls until then, and a last look at everything."""
        with self.at_work():
            self.by.begin(name)
        self.on_held = random.Random(name).choice((0.1, 0.1, 0.1, 1) if is_in_root(name) else (0.1, 1))
        self.extra = ["rename"] * 12 * is_in_root(name)
        calls = []
        while time.monotonic() < self.until.value:
            calls.append(self.make(self.next_call()))
        if self.by.locked is not None:
            self.number += self.step
            calls.append(self.make(Call(self.number, self.who, "unlock", ())))
        self.by.end()
        for path in [(), *((name,) for name in NAMES + HELD), *((name, BELOW) for name in NAMES[2:])]:
            for what in ("stat", "read", "list"):
                if (what == "list") == (not path):
                    self.number += self.step
                    calls.append(self.make(Call(self.number, self.who, what, path)))
        return calls
