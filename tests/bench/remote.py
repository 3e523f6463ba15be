"""Mounts across a link with a round trip of 1 ms: kvfs against sshfs and MooseFS, each with its default settings.

Each file system is also accessible on the server's host, without the delay. The input of a job is prepared there, so
that the client has not cached it, and the result is checked there, so that it must have reached the server.

kvfs has the tutorial's setup: root mounts three members with TLS. An ordinary user runs all jobs.
"""
import contextlib
import itertools
import os
import random
import subprocess
import time
from argparse import Namespace
from collections.abc import Callable
from typing import NamedTuple, Optional

from durable import Disk
from filesystems import KvfsMembers, MooseFs, Sshfs, has_mount_option
from harness import Runner, progress
from network import DelayedLink
from report import Report

ROUND_TRIP_US = 1000
KVFS, WRITEBACK = "kvfs", "kvfs -o writeback"
PEERS, LOCAL = ("sshfs", "MooseFS"), "a local disk"
COUNTED_FILES, TIMED_FILES, FILES_PER_DIRECTORY, FILE_BYTES_MAX = 500, 100, 25, 4096
COMPILED_FILES = 8
STATS, WRITES, WRITE_BYTES = 1000, 500, 4096
GIT = ("env", "GIT_CONFIG_GLOBAL=/dev/null", "GIT_CONFIG_SYSTEM=/dev/null", "git", "-c", "user.name=bench",
       "-c", "user.email=bench@example.org", "-c", "safe.directory=*")


class Place(NamedTuple):
    """One directory of a file system, as the client's host and the server's host see it."""
    name: str
    client: str
    server: str

    def mkdir(self, name: str) -> "Place":
        os.mkdir(f"{self.server}/{name}")
        return Place(self.name, f"{self.client}/{name}", f"{self.server}/{name}")

    def check(self, is_correct: bool, job: str) -> None:
        if not is_correct:
            raise SystemExit(f"bench: {job} on {self.name} has a wrong result")


class Testbed:
    """The three servers on one end of the link, and their mounts on the other."""

    def __init__(self, runner: Runner) -> None:
        self.link = DelayedLink(runner, ROUND_TRIP_US)
        client, server = self.link.client, self.link.server
        self.kvfs, sshfs, moosefs = KvfsMembers(runner, server), Sshfs(runner, server), MooseFs(runner, server)
        self.places: dict[str, Place] = {}
        local = self.kvfs.mount("kvfs.local", server).path
        variants: dict[str, tuple[str, ...]] = {KVFS: ()}
        if has_mount_option(runner, "writeback"):
            variants[WRITEBACK] = ("-o", "writeback")
        else:
            print(f"Skipping the rows of {WRITEBACK}: these programs do not have that option")
        for name, options in variants.items():
            self.add(name, self.kvfs.mount(name.split()[-1], client, *options).path, local)
        self.add("sshfs", sshfs.mount("sshfs", client).path, sshfs.directory)
        self.add("MooseFS", moosefs.mount("moosefs", client).path, moosefs.mount("moosefs.local", server).path)

    def add(self, name: str, client: str, server: str) -> None:
        self.places[name] = Place(name, client, server)


def read_tree(top: str) -> dict[str, bytes]:
    """Returns the contents of all files below a directory, except those in .git."""
    files = {}
    for directory, subdirectories, names in os.walk(top):
        subdirectories[:] = [name for name in subdirectories if name != ".git"]
        for path in (os.path.join(directory, name) for name in names):
            with open(path, "rb") as file:
                files[os.path.relpath(path, top)] = file.read()
    return files


class Sources:
    """A generated tree of C files of up to 4 KiB, as a directory, a tar archive and a git repository."""

    def __init__(self, runner: Runner, count: int) -> None:
        self.runner, self.top = runner, runner.workdir("sources")
        self.archive, rng = f"{self.top}.tar", random.Random(1)
        for number in range(count):
            directory = f"{self.top}/dir{number // FILES_PER_DIRECTORY:02}"
            os.makedirs(directory, exist_ok=True)
            code = f"int function{number}(void) {{ return {number}; }}\n"
            with open(f"{directory}/file{number:03}.c", "w", encoding="ascii") as file:
                file.write(f"{code}// {rng.randbytes(rng.randrange((FILE_BYTES_MAX - len(code) - 4) // 2)).hex()}\n")
        self.files, hour_ago_s = read_tree(self.top), time.time() - 3600
        for name in self.files:  # git reads a file again if it is as new as the index
            os.utime(f"{self.top}/{name}", (hour_ago_s, hour_ago_s))
        runner.run("tar", "-C", self.top, "-cf", self.archive, ".")
        for command in ("init", "add .", "commit -m sources", "gc"):
            runner.run(*GIT, "-C", self.top, *command.split())

    def extract(self, directory: str) -> None:
        self.runner.run("tar", "-C", directory, "-xf", self.archive)

    def check_copy(self, place: Place, job: str) -> None:
        place.check(read_tree(place.server) == self.files, job)


# --- the part `trips` ---

class Count(NamedTuple):
    round_trips: int
    requests: int  # that kvcored has received


def write_blocks(path: str, data: bytes) -> None:
    with open(path, "wb", buffering=0) as file:
        for offset in range(0, len(data), WRITE_BYTES):
            file.write(data[offset:offset + WRITE_BYTES])


def count_jobs(bed: Testbed, sources: Sources, top: Place) -> dict[str, Count]:
    counts = {}

    def count(job: str, action: Callable[[], object]) -> None:
        progress(f"trips: {job}, {top.name}")
        requests, round_trips = bed.kvfs.requests(), bed.link.round_trips()
        action()
        round_trips = bed.link.round_trips() - round_trips
        counts[job] = Count(round_trips, bed.kvfs.requests() - requests)

    def read_all(place: Place) -> None:
        place.check(read_tree(place.client) == sources.files, "reading all files")

    prefix = top.name.split()[-1]
    old, new = top.mkdir(f"{prefix}.old"), top.mkdir(f"{prefix}.new")
    if top.name != WRITEBACK:
        sources.extract(old.server)
        count("first read", lambda: read_all(old))
        count("second read", lambda: read_all(old))
        path = f"{old.client}/{min(sources.files)}"
        os.stat(path)
        count("stat", lambda: [os.stat(path) for _ in range(STATS)])
    count("tar", lambda: sources.extract(new.client))
    count("read after write", lambda: read_all(new))
    sources.check_copy(new, "tar x")
    blocks, data = top.mkdir(f"{prefix}.blocks"), os.urandom(WRITES * WRITE_BYTES)
    count("writes", lambda: write_blocks(f"{blocks.client}/file", data))
    top.check(read_tree(blocks.server) == {"file": data}, "writing in blocks")
    return counts


def trips(runner: Runner, _options: Namespace, report: Report) -> None:
    """Counts round trips. They hardly vary, so there is one round, at a fixed scale."""
    bed = Testbed(runner)

    def count_all() -> dict[str, dict[str, Count]]:
        sources = Sources(runner, COUNTED_FILES)
        return {name: count_jobs(bed, sources, place) for name, place in bed.places.items()}

    counts = runner.as_user(count_all)
    progress("")
    first = len(report.rows)

    def add(title: str, job: str, name: str, target: Optional[float], per: int = 1) -> None:
        if name in counts:
            digits = 0 if per == 1 else 2
            sshfs, moosefs = (counts[peer][job].round_trips / per for peer in PEERS)
            round_trips, requests = (number / per for number in counts[name][job])
            report.beside(f"{name}: {title}", round_trips, sshfs, target, digits,
                          f"MooseFS: {moosefs:,.{digits}f}; requests of kvfs: {requests:,.{digits}f}")

    add(f"{STATS:,} warm stats of one file", "stat", KVFS, 5)
    add("reading all files again", "second read", KVFS, 25)
    add("reading all files for the first time", "first read", KVFS, 125)
    add("reading files that this mount has just written", "read after write", KVFS, 25)
    for name, tar_target, writes_target in (KVFS, None, None), (WRITEBACK, 2.5, 15):
        add("tar x, per file", "tar", name, tar_target, COUNTED_FILES)
        add(f"{WRITES} writes of 4 KiB", "writes", name, writes_target)
    report.table(f"Sequential round trips beside sshfs, for {COUNTED_FILES} files of up to 4 KiB in "
                 f"{COUNTED_FILES // FILES_PER_DIRECTORY} directories", first)


# --- the part `network` ---

class Jobs:
    """Each job gets an empty directory, checks its result, and returns its time in seconds."""

    def __init__(self, runner: Runner, sources: Sources) -> None:
        self.runner, self.sources = runner, sources
        self.compiled = sorted(sources.files)[:COMPILED_FILES]
        self.cache, self.built = runner.workdir("ccache"), runner.workdir("built")
        sources.extract(self.built)
        self.build(self.built, self.cache)

    def tar(self, place: Place) -> float:
        took_s = seconds_of(lambda: self.sources.extract(place.client))
        self.sources.check_copy(place, "tar x")
        return took_s

    def clone(self, place: Place) -> float:
        took_s = seconds_of(lambda: self.runner.run(*GIT, "clone", f"file://{self.sources.top}", place.client))
        self.sources.check_copy(place, "git clone")
        self.runner.run(*GIT, "-C", place.server, "fsck", "--strict")
        return took_s

    def grep(self, place: Place) -> float:
        self.sources.extract(place.server)
        start_s = time.monotonic()
        found = self.runner.run("grep", "-rh", "function", place.client).encode().splitlines()
        took_s = time.monotonic() - start_s
        place.check(sorted(found) == sorted(text.splitlines()[0] for text in self.sources.files.values()), "grep -r")
        return took_s

    def build(self, directory: str, cache: str) -> list[str]:
        """Compiles through ccache. Returns ccache's log of hits and misses."""
        log = f"{self.runner.temp}/ccache.log"
        environment = {"PATH": os.defpath, "CCACHE_DIR": cache, "CCACHE_STATSLOG": log,
                       "CCACHE_TEMPDIR": self.runner.temp}
        for source in self.compiled:
            subprocess.run(["ccache", "cc", "-O2", "-c", source, "-o", source[:-1] + "o"], cwd=directory,
                           env=environment, check=True)
        with open(log, encoding="ascii") as file:
            events = file.read().split()
        os.unlink(log)
        return events

    def ccache(self, place: Place) -> float:
        """The sources, the objects and the cache are on the mount. Another host has filled the cache."""
        tree, cache = place.mkdir("tree"), place.mkdir("cache")
        self.runner.run("tar", "-C", tree.server, "-xf", self.sources.archive, *(f"./{name}" for name in self.compiled))
        self.runner.run("cp", "-R", f"{self.cache}/.", cache.server)
        start_s = time.monotonic()
        events = self.build(tree.client, cache.client)
        took_s = time.monotonic() - start_s
        expected = {name: data for name, data in read_tree(self.built).items() if name[:-1] + "c" in self.compiled}
        hits = events.count("direct_cache_hit") + events.count("preprocessed_cache_hit")
        place.check(read_tree(tree.server) == expected and hits == len(self.compiled), "the ccache build")
        return took_s


def seconds_of(action: Callable[[], object]) -> float:
    start_s = time.monotonic()
    action()
    return time.monotonic() - start_s


def time_jobs(runner: Runner, bed: Testbed, files: int, rounds: int) -> dict[str, dict[str, list[float]]]:
    """Returns the seconds of each job, on each file system, in each round."""
    jobs = Jobs(runner, Sources(runner, files))
    titles = {"tar x": jobs.tar, "git clone": jobs.clone, "grep -r": jobs.grep,
              f"ccache build, {COMPILED_FILES} hits": jobs.ccache}
    took_s: dict[str, dict[str, list[float]]] = {title: {} for title in titles}
    with contextlib.closing(Disk()) as disk:
        places = {**bed.places, LOCAL: Place(LOCAL, disk.top, disk.top)}
        for number, (title, job) in itertools.product(range(rounds), titles.items()):
            for name, top in places.items():
                progress(f"network: {title}, {name}")
                place = top.mkdir(f"{name.split()[-1]}.{job.__name__}.{number}")
                took_s[title].setdefault(name, []).append(job(place))
    progress("")
    return took_s


def network(runner: Runner, options: Namespace, report: Report) -> None:
    files, first = max(COMPILED_FILES, int(TIMED_FILES * options.scale)), len(report.rows)
    bed = Testbed(runner)
    for title, took_s in runner.as_user(lambda: time_jobs(runner, bed, files, options.rounds)).items():
        for name in (name for name in bed.places if name not in PEERS):
            for peer in *PEERS, LOCAL:
                report.add(f"{title}: {name} / {peer}", took_s[name], took_s[peer], None, digits=3)
    report.beside("measured round trip of the link, ms", bed.link.measure_ms(), None, None, digits=3)
    report.table(f"Programs on a tree of {files} files, across a link with a round trip of "
                 f"{ROUND_TRIP_US / 1000:g} ms: seconds", first)
