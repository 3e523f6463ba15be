"""Sets values of changing sizes while other processes read the files without a pause.

    polled_file.py ADDRESS MOUNT FILES COUNT

Fails if a write hangs. Each write changes all FILES files, which are at the top level.
"""
import multiprocessing
import os
import sys

from raw_client import RawClient

ADDRESS, MOUNT, FILES, COUNT = sys.argv[1:]
KEYS = [f"file{number}" for number in range(int(FILES))]
client = RawClient(ADDRESS)


def poll(key):
    file = os.open(f"{MOUNT}/{key}", os.O_RDONLY)
    while True:
        assert os.pread(file, 100, 0)


def set_all(size):
    client.call("mset", *[argument for key in KEYS for argument in (key, "x" * size)])


readers = [multiprocessing.get_context("fork").Process(target=poll, args=[key], daemon=True) for key in KEYS]
set_all(1)
for reader in readers:
    reader.start()
for i in range(int(COUNT)):
    set_all(1 + i % 9)
assert all(reader.is_alive() for reader in readers)
