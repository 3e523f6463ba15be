"""Runs a `kv cluster` command, and stops it (SIGSTOP) right after one of its steps.

    stop_at_step.py NUMBER COMMAND...

A step is a request that changes something: a pin, a compare-and-swap of the slot map, or a map given to a shard. At
step NUMBER, counted from 1, the script prints the command's pid and the request, and holds the command until the
script receives SIGUSR1. The script prints nothing if the command has fewer steps, and exits as the command does.
"""
import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

READ_BYTES_MAX = 64  # a longer request for the register has a value, and so is a compare-and-swap


def step_of(line):
    """Returns the operation of a write(2) that strace has printed, if it is a step."""
    match = re.search(r"\\\d+(pin|join|register)\\.* = (\d+)$", line)
    return match[1] if match and (match[1] != "register" or int(match[2]) > READ_BYTES_MAX) else None


def main():
    left, (reader, writer) = int(sys.argv[1]), os.pipe()
    tracer = subprocess.Popen(["strace", "-o", f"/dev/fd/{writer}", "-e", "trace=write",
                               "-e", "inject=write:signal=STOP", *sys.argv[2:]], pass_fds=[writer], stdout=sys.stderr)
    os.close(writer)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    step = pid = None
    with open(reader, encoding="ascii") as trace:
        for line in trace:
            if line.startswith("write("):
                step = step_of(line)
            elif "stopped by SIGSTOP" in line:
                pid = pid or int(Path(f"/proc/{tracer.pid}/task/{tracer.pid}/children").read_text(encoding="ascii"))
                left -= bool(step)
                if step and left == 0:
                    print(pid, step, flush=True)
                    signal.sigwait([signal.SIGUSR1])
                step = None
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)
    status = tracer.wait()
    return 128 - status if status < 0 else status


sys.exit(main())
