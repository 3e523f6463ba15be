"""A program that uses an SQLite database in WAL mode, one step at a time, for wal_rules.py.

Usage: wal_rules_program.py DATABASE

Each input line is a JSON list: a method of Steps and its arguments. Each output line is its result.

A commit adds its name to the table `commits`, and increments the counters of the first rows of `pages`. Each of those
rows fills a page. So the names in a snapshot determine all its counters, and a page from another snapshot is noticed.
"""
import concurrent.futures
import ctypes
import fcntl
import json
import mmap
import os
import sqlite3
import struct
import sys

PAUSED = "paused"
ROWS = 40
PENDING_BYTE = 0x40000000
LOCK_KINDS = {fcntl.F_RDLCK: "shared", fcntl.F_WRLCK: "exclusive", fcntl.F_UNLCK: "unlock"}
SYNC_FILE_RANGE_WRITE_AND_WAIT = 7
RESET_BYTES = 3
MAX_FRAME_OFFSET, ATTEMPTED_OFFSET = 16, 128  # in the index
MARK = "user.kv.mapped"

libc = ctypes.CDLL(None)
Fcntl = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_void_p)
Ftruncate = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_int, ctypes.c_int64)


class Flock(ctypes.Structure):
    _fields_ = [("kind", ctypes.c_short), ("whence", ctypes.c_short), ("start", ctypes.c_int64)]


class Vfs(ctypes.Structure):
    """The start of struct sqlite3_vfs."""
    _fields_ = [("numbers", ctypes.c_int * 3), ("pointers", ctypes.c_void_p * 16),
                ("xSetSystemCall", ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p))]


def send(value):
    print(json.dumps(value), flush=True)


class Steps:
    def __init__(self, path):
        self.path, self.connections, self.fds = path, {}, {}
        self.lock_calls, self.breakpoint, self.parameters = [], None, ""
        self.hooks = []
        self.replace_system_call(b"fcntl", Fcntl(self.on_fcntl))

    def replace_system_call(self, name, hook):
        self.hooks.append(hook)
        library = ctypes.CDLL("libsqlite3.so.0")
        library.sqlite3_vfs_find.restype = ctypes.POINTER(Vfs)
        vfs = library.sqlite3_vfs_find(None)
        assert vfs.contents.xSetSystemCall(vfs, name, hook) == sqlite3.SQLITE_OK

    # --- pausing SQLite ---

    def on_fcntl(self, fd, command, argument):
        if command != fcntl.F_SETLK:
            return libc.fcntl(fd, command, ctypes.c_void_p(argument))
        lock = Flock.from_address(argument)
        call = f"{LOCK_KINDS[lock.kind]} {lock.start}"
        self.pause_at(call, len(self.lock_calls))
        self.lock_calls.append(call)
        result = libc.fcntl(fd, command, ctypes.c_void_p(argument))
        self.pause_at(f"the return from {call}")
        return result

    def pause_at(self, *names):
        if self.breakpoint in names:
            self.breakpoint = None
            send(PAUSED)
            sys.stdin.readline()

    def pause_before(self, call):
        """`call` is "unlock 120", "the return from shared 128" or the like, or the number of lock calls to let pass."""
        self.lock_calls, self.breakpoint = [], call

    def list_lock_calls(self):
        return self.lock_calls

    # --- other libraries and careless programs ---

    def reset_to(self, reset_bytes):
        """Imitates a library whose reset leaves that many null bytes in the index."""
        def on_ftruncate(fd, size):
            for step in (0, reset_bytes) if size == RESET_BYTES else (size,):
                os.ftruncate(fd, step)
            return 0
        self.replace_system_call(b"ftruncate", Ftruncate(on_ftruncate))

    def unlock_index(self):
        """Ends the locks on the index without SQLite's knowledge, as a copy of the directory does."""
        os.close(os.open(f"{self.path}-shm", os.O_RDONLY))

    def fork(self, parent_stays):
        """The child takes over the connections, but inherits no lock."""
        if os.fork():
            if parent_stays:
                os.wait()
            os._exit(0)
        return os.getpid()

    def in_thread(self, method, *arguments):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            return pool.submit(getattr(self, method), *arguments).result()

    # --- SQL ---

    def sql(self, statement, connection="main"):
        if connection not in self.connections:
            db = sqlite3.connect(f"file:{self.path}?{self.parameters}", uri=True, timeout=20, isolation_level=None,
                                 check_same_thread=False)
            self.connections[connection] = db
            db.execute("pragma wal_autocheckpoint = 0")
        return self.connections[connection].execute(statement).fetchall()

    def use_uri(self, parameters):
        self.parameters = parameters

    def close(self, connection="main"):
        self.connections.pop(connection).close()

    def create(self):
        self.sql("pragma page_size = 512")
        self.sql("pragma journal_mode = wal")
        self.connections["main"].executescript(f"""
            begin;
            create table commits (name, rows);
            create table pages (id integer primary key, counter, padding);
            with ids (id) as (values (0) union all select id + 1 from ids limit {ROWS})
                insert into pages select id, 0, zeroblob(400) from ids;
            commit""")

    def fill_wal(self, frames):
        """Adds one frame at a time, without changing the tables."""
        self.sql("pragma synchronous = off")
        while os.path.getsize(f"{self.path}-wal") < frames * (512 + 24):
            self.sql("pragma user_version = 1")

    def commit(self, name, rows=2):
        self.sql("begin immediate")
        self.finish_commit(name, rows)

    def finish_commit(self, name, rows):
        self.sql(f"insert into commits values ('{name}', {rows})")
        self.sql(f"update pages set counter = counter + 1 where id < {rows}")
        self.sql("commit")

    def checkpoint(self, mode):
        """Returns whether the whole WAL is in the database."""
        (is_busy, frames, copied_frames), = self.sql(f"pragma wal_checkpoint({mode})")
        return not is_busy and frames == copied_frames

    def begin_read(self, connection="main"):
        """Takes a snapshot, but does not read `pages` yet."""
        self.sql("begin", connection)
        self.sql("select * from commits", connection)

    def end_read(self, connection="main"):
        """Returns the names of the snapshot's commits."""
        commits = self.sql("select name, rows from commits", connection)
        counters = [counter for counter, in self.sql("select counter from pages", connection)]
        self.sql("commit", connection)
        if counters != [sum(row < rows for _, rows in commits) for row in range(ROWS)]:
            return f"a mixed snapshot: the commits {commits} have left the counters {counters}"
        return [name for name, _ in commits]

    def read(self, connection="main"):
        self.begin_read(connection)
        return self.end_read(connection)

    # --- files ---

    def open(self, suffix):
        """The file stays open, because closing it would release SQLite's locks."""
        if suffix not in self.fds:
            self.fds[suffix] = os.open(self.path + suffix, os.O_RDWR | os.O_CREAT)
        return self.fds[suffix]

    def copy_from(self, source):
        for suffix in "", "-wal":
            with open(source + suffix, "rb") as original, open(self.path + suffix, "wb") as copy:
                copy.write(original.read())

    def remove(self):
        for suffix in "", "-wal", "-shm":
            os.unlink(self.path + suffix)

    def flock(self, suffix):
        fcntl.flock(self.open(suffix), fcntl.LOCK_EX)

    def unlock_pending_byte(self):
        """SQLite 3.40 locks it for an exclusive connection, but later versions do not."""
        fcntl.lockf(self.open(""), fcntl.LOCK_UN, 1, PENDING_BYTE)

    def unlock_database(self):
        """On a local disk, closing any descriptor releases the locks."""
        os.close(os.open(self.path, os.O_RDONLY))

    def close_database_descriptor(self):
        """Closes SQLite's own descriptor before that of the index, as the exit of the process does."""
        for fd in os.listdir("/proc/self/fd"):
            if os.path.realpath(f"/proc/self/fd/{fd}") == os.path.realpath(self.path):
                os.close(int(fd))

    def rewrite_database(self):
        with open(self.path, "rb") as original:
            data = original.read()
        with open(self.path, "wb") as copy:
            copy.write(data)

    def try_lock(self, suffix, mode, start, length):
        try:
            fcntl.lockf(self.open(suffix), mode | fcntl.LOCK_NB, length, start)
        except OSError:
            return False
        return True

    def try_in_use_lock(self):
        return self.try_lock("-shm", fcntl.LOCK_SH, 128, 1)

    def try_database_lock(self):
        """Unlike SQLite 3.40, later versions do nothing else when this fails."""
        return self.try_lock("", fcntl.LOCK_EX, PENDING_BYTE + 2, 510)

    def has_wal(self):
        return os.path.exists(f"{self.path}-wal")

    def index_bytes(self):
        return os.path.getsize(f"{self.path}-shm")

    def get_mark(self):
        return int(os.getxattr(f"{self.path}-shm", MARK))

    def set_mark(self, value):
        os.setxattr(self.open("-shm"), MARK, b"%d" % value)

    def index_start(self):
        return list(os.pread(self.open("-shm"), mmap.PAGESIZE, 0))

    def try_write_index(self, data):
        try:
            os.pwrite(self.open("-shm"), bytes(data), 0)
            os.fsync(self.open("-shm"))
        except OSError:
            return False
        return True

    def unattempted_frames(self):
        """Returns how many frames no checkpoint can have copied. sqlite3_snapshot_open relies on that."""
        head = bytes(self.index_start())
        frames, attempted = (struct.unpack_from("I", head, at)[0] for at in (MAX_FRAME_OFFSET, ATTEMPTED_OFFSET))
        return frames - attempted

    def try_read(self, suffix):
        try:
            os.pread(self.open(suffix), 1 << 20, 0)
        except OSError:
            return False
        return True

    def read_files(self):
        """Fills the page cache as a backup would. The mount may reject the reads."""
        for suffix in "", "-wal":
            self.try_read(suffix)

    def overwrite(self, suffix):
        os.pwrite(self.open(suffix), os.urandom(4 * mmap.PAGESIZE), 0)
        os.fsync(self.open(suffix))

    def touch(self, suffix):
        os.utime(self.path + suffix)

    def map(self, suffix):
        self.mapping = mmap.mmap(self.open(suffix), 0, access=mmap.ACCESS_COPY)

    def read_mapping(self):
        return self.mapping[0]

    def mapped_start(self):
        return list(self.mapping[:mmap.PAGESIZE])

    def write_back(self):
        os.fsync(self.open("-shm"))

    def write_back_first_page(self):
        start, length = ctypes.c_int64(0), ctypes.c_int64(mmap.PAGESIZE)
        assert libc.sync_file_range(self.open("-shm"), start, length, SYNC_FILE_RANGE_WRITE_AND_WAIT) == 0

    def evict_tables(self):
        self.evict("-shm", offset=mmap.PAGESIZE)

    def evict(self, suffix, length=0, offset=0):
        """Drops a part of a file from the page cache, as a shortage of memory would. A length of 0 means the rest."""
        with open("/proc/self/maps") as mappings:
            ranges = [line.split()[0] for line in mappings if line.endswith(f"{self.path}{suffix}\n")]
        for start, end in ([int(address, 16) for address in text.split("-")] for text in ranges):
            assert libc.madvise(ctypes.c_void_p(start), ctypes.c_size_t(length or end - start), mmap.MADV_DONTNEED) == 0
        os.posix_fadvise(self.open(suffix), offset, length, os.POSIX_FADV_DONTNEED)


def main():
    steps = Steps(sys.argv[1])
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        try:
            send(getattr(steps, method)(*arguments))
        except sqlite3.Error as error:
            send(f"error: {error}")


if __name__ == "__main__":
    main()
