"""Finds and kills the processes of a mount without sending it a request. `pid` is the process that was started as
`kvfs -f`, which is the keeper, or a wrapper such as unshare(1)."""
import contextlib
import os
import re
import select
import signal
from pathlib import Path


def is_cache_worker(pid: int) -> bool:
    """Recognizes the child in which a daemon saves its address cache, as common.bash does."""
    return bool(re.search(r"Threads:\s1\s.*SigBlk:\sfffffff", Path(f"/proc/{pid}/status").read_text(), re.S))


def find_all(pid: int, names: tuple[str, ...] = ("kvfs",)) -> list[int]:
    """Returns the live processes with these names among `pid` and its descendants, parents first."""
    found = []
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        name, _, rest = Path(f"/proc/{pid}/stat").read_text().partition("(")[2].rpartition(") ")
        if name in names and rest[0] not in "ZX" and not is_cache_worker(pid):
            found.append(pid)
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            found += find_all(int(child), names)
    return found


def find_daemon(pid: int) -> int:
    """Returns the process that serves the mount, which is `pid` itself for another file system."""
    return [pid, *find_all(pid)][-1]


def kill_all(pid: int) -> None:
    """Kills the keeper, which ends the mount, and waits until all its processes have exited."""
    with contextlib.ExitStack() as cleanup:
        pidfds = []
        for each in find_all(pid, ("kvfs", "kvguard")):
            with contextlib.suppress(ProcessLookupError):
                pidfds.append(os.pidfd_open(each))
                cleanup.callback(os.close, pidfds[-1])
        if pidfds:
            signal.pidfd_send_signal(pidfds[0], signal.SIGKILL)
        for pidfd in pidfds:
            exited = select.poll()
            exited.register(pidfd)
            if not exited.poll(30_000):
                raise SystemExit("a process of a mount has not exited after SIGKILL")
