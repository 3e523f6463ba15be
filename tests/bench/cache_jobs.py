"""The rows of the part circumstances: jobs on a shared build cache, with their inputs and their expected results.

A job is a shell command that the ordinary user runs in an empty local directory, without a network.

    $TESTED   the job's directory on the mount. Another user of the same group has put the input there.
    $INPUT    a local copy of that input
    $PASS     cold or warm
    $HOST     a name that differs between two hosts that run the job at the same time

Each job runs twice on a new mount: cold, and then warm. It must print and write the same as on a local file system.

    tar, symlinks        reads a tree of 500 small files; the same with 500 symlinks
    grep                 searches 50 files of 130 KiB
    cc                   compiles a file that includes 19 system headers
    ccache               gets 12 hits from remote storage, and stores two results
    venv                 starts Python from a virtual environment, and imports 120 modules
    npm                  installs 20 packages from npm's cache
    git                  runs `git status` in a tree of 500 files
    sqlite, sqlite-wal   runs 20 queries, with a rollback journal or in WAL mode
    rewrite              overwrites 60 small files in 12 directories
    unpack               extracts an archive of 50 files
    link                 writes a program that it links from 20 local objects
"""
import base64
import hashlib
import json
import os
import random
import shutil
import sqlite3
import subprocess
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from harness import GID, UID, Runner
from tree_jobs import finish_input, make_packages, write

PASSES = "cold", "warm"
OWNER_UID, NEIGHBOUR_UID, BUILDERS_GID = 5001, 5002, 5000
RECIPE_ACL = f"group:{BUILDERS_GID}:rwX,default:group:{BUILDERS_GID}:rwX"
JOB_TIMEOUT_S = 120
PYTHON = "/usr/bin/python3"
HEADERS = ("stdio stdlib string unistd fcntl pthread signal math netdb dirent time poll sys/stat sys/epoll sys/mman "
           "arpa/inet netinet/tcp linux/fs").split()
LARGE_FILES, LARGE_FILE_BYTES = 50, 128 << 10  # GNU grep searches a file above 96 KiB for holes
CCACHE_HITS, CCACHE_MISSES, NPM_PACKAGES, OBJECTS = 12, 2, 20, 20
DATABASE_ROWS, QUERIES = 10000, 20


def as_user(uid: int) -> list[str]:
    """Returns the prefix of a command for a member of the group that shares the cache."""
    return ["setpriv", f"--reuid={uid}", f"--regid={GID}", f"--groups={BUILDERS_GID}"]


def shell(command: str, directory: Path, *prefix: str, **variables: object) -> str:
    """Returns the command's standard output."""
    environment = {"PATH": "/usr/local/bin:/usr/bin:/bin", "LC_ALL": "C", "HOME": directory, "TMPDIR": directory, **variables}
    done = subprocess.run(["timeout", "-s", "KILL", str(JOB_TIMEOUT_S), "unshare", "--net", *prefix, "bash", "-euo", "pipefail",
                           "-c", command], cwd=directory, env={name: str(value) for name, value in environment.items()},
                          umask=0o002, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"bench: {command}: {done.stderr.strip()[-1000:] or done.returncode}")
    return done.stdout


# --- inputs ---

def make_tree(top: Path) -> None:
    make_packages(top, 0.5)


def make_symlinks(top: Path) -> None:
    """A tree of files, and a second tree with a symlink to each of them, as pnpm and Bazel create it."""
    make_tree(top / "store")
    for path in sorted((top / "store").rglob("*.*")):
        link = top / "links" / path.relative_to(top / "store")
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(os.path.relpath(path, link.parent))


def make_large_files(top: Path) -> None:
    rng = random.Random(1)
    for number in range(LARGE_FILES):
        write(top / f"{number % 5}/{number}.log", rng.randbytes(LARGE_FILE_BYTES // 2).hex("\n", 32))
    finish_input(top)


def make_headers(top: Path) -> None:
    """Copies the system's headers that the source file needs."""
    write(top / "main.c", "".join(f"#include <{name}.h>\n" for name in HEADERS) + "int main(void) { return EINTR; }\n")
    shell("cc -include errno.h -M main.c | grep -o '/usr/include/[^ ]*' | sort -u | xargs cp -L --parents -t .", top)
    finish_input(top)


COMPILE = '''include=$TESTED/usr/include
cc -nostdinc -I"$include/$(cc -print-multiarch)" -I"$include" -I"$(cc -print-file-name=include)" -include errno.h \\
    -c "$TESTED/main.c"
cksum main.o'''

CCACHE_HITS_COMMAND = f'''export CCACHE_REMOTE_STORAGE=file:$TESTED CCACHE_REMOTE_ONLY=1
compile() {{ echo "int $1(void) {{ return 0; }}" >$1.c; ccache cc -c $1.c; }}
for number in $(seq {CCACHE_HITS}); do compile old$number; done'''

CCACHE = f'''{CCACHE_HITS_COMMAND}
ccache --print-stats | grep -E '^(direct_cache_hit|cache_miss)'
for number in $(seq {CCACHE_MISSES}); do compile $PASS$number; done
cksum *.o'''


def make_ccache(top: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        shell(CCACHE_HITS_COMMAND, Path(scratch), TESTED=top)
    finish_input(top)


def make_venv(top: Path) -> None:
    """The package `app` imports two thirds of the modules of ten other packages."""
    shell(f"{PYTHON} -m venv --without-pip .", top)
    site, rng = next(top.glob("lib/*/site-packages")), random.Random(1)
    modules = [f"package{package}.module{module}" for package in range(10) for module in range(18)]
    for module in modules:
        path = site / f"{module.replace('.', '/')}.py"
        write(path, f'"""{rng.randbytes(rng.randrange(4000)).hex()}"""\nVALUE = len(__doc__)\n')
        write(path.with_name("__init__.py"), "")
    write(site / "app/__init__.py", "TOTAL = 0\n" + "".join(f"import {module}\nTOTAL += {module}.VALUE\n"
                                                            for module in rng.sample(modules, len(modules) * 2 // 3)))
    finish_input(site)
    shell(f"{PYTHON} -m compileall -q lib", top)


NPM = 'npm --offline --no-audit --no-fund --no-update-notifier --logs-max=0 --cache "$TESTED/cache"'


def make_npm_cache(top: Path) -> None:
    """A cache with all packages of a lock file. npm finds them by their digests, and needs no registry."""
    dependencies = {f"package{number}": "1.0.0" for number in range(NPM_PACKAGES)}
    locked: dict[str, object] = {"": {"dependencies": dependencies}}
    with tempfile.TemporaryDirectory() as directory:
        scratch, rng = Path(directory), random.Random(1)
        for name, version in dependencies.items():
            write(scratch / "package/package.json", json.dumps({"name": name, "version": version}))
            write(scratch / "package/index.js", f"// {rng.randbytes(10000).hex()}\n")
            with tarfile.open(scratch / f"{name}.tgz", "w:gz") as archive:
                archive.add(scratch / "package", "package")
            digest = base64.b64encode(hashlib.sha512((scratch / f"{name}.tgz").read_bytes()).digest()).decode()
            locked[f"node_modules/{name}"] = {"version": version, "resolved": f"http://localhost/{name}.tgz",
                                              "integrity": f"sha512-{digest}"}
        shell(f"{NPM} cache add ./*.tgz", scratch, TESTED=top)
    write(top / "package.json", json.dumps({"dependencies": dependencies}))
    write(top / "package-lock.json", json.dumps({"lockfileVersion": 3, "packages": locked}))
    finish_input(top)


def make_repository(top: Path) -> None:
    """The index must stay valid in a copy, which has other inode numbers and ctimes."""
    make_tree(top)
    shell("git init -q --template=; git config core.checkStat minimal; git config core.trustCtime false; git add .;"
          "git -c user.name=bench -c user.email=bench@localhost commit -qm input; git repack -qad;"
          "echo changed >>main.js; echo new >untracked", top)


def make_database(top: Path, journal_mode: str = "delete") -> None:
    rng, database = random.Random(1), sqlite3.connect(top / "index.db")
    database.execute(f"pragma journal_mode = {journal_mode}")
    database.execute("create table results (id integer primary key, digest text)")
    database.executemany("insert into results (digest) values (?)", ([rng.randbytes(64).hex()] for _ in range(DATABASE_ROWS)))
    database.commit()
    database.close()
    write(top / "queries.sql", "".join(f"select digest from results where id = {number};\n"
                                       for number in rng.sample(range(1, DATABASE_ROWS), QUERIES)))
    finish_input(top)


QUERY = 'sqlite3 -bail -cmd ".timeout 60000" "$TESTED/index.db" <"$INPUT/queries.sql"'


def make_small_files(top: Path) -> None:
    for number in range(60):
        write(top / f"{number % 12}/{number}", "input\n")
    finish_input(top)


def make_archive(top: Path) -> None:
    make_packages(top / "tree", 0.05)
    shell("tar -C tree -cf tree.tar .; rm -r tree", top)


def make_objects(top: Path) -> None:
    for number in range(OBJECTS):
        write(top / f"{number}.c", "int printf(const char *, ...);\n" + "".join(
            f'int f{number}_{line}(int x) {{ return printf("{line} %d", x); }}\n' for line in range(50)))
    write(top / "main.c", "int main(void) { return 0; }\n")
    shell("cc -g -c *.c; rm *.c", top)


# --- jobs ---

class Job(NamedTuple):
    name: str
    make_input: Callable[[Path], None]
    command: str
    needs: tuple[str, ...] = ()
    check: str = ""  # prints what the job has written; it runs on another mount, and is not measured

    def missing(self) -> list[str]:
        return [program for program in self.needs if not shutil.which(program)]


READ_TREE = 'tar -C "$TESTED" --sort=name --mtime=@0 --mode=0 -c . | cksum'
JOBS = [
    Job("tar", make_tree, READ_TREE),
    Job("symlinks", make_symlinks, READ_TREE),
    Job("grep", make_large_files, 'cd "$TESTED"; grep -rc abc . | sort'),
    Job("cc", make_headers, COMPILE, ("cc",)),
    Job("ccache", make_ccache, CCACHE, ("cc", "ccache"), 'find "$TESTED" -type f | wc -l'),
    Job("venv", make_venv, '"$TESTED/bin/python" -c "import app; print(app.TOTAL)"', (PYTHON,)),
    Job("npm", make_npm_cache, f'cp "$INPUT"/package*.json .; {NPM} ci >&2; cksum node_modules/*/index.js', ("npm",)),
    Job("git", make_repository, 'git config --global safe.directory "*"; git -C "$TESTED" status --short', ("git",)),
    Job("sqlite", make_database, QUERY, ("sqlite3",)),
    Job("sqlite-wal", lambda top: make_database(top, "wal"), QUERY, ("sqlite3",)),
    Job("rewrite", make_small_files, 'cd "$INPUT"; for name in */*; do echo $PASS $name >"$TESTED/$name"; done',
        check='cat "$TESTED"/*/*'),
    Job("unpack", make_archive, 'mkdir "$TESTED/$PASS.$HOST"; tar -C "$TESTED/$PASS.$HOST" -xf "$INPUT/tree.tar"',
        check='cd "$TESTED/$PASS.$HOST"; find . -type f | sort | xargs cksum'),
    Job("link", make_objects, 'cc -o "$TESTED/$PASS.$HOST" "$INPUT"/*.o', ("cc",), 'cksum <"$TESTED/$PASS.$HOST"'),
]


class PreparedJob:
    """A job with its input, and with the results that it has on a local file system."""

    def __init__(self, runner: Runner, job: Job) -> None:
        self.job, self.name = job, job.name
        self.top = Path(runner.workdir(job.name))
        self.input, self.input_with_acl, local = self.top / "input", self.top / "acl", self.top / "local"
        self.input.mkdir()
        job.make_input(self.input)
        shell(f"chmod 755 . ..; chown -hR {OWNER_UID}:{BUILDERS_GID} input; chmod -R ug=rwX,o=rX input;"
              f"cp -a input local; cp -a input acl; setfacl -R -m {RECIPE_ACL} acl", self.top)

        self.expected = {(pass_name, command): self.execute(command, local, pass_name)
                         for pass_name in PASSES for command in (job.command, job.check) if command}

    def execute(self, command: str, tested: Path, pass_name: str, host: str = "a") -> str:
        with tempfile.TemporaryDirectory(dir=self.top) as directory:
            os.chown(directory, UID, GID)
            return shell(command, Path(directory), *as_user(UID), TESTED=tested, INPUT=self.input, PASS=pass_name, HOST=host)

    def verify(self, command: str, tested: Path, pass_name: str, host: str = "a") -> None:
        if self.execute(command, tested, pass_name, host) != self.expected[pass_name, command]:
            raise SystemExit(f"bench: {pass_name} {self.name} has another result than on a local file system")

    def run(self, tested: Path, pass_name: str, host: str = "a") -> None:
        self.verify(self.job.command, tested, pass_name, host)

    def check_writes(self, tested: Path, pass_name: str) -> None:
        if self.job.check:
            self.verify(self.job.check, tested, pass_name)
