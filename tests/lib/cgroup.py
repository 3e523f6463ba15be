"""Memory limits for the processes of benchmarks and soak tests, with cgroups of version 1 or 2."""
import contextlib
import re
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

EXIT_TIMEOUT_S = 30


@contextlib.contextmanager
def memory_cgroup(limit_bytes: int) -> Iterator[Path]:
    """Yields a new cgroup. Its processes must end within the block."""
    parent, limit_file = "/sys/fs/cgroup", "memory.max"
    if own := re.search(r"^\d+:memory:(.*)", Path("/proc/self/cgroup").read_text("utf-8"), re.MULTILINE):
        parent, limit_file = f"/sys/fs/cgroup/memory{own[1]}", "memory.limit_in_bytes"

    group = Path(tempfile.mkdtemp(prefix="kvfs-test.", dir=parent))
    try:
        (group / limit_file).write_text(str(limit_bytes), "ascii")
        yield group
    finally:
        deadline_s = time.monotonic() + EXIT_TIMEOUT_S
        while (group / "cgroup.procs").read_text("ascii") and time.monotonic() < deadline_s:
            time.sleep(0.01)
        group.rmdir()


def can_limit_memory() -> bool:
    with contextlib.suppress(OSError), memory_cgroup(1 << 20):
        return True
    return False


def command_prefix(group: Path) -> list[str]:
    """Returns the start of a command line that runs the rest in the cgroup, with the same pid."""
    return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]


def count_oom_kills(group: Path) -> int:
    events = group / "memory.events"
    words = (events if events.exists() else group / "memory.oom_control").read_text("ascii").split()
    return int(words[words.index("oom_kill") + 1])
