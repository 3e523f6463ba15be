"""Makes the same random changes on a local directory and from another host, and checks three real watchers of each.

    watchers.py DIRECTORY WRITING_MOUNT WATCHING_MOUNT [FAULT...]

The watchers are `inotifywait -m -r`, lsyncd and entr, on the directory `tree`. After each round of changes, they must
agree with the files. KV_STORE names the store, KV_TEST_SEED chooses the changes, and KV_TEST_ROUNDS sets their amount.

Every other round has a FAULT. The program then prints "pause", makes the changes, and prints the fault's name. After each
line it waits for a line on its input. In between, it does not wait for the watching mount, which the caller may stop.

These watchers lose changes on a local disk too. The comments below name each such race where the test avoids it.
"""
import contextlib
import os
import random
import shutil
import signal
import stat
import subprocess
import sys
import threading
import time
from pathlib import Path

SEED = int(os.environ.get("KV_TEST_SEED", 1))
ROUNDS = int(os.environ["KV_TEST_ROUNDS"])
TIMEOUT_S = int(os.environ.get("WAIT_S", 120))
ENTR_FILES = "tree/entr1", "tree/entr2"
# By default, lsyncd waits 15 s, copies no modes, and overlooks a rewrite of the same size within one second.
LSYNCD_CONFIG = 'sync {default.rsync, source = "%s", target = "%s", delay = 0, rsync = {perms = true, checksum = true}}'


def is_within(path, top):
    return f"{path}/".startswith(f"{top}/")


def read_tree(top, omitted=()):
    """Returns the mode and contents of everything below `top` by path, without the files whose names are `omitted`."""
    found = {}
    for directory, directories, files in os.walk(top):
        for name in {*directories, *files}.difference(omitted):
            path = Path(directory, name)
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):  # rsync is at work
                found[str(path.relative_to(top))] = stat.filemode(path.stat().st_mode), name in files and path.read_bytes()
    return found


def differences(expected, found):
    return [f"{path}: {found.get(path)} instead of {expected.get(path)}"
            for path in sorted({*expected, *found}) if expected.get(path) != found.get(path)]


class Side:
    """The watchers of `watched`/tree. The changes are made below `written`, which has the same files."""

    def __init__(self, name, scratch, written, watched):
        self.name, self.scratch, self.written, self.watched = name, scratch, written, watched
        self.events = []  # (the set of names such as CLOSE_WRITE, the path)
        self.processes = {}
        self.is_stopping = threading.Event()
        (scratch / "target").mkdir(parents=True)

    def start(self):
        tree, scratch = self.watched / "tree", self.scratch
        files = [str(self.watched / path) for path in ENTR_FILES]
        (scratch / "lsyncd.conf").write_text(LSYNCD_CONFIG % (tree, scratch / "target"))
        (scratch / "entr.files").write_text("\n".join(files) + "\n")
        (scratch / "seen").touch()
        self.spawn("lsyncd", "-nodaemon", scratch / "lsyncd.conf")
        with open(scratch / "entr.files") as names:
            self.spawn("entr", "-n", "sh", "-c", 'cat "$@" >"$0"', scratch / "seen", *files, stdin=names)
        threading.Thread(target=self.list_tree, daemon=True).start()

    def restart_inotifywait(self):
        if old := self.processes.get("inotifywait"):
            old.kill()
            old.wait()
        self.spawn("inotifywait", "-m", "-r", "-e", "create,delete,move,modify,attrib,close_write", "--format", "%e %w%f",
                   self.watched / "tree", stdout=subprocess.PIPE)
        threading.Thread(target=self.read_events, args=(self.processes["inotifywait"].stdout,), daemon=True).start()
        self.await_log("inotifywait", "Watches established")

    def await_log(self, program, text):
        self.wait(f"{program} has not started", lambda: text not in (self.scratch / f"{program}.log").read_text())

    def spawn(self, program, *arguments, stdin=subprocess.DEVNULL, stdout=None):
        with open(self.scratch / f"{program}.log", "w") as log:
            self.processes[program] = subprocess.Popen([program, *arguments], stdin=stdin, stdout=stdout or log, stderr=log,
                                                       start_new_session=True)

    def stop(self):
        self.is_stopping.set()
        for process in self.processes.values():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

    def read_events(self, output):
        for line in output:
            names, path = line.decode().rstrip("\n").split(" ", 1)
            self.events.append((set(names.split(",")), path.removeprefix(f"{self.watched}/")))

    def list_tree(self):
        """Like a file manager, puts new names into the kernel's cache before their events."""
        while not self.is_stopping.wait(0.02):
            for directory, directories, files in os.walk(self.watched / "tree"):
                for name in directories + files:
                    os.path.lexists(f"{directory}/{name}")

    def wait(self, failure, find_problem):
        deadline_s = time.monotonic() + TIMEOUT_S
        while problem := find_problem():
            exited = [program for program, process in self.processes.items() if process.poll() is not None]
            if exited or time.monotonic() > deadline_s:
                self.fail(f"{exited[0]} has exited" if exited else f"{failure}: {problem}")
            time.sleep(0.01)

    def fail(self, message):
        events = (f"{','.join(sorted(names))} {path}" for names, path in self.events[-100:])
        print("The last events:", *events, sep="\n  ", file=sys.stderr)
        for program in self.processes:
            print(f"{program}:", *(self.scratch / f"{program}.log").read_text().splitlines()[-10:], sep="\n  ", file=sys.stderr)
        raise SystemExit(f"seed {SEED}, {self.name}: {message}")

    def await_complete(self, paths):
        """`paths` has, for the end of each path, the number of events that each side had before its last change."""
        self.wait("inotifywait has reported neither CLOSE_WRITE nor MOVED_TO", lambda: [
            path for path, counts in paths.items() if not any(
                found.endswith(path) and names & {"CLOSE_WRITE", "MOVED_TO"} for names, found in self.events[counts[self]:])])

    def await_lsyncd(self, open_names):
        source = read_tree(self.written / "tree", open_names)
        self.wait("lsyncd's target differs", lambda: differences(source, read_tree(self.scratch / "target", open_names)))

    def await_entr(self):
        contents = b"".join((self.written / path).read_bytes() for path in ENTR_FILES)
        self.wait("entr's command has not seen", lambda: (self.scratch / "seen").read_bytes() != contents and contents)
        # entr ignores changes from the start of its command until it polls its one descriptor without a timeout.
        call = Path(f"/proc/{self.processes['entr'].pid}/syscall")
        self.wait("entr is busy", lambda: call.read_text().split()[2:4] not in (
            ["0x1", no_timeout] for no_timeout in ("0xffffffff", "0xffffffffffffffff", "0x0")))


class Changes:
    """Applies each change to both sides. Paths start with `tree`, or with `outside`, which no program watches."""

    def __init__(self, local, remote):
        self.sides = self.local, self.remote = local, remote
        self.random, self.serial = random.Random(SEED), 0
        self.log = []
        self.files, self.directories = [], ["tree"]
        self.new_directories = set()  # inotifywait may not watch these yet
        self.former_directories = []  # inotifywait keeps the paths of those that have left the tree
        self.complete = {}  # see Side.await_complete
        self.open_files = {}  # by name: the descriptor and the number of earlier events, for each side
        self.replaced = None  # the file of entr, if its last change has replaced it
        self.is_paused = False

    def new_path(self, prefix, directory=None):
        self.serial += 1
        return f"{directory or self.random.choice(self.directories)}/{prefix}{self.serial}"

    def new_text(self):
        self.serial += 1
        return f"#!/bin/sh\necho {self.serial}\n".encode()

    def watched_directory(self):
        """inotifywait lists a new directory before it watches it, and misses a subdirectory that appears in between."""
        return self.random.choice([path for path in self.directories if path not in self.new_directories])

    def closed_file(self):
        """inotifywait does not watch a new directory if a file disappears while it lists that directory."""
        choices = [path for path in self.files
                   if os.path.basename(path) not in self.open_files and os.path.dirname(path) not in self.new_directories]
        if not choices:
            self.change_create_marker()
        return self.random.choice(choices or self.files[-1:])

    def subdirectory(self, may_have_open_files=True):
        busy = [] if may_have_open_files else [path for path in self.files if os.path.basename(path) in self.open_files]
        choices = [top for top in self.directories[1:] if not any(is_within(path, top) for path in busy)]
        return self.random.choice(choices) if choices else None

    def apply(self, description, function, *paths):
        self.log.append(" ".join((description, *paths)))
        for side in self.sides:
            function(*(side.written / path for path in paths))

    def expect_complete(self, path):
        """Call this before the change."""
        if os.path.dirname(path) not in self.new_directories and is_within(path, "tree"):
            self.complete[path] = {side: len(side.events) for side in self.sides}

    def forget(self, top, to=None):
        """Records that `top` was removed, or renamed."""
        self.complete = {path: counts for path, counts in self.complete.items() if not is_within(path, top)}
        if not to or not is_within(to, "tree"):
            self.former_directories += [path for path in self.directories if is_within(path, top)]
        for paths in self.files, self.directories:
            moved = [to + path[len(top):] for path in paths if to and is_within(path, top)]
            paths[:] = [path for path in paths if not is_within(path, top) and path not in moved]
            paths += [path for path in moved if is_within(path, "tree")]

    def write(self, path, flags=os.O_TRUNC, mode=0o644):
        def write_file(file):
            with open(os.open(file, os.O_WRONLY | os.O_CREAT | flags, mode), "wb") as stream:
                stream.write(text)
        text = self.new_text()
        self.expect_complete(path)
        self.apply("append" if flags == os.O_APPEND else "write", write_file, path)
        return path

    def set_value(self, path, *options):
        text, (kind, address) = self.new_text(), os.environ["KV_STORE"].split("://")
        command = ["kv", "set", *options, path]
        if self.random.randrange(2) and kind == "kv+unix" and not options:
            command = ["redis-cli", "-e", "-s", address, "-x", "set", path]
        self.log.append(" ".join(command))
        self.expect_complete(path)
        file = self.local.written / ("outside/value" if options else path)
        file.write_bytes(text)
        if options:
            file.rename(self.local.written / path)
        subprocess.run(command, input=text, stdout=subprocess.DEVNULL, check=True)
        return path

    def rename(self, path, to):
        self.expect_complete(to)
        self.apply("rename", os.rename, path, to)
        self.forget(path, to)

    def save(self, path):
        self.rename(self.write(self.new_path("temporary", os.path.dirname(path))), path)

    def make_directory(self, parent):
        path = self.new_path("d", parent)
        self.apply("mkdir", os.mkdir, path)
        self.directories.append(path)
        self.new_directories.add(path)
        return path

    def make_tree(self, parent):
        top = directory = self.make_directory(parent)
        for _ in range(self.random.randint(1, 2)):
            self.files.append(self.write(self.new_path("f", directory)))
            directory = self.make_directory(directory)
        return top

    def may_move_directories(self):
        """inotifywait finds a new directory by its path, so it misses one whose parent is renamed first."""
        if self.new_directories and not self.is_paused:
            self.await_inotifywait()
        return not self.new_directories

    def rename_directories(self, *pairs):
        """inotifywait 3.22 skips some of its paths if a rename changes several. It is then checked by names only, and
        restarted."""
        is_nested = any(other != path and is_within(other, path)
                        for path, _ in pairs for other in self.directories + self.former_directories)
        if is_nested and self.is_paused or not self.may_move_directories():
            return
        for path, to in pairs:
            self.rename(path, to)
        if is_nested:
            if len(pairs) > 1:  # the first rename may already have left a wrong path
                self.complete = {path: counts for path, counts in self.complete.items() if path not in dict(pairs)}
            self.write_everywhere([to for _, to in pairs])
            self.former_directories = []
            for side in self.sides:
                side.restart_inotifywait()

    def write_everywhere(self, renamed=()):
        """Checks that inotifywait watches every directory, and under its right path unless it is in `renamed`."""
        paths = [self.write(self.new_path("last", directory)) for directory in self.directories]
        for path in paths:
            if any(is_within(path, top) for top in renamed):
                self.complete[f"/{os.path.basename(path)}"] = self.complete.pop(path)
        self.await_inotifywait()
        for path in paths:
            self.apply("remove", os.unlink, path)

    def change_create(self):
        self.files.append(self.write(self.new_path("f")))

    def change_overwrite(self):
        self.write(self.closed_file())

    def change_append(self):
        self.write(self.closed_file(), os.O_APPEND)

    def change_save(self):
        self.save(self.closed_file())

    def change_set_new_key(self):
        self.files.append(self.set_value(self.new_path("f")))

    def change_set_key(self):
        self.set_value(self.closed_file())

    def change_mode(self):
        mode = self.random.choice((0o600, 0o640, 0o755))
        self.apply(f"chmod {mode:o}", lambda file: file.chmod(mode), self.closed_file())

    def change_create_program(self):
        path = self.write(self.new_path("program"), mode=0o755)
        self.files.append(path)
        for side in () if self.is_paused else self.sides:
            subprocess.run([side.watched / path], stdout=subprocess.DEVNULL, check=True)

    def change_remove(self):
        path = self.closed_file()
        self.apply("remove", os.unlink, path)
        self.forget(path)

    def change_rename_file(self):
        path = self.closed_file()
        to = self.random.choice((self.new_path("f", os.path.dirname(path)), self.new_path("f"), self.closed_file(),
                                 self.new_path("f", "outside")))
        if to != path:
            self.rename(path, to)

    def change_move_file_in(self):
        self.files.append(self.write(self.new_path("f", "outside")))
        self.rename(self.files[-1], self.new_path("f"))

    def change_make_directory(self):
        self.make_directory(self.watched_directory())

    def change_make_tree(self):
        """inotifywait is stopped meanwhile, for the reason at watched_directory."""
        for side in self.sides:
            side.processes["inotifywait"].send_signal(signal.SIGSTOP)
        self.make_tree(self.watched_directory())
        for side in self.sides:
            side.processes["inotifywait"].send_signal(signal.SIGCONT)

    def change_move_tree_in(self):
        to = self.new_path("d", self.watched_directory())
        self.rename(self.make_tree("outside"), to)
        self.new_directories.update(path for path in self.directories if is_within(path, to))

    def change_rename_directory(self):
        if path := self.subdirectory():
            other = self.random.choice([other for other in self.directories if not is_within(other, path)])
            self.rename_directories((path, self.new_path("d", self.random.choice((os.path.dirname(path), other)))))

    def change_move_tree_out(self):
        if (path := self.subdirectory(may_have_open_files=False)) and self.may_move_directories():
            self.rename(path, self.new_path("d", "outside"))
            # inotifywait ignores cookies, and would take a MOVED_TO that follows for the end of this rename.
            self.change_create_marker()

    def change_create_marker(self):
        self.files.append(self.write(self.new_path("marker", "tree")))

    def change_swap_directories(self):
        """Uses three renames, because inotifywait gives both directories the same path after RENAME_EXCHANGE."""
        first, second = self.subdirectory(), self.subdirectory()
        if first and not is_within(first, second) and not is_within(second, first):
            spare = self.new_path("d", "tree")
            self.rename_directories((first, spare), (second, first), (spare, second))

    def change_remove_tree(self):
        if (path := self.subdirectory(may_have_open_files=False)) and self.may_move_directories():
            self.apply("rm -r", shutil.rmtree, path)
            self.forget(path)

    def open_file(self):
        """Starts to write a file, which stays open until the next round has been checked."""
        path = self.new_path("open")
        if self.random.randrange(2):
            self.write(path)
            self.await_inotifywait()
        self.log.append(f"open {path}")
        self.files.append(path)
        self.open_files[os.path.basename(path)] = writers = {}
        for side in self.sides:
            writers[side] = len(side.events), os.open(side.written / path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
            os.write(writers[side][1], b"the first half\n")
            os.close(os.dup(writers[side][1]))

    def close_file(self):
        name, writers = self.open_files.popitem()
        path = next(path for path in self.files if os.path.basename(path) == name)
        self.log.append(f"close {path}")
        self.expect_complete(path)
        is_unchanged = self.random.randrange(2)
        for side, (first_event, descriptor) in writers.items():
            if any("CLOSE_WRITE" in names and found.endswith(f"/{name}") for names, found in side.events[first_event:]):
                side.fail(f"inotifywait has reported CLOSE_WRITE for {path}, which is still open")
            if not is_unchanged:
                os.write(descriptor, b"the second half\n")
            os.close(descriptor)

    def await_inotifywait(self):
        self.change_create_marker()
        for side in self.sides:
            side.await_complete(self.complete)
        self.complete, self.new_directories = {}, set()

    def check(self):
        self.await_inotifywait()
        for side in self.sides:
            side.await_lsyncd(self.open_files)
            side.await_entr()
        self.log.append("(checked)")

    def write_entr_file(self):
        """After a replacement, writes the same file in place, which entr sees only if it watches the new inode."""
        path = self.replaced or self.random.choice(ENTR_FILES)
        in_place, replacing = (self.write, self.set_value), (self.save, lambda path: self.set_value(path, "--replace"))
        change = self.random.choice(in_place if self.replaced else in_place + replacing)
        self.replaced = path if change in replacing else None
        change(path)

    def make_round(self):
        changes = [getattr(self, name) for name in dir(self) if name.startswith("change_")]
        self.write_entr_file()
        for change in self.random.sample(changes, len(changes)):
            change()

    def run(self, faults):
        for directory in "tree", "outside":
            self.apply("mkdir", os.mkdir, directory)
        for path in ENTR_FILES:
            self.write(path)
        for _ in range(3):
            self.make_tree("tree")
        self.complete = {}
        for side in self.sides:
            side.start()
        for side in self.sides:
            side.restart_inotifywait()
            side.await_log("lsyncd", "finished")
        self.check()
        for number in range(ROUNDS):
            fault = faults[number // 2 % len(faults)] if faults and number % 2 == 0 else None
            self.open_file()
            if fault:
                self.request("pause")
            self.make_round()
            if fault:
                self.request(fault)
            self.check()
            self.close_file()
        self.write_entr_file()
        self.write_everywhere()
        self.check()
        if different := differences(*(read_tree(side.scratch / "target") for side in self.sides)):
            self.remote.fail(f"lsyncd's target differs from that of the local directory: {different}")

    def request(self, action):
        self.log.append(f"({action})")
        self.is_paused = action == "pause"
        print(action, flush=True)
        input()


def main():
    scratch, written, watched = map(Path, sys.argv[1:4])
    os.umask(0o022)
    local = Side("the local directory", scratch / "local", scratch / "local/files", scratch / "local/files")
    local.written.mkdir()
    changes = Changes(local, Side("the mount", scratch / "remote", written, watched))
    try:
        changes.run(sys.argv[4:])
    except BaseException:
        print("The last changes:", *changes.log[-80:], sep="\n  ", file=sys.stderr)
        raise
    finally:
        for side in changes.sides:
            side.stop()


main()
