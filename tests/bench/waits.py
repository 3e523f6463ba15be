"""The sequential round trips that a program waits for in each operation on a mount.

Each row works in a directory of its own, which another host has filled. The link is slow, so that the requests of
several threads overlap regardless of the scheduler.
"""
import fcntl
import os
import random
from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple, Optional

from filesystems import Kvfs
from harness import Runner, progress
from network import DelayedLink
from report import Report

ROUND_TRIP_US, FILES, OPERATIONS, THREADS = 50000, 2000, 48, 16
VALUE = bytes(range(250)) * 8
OLD, NEW, DEEP = "{}", "{}.new", "deep/{}/x/y/file"


def read(path: Path) -> None:
    if path.read_bytes() != VALUE:
        raise SystemExit(f"bench: {path} has a wrong value")


def write(path: Path) -> None:
    path.write_bytes(VALUE)


def append(path: Path) -> None:
    with path.open("ab") as file:
        file.write(VALUE)


def publish(path: Path) -> None:
    write(path.with_suffix(".part"))
    path.with_suffix(".part").rename(path)


def lock(path: Path) -> None:
    with path.open("r+b") as file:  # on NFS, an exclusive lock needs write access
        fcntl.flock(file, fcntl.LOCK_EX)


class Row(NamedTuple):
    title: str
    operation: Callable[[Path], object]
    pattern: str  # the path for a file's number; a path without a number is used once
    threads: int = 1
    target: Optional[float] = None

    @property
    def label(self) -> str:
        return self.title + (f", {self.threads} threads" if self.threads > 1 else "")

    def measure(self, link: DelayedLink, top: Path, numbers: list[int]) -> float:
        """Returns the round trips per file."""
        os.stat(top)
        before = link.round_trips()
        with ThreadPoolExecutor(self.threads) as pool:
            list(pool.map(self.operation, dict.fromkeys(top / self.pattern.format(number) for number in numbers)))
        return (link.round_trips() - before) / len(numbers)


def list_rows(runner: Runner, source: Path) -> list[Row]:
    return [
        Row("hit", read, OLD),
        Row("hit", read, OLD, THREADS, 0.2),
        Row("miss", Path.exists, NEW),
        Row("miss", Path.exists, NEW, THREADS, 0.2),
        Row("hit below three cold directories", read, DEEP, target=1.5),
        Row("create", write, NEW),
        Row("create", write, NEW, THREADS),
        Row("overwrite", write, OLD),
        Row("append", append, OLD),
        Row("write and rename", publish, NEW),
        Row("write and rename", publish, NEW, THREADS),
        Row("unlink", Path.unlink, OLD),
        Row("open, flock, close", lock, OLD),
        Row("rm -r, per file", lambda path: runner.run("rm", "-r", str(path)), "tree"),
        Row("cp -a, per file", lambda path: runner.run("cp", "-a", f"{source}/tree", str(path)), "copy"),
    ]


def fill(source: Path, numbers: list[int], files: int = FILES) -> None:
    names = [OLD.format(number) for number in range(files)]
    for name in names + [pattern.format(number) for pattern in (DEEP, "tree/{}") for number in numbers]:
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        write(source / name)


def run(runner: Runner, _options: Namespace, report: Report) -> None:
    link = DelayedLink(runner, ROUND_TRIP_US)
    kvfs, source = Kvfs(runner, link.server), Path(runner.workdir("source"))
    numbers, first = random.Random(1).sample(range(FILES), OPERATIONS), len(report.rows)
    fill(source, numbers)
    mount = Path(kvfs.mount("kvfs", link.client).path)
    for index, row in enumerate(list_rows(runner, source)):
        top = mount / str(index)
        progress(f"waits: {row.label}")
        kvfs.kv("import", str(source), top.name)
        report.beside(row.label, row.measure(link, top, numbers), None, row.target)
    progress("")
    report.table(f"Sequential round trips per operation, for {OPERATIONS} files in a directory of {FILES:,}", first)
