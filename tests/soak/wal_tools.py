"""Times pnpm, Deno and diskcache alone, and on two hosts at once with one cache. Each keeps SQLite in WAL mode there.

Usage: wal_tools.py [PROGRAM...]    pnpm and deno must be in PATH

A job uses mostly what is in the cache, and adds a little. The exit status is 1 if a job fails, or if its median time on
two hosts is more than twice that alone. A Deno service keeps the cache open on the second host throughout.

    pnpm        installs 40 cached packages and 4 new ones
    deno        runs 40 cached modules and a new one
    diskcache   makes 2,000 lookups, of which 100 miss and write
"""
import concurrent.futures
import itertools
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from database_jobs import Pnpm, Settings
from databases import serve_packages
from topology import DEFAULT_LEASE_S
from harness import Harness  # topology has extended sys.path

ROUNDS, RATIO_MAX, JOB_TIMEOUT_S = 7, 2, 120
CACHED_PACKAGES, NEW_PACKAGES = 40, 4
CACHED_MODULES = 40
DISKCACHE_JOB = """
import diskcache, sys
with diskcache.Cache(sys.argv[1]) as cache:
    for number in range(2000):
        key = f"{sys.argv[2]}-{number}" if number % 20 == 0 else number % 200
        if cache.get(key) is None:
            cache.set(key, bytes(1000))
"""

numbers = itertools.count(CACHED_PACKAGES)
registry = serve_packages(set())


def run_pnpm(cache, home):
    wanted = [*range(CACHED_PACKAGES), *itertools.islice(numbers, NEW_PACKAGES)]
    if Pnpm(Settings("pnpm", cache, home, registry, [])).install(wanted):
        raise SystemExit("pnpm has installed wrong contents")


def deno_environment(cache, home):
    return {"PATH": os.environ["PATH"], "HOME": home, "DENO_DIR": cache, "DENO_NO_UPDATE_CHECK": "1"}


def run_deno(cache, home):
    main, number = Path(home, f"main{next(numbers)}.ts"), next(numbers)
    for module in range(CACHED_MODULES):
        Path(home, f"m{module}.ts").write_text(f"export const value: number = {module};\n")
    main.write_text("".join(f"import './m{module}.ts';\n" for module in range(CACHED_MODULES)) + f"console.log({number});")
    done = subprocess.run(["deno", "run", main], env={**deno_environment(cache, home), "NO_COLOR": "1"}, text=True,
                          capture_output=True, check=True, timeout=JOB_TIMEOUT_S)
    if (done.stdout, done.stderr) != (f"{number}\n", ""):
        raise SystemExit(f"deno has printed: {done.stdout}{done.stderr}")


def run_diskcache(cache, _):
    subprocess.run([sys.executable, "-c", DISKCACHE_JOB, cache, str(next(numbers))], check=True, timeout=JOB_TIMEOUT_S)


JOBS = {"pnpm": run_pnpm, "deno": run_deno, "diskcache": run_diskcache}


def start_deno_service(cache, home):
    script = Path(home, "service.ts")
    script.write_text("console.log('ready'); setInterval(() => {}, 1000);")
    service = subprocess.Popen(["deno", "run", script], env=deno_environment(cache, home), stdout=subprocess.PIPE)
    service.stdout.readline()
    return service


def time_jobs(job, hosts):
    """Returns the time of the slowest host."""
    start_s = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: job(*host), hosts))
    return time.monotonic() - start_s


def measure(store, program):
    store.run_kv("mkdir", program)
    hosts = [(f"{mount.path}/{program}", tempfile.mkdtemp(dir=store.workdir)) for mount in store.mounts]
    for host in hosts:
        JOBS[program](*host)
    service = start_deno_service(*hosts[1]) if program == "deno" else None
    try:
        rounds = [(time_jobs(JOBS[program], hosts[:1]), time_jobs(JOBS[program], hosts)) for _ in range(ROUNDS)]
    finally:
        if service:
            service.kill()
            service.wait()
    alone_s, together_s = map(statistics.median, zip(*rounds))
    print(f"{program:10} alone {alone_s:.2f} s, on two hosts {together_s:.2f} s: {together_s / alone_s:.2f} times")
    return together_s <= RATIO_MAX * alone_s


def main():
    with Harness(2, DEFAULT_LEASE_S) as store:
        results = [measure(store, program) for program in sys.argv[1:] or JOBS]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
