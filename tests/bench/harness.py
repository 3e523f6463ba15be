"""Runs a benchmark's processes, optionally pinned to one CPU, and cleans up the processes, mounts and directories."""
import contextlib
import ctypes
import functools
import multiprocessing
import os
import pwd
import re
import shutil
import socket
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from typing import TypeVar

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../lib"))
import mount_processes  # pylint: disable=wrong-import-position

TOP = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
BUILD = os.path.join(TOP, os.environ.get("KV_BUILD", "build"))
BIN = os.environ.get("KV_BIN", os.path.join(BUILD, "bin"))
PASSTHROUGH = "/usr/share/doc/libfuse3-dev/examples/passthrough_ll.c"
PEER = os.environ.get("VALKEY") or shutil.which("valkey-server") or "redis-server"
CPUS = sorted(os.sched_getaffinity(0))
START_SECONDS = 120 if os.environ.get("KV_IN_GUEST") else 10  # a guest may be emulated
IDLE_SHARE, IDLE_SAMPLE_S, IDLE_TIMEOUT_S = 0.1, 0.02, 5
UID, GID = pwd.getpwnam("nobody")[2:4]  # the ordinary user
LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNS, PR_SET_DUMPABLE = 0x20000, 4

T = TypeVar("T")


def tool(name):
    """Returns the path of a program in tests/bench, which `make bench` has built."""
    return os.path.join(BUILD, "tests/bench", name)


def peer_version() -> str:
    """Returns the name and version of the server that kvcored is compared with, such as "Valkey 9.1.0"."""
    try:
        output = subprocess.run([PEER, "--version"], check=True, text=True, stdout=subprocess.PIPE).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        raise SystemExit(f"bench: cannot run {PEER}: {error}; set VALKEY to the path of a valkey-server") from error
    if not (match := re.match(r"(\w+) server v=(\S+)", output)):
        raise SystemExit(f"bench: {PEER} is neither Valkey nor Redis; set VALKEY to the path of a valkey-server")
    return " ".join(match.groups())


class Subject:
    """A directory in which to run a load, and the daemon that serves it. With kvfs, `started_pid` is the keeper."""

    def __init__(self, path, pid=None, scale=1.0):
        self.path, self.started_pid, self.scale = path, pid, scale
        self.pid = pid and mount_processes.find_daemon(pid)

    def kill(self) -> None:
        mount_processes.kill_all(self.started_pid)

    def counts(self):
        """Returns the daemon's (write calls, waits) so far.

        A daemon writes once per FUSE reply, and a server's mount also once per forwarded request. A wait is a voluntary
        context switch.
        """
        if not self.pid:
            return 0, 0
        with open(f"/proc/{self.pid}/io", encoding="ascii") as file:
            writes = next(int(line.split()[1]) for line in file if line.startswith("syscw"))
        waits = 0
        for thread in os.listdir(f"/proc/{self.pid}/task"):
            with open(f"/proc/{self.pid}/task/{thread}/status", encoding="ascii") as file:
                waits += next(int(line.split()[1]) for line in file if line.startswith("voluntary"))
        return writes, waits


class Runner:
    def __init__(self, pinned, separate_client=False):
        """`pinned` runs everything on one CPU; `separate_client` then moves the load client to another."""
        self.pinned = pinned
        self.on_client_cpu = ["taskset", "-c", str(CPUS[-1])] if separate_client else []
        self.temp = tempfile.mkdtemp(prefix="kvfs-bench.", dir="/dev/shm")
        self.processes, self.mounts, self.created_dirs = [], [], []
        self.slow_to_exit = set()  # pids that close() kills instead of waiting for them

    def command(self, args):
        return (["taskset", "-c", str(CPUS[0])] if self.pinned else []) + list(args)

    def start(self, *command, log=os.devnull):
        with open(log, "ab") as errors:
            process = subprocess.Popen(self.command(command), stdout=subprocess.PIPE, stderr=errors,
                                       stdin=subprocess.DEVNULL, text=True)
        self.processes.append(process)
        return process

    def kill(self, processes):
        """Kills these processes immediately, even if they are stopped."""
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()
            process.stdout.close()
            self.processes.remove(process)

    def run(self, *command):
        done = subprocess.run(self.command(command), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
                              check=False)
        if done.returncode:
            raise SystemExit(f"bench: {' '.join(command)}: {done.stderr.strip() or done.returncode}")
        return done.stdout

    def build(self, source, *flags):
        output = os.path.join(self.temp, os.path.basename(source)[:-2])
        if not os.path.exists(output):
            libraries = subprocess.run(["pkg-config", "--cflags", "--libs", "fuse3", "openssl"], check=True, text=True,
                                       stdout=subprocess.PIPE).stdout.split()
            subprocess.run(["cc", "-O2", *flags, source, "-o", output, "-Wl,--as-needed", *libraries],
                           check=True)
        return output

    def wait_until_idle(self) -> None:
        """Waits for snapshots, log rewrites and lagging replicas, which would slow down the next measurement."""
        deadline = time.monotonic() + IDLE_TIMEOUT_S
        while time.monotonic() < deadline:
            before_ns = sum(cpu_ns(process.pid) for process in self.processes)
            time.sleep(IDLE_SAMPLE_S)
            used_ns = sum(cpu_ns(process.pid) for process in self.processes) - before_ns
            if abs(used_ns) < IDLE_SHARE * IDLE_SAMPLE_S * 1e9:
                return

    def workdir(self, name):
        path = os.path.join(self.temp, name)
        os.makedirs(path)
        return path

    def user_workdir(self, name: str) -> str:
        """Returns a new directory that belongs to the ordinary user."""
        path = self.workdir(name)
        os.chown(path, UID, GID)
        os.chmod(self.temp, 0o711)
        return path

    @functools.cached_property
    def home(self) -> str:
        return self.user_workdir("home")

    def user_program(self, program: str) -> str:
        """Returns a copy of the program, because the ordinary user may have no access to the checkout."""
        directory = os.path.join(self.temp, os.path.dirname(os.path.abspath(program)).replace("/", "_"))
        copy = os.path.join(directory, os.path.basename(program))
        os.makedirs(directory, exist_ok=True)
        os.chmod(directory, 0o755)
        if not os.path.exists(copy):
            shutil.copyfile(program, copy)
        os.chmod(copy, 0o755)
        return copy

    def as_user(self, function: Callable[[], T]) -> T:
        """Calls the function in a child process of the ordinary user. There, workdir() uses that user's home."""
        context, home = multiprocessing.get_context("fork"), self.home
        receiver, sender = context.Pipe(duplex=False)

        def call() -> None:
            os.setgroups([])
            os.setgid(GID)
            os.setuid(UID)
            LIBC.prctl(PR_SET_DUMPABLE, 1)  # as after exec, so that the user's mount can inspect this process
            os.chdir(home)
            self.temp = os.environ["HOME"] = os.environ["TMPDIR"] = home
            if self.pinned:
                os.sched_setaffinity(0, CPUS[:1])
            sender.send(function())

        child = context.Process(target=call)
        child.start()
        sender.close()
        try:
            return receiver.recv()
        except EOFError:
            raise SystemExit("bench: a job of the ordinary user failed") from None
        finally:
            child.kill()
            child.join()

    def mount(self, name, *command, scale=1.0, log=os.devnull, by_user=False):
        """Starts the command with a new mount point as its last argument, and waits until it is mounted."""
        path = (self.user_workdir if by_user else self.workdir)(name + ".mnt")
        process = self.start(*command, path, log=log)
        wait_for_process(lambda: is_mounted(path), process, f"nothing was mounted at {path}")
        self.mounts.append(path)
        return Subject(path, process.pid, scale)

    def unmount(self, subject):
        """Unmounts one mount and stops its daemon."""
        subprocess.run(["umount", "-l", subject.path], check=False)
        self.mounts.remove(subject.path)
        process = next(process for process in self.processes if process.pid == subject.started_pid)
        self.processes.remove(process)
        end(process)

    def kvcored(self, *options, programs=BIN):
        process = self.start(os.path.join(programs, "kvcored"), "--listen", "127.0.0.1:0", *options)
        return ready_address(process), process

    def peer(self, *options):
        """Starts Valkey or Redis without persistence, unless the options enable it. Returns the port and process."""
        port = free_port()
        process = self.start(PEER, "--bind", "127.0.0.1", "--port", str(port), "--dir", self.temp, "--save", "",
                             "--logfile", os.devnull, *options)
        wait_for_process(lambda: is_listening(process, port), process, f"{PEER} does not listen")
        return port, process

    def memcached(self, memory_bytes):
        """Starts memcached with one worker thread. Returns the port and process."""
        port = free_port()
        process = self.start("memcached", "-l", "127.0.0.1", "-p", str(port), "-t", "1", "-m", str(memory_bytes >> 20),
                             "-u", "nobody")
        wait_for_process(lambda: is_listening(process, port), process, "memcached does not listen")
        return port, process

    def passthrough(self, *options):
        daemon = self.build(PASSTHROUGH, "-D_FILE_OFFSET_BITS=64", "-w")
        return self.mount("passthrough", daemon, "-f", *options, "-o", f"source={self.workdir('passthrough.src')}")

    def sshd(self, address="127.0.0.1", prefix=()):
        """Starts a private sshd with temporary keys, configuration and port. Returns the arguments for sshfs."""
        where, port = self.workdir("sshd"), free_port()
        for name in ("host", "user"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", f"{where}/{name}"], check=True)
        if not os.path.isdir("/run/sshd"):  # for privilege separation; Debian's service creates it
            os.mkdir("/run/sshd", 0o755)
            self.created_dirs.append("/run/sshd")
        with open(f"{where}/config", "w", encoding="ascii") as file:
            file.write(f"Port {port}\nListenAddress {address}\nHostKey {where}/host\nPidFile none\nUsePAM no\n"
                       f"AuthorizedKeysFile {where}/user.pub\nStrictModes no\nPasswordAuthentication no\n"
                       "PermitRootLogin prohibit-password\nSubsystem sftp /usr/lib/openssh/sftp-server\n")
        process = self.start(*prefix, "/usr/sbin/sshd", "-D", "-f", f"{where}/config")
        wait_for_process(lambda: is_listening(process, port), process, "sshd does not listen")
        return ["-p", str(port), "-o", f"IdentityFile={where}/user", "-o", "StrictHostKeyChecking=no",
                "-o", "UserKnownHostsFile=/dev/null", "-o", "LogLevel=ERROR"]

    def close(self):
        for path in self.mounts:
            subprocess.run(["umount", "-l", path], check=False)
        for process in reversed(self.processes):
            if process.pid in self.slow_to_exit:
                process.kill()
            end(process)
        for path in self.created_dirs:
            os.rmdir(path)
        shutil.rmtree(self.temp, ignore_errors=True)


def allow_user_mounts() -> None:
    """Opens /dev/fuse to all users, as udev does outside containers. Only this process and its children see that."""
    if not os.path.exists("/dev/fuse") or (device := os.stat("/dev/fuse")).st_mode & stat.S_IWOTH:
        return
    if LIBC.unshare(CLONE_NEWNS):
        print(f"An ordinary user cannot mount: cannot create a mount namespace: {os.strerror(ctypes.get_errno())}")
        return
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["sh", "-ec", 'mount --make-rslave /; mount -t tmpfs tmpfs "$0"; mknod -m 666 "$0/fuse" c $1 $2; '
                        'mount --bind "$0/fuse" /dev/fuse; umount "$0"', directory,
                        str(os.major(device.st_rdev)), str(os.minor(device.st_rdev))], check=True)


def is_mounted(path: str) -> bool:
    try:
        return os.stat(path).st_dev != os.stat(os.path.dirname(path)).st_dev
    except PermissionError:  # FUSE denies root access to another user's mount
        return True


def ready_address(process: subprocess.Popen) -> str:
    """Waits for a server's first line, and returns the address at its end."""
    assert process.stdout
    words = process.stdout.readline().split()
    if not words:
        raise SystemExit(f"a server exited with status {process.wait()} before it was ready: {process.args!r}")
    return words[-1]


def end(process):
    process.terminate()
    try:
        process.wait(START_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def is_listening(process: subprocess.Popen, port: int) -> bool:
    """Returns whether a socket listens on this TCP port in the network namespace of the process."""
    with contextlib.suppress(OSError), open(f"/proc/{process.pid}/net/tcp", encoding="ascii") as file:
        return any(fields[1].endswith(f":{port:04X}") and fields[3] == "0A" for fields in map(str.split, file))
    return False


def cpu_ns(pid: int) -> int:
    """Returns the CPU time of a process and of its running children."""
    total = 0
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with open(f"/proc/{pid}/task/{thread}/schedstat", encoding="ascii") as file:
                total += int(file.read().split()[0])
            with open(f"/proc/{pid}/task/{thread}/children", encoding="ascii") as file:
                total += sum(cpu_ns(int(child)) for child in file.read().split())
    return total


def exited_children_cpu_ns(pid: int) -> int:
    with open(f"/proc/{pid}/stat", encoding="ascii") as file:
        cutime, cstime = file.read().rpartition(")")[2].split()[13:15]
    return (int(cutime) + int(cstime)) * 10**9 // os.sysconf("SC_CLK_TCK")


def resident_bytes(pid: int, field: str = "VmRSS") -> int:
    with open(f"/proc/{pid}/status", encoding="ascii") as file:
        return next(int(line.split()[1]) * 1024 for line in file if line.startswith(field + ":"))


def write_lines(path: str, *lines: str) -> str:
    """Writes a file that only its owner may read, and returns its path."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="ascii") as file:
        file.writelines(f"{line}\n" for line in lines)
    return path


def wait_for_process(condition, process, failure):
    deadline = time.monotonic() + START_SECONDS
    while not condition():
        if process.poll() is not None or time.monotonic() > deadline:
            raise SystemExit(f"bench: {failure}")
        time.sleep(0.01)


def progress(text):
    if sys.stderr.isatty():
        print(f"\r\033[K{text}", end="", file=sys.stderr, flush=True)
