"""The check of exec.bats: exec.py DIRECTORY DAEMON_PID

Two programs start to list the directory. The first finishes its listing, and the second calls exec. The daemon is
stopped meanwhile, so it handles the last READDIR while the exec already waits for its FLUSH.
"""
import fcntl
import os
import signal
import sys
import time
import traceback
from pathlib import Path

DIRECTORY, DAEMON = sys.argv[1], int(sys.argv[2])


def state_of(pid):
    """Unlike stat and wchan, status never waits for the lock of exec."""
    return Path(f"/proc/{pid}/status").read_text().partition("State:")[2].split()[0]


def wait_until(condition, what):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, f"{what}; the daemon waits in " + Path(f"/proc/{DAEMON}/wchan").read_text()
        time.sleep(0.005)


def finish_listing(listing, pause):
    pause()
    assert len(list(listing)) == 1


def call_exec(_, pause):
    locked = os.open(f"{DIRECTORY}/a", os.O_RDONLY | os.O_CLOEXEC)
    fcntl.lockf(locked, fcntl.LOCK_SH)  # so that the close needs a FLUSH
    pause()
    os.execv("/bin/true", ["true"])


def start(program):
    """Returns the pid of a child that has read one entry and paused, and the descriptor that resumes it."""
    def pause():
        os.write(paused[1], b".")
        os.read(resumed[0], 1)

    paused, resumed = os.pipe(), os.pipe()
    pid = os.fork()
    if not pid:
        try:
            listing = os.scandir(DIRECTORY)
            next(listing)
            program(listing, pause)
            os._exit(0)
        finally:
            traceback.print_exc()
            os._exit(1)
    os.close(paused[1])
    assert os.read(paused[0], 1)
    return pid, resumed[1]


def main():
    executing, listing = start(call_exec), start(finish_listing)
    os.kill(DAEMON, signal.SIGSTOP)
    try:
        wait_until(lambda: state_of(DAEMON) == "T", "the daemon does not stop")
        for pid, resume in listing, executing:
            os.write(resume, b".")
            wait_until(lambda: state_of(pid) == "S", "a program does not wait for the mount")
    finally:
        os.kill(DAEMON, signal.SIGCONT)
    for pid, _ in listing, executing:
        wait_until(lambda: state_of(pid) == "Z", "the mount does not reply")
        assert os.waitpid(pid, 0)[1] == 0


main()
