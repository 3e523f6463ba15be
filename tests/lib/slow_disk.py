"""A slow disk for benchmarks and soak tests: ext4 on a loop device, whose image is served by tests/bench/slowdisk.c."""
import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator

FLUSH_MS = 2
EXIT_TIMEOUT_S = 30


def missing_requirement() -> str:
    """Returns what this host lacks for a slow disk, or an empty string."""
    if os.geteuid() != 0:
        return "root"
    if not os.path.exists("/dev/fuse"):
        return "/dev/fuse"
    for program in "mkfs.ext4", "losetup", "fsfreeze":
        if not shutil.which(program):
            return f"the program {program}"

    free_device = subprocess.run(["losetup", "--find"], capture_output=True, text=True, check=False).stdout.strip()
    return "" if os.path.exists(free_device) else "a free loop device"


def run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")


class SlowDisk:
    """An empty file system at `path`. It is fast until `limit` is called. `program` is the built slowdisk.c."""

    def __init__(self, program: str, path: str, size_mib: int, mb_per_s: int) -> None:
        self.path = path
        os.makedirs(path, exist_ok=True)

        with contextlib.ExitStack() as cleanup, tempfile.NamedTemporaryFile(prefix="kvfs-disk.") as image:
            # In its own session, the disk survives a Ctrl-C and can still be unmounted.
            self.process = subprocess.Popen([program, image.name, str(size_mib), str(mb_per_s), str(FLUSH_MS)],
                                            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, start_new_session=True)
            cleanup.callback(self.process.communicate, timeout=EXIT_TIMEOUT_S)
            if not self.process.stdout or not self.process.stdout.readline():
                raise SystemExit(f"{program} did not mount the image of a disk")

            try:
                # Without these options, ext4 would write its inode tables during the measurement.
                run("mkfs.ext4", "-qF", "-m", "0", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", image.name)
                run("mount", "-o", "loop", image.name, path)
                cleanup.callback(run, "umount", "--lazy", path)
            finally:
                run("umount", "--lazy", image.name)  # the process then exits when the loop device is released

            os.rmdir(f"{path}/lost+found")
            self.cleanup = cleanup.pop_all()

    def limit(self) -> None:
        """Writes out what is pending, and then makes the disk slow."""
        run("sync", "--file-system", self.path)
        self.process.send_signal(signal.SIGUSR1)

    def lift_limit(self) -> None:
        self.process.send_signal(signal.SIGUSR2)

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Blocks every write to the file system."""
        run("fsfreeze", "--freeze", self.path)
        try:
            yield
        finally:
            run("fsfreeze", "--unfreeze", self.path)

    def used_bytes(self) -> int:
        return shutil.disk_usage(self.path).used

    def close(self) -> None:
        """Call this after the processes that use the disk have ended."""
        self.lift_limit()
        self.cleanup.close()
