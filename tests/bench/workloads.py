"""Workloads that only read, for the parts user and nfs.

A workload creates its input in a local directory. The caller copies that directory to a server, and passes the path of
the copy on a mount to run().
"""
import mmap
import os
import time
from pathlib import Path

from harness import Runner
from remote import GIT, Sources

MIB = 1 << 20


class Workload:
    TITLE = ""
    WARM_UP_RUNS = 3
    PAUSE_S = 0.0  # before each measured run
    operations = 1  # in one run

    def __init__(self, runner: Runner, source: Path, scale: float) -> None:
        self.runner = runner
        source.mkdir(parents=True)
        self.fill(source, scale)

    def fill(self, source: Path, scale: float) -> None:
        raise NotImplementedError

    def run(self, top: Path) -> None:
        raise NotImplementedError

    def warm_up(self, top: Path) -> None:
        for _ in range(self.WARM_UP_RUNS):
            self.run(top)

    def check(self, is_correct: bool) -> None:
        if not is_correct:
            raise SystemExit(f"bench: {self.TITLE} has a wrong result")


class WarmStat(Workload):
    """The paths have four components below the workload's directory."""

    TITLE, FILES, PASSES, EXISTS = "warm stat", 20, 1000, True

    def fill(self, source: Path, scale: float) -> None:
        self.files = max(1, round(self.FILES * scale))  # a slow guest must still repeat each name within its timeout
        self.operations = self.PASSES * self.files
        (source / "a/b/c").mkdir(parents=True)
        for number in range(self.files):
            (source / f"a/b/c/{'file' if self.EXISTS else 'other'}{number}").write_text("value")

    def run(self, top: Path) -> None:
        paths = [f"{top}/a/b/c/file{number}" for number in range(self.files)]
        self.check(sum(map(os.path.exists, paths * self.PASSES)) == self.operations * self.EXISTS)


class MissingName(WarmStat):
    TITLE, EXISTS = "missing name", False


class GitStatus(Workload):
    TITLE, FILES = "git status", 2000
    PAUSE_S = 0.3  # a person does not repeat the command while names with a short timeout are still cached

    def fill(self, source: Path, scale: float) -> None:
        os.rename(Sources(self.runner, max(1, round(self.FILES * scale))).top, source)

    def run(self, top: Path) -> None:
        # The copy has other inode numbers than the index. By default, the first run would read every file.
        self.check(self.runner.run(*GIT, "-c", "core.checkStat=minimal", "-C", str(top), "status", "--porcelain") == "")


class HeaderSearch(Workload):
    """Preprocesses a file whose headers are in the last of several include directories."""

    TITLE, HEADERS, DIRECTORIES = "header search", 200, 4
    operations = 5

    def fill(self, source: Path, scale: float) -> None:
        self.headers = max(1, round(self.HEADERS * scale))
        for number in range(self.DIRECTORIES):
            (source / f"src/include{number}").mkdir(parents=True)
        library = source / f"src/include{self.DIRECTORIES - 1}/library"
        library.mkdir()
        for number in range(self.headers):
            (library / f"{number}.h").write_text(f"int variable{number};\n")
        (source / "main.c").write_text("".join(f"#include <library/{number}.h>\n" for number in range(self.headers)))

    def run(self, top: Path) -> None:
        flags = [f"-I{top}/src/include{number}" for number in range(self.DIRECTORIES)]
        for _ in range(self.operations):
            self.check(self.runner.run("cc", "-E", "-P", *flags, f"{top}/main.c").count("variable") == self.headers)


class LargeRead(Workload):
    """Reads an uncached file in blocks of 128 KiB, as cat does. One operation is one MiB."""

    TITLE, WARM_UP_RUNS, FILE_MIB, BLOCK_BYTES, CHECKED_BYTES = "large read", 0, 64, 128 << 10, 64

    def fill(self, source: Path, scale: float) -> None:
        self.operations, self.pattern = max(1, round(self.FILE_MIB * scale)), os.urandom(MIB)
        (source / "large").write_bytes(self.pattern * self.operations)
        hour_ago_s = time.time() - 3600
        os.utime(source / "large", (hour_ago_s, hour_ago_s))

    def run(self, top: Path) -> None:
        with open(top / "large", "rb", buffering=0) as file:
            self.read_blocks(file)

    def read_blocks(self, file) -> None:
        for offset in range(0, self.operations * MIB, self.BLOCK_BYTES):
            block, start = file.read(self.BLOCK_BYTES), offset % MIB
            self.check(len(block) == self.BLOCK_BYTES and block.startswith(self.pattern[start:start + self.CHECKED_BYTES]))


class MappedRead(LargeRead):
    def run(self, top: Path) -> None:
        with open(top / "large", "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapping:
            self.read_blocks(mapping)
