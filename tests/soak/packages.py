"""make soak ON=packages: package managers share a full cache between two mounts, and never get a partial package.

Each tool runs on a new store under allkeys-lru and under allkeys-lfu. Its cache is first a top-level directory that has the
whole store, and then a child of a directory with a limit. In a fifth case, the store gets its policy only when the cache is
three quarters full. No directory has another setting. Both hosts run the tool, each
for a few Zipf-distributed packages, and at the same time if the tool allows that. A case fails if
  - the tool fails, or its result is wrong (package_managers.py),
  - the cache has a partial package between two runs,
  - the cache has turned over less than ten times in 200 runs, or no package was a hit,
  - a directory exceeds its limit, or a key outside it is evicted,
  - a daemon exits.

The turnover is the size of the source files that have disappeared from the cache, divided by the size of the cache.

The tools must be in PATH. `make soak` installs Debian's Go and cargo. You can get the others from conda-forge:

    micromamba create -y -p ~/soak-tools --override-channels -c conda-forge uv pip yarn=1 conda=26 bazel=9
    export PATH=$PATH:~/soak-tools/bin JAVA_HOME=~/soak-tools/lib/jvm
    make soak ON=packages RUNS=100 CASES="lru lru-limit"

The other cases are lfu, lfu-limit and lru-afterwards.
"""
import argparse
import collections
import contextlib
import random
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis

from package_managers import PACKAGE_MANAGERS, PACKAGE_NUMBER, PART_BYTES, PART_NAME, PARTS, ToolError
from programs import COMMAND_TIMEOUT_S, ZIPF_EXPONENT
from registry import start_registry
from run import MIB, run_and_report
from topology import CACHE, DEFAULT_LEASE_S, MOUNTS, PASSWORD, connect
from harness import Harness  # topology has extended sys.path

CACHE_BYTES = 4 * MIB
STORE_BYTES_WITH_LIMIT = 3 * CACHE_BYTES
PACKAGES = range(12 * CACHE_BYTES // (PARTS * PART_BYTES))
WEIGHTS = [(package + 1) ** -ZIPF_EXPONENT for package in PACKAGES]
PACKAGES_PER_RUN = 2
FILL_RUNS, RUNS_PER_TURNOVER = 40, 16  # ten turnovers in 200 runs
NEIGHBORS = [f"sessions/{number}" for number in range(50)]
Case = collections.namedtuple("Case", "policy has_limit is_set_afterwards", defaults=[False])
CASES = {"lru": Case("allkeys-lru", False), "lfu": Case("allkeys-lfu", False),
         "lru-limit": Case("allkeys-lru", True), "lfu-limit": Case("allkeys-lfu", True),
         "lru-afterwards": Case("allkeys-lru", False, True)}
DEFAULT_PROGRAMS = ["uv", "go", "cargo", "yarn", "venv", "conda", "bazel"]
INSTALL_ADVICE = ('Install it, or name the other programs, as in make soak ON="go cargo". '
                  'The top of tests/soak/packages.py says where to get each.')


class Store(Harness):
    def __init__(self, case, tool, mount_options):
        super().__init__(mounts=MOUNTS, lease_s=DEFAULT_LEASE_S)
        self.case, self.tool, self.mount_options = case, tool, mount_options
        self.client = self.native_client = None
        self.awaits_policy = case.is_set_afterwards

    def users_option(self):
        """The harness appends the result to the node's command line."""
        store_bytes = STORE_BYTES_WITH_LIMIT if self.case.has_limit else CACHE_BYTES
        if self.case.is_set_afterwards:
            return ["--maxmemory", str(STORE_BYTES_WITH_LIMIT)]
        return ["--maxmemory", str(store_bytes), "--maxmemory-policy", self.case.policy]

    def set_policy_if_due(self):
        if self.awaits_policy and self.usage_bytes() > CACHE_BYTES * 3 / 4:
            self.awaits_policy = False
            self.run_kv("config", "set", "maxmemory", str(CACHE_BYTES), "maxmemory-policy", self.case.policy)

    def start_nodes(self):
        super().start_nodes()
        host, port = self.nodes[0].address.split(":")
        self.client = redis.Redis(host, int(port), password=PASSWORD, decode_responses=True, socket_timeout=COMMAND_TIMEOUT_S)
        self.native_client = connect(self.nodes[0].address, COMMAND_TIMEOUT_S)
        self.run_kv("mkdir", CACHE)
        if self.case.has_limit:
            self.run_kv("policy", "--limit", str(CACHE_BYTES), CACHE)
            self.client.mset(dict.fromkeys(NEIGHBORS, "user"))

    def cached_files(self):
        """Lists the files without using them."""
        return self.client.keys(f"{CACHE}/*")

    def usage_bytes(self):
        return int(self.native_client.call("getxattr", CACHE, "user.kv.usage"))


class Trial:
    """The runs of one tool on one store."""

    def __init__(self, name, store, options, results):
        self.name, self.store, self.options, self.results = name, store, options, results
        self.random = random.Random(f"{options.seed} {name}")
        self.failed_runs, self.evicted_files, self.hits = 0, 0, 0
        self.partial = set()  # directories
        self.files, self.cached = set(), set()  # the source files and the packages that the last check found

    def fail(self, message):
        self.results.fail(self.name, message)

    def choose_packages(self):
        packages = set()
        while len(packages) < PACKAGES_PER_RUN:
            packages.update(self.random.choices(PACKAGES, WEIGHTS))
        return sorted(packages)

    def run(self, registry):
        cache = f"{CACHE}/tool" if self.store.case.has_limit else CACHE
        hosts = [self.store.tool(f"{self.store.workdir}/home-{mount.name}", f"{mount.path}/{cache}", registry)
                 for mount in self.store.mounts]
        with contextlib.ExitStack() as cleanup:
            for host in hosts:
                cleanup.callback(host.close)
            for _ in range(self.options.runs // len(hosts)):
                choices = [self.choose_packages() for _ in hosts]
                self.hits += len(self.cached.intersection(sum(choices, [])))
                self.run_on_each_host(hosts, choices)
                self.store.set_policy_if_due()
                self.check_cache()

    def run_on_each_host(self, hosts, choices):
        with ThreadPoolExecutor(len(hosts) if self.store.tool.can_run_in_parallel(*choices) else 1) as pool:
            for future in [pool.submit(host.use, packages) for host, packages in zip(hosts, choices)]:
                try:
                    future.result()
                except (ToolError, OSError) as error:
                    self.failed_runs += 1
                    self.fail(str(error))

    def check_cache(self):
        files = set(filter(PART_NAME.search, self.store.cached_files()))
        self.evicted_files += len(self.files - files)
        self.files = files
        parts = collections.Counter(PART_NAME.sub("", name) for name in files)
        self.cached = {int(PACKAGE_NUMBER.findall(directory)[-1]) for directory in parts}
        for directory, count in parts.items():
            if count != PARTS and directory not in self.partial:
                self.partial.add(directory)
                self.fail(f"{directory} has {count} of {PARTS} source files")
        if self.store.case.has_limit and (usage_bytes := self.store.usage_bytes()) > CACHE_BYTES:
            self.fail(f"{CACHE}/ uses {usage_bytes} bytes, more than its limit")

    def finish(self):
        turnover = self.evicted_files * PART_BYTES / CACHE_BYTES
        print_row(self.name, self.options.runs, self.failed_runs, len(self.partial), self.hits, f"{turnover:.1f}")
        if turnover < (self.options.runs - FILL_RUNS) / RUNS_PER_TURNOVER:
            self.fail(f"the cache has turned over only {turnover:.1f} times")
        if not self.hits:
            self.fail("no package was a hit")
        if self.store.case.has_limit and (lost := len(NEIGHBORS) - self.store.client.exists(*NEIGHBORS)):
            self.fail(f"{lost} keys outside the limit were evicted")
        for process in self.store.processes() + [mount.process for mount in self.store.mounts]:
            if process.poll() is not None:
                self.fail(f"{Path(process.args[0]).name} exited with status {process.returncode}")


def print_row(name, *cells):
    print(f"{name:24}" + "".join(f"{cell:>18}" for cell in cells), flush=True)


def serve_packages(tool):
    """Returns the URL of a new registry."""
    files = {path: file for package in PACKAGES for path, file in tool.publish(package).items()}
    url = start_registry(lambda path: files.get(path) or tool.find_other_file(url, path))
    return url


def soak(options, results):
    print_row("", "runs", "failed runs", "partial packages", "hits", "turnover")
    for program in options.programs:
        tool = PACKAGE_MANAGERS[program]
        registry = serve_packages(tool)
        for case in options.cases:
            with Store(CASES[case], tool, options.mount_options) as store, contextlib.ExitStack() as cleanup:
                cleanup.callback(shutil.copy, store.log.name, options.logs / f"{program}-{case}.log")
                trial = Trial(f"{program}, {case}", store, options, results)
                trial.run(registry)
                trial.finish()


def check_programs(programs):
    for tool in (PACKAGE_MANAGERS[program] for program in programs):
        for program in (tool.PROGRAM, *tool.OTHER_PROGRAMS):
            if not shutil.which(program):
                raise SystemExit(f"soak: {program} is not in PATH. {INSTALL_ADVICE}")
        done = subprocess.run([tool.PROGRAM, tool.VERSION_ARGUMENT], capture_output=True, text=True, check=False)
        if done.returncode:
            raise SystemExit(f"soak: {tool.PROGRAM} does not start: {done.stderr}")
        version = done.stdout.partition("\n")[0]
        print(f"{tool.PROGRAM}: {version}")
        if not version.startswith(tool.VERSION):
            raise SystemExit(f"soak: the test needs another version of {tool.PROGRAM}. {INSTALL_ADVICE}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=200, help="of each tool in each case, on both hosts together (200)")
    parser.add_argument("--programs", nargs="+", choices=PACKAGE_MANAGERS, default=DEFAULT_PROGRAMS, help="(%(default)s)")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES), help="(all)")
    parser.add_argument("--mount-options", default="lazydirtimes", help="(%(default)s)")
    parser.add_argument("--seed", type=int, default=1, help="of the choice of packages")
    parser.add_argument("--logs", type=Path, required=True, help="directory for events.log and the daemons' logs")
    options = parser.parse_args()
    check_programs(options.programs)
    print(f"{len(PACKAGES)} packages in a cache of {CACHE_BYTES // MIB} MiB; seed {options.seed}; logs in {options.logs}")
    return run_and_report(soak, options)


sys.exit(main())
