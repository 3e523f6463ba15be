"""The programs that use the cache. run.py starts this file once for each program and host:

    programs.py SETTINGS        the fields of Settings, as JSON

The process reads Zipf-distributed entries until its standard input closes, and verifies each one. After each step it prints
a line of JSON: hits, misses, seconds taken, error messages.

Caches hide most I/O errors and treat them as misses. Each class therefore also collects the errors that its program hides.
An entry that is missing when it is read is a miss, not an error.
"""
import errno
import fcntl
import hashlib
import itertools
import json
import logging
import os
import random
import re
import select
import shutil
import subprocess
import sys
import time
import warnings
from pathlib import Path
from typing import NamedTuple

import joblib
from joblib._store_backends import FileSystemStoreBackend

import registry
from topology import BIN, CACHE, PASSWORD, connect

ZIPF_EXPONENT = 0.9
COMMAND_TIMEOUT_S = 120
WRONG_CONTENTS = "wrong contents"  # starts each such error message
# What a failing mount returns. ENOENT and EEXIST are absent because programs provoke them in normal operation.
IO_ERRORS = re.compile("|".join(rf"\b{errno.errorcode[code]}\b|{os.strerror(code)}" for code in (
    errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.ESTALE, errno.ENOTCONN, errno.ETIMEDOUT, errno.ENOMEM, errno.EXDEV,
    errno.EACCES, errno.EPERM, errno.EBUSY, errno.EROFS, errno.ENOLCK)))


class Settings(NamedTuple):
    program: str
    host: int
    seed: int
    data_bytes: int  # total size of this program's entries
    pace: float  # a factor on STEPS_PER_S
    cache: str  # the path of CACHE on this host
    scratch: str  # a local directory, shared by the hosts
    store: str
    proxy: str
    registry: str


def payload(label, entry, mean_bytes):
    """Returns incompressible bytes, between a quarter and seven quarters of the mean in length."""
    generator = random.Random(f"{label} {entry}")
    return generator.randbytes(generator.randint(mean_bytes // 4, mean_bytes * 7 // 4))


class Program:
    ENTRY_BYTES = 0  # mean size
    STEPS_PER_S = 0.0
    ZIPF_EXPONENT = ZIPF_EXPONENT
    DIRECTORIES = ()  # the program's directories in CACHE, whose slots are migrated
    SPREAD = ()  # those of them that are spread too

    def __init__(self, settings):
        self.settings, self.errors = settings, []
        self.entries = range(settings.data_bytes // self.ENTRY_BYTES)
        self.weights = list(itertools.accumulate((entry + 1) ** -self.ZIPF_EXPONENT for entry in self.entries))
        self.random = random.Random(f"{settings.seed} {settings.program} {settings.host}")
        self.home = Path(settings.scratch, f"{settings.program}-{settings.host}")
        self.home.mkdir()

    def choose_entry(self):
        return self.random.choices(self.entries, cum_weights=self.weights)[0]

    def step(self):
        """Returns for each entry that it read whether it was a hit. Appends to self.errors, or raises OSError."""
        raise NotImplementedError

    def verify(self, what, found, expected):
        if found != expected:
            self.errors.append(f"{WRONG_CONTENTS} of {what}: {len(found)} bytes, expected {len(expected)}")

    def run(self, *command, stdin=b"", **variables):
        """Runs a command in a clean environment, without the user's configuration and proxies."""
        environment = {"PATH": "/usr/local/bin:/usr/bin:/bin", "HOME": str(self.home), "LC_ALL": "C", **variables}
        environment.update((name, value) for name, value in os.environ.items() if name.endswith("SAN_OPTIONS"))
        return subprocess.run([shutil.which(command[0]), *command[1:]], input=stdin, capture_output=True, cwd=self.home,
                              env=environment, timeout=COMMAND_TIMEOUT_S, check=False)


# --- joblib ---


class ReportingBackend(FileSystemStoreBackend):
    """joblib's own file store, which also records the errors that joblib is about to discard."""

    errors = []

    def report(self, operation, *arguments, expected=(), **options):
        try:
            return operation(*arguments, **options)
        except expected:
            raise
        except Exception as error:
            self.errors.append(f"{operation.__name__}: {type(error).__name__}: {error}")
            raise

    def _item_exists(self, location):
        try:
            return bool(self.report(os.stat, location, expected=FileNotFoundError))
        except OSError:
            return False

    def create_location(self, location):
        self.report(super().create_location, location)

    def _concurrency_safe_write(self, *arguments):
        self.report(super()._concurrency_safe_write, *arguments)

    def load_item(self, *arguments, **options):
        return self.report(super().load_item, *arguments, expected=(FileNotFoundError, KeyError), **options)


def compute(entry):
    Joblib.computed += 1
    return payload("joblib", entry, Joblib.ENTRY_BYTES)


class Joblib(Program):
    """joblib.Memory makes a directory with two files for each entry."""

    ENTRY_BYTES, STEPS_PER_S = 8 << 10, 100
    DIRECTORIES = tuple(f"joblib-{number}" for number in range(24))
    computed = 0

    def __init__(self, settings):
        super().__init__(settings)
        logging.disable(logging.WARNING)  # joblib logs a traceback for an entry that is evicted just before it is opened
        warnings.filterwarnings("ignore", "Persisting input arguments took")  # during a failover
        ReportingBackend.errors = self.errors
        joblib.register_store_backend("reporting", ReportingBackend)
        self.functions = [joblib.Memory(f"{settings.cache}/{name}", backend="reporting", verbose=0).cache(compute)
                          for name in self.DIRECTORIES]

    def step(self):
        entry, computed = self.choose_entry(), Joblib.computed
        value = self.functions[entry % len(self.functions)](entry)
        self.verify(f"entry {entry}", value, payload("joblib", entry, self.ENTRY_BYTES))
        return [Joblib.computed == computed]


# --- ccache ---


class Ccache(Program):
    """Each source file defines one array, which the object file must contain."""

    ENTRY_BYTES, STEPS_PER_S = 64 << 10, 5
    DIRECTORIES = SPREAD = ("ccache",)
    RESULTS = {"direct_cache_hit": True, "preprocessed_cache_hit": True, "cache_miss": False}

    def __init__(self, settings):
        super().__init__(settings)
        self.sources = Path(settings.scratch, "sources")
        if not self.sources.exists():  # in advance, since ccache's direct mode distrusts a file that has just changed
            self.sources.mkdir()
            for entry in self.entries:
                escaped = "\\x" + payload("ccache", entry, self.ENTRY_BYTES).hex(" ").replace(" ", "\\x")
                (self.sources / f"{entry}.c").write_text(f'const char data_{entry}[] = "{escaped}";\n')

    def step(self):
        entry = self.choose_entry()
        output, log, counters = (self.home / name for name in ("output.o", "log", "counters"))
        output.unlink(missing_ok=True)
        log.write_text("")
        counters.write_text("")
        done = self.run("ccache", "gcc", "-c", f"{self.sources}/{entry}.c", "-o", output.name,
                        CCACHE_DIR=f"{self.settings.cache}/ccache", CCACHE_LOGFILE=str(log),
                        CCACHE_STATSLOG=str(counters))
        logged = [line.partition("] ")[2] for line in log.read_text(errors="replace").splitlines()]
        self.errors += [line for line in logged if IO_ERRORS.search(line)]
        self.errors += [f"{WRONG_CONTENTS}: {line}" for line in logged if "Incorrect checksum" in line]
        results = [self.RESULTS[name] for name in counters.read_text().split() if name in self.RESULTS]
        if done.returncode or done.stderr or not results:
            failures = [line for line in logged if re.search("[Ff]ailed|[Ee]rror", line)]
            raise OSError(f"exit status {done.returncode}: {done.stderr.decode().strip()} {'; '.join(failures)}")
        if payload("ccache", entry, self.ENTRY_BYTES) not in output.read_bytes():
            self.errors.append(f"{WRONG_CONTENTS} of the object file of {entry}.c")
        return results[:1]


# --- npm ---


class Npm(Program):
    """Installs a few packages from a lock file. A hit is a tarball that npm does not download.

    Without a lock file npm also caches the registry's metadata. It then fails once with ENOENT if that file is gone while its
    index entry remains, on any file system. The two are in separate trees, so no eviction setting keeps them together.

    With a lock file, npm tries once more after it has missed a tarball. It first deletes the index entry and the tarball.
    Another npm can meanwhile write that entry back, or download the tarball that the first then deletes. The second attempt
    then fails too, also on a local disk, and the manual says to repeat the command. The test repeats it only if the other
    host missed that tarball at the same time.
    """

    ENTRY_BYTES, STEPS_PER_S = registry.PAYLOAD_BYTES, 0.25
    DIRECTORIES = ("npm",)
    PACKAGES = 8

    def __init__(self, settings):
        super().__init__(settings)
        self.history = self.home / "history"  # a line of JSON for each installation; locked while npm runs
        self.other_history = Path(settings.scratch, f"npm-{1 - settings.host}", self.history.name)

    @staticmethod
    def missed_packages(log):
        """Returns the packages whose tarballs npm downloaded, or did not find although its index listed them."""
        downloads = [line for line in log.splitlines() if "http fetch GET 200" in line and "(cache hit)" not in line]
        downloaded = re.findall(r"/soak-(\d+)-1\.0\.0\.tgz", "\n".join(downloads))
        not_found = re.findall(r"tarball data for soak-(\d+)@", log)
        return sorted({int(number) for number in downloaded + not_found})

    def install(self):
        """Returns the exit status and the log. Records when npm ran, and which tarballs it missed."""
        with self.history.open("a") as history:
            fcntl.flock(history, fcntl.LOCK_EX)
            start_s = time.monotonic()
            done = self.run("npm", "ci", f"--cache={self.settings.cache}/npm", f"--registry={self.settings.registry}",
                            f"--globalconfig={self.home}/npmrc", "--no-audit", "--no-fund", "--no-update-notifier",
                            "--ignore-scripts", "--loglevel=verbose")
            log = done.stderr.decode()
            print(json.dumps([start_s, time.monotonic(), self.missed_packages(log)]), file=history)
        self.errors += [line for line in log.splitlines() if IO_ERRORS.search(line)]
        self.errors += [f"{WRONG_CONTENTS}: {line}" for line in log.splitlines() if "EINTEGRITY" in line]
        return done.returncode, log

    def missed_by_other_host(self, start_s, end_s):
        """Returns the packages whose tarballs the other host missed in an installation that overlapped this time."""
        if not self.other_history.exists():  # the other host has not started yet
            return set()
        with self.other_history.open() as history:
            fcntl.flock(history, fcntl.LOCK_SH)  # waits for an installation that still runs
            records = [json.loads(line) for line in history]
        return {number for other_start_s, other_end_s, missed in records
                if other_start_s < end_s and start_s < other_end_s for number in missed}

    @staticmethod
    def has_failed_for_tarball(log, number):
        digest = hashlib.sha512(registry.package_tarball(number)).hexdigest()
        path = f"/_cacache/content-v2/sha512/{digest[:2]}/{digest[2:4]}/{digest[4:]}"
        return bool(re.search(f"npm (error|ERR!) enoent ENOENT: .*{path}", log))

    def install_with_retry(self):
        start_s = time.monotonic()
        status, log = self.install()
        if not status:
            return status, log
        missed = self.missed_by_other_host(start_s, time.monotonic())
        if not any(self.has_failed_for_tarball(log, number) for number in missed):
            return status, log
        print("npm: repeating an installation, because both hosts missed one tarball", file=sys.stderr)
        return self.install()

    def step(self):
        numbers = {self.choose_entry() for _ in range(self.PACKAGES)}
        manifest = {"dependencies": {f"soak-{number}": "1.0.0" for number in numbers}}
        locked = {f"node_modules/soak-{number}": registry.lock_entry(self.settings.registry, number) for number in numbers}
        (self.home / "package.json").write_text(json.dumps(manifest))
        (self.home / "package-lock.json").write_text(json.dumps({"lockfileVersion": 3, "packages": {"": manifest, **locked}}))
        status, log = self.install_with_retry()
        if status:
            raise OSError(f"exit status {status}: " + "; ".join(
                [line for line in log.splitlines() if re.match("npm (error|ERR!)", line)][:5]))
        for number in numbers:
            self.verify(f"soak-{number}", (self.home / f"node_modules/soak-{number}/payload").read_bytes(),
                        registry.package_payload(number))
        missed = self.missed_packages(log)
        return [number not in missed for number in numbers]


# --- key-value clients ---


class Keys(Program):
    """Each key has a directory of its own, so keys spread over all slots of CACHE. One in four has a time to live.

    Host 0 runs `kv` for each request. Host 1 keeps a connection to kvproxy, and sometimes writes ten keys with one mset.
    """

    ENTRY_BYTES, STEPS_PER_S = 2 << 10, 300
    DIRECTORIES = ("user:0",)  # the most popular key
    KV_STEPS_PER_S, TTL_S, MSET_KEYS = 20, 20, 10

    def __init__(self, settings):
        super().__init__(settings)
        self.proxy = connect(settings.proxy, COMMAND_TIMEOUT_S) if settings.host else None
        if not self.proxy:
            self.STEPS_PER_S = self.KV_STEPS_PER_S

    def step(self):
        entry = self.choose_entry()
        key, value = f"{CACHE}/user:{entry}/profile", payload("keys", entry, self.ENTRY_BYTES)
        found = self.request("get", key) if self.proxy else self.kv("get", key)
        has_ttl = entry % 4 == 3
        if found is not None:
            self.verify(key, found, value)
        elif not self.proxy:
            self.kv("set", *["--ttl", f"{self.TTL_S}s"] * has_ttl, key, stdin=value)
        elif entry % 16 == 0:
            extras = [item for number in range(1, self.MSET_KEYS)
                      for item in (f"{CACHE}/user:{entry}/flags/{number}", b"1")]
            self.request("mset", key, value, *extras)
        else:
            self.request("set", key, value, *[{"ttl": self.TTL_S * 1000}] * has_ttl)
        return [found is not None]

    def request(self, method, key, *params):
        error, result = self.proxy.try_call(method, key, *params)
        if error and (method, error[0]) != ("get", "ENOENT"):
            raise OSError(f"{method} {key}: {error[0]}: {error[1]}")
        return result

    def kv(self, *command, stdin=b""):
        done = self.run(f"{BIN}/kv", *command, stdin=stdin, KV_STORE=self.settings.store, KV_PASSWORD=PASSWORD)
        if (command[0], done.returncode) == ("get", 1):
            return None
        if done.returncode:
            raise OSError(f"kv {' '.join(command)}: exit status {done.returncode}: {done.stderr.decode().strip()}")
        return done.stdout


PROGRAMS = {"joblib": Joblib, "ccache": Ccache, "npm": Npm, "keys": Keys}


def main(programs):
    settings = Settings(**json.loads(sys.argv[1]))
    program, pause_s = programs[settings.program](settings), 0.0
    while not select.select([sys.stdin], [], [], pause_s)[0]:
        start_s, hits = time.monotonic(), []
        try:
            hits = program.step()
        except (OSError, subprocess.TimeoutExpired) as error:
            program.errors.append(str(error))
        took_s = time.monotonic() - start_s
        print(json.dumps([hits.count(True), hits.count(False), took_s, program.errors]), flush=True)
        program.errors.clear()
        pause_s = max(0.0, 1 / (program.STEPS_PER_S * settings.pace) - took_s)


if __name__ == "__main__":
    main(PROGRAMS)
