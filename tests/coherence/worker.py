"""Worker processes that make random calls on a few names, through a mount or as key-value clients, and record them."""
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

import programs
import syscalls
from exclusion import FILE, is_shared
from model import BELOW, BYTES, HELD, MODE, NAMES, UNKNOWN, UP, VIA, Call, Directory, Inode, is_prefix, key_in
from ranges import DISJOINT, OVERWRITE, REWRITE
from record_io import RecordFile, choose_transaction
from records import JOURNAL, encode

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../lib"))
from raw_client import RawClient  # pylint: disable=wrong-import-position

NO_REPLY = {errno.ETIMEDOUT, errno.EIO, errno.ENOTCONN, errno.ECONNABORTED, errno.ECONNRESET, errno.ECONNREFUSED,
            errno.EPIPE}
SHORT_WRITE = "a short write"
READ_BYTES = 1 << 16
NOBODY = 65534
SLOTS = 16384

read_buffer = ctypes.create_string_buffer(READ_BYTES)
allocated_records = multiprocessing.get_context("fork").Value("i", 0)  # by all workers, in a round of disjoint writes


def allocate_record():
    with allocated_records.get_lock():
        allocated_records.value += 1
        return allocated_records.value - 1


def tokens_of(data):
    return tuple(data[at : at + BYTES] for at in range(0, len(data), BYTES))


def inode_of(file):
    """Returns the inode number, or None if another client has already removed the file. The create still succeeded."""
    try:
        return os.stat(file).st_ino
    except OSError:
        return None


def attributes_of(inode, mode, links, size):
    return Inode("dir", inode) if stat.S_ISDIR(mode) else Inode("file", inode, links, size // BYTES, stat.S_IMODE(mode))


def directory_of(mode, links, mtime_ns):
    """The link count includes the directory's name, "." and VIA. A mount reports 1, for unknown, while it cannot
    reach a shard."""
    return Directory(stat.S_IMODE(mode), None if links == 1 else links - 3, mtime_ns)


def key_of(round_name, call):
    """Returns the key by which the call reaches its first path. Some variants lead through a symlink in VIA."""
    key = key_in(round_name, call.path)
    if call.variant == "symlink":
        return "/".join((key_in(round_name, (VIA,)), *call.path))
    if call.variant == "symlink to .." and call.path:
        return key_in(round_name, (VIA, UP)) + "/" + key.removeprefix(key_in(round_name, ())).lstrip("/")
    return key_in(round_name, (VIA, UP)) if call.variant == "symlink to .." else key


def names_in(round_name, path, found):
    """Returns the names in a listing that belong to this round."""
    assert len(found) == len(set(found)), f"a name is listed twice: {found}"
    prefix = os.path.basename(round_name) if is_prefix(round_name) and not path else ""
    return frozenset(name[len(prefix):] for name in found if name.startswith(prefix))


def open_with_retry(path, flags):
    """Opens a file, retrying while the mount is unavailable because of a fault."""
    for _ in range(3000):
        try:
            return syscalls.open_file(path, flags)
        except OSError as error:
            if error.errno not in NO_REPLY:
                raise
            time.sleep(0.01)
    return syscalls.open_file(path, flags)


class Client:
    held_padding = b""  # precedes the tokens of the files in HELD; see bucket.py

    def padding_of(self, call):
        return self.held_padding if call.path and call.path[0] in HELD else b""

    def offset_of(self, call):
        return len(self.padding_of(call))


class ByMount(Client):
    """Implements the calls of model.py as system calls."""

    def __init__(self, mountpoint, who, subdir):
        self.top, self.spare, self.locked = mountpoint, f"{mountpoint}/spare-{who}", None
        self.records, self.subdir = None, subdir

    def begin(self, round_name):
        self.round = round_name.removeprefix(f"{self.subdir}/")
        self.held = {(name,): open_with_retry(self.path((name,)), os.O_RDWR) for name in HELD}
        self.held[()] = open_with_retry(self.path(()), os.O_PATH)  # another user may be unable to traverse the path

    def open_reader(self, plan):
        if self.records:
            self.records.close()
        self.records = RecordFile(self.top, plan)
        return plan.offset > 0 and syscalls.uses_page_cache(self.records.reader)

    def using_records(self, plan):
        return contextlib.closing(self.records)

    def end(self):
        while self.held:
            with contextlib.suppress(OSError):
                os.close(self.held.popitem()[1])

    def connect(self):
        pass

    def path(self, names):
        return f"{self.top}/{key_in(self.round, names)}"

    def target(self, call):
        return f"{self.top}/{key_of(self.round, call)}"

    def is_orphan(self, path):
        """Returns whether the file was opened on a mount that has since been killed. It may still show cached bytes
        (kvfs(8))."""
        try:
            return path in self.held and not os.fstatvfs(self.held[path])
        except OSError:
            return True

    def stat(self, call):
        status = os.stat(self.target(call))
        return attributes_of(status.st_ino, status.st_mode, status.st_nlink, status.st_size - self.offset_of(call))

    def stat_dir(self, call):
        """A listing of the parent gives the kernel the directory's attributes, which the stat(2) then shows."""
        if call.variant == "parent":
            os.listdir(os.path.dirname(self.target(call)))
        status = os.stat(self.held[()]) if call.variant == "open" else os.stat(self.target(call))
        return directory_of(status.st_mode, status.st_nlink, status.st_mtime_ns)

    def chmod_dir(self, call):
        self.chmod(call)

    def seek(self, call):
        return (os.lseek(self.held[call.path], 0, os.SEEK_END) - self.offset_of(call)) // BYTES

    def access(self, call):
        """Opens the file as another user of the same group. Python has no wrapper for setfsuid(2)."""
        syscalls.libc.setfsuid(NOBODY)
        try:
            os.close(os.open(os.path.basename(self.path(call.path)), os.O_RDONLY, dir_fd=self.held[()]))
            return True
        except PermissionError:
            return False
        finally:
            syscalls.libc.setfsuid(os.geteuid())

    def with_file(self, path, flags, act):
        file = syscalls.open_file(path, flags, MODE)
        try:
            return act(file)
        finally:
            os.close(file)

    def read(self, call):
        def read_tokens(file):
            return tokens_of(syscalls.pread(file, read_buffer, self.offset_of(call)))

        if call.path in self.held and call.number % 4:
            return read_tokens(self.held[call.path])
        return self.with_file(self.target(call), os.O_RDONLY, read_tokens)

    def list(self, call):
        return names_in(self.round, call.path, os.listdir(self.target(call)))

    def abandon_listing(self, call):
        os.close(programs.start_listing(self.target(call), call))

    def exec_in_listing(self, call):
        programs.run_child(self.target(call), call, f"{self.top}/{FILE}", lambda: os.execv("/bin/true", ["true"]))

    def exit_in_listing(self, call):
        programs.run_child(self.target(call), call, f"{self.top}/{FILE}", lambda: os._exit(0))

    def create(self, call):
        return self.with_file(self.target(call), os.O_CREAT | os.O_EXCL | os.O_WRONLY, inode_of)

    def replace(self, call):
        def fill(file):
            syscalls.write(file, call.token)
            return os.stat(file).st_ino

        inode = self.with_file(self.spare, os.O_CREAT | os.O_TRUNC | os.O_WRONLY, fill)
        os.rename(self.spare, self.target(call))
        return inode

    def write(self, call):
        if call.path in self.held:
            syscalls.write(self.held[call.path], call.token, self.offset_of(call))
            return
        self.with_file(self.target(call), os.O_WRONLY, lambda file: syscalls.write(file, call.token, 0))

    def append(self, call):
        self.with_file(self.target(call), os.O_WRONLY | os.O_APPEND, lambda file: syscalls.write(file, call.token))

    def truncate(self, call):
        os.truncate(self.target(call), self.offset_of(call))

    def chmod(self, call):
        os.chmod(self.target(call), call.mode)

    def mkdir(self, call):
        os.mkdir(self.target(call))

    def unlink(self, call):
        os.unlink(self.target(call))

    def rmdir(self, call):
        os.rmdir(self.target(call))

    def link(self, call):
        os.link(self.path(call.path), self.path(call.other))

    def rename(self, call):
        """Linux fails with ESTALE, before it sends the rename, if another host has moved the directory while a call of
        another worker still uses its old name (see kvfs(8)). That ends with the other call."""
        source, deadline = self.path(call.path), time.monotonic() + 2
        while True:
            try:
                return os.rename(source, self.path(call.other))
            except OSError as error:
                if error.errno != errno.ESTALE or time.monotonic() > deadline or not os.path.isdir(source):
                    raise

    def lock(self, call):
        file = syscalls.open_file(f"{self.top}/{FILE}", os.O_CREAT | os.O_RDWR, MODE)
        try:
            syscalls.call("flock", file, fcntl.LOCK_NB | (fcntl.LOCK_SH if is_shared(call) else fcntl.LOCK_EX))
        except OSError:
            os.close(file)
            raise
        self.locked = file

    def unlock(self, call):
        """Releases a shared lock explicitly, and an exclusive lock by closing the file."""
        file, self.locked = self.locked, None
        try:
            if is_shared(call):
                syscalls.call("flock", file, fcntl.LOCK_UN)
        finally:
            os.close(file)

    def transact(self, call):
        return self.records.transact(call.result, call.token)

    def append_record(self, call):
        self.records.append_record(call.token)

    def read_records(self, call):
        if call.variant == "reopen":
            return self.with_file(self.records.path, os.O_RDONLY, self.records.read_records)
        return self.records.read_records(self.records.reader)

    def read_mapping(self, call):
        return self.records.read_mapping()

    def write_record(self, call):
        return self.records.write_record(call.result, call.token, call.variant == "O_WRONLY")

    def rewrite_record(self, call):
        self.records.rewrite_record(call.token)

    def touch_records(self, call):
        os.utime(self.records.path)

    def chmod_records(self, call):
        os.chmod(self.records.path, call.mode)


class ByWritebackMount(ByMount):
    """With the option writeback, a change counts as done when close(2) or fsync(2) has returned."""

    def write(self, call):
        super().write(call)
        if call.path in self.held:
            syscalls.call("fsync", self.held[call.path])

    def append_record(self, call):
        super().append_record(call)
        syscalls.call("fsync", self.records.appender)

    def write_record(self, call):
        index = super().write_record(call)
        syscalls.call("fsync", self.records.writer)
        return index

    def truncate(self, call):
        os.close(syscalls.open_file(self.target(call), os.O_WRONLY | os.O_TRUNC))

    def chmod(self, call):
        def change(file):
            os.chmod(file, call.mode)
            syscalls.call("fsync", file)

        self.with_file(self.target(call), os.O_RDONLY, change)


class ByKey(Client):
    """Implements the calls of model.py as requests of a key-value client."""

    def __init__(self, addresses, login):
        self.addresses, self.login, self.server, self.locked = addresses, login, None, None

    def begin(self, round_name):
        self.top = round_name

    def using_records(self, plan):
        self.records_key = plan.key
        return contextlib.nullcontext()

    def end(self):
        pass

    def connect(self):
        """Connects to the current primary, retrying without limit. No call is pending during that time."""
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

    def request(self, method, *params):
        try:
            problem, result = self.server.try_call(method, *params)
        except (TypeError, OSError) as lost:  # no reply: the connection was closed
            self.server = None
            raise ConnectionResetError(errno.ECONNRESET, "lost") from lost
        if problem:
            raise OSError(getattr(errno, problem[0], errno.EIO), problem[1])
        return result

    def key(self, names):
        return key_in(self.top, names)

    def target(self, call):
        return key_of(self.top, call)

    def stat_dir(self, call):
        if call.variant == "parent":
            parent, name = os.path.split(self.top)
            before = name[:-1] + chr(ord(name[-1]) - 1) + "~"
            attributes = dict(self.request("ls", parent, {"long": True, "after": before, "limit": 3}))[name]
        else:
            attributes = self.request("stat", self.target(call))
        return directory_of(attributes[2], attributes[5], attributes[9])

    def chmod_dir(self, call):
        self.chmod(call)

    def stat(self, call):
        inode, _, mode, _, _, links, size = self.request("stat", self.target(call))[:7]
        return attributes_of(inode, mode, links, size - self.offset_of(call))

    def read(self, call):
        value = self.request("get", self.target(call))
        assert value.startswith(self.padding_of(call)), f"the padding of {self.target(call)} has changed"
        return tokens_of(value[self.offset_of(call):])

    def list(self, call):
        options = {"after": os.path.basename(self.top)} if is_prefix(self.top) and not call.path else {}
        found = self.listing(self.target(call), options)
        return names_in(self.top, call.path, [name.decode() if isinstance(name, bytes) else name for name in found])

    def listing(self, key, options):
        return self.request("ls", key, options)

    def append(self, call):
        self.request("append", self.target(call), call.token)

    def chmod(self, call):
        self.request("setattr", self.target(call), {"mode": call.mode})

    def set(self, call):
        self.request("set", self.target(call), self.padding_of(call) + call.token)

    def unlink(self, call):
        self.request("unlink", self.target(call))

    def rename(self, call):
        self.request("rename", self.target(call), self.key(call.other))

    def mkdir(self, call):
        self.request("mkdir", self.target(call))

    def append_record(self, call):
        self.request("append", self.records_key, encode(call.token))


class ByShard(ByKey):
    """A key-value client of a cluster. It follows the routing rules of docs/dev/protocol.md."""

    def __init__(self, addresses, login):
        super().__init__(addresses, login)
        self.peers, self.owners = {}, {}  # address -> connection; key -> address

    def begin(self, round_name):
        super().begin(round_name)
        self.owners.clear()

    def connect(self):
        pass

    def request_at(self, address, method, *params):
        """Returns (error, result). An unreachable node has received no request, so it is treated like MOVED."""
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

    def request_once(self, method, key, *params):
        """Returns (error, result), where the error is None, MOVED or DETOUR. Raises any other."""
        problem, result = self.request_at(self.owners.get(key) or random.choice(self.addresses), method, key, *params)
        if problem and (problem[0] not in ("MOVED", "DETOUR") or len(problem) < 4):
            raise OSError(getattr(errno, problem[0], errno.EIO), problem[1])
        if problem and problem[0] == "MOVED":
            self.owners[key] = problem[2] and f"kv://{problem[2]}"
            time.sleep(0.001)
        return problem, result

    def request(self, method, key, *params):
        while True:
            problem, result = self.request_once(method, key, *params)
            if not problem:
                return result
            key = problem[2] if problem[0] == "DETOUR" else key

    def listing(self, key, options):
        """Tries one shard first, which must not reply with its part of a divided directory."""
        while True:
            problem, names = self.request_once("ls", key, options) if key else (["MOVED"], None)
            if problem and problem[0] == "DETOUR":
                key = problem[2]
            elif not problem or (names := self.list_divided(key, options)) is not None:
                return names

    def list_divided(self, key, options):
        """Merges the parts of the root or of a spread directory. Returns None if the map was outdated."""
        rows = self.request_at(random.choice(self.addresses), "slots")[1] or []
        ranges = {row["directory"]: (row["base"], row["base"] + row["count"]) for row in rows if "directory" in row}
        first, end = ranges.get(key, (0, 0)) if key else (0, SLOTS)
        shards = {row["addresses"] for row in rows if "shard" in row and row["first"] < end and first <= row["last"]}
        parts = [self.list_part(addresses, key, {**options, "map": rows[0]["map"]}) for addresses in sorted(shards)]
        if parts and None not in parts:
            return sum(parts, [])
        time.sleep(0.001)
        return None

    def list_part(self, addresses, key, options):
        replies = (self.request_at(f"kv://{address}", "ls", key, options) for address in addresses.split())
        return next((names for problem, names in replies if not problem), None)


OBSERVATIONS = ["stat"] * 10 + ["read"] * 12 + ["list"] * 3
MOUNT_CALLS = OBSERVATIONS + ["create", "replace", "replace", "write", "write", "append", "truncate", "chmod", "chmod",
                              "unlink", "link", "link", "rename", "mkdir", "rmdir"] + ["lock"] * 4
KEY_CALLS = OBSERVATIONS + ["set"] * 3 + ["unlink", "rename", "mkdir"]
# Calls on the files in HELD:
OBSERVATIONS_HELD = ["read"] * 16 + ["seek"] * 4 + ["access"] * 4 + ["stat"] * 2
MOUNT_CALLS_HELD = OBSERVATIONS_HELD + ["write", "write", "append", "truncate", "chmod"]
KEY_CALLS_HELD = ["read", "stat"] + ["set"] * 3 + ["append"] + ["chmod"] * 3
# Calls on the round's directory, in runs with spread directories:
DIR_CALLS = ["stat_dir"] * 10 + ["list"] * 4 + ["mkdir", "rmdir"] + ["chmod_dir"] * 2
# A fork takes as long as many other calls, so only some rounds have these:
PROGRAM_CALLS = [*programs.KINDS] + ["exec_in_listing"] * 2 + ["list"] * 4
PROGRAM_SHARE = 0.5  # of the calls of such a round
# Calls on a file of records, by the kind of round. The last one writes.
RECORD_CALLS = {"flock": ["transact"] * 4, "fcntl": ["transact"] * 4,
                JOURNAL: ["read_records"] * 3 + ["append_record"],
                DISJOINT: ["read_records", "write_record"] * 2,
                OVERWRITE: ["read_records", "read_mapping", "read_mapping", "write_record"],
                REWRITE: ["read_records"] * 3 + ["rewrite_record"]}
SETATTR_CALLS = ["touch_records", "touch_records", "chmod_records"]
RECORD_VARIANTS = {"read_records": ("", "", "", "reopen"), "write_record": ("O_WRONLY", "O_RDWR")}
FULL_SPEED_S, LONG_FAULT_PAUSE_S = 2, 0.03  # at full speed, a long fault has more calls than search.py can check
READER_PAUSE_S = 0.0005  # limits the history of a worker that only reads
HELD_WRITES = ("write", "append", "truncate", "set")
PADDED_SHARE_MIN = 0.7  # of a round's calls
PADDED_WRITE_GAP_S = 0.1  # the mean for each worker; a write during an upload keeps the file in memory


def a_path(rng, what):
    if what in ("stat_dir", "chmod_dir"):
        return ()
    if what == "list":
        return () if rng.random() < 0.8 else (rng.choice(NAMES[2:]),)
    wants_dir = what in ("mkdir", "rmdir")
    name = rng.choice(NAMES[2:] if wants_dir == (rng.random() < 0.85) else NAMES[:2])
    below = not wants_dir and name in NAMES[2:] and rng.random() < 0.6
    return (name, BELOW) if below else (name,)


class Worker:
    """One worker. Shared memory holds `until` (the round's end), `suspension` (no call may start) and `busy` (a call is
    running)."""

    def __init__(self, who, by, seed, number, count, until, suspension, faults, program_period):
        self.who, self.by, self.seed = who, by, f"{seed} {who}"
        self.rng = random.Random(self.seed)
        self.until, self.suspension, self.busy = until, suspension, multiprocessing.Value("b", 0, lock=False)
        self.index, self.number, self.step = number, number + 1, count
        by_mount = isinstance(by, ByMount)
        self.kinds = MOUNT_CALLS if by_mount else KEY_CALLS
        self.kinds_held = MOUNT_CALLS_HELD if by_mount else KEY_CALLS_HELD
        if os.geteuid():
            self.kinds_held = [kind for kind in self.kinds_held if kind != "access"]
        self.on_held = 0  # fraction of this round's calls that use the files in HELD
        self.next_write_s = 0.0  # of a padded file
        self.extra = []  # additional kinds of calls for this round
        self.kinds_programs = PROGRAM_CALLS * by_mount
        self.program_period, self.round_count, self.runs_programs = program_period, 0, False
        self.locks = "lock" in self.kinds
        self.has_faults, self.has_spread = bool(faults), "spread" in faults
        # A client without a router sees only one shard's part of the attributes.
        self.kinds_dir = [kind for kind in DIR_CALLS if self.has_spread and not isinstance(by, ByShard) and (
            by_mount or kind != "rmdir")]

    def exclude(self, kinds):
        self.kinds = [kind for kind in self.kinds if kind not in kinds]
        self.kinds_held = [kind for kind in self.kinds_held if kind not in kinds]

    def avoid_listings(self):
        """A listing would turn lazydirtimes off for the round's directory."""
        self.exclude(["list"])
        self.kinds_dir = [kind for kind in self.kinds_dir if kind != "list"]
        self.kinds_programs = []

    def next_call(self):
        if self.runs_programs and self.rng.random() < PROGRAM_SHARE:
            return self.new_call(self.rng.choice(self.kinds_programs), ())
        # In rounds on the held files, a lock is kept until the end and thus across the fault, while others keep
        # requesting it.
        if self.on_held == 1 and self.locks and self.by.locked is None and self.rng.random() < 0.1:
            return self.new_call("lock", a_path(self.rng, "lock"))
        if self.rng.random() < self.on_held:
            return self.new_call(self.choose_held_kind(), (self.rng.choice(HELD),))
        what = self.rng.choice(self.kinds + self.extra)
        if self.by.locked is not None and (what == "lock" or self.rng.random() < 0.2):
            what = "unlock"
        path, other = a_path(self.rng, what), ()
        if what in ("link", "rename"):
            while other in ((), path):
                other = a_path(self.rng, what)
        if what == "set":
            path = path[:1]  # a deeper key would also create the directory
        call = self.new_call(what, path, other)
        if what == "chmod_dir":  # others must still be able to traverse the directory
            call = call._replace(mode=call.mode | 0o011)
        return call._replace(variant=self.choose_variant(call)) if self.has_spread else call

    def choose_held_kind(self):
        what = self.rng.choice(self.kinds_held)
        if what not in HELD_WRITES or not self.by.held_padding:
            return what
        if time.monotonic() < self.next_write_s:
            return "read"
        self.next_write_s = time.monotonic() + self.rng.expovariate(1 / PADDED_WRITE_GAP_S)
        return what

    def choose_variant(self, call):
        if call.what == "stat_dir":
            return self.rng.choice(("", "parent", "open", "symlink to ..") if isinstance(self.by, ByMount) else
                                   ("", "parent"))
        if call.what == "chmod_dir" and isinstance(self.by, ByKey):  # setattr does not follow a symlink
            return ""
        if call.other or call.what in ("lock", "unlock") or self.rng.random() < 0.7:
            return ""
        follows_symlink = len(call.path) > 1 or (call.path and call.what in ("read", "list"))
        return self.rng.choice(("symlink", "symlink to ..")) if follows_symlink else "symlink to .."

    def new_call(self, what, path, other=()):
        self.number += self.step
        return Call(self.number, self.who, what, path, other, b"%-*d" % (BYTES, self.number), 0o700 + self.rng.randrange(64))

    @contextlib.contextmanager
    def in_call(self):
        """Waits while the mount's workers are suspended, and marks the worker busy for the duration of the block."""
        self.busy.value = 1
        while self.suspension.value > 0:
            self.busy.value = 0
            time.sleep(0.001)
            self.busy.value = 1
        yield
        self.busy.value = 0

    def make(self, call):
        problem = result = None
        self.by.connect()
        with self.in_call():
            start = time.monotonic_ns()
            try:
                result = getattr(self.by, call.what)(call)
            except OSError as error:
                problem = UNKNOWN if error.errno in NO_REPLY and self.has_faults else errno.errorcode[error.errno]
            except syscalls.ShortWrite:
                problem = SHORT_WRITE
            end = time.monotonic_ns()
            if self.suspension.value < 0 and call.what in ("read", "seek") and self.by.is_orphan(call.path):
                problem, result = UNKNOWN, None
        return call._replace(start=start, end=end, error=problem, result=result)

    def open_reader(self, plan):
        """Prepares a round on records. Returns whether the file is large and is read through the page cache."""
        allocated_records.value = 0
        return self.by.open_reader(plan)

    def record_calls(self, plan):
        """Returns this worker's kinds of calls for a round on records. One call can repair what another has left stale,
        so some rounds give each worker one role. A worker that only reads also continues while writes wait for a dead host."""
        kinds, round_rng = RECORD_CALLS[plan.kind], random.Random(plan.key)
        reads, writes = [kind for kind in kinds if kind.startswith("read")], kinds[-1:]
        roles = round_rng.choice(("all write", "one writes") + ("mixed",) * (not plan.has_dead_host)) if reads else "mixed"
        setattrs = SETATTR_CALLS * (round_rng.random() < 0.6)
        if isinstance(self.by, ByKey):
            return writes * (plan.kind == JOURNAL and roles != "one writes")
        if roles == "mixed":
            return kinds * 3 + setattrs
        if self.index % 2:
            return reads
        if roles == "all write":
            return writes * 3 + setattrs
        return SETATTR_CALLS if self.index else writes

    def next_record_call(self, plan, what):
        call = self.new_call(what, ())._replace(variant=self.rng.choice(RECORD_VARIANTS.get(what, ("",))))
        if what == "transact":
            return call._replace(result=choose_transaction(self.rng, plan.kind == "flock"))
        if what == "write_record":
            return call._replace(result=allocate_record() if plan.kind == DISJOINT else self.index)
        return call

    def round_on_records(self, plan):
        """Makes random calls on a file of records until the round ends. Returns the calls."""
        calls, kinds = [], self.record_calls(plan)
        only_reads = all(kind.startswith("read") for kind in kinds)
        with self.by.using_records(plan):
            while kinds and (not calls or time.monotonic() < self.until.value):
                calls.append(self.make(self.next_record_call(plan, self.rng.choice(kinds) if calls else kinds[0])))
                if only_reads:
                    time.sleep(READER_PAUSE_S)
        return calls

    def round(self, name):
        """Makes random calls until the round ends, then observes every name once more. Returns the calls."""
        with self.in_call():
            self.by.begin(name)
        is_divided = is_prefix(name) or self.has_spread
        self.on_held = random.Random(name).choice((0.1, 0.1, 0.1, 1) if is_divided else (0.1, 1))
        if self.by.held_padding:  # only those files move to the bucket
            self.on_held = max(self.on_held, PADDED_SHARE_MIN)
        self.extra = ["rename"] * 12 * is_divided + self.kinds_dir * (not is_prefix(name))
        self.runs_programs = bool(self.kinds_programs) and self.round_count % self.program_period == 0
        self.round_count += 1
        calls, start = [], time.monotonic()
        self.next_write_s = start + self.rng.uniform(0, PADDED_WRITE_GAP_S) if self.by.held_padding else 0
        if self.runs_programs:
            self.on_held = 0.1  # the directory must change, or the kernel serves its listings
            calls += [self.make(self.new_call(what, ())) for what in programs.KINDS]  # even on a slow machine
        while (now := time.monotonic()) < self.until.value:
            calls.append(self.make(self.next_call()))
            if start + FULL_SPEED_S < now < self.until.value - FULL_SPEED_S:  # the end is set when the fault is over
                time.sleep(LONG_FAULT_PAUSE_S)
        if self.by.locked is not None:
            self.number += self.step
            calls.append(self.make(Call(self.number, self.who, "unlock", ())))
        if "stat_dir" in self.extra:
            calls.append(self.make(self.new_call("stat_dir", ())))
        self.by.end()
        for path in [(), *((name,) for name in NAMES + HELD), *((name, BELOW) for name in NAMES[2:])]:
            for what in ("stat", "read", "list"):
                if (what == "list") == (not path):
                    self.number += self.step
                    calls.append(self.make(Call(self.number, self.who, what, path)))
        return calls
