"""The programs that mapped.py measures. Each runs in a process of its own, in its directory on a mount.

    mapped_jobs.py TITLE SCALE INPUTS prepare | HOST

A job prints a line when it is ready, starts at the end of its standard input, and prints its CPU time in ms. That time
includes its children, but not the start of Python. INPUTS is a local directory, which all runs of a job share.
"""
import contextlib
import dataclasses
import functools
import importlib
import importlib.util
import os
import random
import resource
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

MIB = 1 << 20
ARRAY_BYTES, ROW_BYTES = 256 * MIB, 64 << 10
OBJECTS, OBJECT_BYTES = 8, 2 * MIB
GIT_FILES, GIT_COMMITS = 200, 5
COMMITS, QUERIES = 300, 2000
LMDB_SCAN_BYTES, VALUE_BYTES = 128 * MIB, 1000


@dataclasses.dataclass
class Context:
    scale: float
    inputs: Path
    host: int
    hosts: int

    def scaled(self, count: int) -> int:
        return max(self.hosts, int(count * self.scale))


@dataclasses.dataclass
class Job:
    title: str
    run: Callable[[Context], None]
    prepare: Callable[[Context], None] = lambda _: None  # runs on another mount, so that the job's caches are cold
    programs: tuple[str, ...] = ()
    modules: tuple[str, ...] = ()
    hosts: int = 1

    def missing(self) -> list[str]:
        return ([program for program in self.programs if not shutil.which(program)] +
                [f"python3-{module}" for module in self.modules if not importlib.util.find_spec(module)])


def compile_objects(context: Context) -> None:
    if (context.inputs / "main.o").exists():
        return
    # Null bytes would favour a mount that sends only what has changed.
    (context.inputs / "data").write_bytes(random.Random(1).randbytes(context.scaled(OBJECT_BYTES)))
    sources = {f"data{number}": 'asm(".data; .incbin \\"data\\"");' for number in range(OBJECTS)}
    for name, source in {**sources, "main": "int main(void) { return 0; }"}.items():
        subprocess.run(["cc", "-xc", "-c", "-o", f"{name}.o", "-"], cwd=context.inputs, input=source, text=True, check=True)


def link(linker: str, context: Context) -> None:
    subprocess.run(["cc", f"-fuse-ld={linker}", "-o", "program", *sorted(context.inputs.glob("*.o"))], check=True)


def use_git(context: Context) -> None:
    def git(*arguments: str) -> None:
        environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
        subprocess.run(["git", "-c", "user.name=bench", "-c", "user.email=bench@example.com", "-c", "maintenance.auto=false",
                        *arguments], check=True, stdout=subprocess.DEVNULL, env=environment)

    rng = random.Random(1)
    git("init", "--initial-branch=main")
    for commit in range(GIT_COMMITS):
        for number in range(0, context.scaled(GIT_FILES), commit + 1):
            Path(f"file{number}").write_text(rng.randbytes(2000).hex("\n", 40), "ascii")
        git("add", ".")
        git("commit", "--message", str(commit))
    git("repack", "-adq")
    git("log", "--patch")


def use_sqlite(journal: str, mmap_bytes: int, context: Context) -> None:
    rng, commits = random.Random(1), context.scaled(COMMITS)
    with contextlib.closing(sqlite3.connect("database", isolation_level=None)) as database:
        database.execute(f"PRAGMA journal_mode={journal}")
        database.execute(f"PRAGMA mmap_size={mmap_bytes}")
        database.execute("CREATE TABLE items (id INTEGER PRIMARY KEY, value BLOB)")
        for number in range(commits):
            database.execute("INSERT INTO items VALUES (?, ?)", (number, rng.randbytes(VALUE_BYTES)))
            database.execute("SELECT value FROM items WHERE id = ?", (rng.randint(0, number),)).fetchall()
        for _ in range(context.scaled(QUERIES)):
            database.execute("SELECT value FROM items WHERE id = ?", (rng.randrange(commits),)).fetchall()


def open_lmdb(context: Context, **options):
    map_bytes = 16 * MIB + 2 * context.scaled(LMDB_SCAN_BYTES)
    return sys.modules["lmdb"].open("lmdb", map_size=map_bytes, **options)


def write_lmdb(is_mapped: bool, context: Context) -> None:
    rng = random.Random(1)
    with open_lmdb(context, writemap=is_mapped) as database:
        for _ in range(context.scaled(COMMITS)):
            with database.begin(write=True) as transaction:
                transaction.put(rng.randbytes(8), rng.randbytes(VALUE_BYTES))


def fill_lmdb(context: Context) -> None:
    with open_lmdb(context) as database, database.begin(write=True) as transaction:
        for number in range(context.scaled(LMDB_SCAN_BYTES) // VALUE_BYTES):
            transaction.put(number.to_bytes(8, "big"), bytes([1]) * VALUE_BYTES, append=True)


def scan_lmdb(context: Context) -> None:
    with open_lmdb(context) as database, database.begin() as transaction:
        assert sum(value[-1] for _, value in transaction.cursor()) == context.scaled(LMDB_SCAN_BYTES) // VALUE_BYTES


def map_array(context: Context, mode: str):
    return sys.modules["numpy"].memmap("array", "uint8", mode, shape=(context.scaled(ARRAY_BYTES // ROW_BYTES), ROW_BYTES))


def create_array(context: Context) -> None:
    map_array(context, "w+")


def write_array(context: Context) -> None:
    with open("array", "wb") as file:
        file.writelines(bytes([1]) * ROW_BYTES for _ in range(context.scaled(ARRAY_BYTES // ROW_BYTES)))


def fill_array(mode: str, context: Context) -> None:
    array = map_array(context, mode)
    for row in range(len(array) * context.host // context.hosts, len(array) * (context.host + 1) // context.hosts):
        array[row] = 1
    array.flush()


def read_array(context: Context) -> None:
    assert all(row.min() == 1 for row in map_array(context, "r+"))


JOBS = [
    *(Job(f"link with ld.{linker}", functools.partial(link, linker), compile_objects, ("cc", f"ld.{linker}"))
      for linker in ("bfd", "gold", "lld")),
    Job("git", use_git, programs=("git",)),
    *(Job(f"SQLite, {title}{', mmap_size' * bool(mmap_bytes)}", functools.partial(use_sqlite, journal, mmap_bytes))
      for title, journal in (("WAL", "wal"), ("default journal", "delete")) for mmap_bytes in (0, 256 * MIB)),
    Job("LMDB, commits", functools.partial(write_lmdb, False), modules=("lmdb",)),
    Job("LMDB, commits with writemap", functools.partial(write_lmdb, True), modules=("lmdb",)),
    Job("LMDB, scan", scan_lmdb, fill_lmdb, modules=("lmdb",)),
    Job("numpy, fill", functools.partial(fill_array, "w+"), modules=("numpy",)),
    Job("numpy, read through r+", read_array, write_array, modules=("numpy",)),
    Job("three hosts read through r+", read_array, write_array, modules=("numpy",), hosts=3),
    Job("two hosts fill a half each", functools.partial(fill_array, "r+"), create_array, modules=("numpy",), hosts=2),
]


def cpu_ms() -> float:
    return 1000 * sum(sum(resource.getrusage(who)[:2]) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))


def main(title: str, scale: str, inputs: str, host: str) -> None:
    job = next(job for job in JOBS if job.title == title)
    for module in job.modules:
        importlib.import_module(module)
    print("ready", flush=True)
    sys.stdin.read()

    step, number = (job.prepare, 0) if host == "prepare" else (job.run, int(host))
    before_ms = cpu_ms()
    step(Context(float(scale), Path(inputs), number, job.hosts))
    print(cpu_ms() - before_ms)


if __name__ == "__main__":
    main(*sys.argv[1:])
