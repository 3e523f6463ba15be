"""A writer and readers of a counter, which detect lost writes and stale reads while a test injects faults.

    counter_load.py write ACKED DIR        increments DIR/number, and records each completed write in the file ACKED
    counter_load.py read ACKED COMMAND...  repeats COMMAND, which prints DIR/number or fails

A read is stale if it returns less than ACKED held before the read started. Both roles run until the file ACKED.end
exists and they have succeeded at least once. They exit with status 0 only if they saw no violation, and print their
number of successful operations and their longest pause as JSON.
"""
import json
import mmap
import os
import subprocess
import sys
import time


def write(acked, folder):
    log = os.open(f"{folder}/log", os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_TRUNC)
    number = os.open(f"{folder}/number", os.O_WRONLY)
    first = done = int(acked[:])
    longest, last = 0.0, time.monotonic()
    while done == first or not os.path.exists(END):
        done += 1
        line = b"%010d\n" % done
        assert os.pwrite(number, line, 0) == len(line)
        acked[:] = line
        assert os.write(log, line) == len(line)
        os.mkdir(f"{folder}/d")  # each of these calls fails if it is executed twice
        os.rmdir(f"{folder}/d")
        longest, last = max(longest, time.monotonic() - last), time.monotonic()
    with open(f"{folder}/log", "rb") as file:
        for expected, line in enumerate(file, first + 1):
            assert int(line) == expected, f"{line!r} in line {expected} of the log"
        assert expected == done, f"the log ends at {expected} of {done}"
    return done - first, longest


def read(acked, *command):
    done, longest, last = 0, 0.0, time.monotonic()
    while not done or not os.path.exists(END):
        before = int(acked[:])
        result = subprocess.run(command, check=False, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                                stderr=subprocess.DEVNULL)
        if result.returncode == 0:
            assert int(result.stdout) >= before, f"stale read: {command} shows {int(result.stdout)} after {before}"
            done += 1
            longest, last = max(longest, time.monotonic() - last), time.monotonic()
    return done, longest


ROLE, ACKED, *REST = sys.argv[1:]
END = f"{ACKED}.end"
with open(ACKED, "r+b") as shared:
    numbers = mmap.mmap(shared.fileno(), 11)
times, pause = write(numbers, *REST) if ROLE == "write" else read(numbers, *REST)
print(json.dumps({"done": times, "longest_ms": round(pause * 1000)}))
