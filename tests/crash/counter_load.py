"""A program that writes through a mount, and programs that read there and elsewhere, while the store has bad days.

    counter_load.py write TOLD FOLDER       makes changes in FOLDER, and tells in the file TOLD of each that has returned
    counter_load.py read TOLD COMMAND...    runs COMMAND, which prints what is in FOLDER/number, or fails. If it prints less than TOLD
                                    said before, it has shown the old

Both go on until there is a file TOLD.end. They end with status 0 only if all was right, and print, as JSON, how often they
have succeeded, and their longest pause.
"""
import json
import mmap
import os
import subprocess
import sys
import time


def write(told, folder):
    log = os.open(f"{folder}/log", os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_TRUNC)
    number = os.open(f"{folder}/number", os.O_WRONLY)
    first = done = int(told[:])
    longest, last = 0.0, time.monotonic()
    while not os.path.exists(END):
        done += 1
        line = b"%010d\n" % done
        assert os.pwrite(number, line, 0) == len(line)
        told[:] = line
        assert os.write(log, line) == len(line)
        os.mkdir(f"{folder}/d")  # each of these fails if it is done twice
        os.rmdir(f"{folder}/d")
        longest, last = max(longest, time.monotonic() - last), time.monotonic()
    with open(f"{folder}/log", "rb") as file:
        for expected, line in enumerate(file, first + 1):
            assert int(line) == expected, f"{line!r} in line {expected} of the log"
        assert expected == done, f"the log ends at {expected} of {done}"
    return done - first, longest


def read(told, *command):
    done, longest, last = 0, 0.0, time.monotonic()
    while not os.path.exists(END):
        before = int(told[:])
        said = subprocess.run(command, check=False, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        if said.returncode == 0:
            assert int(said.stdout) >= before, f"{command} shows {int(said.stdout)}, but {before} was written before"
            done += 1
            longest, last = max(longest, time.monotonic() - last), time.monotonic()
    return done, longest


ROLE, TOLD, *REST = sys.argv[1:]
END = f"{TOLD}.end"
with open(TOLD, "r+b") as shared:
    numbers = mmap.mmap(shared.fileno(), 11)
times, pause = write(numbers, *REST) if ROLE == "write" else read(numbers, *REST)
print(json.dumps({"done": times, "longest_ms": round(pause * 1000)}))
