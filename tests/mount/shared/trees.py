"""Creates trees of small files, and walks them beside a writer.

    trees.py make DIR FILES BYTES     four files in each directory, and four subdirectories
    trees.py race READER WRITER STOP  walks a new tree at READER while changing it at WRITER, until the file STOP exists

`race` prints a line for each round. With EVICTS in the environment, a file may also be absent.
"""
import os
import random
import sys
import threading
from pathlib import Path

RACE_FILES, RACE_BYTES = 84, 6000
EVICTS = "EVICTS" in os.environ


def path_of(number):
    """Returns the relative path of a file. The directories are numbered like the nodes of a heap."""
    parts, directory = [f"f{number % 4}"], number // 4
    while directory:
        parts.append(f"d{(directory - 1) % 4}")
        directory = (directory - 1) // 4
    return Path(*reversed(parts))


def write(path, version, size):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT, 0o644)
    os.write(fd, (b"%09d\n" % version).ljust(size, b"."))
    os.close(fd)


def make(root, files, size):
    for number in range(files):
        path = root / path_of(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        write(path, number, size)


class Round:
    """`versions` has the last completed write of each file. The writer adds files, but removes none."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer
        self.versions = {path_of(number): number for number in range(RACE_FILES)}
        self.is_over = False
        make(writer, RACE_FILES, RACE_BYTES)

    def change(self):
        version = RACE_FILES
        while not self.is_over:
            version += 1
            path = path_of(random.randrange(RACE_FILES))
            if version % 3 == 0:
                path = path.with_name(f"new{version}")
            try:
                write(self.writer / path, version, RACE_BYTES)
            except FileNotFoundError:  # its directory was evicted with the last file
                assert EVICTS
                continue
            self.versions[path] = version

    def check_file(self, path, oldest):
        data = (self.reader / path).read_bytes()
        assert (EVICTS and not data) or int(data[:9]) >= oldest, f"{path} has {data[:9]}, but {oldest} was written"

    def walk(self):
        for number in range(0, RACE_FILES, 4):
            directory = path_of(number).parent
            expected = [path for path in self.versions.copy() if path.parent == directory]
            try:
                names = os.listdir(self.reader / directory)
                for path in expected:
                    assert path.name in names or EVICTS, f"the listing lacks {path}"
                    if path.name in names:
                        self.check_file(path, self.versions[path])
            except FileNotFoundError:
                if not EVICTS:
                    raise

    def run(self):
        thread = threading.Thread(target=self.change, daemon=True)
        thread.start()
        self.walk()
        assert thread.is_alive(), "the writer has failed"
        self.is_over = True
        thread.join()
        self.walk()


def race(reader, writer, stop):
    number = 0
    while not stop.exists():
        number += 1
        Round(reader / f"tree{number}", writer / f"tree{number}").run()
        print(number, flush=True)


if sys.argv[1] == "make":
    make(Path(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4]))
else:
    race(*map(Path, sys.argv[2:]))
