"""Counts the requests that the server receives while programs read 500 small files. See cached_reads.bats."""
import os
import re
import subprocess
import sys

DIRS, FILES = 20, 25
# Before Linux 6.16, the kernel reads a directory one page at a time, and FILES entries with attributes need two pages.
SECOND_PAGES = DIRS if [int(part) for part in re.findall(r"\d+", os.uname().release)[:2]] < [6, 16] else 0


def value_of(path):
    number = int(path.rsplit("f", 1)[1])
    return (path.encode() * 4096)[:1 + number * 163]


def paths():
    return [f"top/d{d}/f{f}" for d in range(DIRS) for f in range(FILES)]


def calls():
    """Returns the server's count of each operation, except for those that only observe or keep a session alive."""
    text = subprocess.check_output(["kv", "info", "calls"], text=True)
    counts = dict(line.split(":") for line in text.splitlines() if ":" in line)
    return {name: int(count) for name, count in counts.items() if name not in ("hello", "info", "ping", "bye")}


def expect(title, most, job):
    before = calls()
    job()
    cost = {name: count - before.get(name, 0) for name, count in calls().items() if count > before.get(name, 0)}
    reports = cost.pop("exists", 0)
    print(f"{title}: {sum(cost.values())} requests, at most {most}: {cost}; {reports} reports of use")
    # A timer reports the use of cached files in batches, so their number depends on the speed of the machine.
    assert before.get("exists", 0) + reports <= DIRS * FILES // 10
    assert sum(cost.values()) <= most


def write_all():
    for path in paths():
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "wb") as file:
            file.write(value_of(path))


def read_all():
    count = 0
    for directory, _, names in os.walk("top"):
        for name in names:
            with open(f"{directory}/{name}", "rb") as file:
                assert file.read() == value_of(file.name)
            count += 1
    assert count == DIRS * FILES


def stat_often():
    for _ in range(1000):
        os.stat("top/d1/f1")


def main(writer, reader, old_kernel):
    os.chdir(writer)
    write_all()
    expect("reading what was just written", 25 + SECOND_PAGES, read_all)
    os.chdir(reader)
    expect("reading for the first time", 125 + SECOND_PAGES, read_all)
    os.chdir(old_kernel)
    expect("1,000 stats on an old kernel", 5, stat_often)
    expect("reading for the first time on an old kernel", 125 + SECOND_PAGES, read_all)
    expect("reading again on an old kernel", 25, read_all)


main(*sys.argv[1:])
