"""Sets values of changing sizes while another process reads the file without a pause. Fails if a set hangs.

    polled_file.py ADDRESS FILE COUNT      FILE is a top-level file on a mount of the store
"""
import multiprocessing
import os
import sys

from raw_client import RawClient

ADDRESS, FILE, COUNT = sys.argv[1:]


def poll():
    file = os.open(FILE, os.O_RDONLY)
    while True:
        assert os.pread(file, 100, 0)


client = RawClient(ADDRESS)
reader = multiprocessing.get_context("fork").Process(target=poll, daemon=True)
client.call("set", os.path.basename(FILE), "x")
reader.start()
for i in range(int(COUNT)):
    client.call("set", os.path.basename(FILE), "x" * (1 + i % 9))
assert reader.is_alive()
