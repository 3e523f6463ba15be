"""The programs that databases.py runs. It starts this file once for each job, and once for each program's final check:

    database_jobs.py job SETTINGS NUMBER...      opens the database, commits an entry for each number, and ends
    database_jobs.py check SETTINGS UNFINISHED   reads the acknowledged numbers from stdin, and prints each problem

SETTINGS has the fields of Settings, as JSON. UNFINISHED counts the jobs that failed or were killed. A job prints "open"
when it starts to use the database, and each number once the program has reported success. It exits with
WRONG_DATA_STATUS if it reads wrong data.
"""
import contextlib
import ctypes
import fcntl
import json
import os
import random
import shutil
import sqlite3
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

import diskcache
import lmdb

import wal_jobs
from wal_jobs import WrongData

WRONG_DATA_STATUS = 3
LOCK_TIMEOUT_S = 60
COMMIT_GAP_MAX_S = 0.1
PACKAGES_PER_CHECK = 200  # in one `pnpm install`
SQLITE_RESET_BYTES, RESET_SIZES = 3, (0, 3, 100, 32768)  # of the index
SMALL_BYTES, LARGE_BYTES, LARGE_SHARE = 2000, 40_000, 0.05  # diskcache puts a large value into a separate file


class Settings(NamedTuple):
    program: str
    directory: str  # on the mount
    home: str  # a local directory that only this process uses
    registry: str
    guard: str  # a local file that all jobs share; see Lockless
    earlier: list  # numbers that were acknowledged before the job started, and which it must find


def value_of(number):
    generator = random.Random(number)
    return generator.randbytes(LARGE_BYTES if generator.random() < LARGE_SHARE else generator.randint(1, SMALL_BYTES))


def report(line):
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def check_sqlite_file(path):
    with contextlib.closing(sqlite3.connect(f"file:{path}?mode=rw", uri=True, timeout=LOCK_TIMEOUT_S)) as connection:
        if (mode := connection.execute("PRAGMA journal_mode").fetchone()[0]) != "wal":
            yield f"the journal mode is {mode}, but the test is meant for WAL"
        if (rows := connection.execute("PRAGMA integrity_check").fetchall()) != [("ok",)]:
            yield f"PRAGMA integrity_check: {rows[0][0]}"


class Vfs(ctypes.Structure):
    """The start of struct sqlite3_vfs."""
    _fields_ = [("numbers", ctypes.c_int * 3), ("pointers", ctypes.c_void_p * 16),
                ("xSetSystemCall", ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p))]


def replace_system_call(name, function, *types):
    """Replaces it within SQLite. Returns an object that the caller must keep while SQLite runs."""
    hook, library = ctypes.CFUNCTYPE(ctypes.c_int, *types)(function), ctypes.CDLL("libsqlite3.so.0")
    library.sqlite3_vfs_find.restype = ctypes.POINTER(Vfs)
    vfs = library.sqlite3_vfs_find(None)
    assert vfs.contents.xSetSystemCall(vfs, name, hook) == sqlite3.SQLITE_OK
    return hook


class Database:
    """Opens the database. A subclass has get(number), put(number), close() and check_integrity(unfinished_jobs)."""

    def __init__(self, settings):
        self.settings = settings

    def run_job(self, numbers):
        for number in self.settings.earlier:
            if self.get(number) != value_of(number):
                raise WrongData(f"commit {number} was acknowledged, but is missing or wrong")
        report("open")
        gaps = random.Random(numbers[0])
        for number in numbers:
            self.put(number)
            report(number)
            time.sleep(gaps.uniform(0, COMMIT_GAP_MAX_S))

    def find_lost(self, numbers):
        return [number for number in numbers if self.get(number) != value_of(number)]


class Sqlite(Database):
    """Each transaction adds a row and counts it in another table. Checkpoints are frequent."""

    def __init__(self, settings):
        super().__init__(settings)
        self.path = f"{settings.directory}/test.db"
        self.connection = sqlite3.connect(self.path, timeout=LOCK_TIMEOUT_S, isolation_level=None)
        self.connection.executescript("""
            PRAGMA journal_mode = WAL;
            PRAGMA wal_autocheckpoint = 20;
            CREATE TABLE IF NOT EXISTS entries (number INTEGER PRIMARY KEY, value BLOB);
            CREATE INDEX IF NOT EXISTS by_length ON entries (length(value));
            CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS commits;""")

    def get(self, number):
        rows = self.connection.execute("SELECT value FROM entries WHERE number = ?", [number]).fetchall()
        return rows[0][0] if rows else None

    def put(self, number):
        self.connection.execute("BEGIN IMMEDIATE")
        self.connection.execute("INSERT INTO entries VALUES (?, ?)", [number, value_of(number)])
        self.connection.execute("UPDATE counter SET commits = commits + 1")
        self.connection.execute("COMMIT")

    def close(self):
        self.connection.close()

    def check_integrity(self, _):
        yield from check_sqlite_file(self.path)
        (commits, rows), = self.connection.execute("SELECT commits, (SELECT count(*) FROM entries) FROM counter")
        if commits != rows:
            yield f"the counter is {commits}, but there are {rows} rows"


class Resets(Sqlite):
    """Each job imitates a library whose reset of the index leaves some other number of null bytes."""

    def __init__(self, settings):
        self.hook = replace_system_call(b"ftruncate", self.on_ftruncate, ctypes.c_int, ctypes.c_int64)
        super().__init__(settings)

    @staticmethod
    def on_ftruncate(fd, size):
        try:
            for step in (0, random.choice(RESET_SIZES)) if size == SQLITE_RESET_BYTES else (size,):
                os.ftruncate(fd, step)
        except OSError:
            return -1
        return 0


class Lockless(Sqlite):
    """After its open, each job loses its locks: it closes descriptors of its files, or forks and lets the parent exit.

    Another job may then take itself for the only user. On a local disk too, that corrupts the database if it deletes
    the WAL, or if it resets the index during a transaction. So these jobs keep the WAL and the index, and a local lock
    keeps their opens and closes apart from transactions.
    """

    def __init__(self, settings):
        self.hook = replace_system_call(b"unlink", self.on_unlink, ctypes.c_char_p)
        self.settings = settings
        with self.guard(fcntl.LOCK_EX):
            super().__init__(settings)

    @staticmethod
    def on_unlink(path):
        return 0 if path.endswith((b"-wal", b"-shm")) else ctypes.CDLL(None).unlink(path)

    @contextlib.contextmanager
    def guard(self, mode):
        with open(self.settings.guard, "ab") as file:
            fcntl.flock(file, mode)
            yield

    def run_job(self, numbers):
        suffixes = random.Random(numbers[0]).choice([["-shm"], ["", "-wal", "-shm"], None])
        if suffixes is None:
            self.fork()
        for suffix in suffixes or []:
            os.close(os.open(self.path + suffix, os.O_RDONLY))
        super().run_job(numbers)

    @staticmethod
    def fork():
        """The parent must report the child's exit status, so it only closes its files, as its exit would."""
        if child := os.fork():
            os.closerange(3, os.sysconf("SC_OPEN_MAX"))
            os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

    def get(self, number):
        with self.guard(fcntl.LOCK_SH):
            return super().get(number)

    def put(self, number):
        with self.guard(fcntl.LOCK_SH):
            super().put(number)

    def close(self):
        with self.guard(fcntl.LOCK_EX):
            super().close()


class Wal(Database):
    """The only job creates the database. The processes of wal_jobs.py make all later commits."""

    def __init__(self, settings):
        super().__init__(settings)
        self.path = f"{settings.directory}/{wal_jobs.FILE_NAME}"
        self.connection = sqlite3.connect(self.path, timeout=LOCK_TIMEOUT_S, isolation_level=None)

    def put(self, number):
        wal_jobs.create_database(self.connection, number)

    def close(self):
        self.connection.close()

    def find_lost(self, numbers):
        return [number for number in numbers if not wal_jobs.has_commit(self.connection, number)]

    def check_integrity(self, _):
        yield from check_sqlite_file(self.path)
        try:
            wal_jobs.read_snapshot(self.connection)
        except WrongData as error:
            yield str(error)


class Lmdb(Database):
    """Each transaction adds an entry and increments a counter."""

    COUNTER = b"commits"

    def __init__(self, settings):
        super().__init__(settings)
        self.environment = lmdb.open(settings.directory, map_size=16 << 30)

    def get(self, number):
        with self.environment.begin() as transaction:
            return transaction.get(b"%d" % number)

    def put(self, number):
        with self.environment.begin(write=True) as transaction:
            transaction.put(b"%d" % number, value_of(number))
            transaction.put(self.COUNTER, b"%d" % (int(transaction.get(self.COUNTER, b"0")) + 1))

    def close(self):
        self.environment.close()

    def check_integrity(self, _):
        with self.environment.begin() as transaction:
            entries = list(transaction.cursor())
            commits = int(transaction.get(self.COUNTER))
        keys = [key for key, _ in entries]
        if keys != sorted(set(keys)):
            yield "the traversal returns keys out of order"
        if len(keys) != (counted := self.environment.stat()["entries"]):
            yield f"the traversal returns {len(keys)} of {counted} keys"
        if commits != len(keys) - 1:
            yield f"the counter is {commits}, but there are {len(keys) - 1} entries"
        if wrong := sum(value != value_of(int(key)) for key, value in entries if key != self.COUNTER):
            yield f"the traversal returns {wrong} wrong values"


class Diskcache(Database):
    def __init__(self, settings):
        super().__init__(settings)
        self.cache = diskcache.Cache(settings.directory, timeout=LOCK_TIMEOUT_S, eviction_policy="none")

    def get(self, number):
        return self.cache.get(number)

    def put(self, number):
        self.cache.set(number, value_of(number))

    def close(self):
        self.cache.close()

    def check_integrity(self, unfinished_jobs):
        yield from check_sqlite_file(f"{self.settings.directory}/{diskcache.core.DBNAME}")
        # diskcache writes a value's file before its row. So an unfinished job can leave one, on a local disk too.
        orphans = 0
        for warning in self.cache.check():
            if warning.category in (diskcache.UnknownFileWarning, diskcache.EmptyDirWarning):
                orphans += 1
            else:
                yield f"check(): {warning.message}"
        if orphans > unfinished_jobs:
            yield f"check(): {orphans} unknown files and empty directories after {unfinished_jobs} unfinished jobs"


class Pnpm(Database):
    """A job is one `pnpm install` into a local project, with the store on the mount. Each new package is a commit.

    pnpm exits with 0 even if it could not write to its index. So a commit counts as acknowledged once the job has
    seen it there.
    """

    def __init__(self, settings):
        super().__init__(settings)
        self.project = Path(settings.home, "project")

    def install(self, numbers):
        """Returns the packages whose installed file is wrong."""
        shutil.rmtree(self.project, ignore_errors=True)
        self.project.mkdir()
        dependencies = {f"soak-{each}": "1.0.0" for each in numbers}
        (self.project / "package.json").write_text(json.dumps({"dependencies": dependencies}))
        options = {"registry": self.settings.registry, "store_dir": self.settings.directory,
                   "package_import_method": "copy", "update_notifier": "false", "fetch_retries": "0"}
        environment = {"PATH": os.environ["PATH"], "CI": "true", "LC_ALL": "C",
                       **dict.fromkeys(("HOME", "TMPDIR", "XDG_RUNTIME_DIR"), self.settings.home),
                       **{f"pnpm_config_{name}": value for name, value in options.items()}}
        done = subprocess.run(["pnpm", "install", "--loglevel", "error"], cwd=self.project, env=environment, text=True,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
        if done.returncode:
            raise OSError(f"pnpm install: exit status {done.returncode}: {done.stdout}")
        return [each for each in numbers
                if (self.project / f"node_modules/soak-{each}/value").read_bytes() != value_of(each).hex().encode()]

    def run_job(self, numbers):
        report("open")
        if wrong := self.install(self.settings.earlier + numbers):
            raise WrongData(f"pnpm has installed wrong contents for package {wrong[0]}")
        missing = self.find_unindexed(numbers)
        for number in numbers:
            if number not in missing:
                report(number)
        if missing:
            raise OSError(f"pnpm has succeeded, but {len(missing)} of its packages are not in the index")

    def close(self):
        """pnpm has exited."""

    def index_path(self):
        path, = Path(self.settings.directory).glob("v*/index.db")
        return path

    def find_unindexed(self, numbers):
        with contextlib.closing(sqlite3.connect(self.index_path(), timeout=LOCK_TIMEOUT_S)) as connection:
            indexed = {key.rpartition("\t")[2] for key, in connection.execute("SELECT key FROM package_index")}
        return {number for number in numbers if f"soak-{number}@1.0.0" not in indexed}

    def find_lost(self, numbers):
        """The registry withholds acknowledged packages, so pnpm must take them from its store."""
        missing = self.find_unindexed(numbers)
        indexed = [number for number in numbers if number not in missing]
        for start in range(0, len(indexed), PACKAGES_PER_CHECK):
            missing.update(self.install(indexed[start : start + PACKAGES_PER_CHECK]))
        return sorted(missing)

    def check_integrity(self, _):
        return check_sqlite_file(self.index_path())


DATABASES = {"sqlite": Sqlite, "resets": Resets, "lockless": Lockless, "wal": Wal, "lmdb": Lmdb, "diskcache": Diskcache,
             "pnpm": Pnpm}


def check(database, unfinished_jobs):
    numbers = [int(line) for line in sys.stdin]
    for problem in database.check_integrity(unfinished_jobs):
        report(problem)
    if lost := database.find_lost(numbers):
        report(f"{len(lost)} of {len(numbers)} acknowledged commits are lost or wrong, the first being {lost[0]}")


def main():
    action, settings, numbers = sys.argv[1], Settings(**json.loads(sys.argv[2])), [int(each) for each in sys.argv[3:]]
    try:
        with contextlib.closing(DATABASES[settings.program](settings)) as database:
            if action == "job":
                database.run_job(numbers)
            else:
                check(database, *numbers)
    except (WrongData, OSError, sqlite3.Error, lmdb.Error, diskcache.Timeout) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return WRONG_DATA_STATUS if isinstance(error, WrongData) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
