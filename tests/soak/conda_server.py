"""Runs conda commands without the seconds that each would spend on starting. Start it with conda's Python.

Each line of standard input has the arguments of one command, as a JSON array. The reply is a line with the JSON array
[exit status, output]. Each command runs in a new child process, so it remembers nothing about the package cache.
The only argument is the timeout of a command, in seconds.
"""
import gc
import json
import multiprocessing
import os
import signal
import sys
import tempfile

from conda.cli.conda_argparse import generate_parser
from conda.cli.main import main
from conda.core import package_cache_data
from conda.core.prefix_data import PrefixData


def run_command(arguments, output):
    signal.alarm(int(sys.argv[1]))
    for stream in (sys.stdout, sys.stderr):
        os.dup2(output.fileno(), stream.fileno())
    sys.exit(main(*arguments))


def serve():
    package_cache_data.EXTRACT_PROCESSES = 1  # as on a host with one core: unpack in threads, not in new interpreters
    generate_parser()  # imports the commands and plugins
    list(PrefixData(sys.prefix).iter_records())  # caches the list of conda's own files, which each command parses
    gc.freeze()  # keeps a child's garbage collector from copying the shared pages
    for line in sys.stdin:
        with tempfile.TemporaryFile("w+") as output:
            child = multiprocessing.get_context("fork").Process(target=run_command, args=(json.loads(line), output))
            child.start()
            child.join()
            output.seek(0)
            print(json.dumps([child.exitcode, output.read()]), flush=True)


if __name__ == "__main__":
    serve()
