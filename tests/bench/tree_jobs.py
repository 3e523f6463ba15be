"""Whole jobs on trees of small files, for the parts trees and nfs.

A job is a shell command that the ordinary user runs in an empty local directory. $TESTED is a directory on the file
system under test, where another host has put the job's input. $PACKAGES is a local tree of packages.

The tree imitates node_modules. It has 1,000 generated files with 2.5 MiB, in 80 packages and 273 directories. pandas
and its dependencies are copied from Debian's packages.

Each job first runs on a local file system. On the mount, it must print the same output, and produce the same names,
contents, modes and owners. A copy must also preserve the same mtimes. What a job writes to the store is read through a
second mount.

Guards are jobs that use little of a tree, and so show what prefetching wastes. They read 60 of 6,000 objects of a build
cache, one file, or the package.json of 40 packages, or they run find.
"""
import hashlib
import json
import os
import random
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, Optional

from harness import GID, UID, Runner

PACKAGE_FILES, CACHE_FILES, CACHE_FILE_BYTES, CACHE_FILES_PER_READ = 1000, 6000, 8000, 100
MODULES_MAX, MODULE_BYTES_MEDIAN, MODULE_BYTES_MAX = 120, 1500, 256 << 10
NEW_DIRECTORY_SHARE, REQUIRED_SHARE = 0.15, 2 / 3
INPUT_MTIME_S = 1_700_000_000
PYTHON_LIBRARY = Path("/usr/lib/python3/dist-packages")
PANDAS_MODULES = ("pandas", "numpy", "dateutil", "pytz", "six.py")


# --- inputs ---

def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, "ascii")


def finish_input(top: Path) -> None:
    """Gives all files one old mtime, so that a result shows whether a job has preserved it."""
    for path in top.rglob("*"):
        os.utime(path, (INPUT_MTIME_S, INPUT_MTIME_S))


def write_module(path: Path, rng: random.Random, required: list[str]) -> None:
    """The module exports a sum over all modules that it loads, so the program's output depends on each of them."""
    size = min(round(MODULE_BYTES_MEDIAN * rng.lognormvariate(0, 1.3)), MODULE_BYTES_MAX)
    terms = [str(size), *(f"require('{name}')" for name in required if rng.random() < REQUIRED_SHARE)]
    write(path, f"/* {rng.randbytes(size // 2).hex()} */\nmodule.exports = {' + '.join(terms)};\n")


def write_package(top: Path, rng: random.Random, modules: int) -> None:
    directory, names = Path("lib"), []
    for number in range(modules):
        if rng.random() < NEW_DIRECTORY_SHARE:
            directory = rng.choice([directory, *directory.parents]) / f"part{number}"
        names.append(f"./{directory}/module{number}.js")
        write_module(top / names[-1], rng, [])
    write_module(top / "index.js", rng, names)
    write(top / "package.json", json.dumps({"name": top.name, "main": "index.js"}))
    write(top / "README.md", rng.randbytes(MODULE_BYTES_MEDIAN // 2).hex())


def make_packages(top: Path, scale: float) -> None:
    """A project's node_modules: most packages have a few files, and some have many directories."""
    rng, remaining, files_besides_modules = random.Random(1), round(PACKAGE_FILES * scale) - 1, 3
    names: list[str] = []
    while remaining > 0:
        modules = min(int(2 * rng.paretovariate(0.9)) - 1, MODULES_MAX)
        if remaining - modules < 2 * files_besides_modules:  # no room for another package
            modules = max(0, remaining - files_besides_modules)
        names.append(f"package{len(names)}")
        write_package(top / "node_modules" / names[-1], rng, modules)
        remaining -= files_besides_modules + modules
    write_module(top / "main.js", rng, names)
    finish_input(top)


def make_build_cache(top: Path, scale: float) -> None:
    """Objects in 16 × 16 directories, as in ccache. The file `needed` lists those of one build."""
    rng, names = random.Random(1), []
    for _ in range(max(1, round(CACHE_FILES * scale))):
        digest = rng.randbytes(16).hex()
        names.append(f"{digest[0]}/{digest[1]}/{digest[2:]}")
        write(top / names[-1], rng.randbytes(CACHE_FILE_BYTES // 2).hex())
    write(top / "needed", "\n".join(names[::CACHE_FILES_PER_READ]))
    finish_input(top)


def copy_pandas(top: Path, _scale: float) -> None:
    """Preserves the mtimes, because Python would otherwise compile each module again."""
    subprocess.run(["cp", "-a", *(PYTHON_LIBRARY / name for name in PANDAS_MODULES), top], check=True)


def make_nothing(_top: Path, _scale: float) -> None:
    pass


# --- jobs ---

class Job(NamedTuple):
    title: str
    command: str
    make_input: Callable[[Path, float], None] = make_packages
    target: Optional[int] = None  # in round trips, at scale 1
    needs: tuple[str, ...] = ()  # programs, or absolute paths
    unpack: str = ""  # a command that turns the output into files that can be compared; it is not measured
    writes: bool = False  # to $TESTED
    options: tuple[str, ...] = ()  # of the mount
    is_warm: bool = False  # runs once before it is measured
    has_root_acl: bool = False

    def missing(self) -> list[str]:
        return [name for name in self.needs if not (os.path.exists(name) if os.path.isabs(name) else shutil.which(name))]


COPY_OUT = Job("cp -r of a cold tree", 'cp -r "$TESTED/node_modules" "$TESTED/main.js" .', target=70)
REMOVE = Job("rm -r of a cold tree", 'rm -r "$TESTED/node_modules"', target=1350, writes=True)
COPY_IN = Job("cp -a of a tree", 'cp -a "$PACKAGES" "$TESTED/copy"', make_nothing, writes=True)
JOBS = [
    COPY_OUT,
    Job("tar c of a cold tree", 'tar -C "$TESTED" -cf tar node_modules main.js', target=70, unpack="tar -xf tar; rm tar"),
    Job("rsync of a cold tree", 'rsync -a "$TESTED/" .', target=70, needs=("rsync",)),
    Job("node's require of a cold tree", 'node -p "require(process.env.TESTED + \'/main.js\')"', target=70,
        needs=("node",)),
    # -S hides the host's own copy of pandas.
    Job("importing pandas", 'PYTHONPATH=$TESTED /usr/bin/python3 -BS -c "import pandas; print(pandas.Series([1, 2]))"',
        copy_pandas, 330, tuple(str(PYTHON_LIBRARY / name) for name in PANDAS_MODULES)),
    REMOVE,
    COPY_IN._replace(title=f"{COPY_IN.title}, with writeback", target=2450, options=("-o", "writeback")),
    # The target allows for heartbeats, which the relay counts too.
    Job("2,000 warm stats, with an ACL on the mount point", 'for i in $(seq 2000); do test -s "$TESTED/main.js"; done',
        target=5, needs=("setfacl",), is_warm=True, has_root_acl=True),
    # These jobs use little of a tree, so they show what prefetching wastes.
    Job("guard: 1 % of a build cache", 'cd "$TESTED"; xargs cksum <needed', make_build_cache),
    Job("guard: one file", 'cat "$TESTED/node_modules/package0/index.js"'),
    Job("guard: 40 manifests", 'printf "%s\\0" "$TESTED"/node_modules/* | head -zn 40 | xargs -0I@ cat @/package.json'),
    Job("guard: find", 'cd "$TESTED"; find . -type f -size +1 | sort'),
]


# --- running and checking ---

def describe_tree(top: Path) -> dict[str, object]:
    """Returns, for each path, the mode, the owner, whether it has the input's mtime, and a file's digest."""
    tree: dict[str, object] = {}
    for path in top.rglob("*"):
        status, digest = path.lstat(), hashlib.sha256(path.read_bytes()).digest() if path.is_file() else None
        tree[str(path.relative_to(top))] = status.st_mode, status.st_uid, status.st_mtime == INPUT_MTIME_S, digest
    return tree


class PreparedJob:
    """A job with its input, and with the result that it has on a local file system."""

    def __init__(self, runner: Runner, job: Job, scale: float) -> None:
        self.runner, self.job = runner, job
        self.top = Path(runner.user_workdir(job.title.replace(" ", "_")))
        self.input, self.packages, self.output = self.top / "input", self.top / "packages", self.top / "output"
        for directory, make in (self.input, job.make_input), (self.packages, make_packages):
            directory.mkdir()
            make(directory, scale)
        os.utime(self.packages, (INPUT_MTIME_S, INPUT_MTIME_S))
        self.output.mkdir()
        runner.run("chown", "-hR", f"{UID}:{GID}", str(self.top))
        local = self.top / "local"
        runner.run("cp", "-a", str(self.input), str(local))
        self.expected = self.collect_result(self.run(local), local)

    def shell(self, command: str, *variables: str) -> str:
        as_user = ["setpriv", f"--reuid={UID}", f"--regid={GID}", "--clear-groups"] if os.geteuid() == 0 else []
        return self.runner.run(*as_user, "env", "-i", "-C", str(self.output), f"PATH={os.environ['PATH']}", "LC_ALL=C",
                               "OPENBLAS_NUM_THREADS=1", *variables, "sh", "-ec", command)

    def run(self, tested: Path) -> str:
        """Returns the job's standard output."""
        return self.shell(self.job.command, f"TESTED={tested}", f"PACKAGES={self.packages}")

    def collect_result(self, stdout: str, tested: Path) -> tuple[object, ...]:
        """Also empties the local directory for the next run."""
        if self.job.unpack:
            self.shell(self.job.unpack)
        result = stdout, describe_tree(self.output), describe_tree(tested) if self.job.writes else None
        self.shell("find . -mindepth 1 -delete")
        return result

    def check(self, stdout: str, tested: Path, subject: str) -> None:
        if self.collect_result(stdout, tested) != self.expected:
            raise SystemExit(f"bench: {self.job.title} has another result on {subject} than on a local file system")
