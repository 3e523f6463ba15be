"""Two processes race on the same name, one in each of the given directories. Both directories show the same tree: they
are the same mount, or two mounts of one server.

    race.py DIRECTORY OTHER CASE

A case repeats for RACE_SECONDS (default 2) and at least ten rounds, and fails if its guarantee is violated.
"""
import errno
import os
import sys
import time

SECONDS = float(os.environ.get("RACE_SECONDS", 2))
ROUNDS_MIN = 10


def rounds():
    end = time.monotonic() + SECONDS
    number = 0
    while number < ROUNDS_MIN or time.monotonic() < end:
        yield number
        number += 1


def attempt(function, *arguments):
    """Calls the function. Returns its errno, or 0."""
    try:
        function(*arguments)
        return 0
    except OSError as error:
        return error.errno


class Rival:
    """A child process that runs `act(directory, round)` on request, in parallel with the parent, and reports the
    result."""

    def __init__(self, directory, act):
        self.requests, requests_out = os.pipe()
        results_in, self.results = os.pipe()
        self.pid = os.fork()
        if self.pid == 0:
            os.close(requests_out)
            os.close(results_in)
            while request := os.read(self.requests, 8):
                os.write(self.results, act(directory, int.from_bytes(request, "little")).to_bytes(8, "little"))
            os._exit(0)
        os.close(self.requests)
        os.close(self.results)
        self.requests, self.results = requests_out, results_in

    def go(self, number):
        os.write(self.requests, number.to_bytes(8, "little"))

    def result(self):
        reply = os.read(self.results, 8)
        assert reply, "the other process has failed"
        return int.from_bytes(reply, "little")

    def end(self):
        os.close(self.requests)
        assert os.waitpid(self.pid, 0)[1] == 0, "the other process has failed"


def both(rival, act, directory, number):
    rival.go(number)
    mine = act(directory, number)
    return mine, rival.result()


def exclusive(here, there):
    """Of two processes that create the same file (O_EXCL), directory, hard link or symlink, exactly one succeeds."""

    def act(directory, number):
        path = f"{directory}/x{number}"
        makers = (lambda: os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY)), lambda: os.mkdir(path),
                  lambda: os.link(f"{directory}/source", path), lambda: os.symlink("target", path))
        return attempt(makers[number % 4])

    os.close(os.open(f"{here}/source", os.O_CREAT | os.O_WRONLY))
    rival = Rival(there, act)
    for number in rounds():
        assert sorted(both(rival, act, here, number)) == [0, errno.EEXIST], number
    rival.end()


def noreplace(here, there):
    """Of two RENAME_NOREPLACE calls with the same target, exactly one succeeds, and the other's source remains."""
    from differential import RENAME_NOREPLACE, renameat2

    def act_from(own):
        def act(directory, number):
            return attempt(renameat2, f"{directory}/{own}{number}", f"{directory}/x{number}", RENAME_NOREPLACE)
        return act

    rival = Rival(there, act_from("b"))
    for number in rounds():
        for own in "ab":
            with open(f"{here}/{own}{number}", "w", encoding="ascii") as file:
                file.write(own)
        mine, other = both(rival, act_from("a"), here, number)
        assert sorted((mine, other)) == [0, errno.EEXIST], number
        winner, loser = "ab" if mine == 0 else "ba"
        with open(f"{there}/x{number}", encoding="ascii") as file:
            assert file.read() == winner
        assert os.path.exists(f"{here}/{loser}{number}") and not os.path.exists(f"{there}/{winner}{number}")
    rival.end()


def replacing(here, there):
    """A file that is repeatedly replaced by rename always exists and is always complete."""

    def act(directory, number):
        for _ in range(50):
            try:
                with open(f"{directory}/name", "rb") as file:
                    content = file.read()
            except OSError as error:
                # An open file that another mount unlinks can become stale: see LIMITS in kvfs(8).
                if error.errno == errno.ESTALE and here != there:
                    continue
                raise
            if len(content) != 5000 or len(set(content)) != 1:
                return 1
        return 0

    def put(number):
        with open(f"{here}/new", "wb") as file:
            file.write(bytes([number % 256]) * 5000)
        os.rename(f"{here}/new", f"{here}/name")

    put(0)
    rival = Rival(there, act)
    for number in rounds():
        rival.go(number)
        for step in range(20):
            put(number + step)
        assert rival.result() == 0, number
    rival.end()


def exchanging(here, there):
    """While two directories are repeatedly exchanged, a path through them always leads to one of their files."""
    from differential import RENAME_EXCHANGE, renameat2

    def act(directory, number):
        for _ in range(30):
            with open(f"{directory}/left/inside", "rb") as left:
                one = left.read()
            if one not in (b"one", b"two"):
                return 1
        return 0

    for name, content in ("left", b"one"), ("right", b"two"):
        os.mkdir(f"{here}/{name}")
        with open(f"{here}/{name}/inside", "wb") as file:
            file.write(content)
    rival = Rival(there, act)
    for number in rounds():
        rival.go(number)
        for _ in range(20):
            renameat2(f"{here}/left", f"{here}/right", RENAME_EXCHANGE)
        assert rival.result() == 0, number
    rival.end()


def emptied(here, there):
    """rmdir races with create: either the directory is removed and the create fails, or both exist."""

    def create(directory, number):
        return attempt(lambda: os.close(os.open(f"{directory}/d{number}/file", os.O_CREAT | os.O_WRONLY)))

    rival = Rival(there, create)
    for number in rounds():
        os.mkdir(f"{here}/d{number}")
        mine, other = both(rival, lambda directory, n: attempt(os.rmdir, f"{directory}/d{n}"), here, number)
        if mine == 0:
            assert other == errno.ENOENT, (number, other)
            assert not os.path.exists(f"{there}/d{number}")
        else:
            assert (mine, other) == (errno.ENOTEMPTY, 0), (number, mine, other)
            assert os.listdir(f"{there}/d{number}") == ["file"]
    rival.end()


def removed_once(here, there):
    """Of two processes that unlink or rename the same name, exactly one succeeds."""

    def act(directory, number):
        name = f"{directory}/x{number}"
        if number % 2:
            return attempt(os.unlink, name)
        return attempt(os.rename, name, f"{directory}/y{number}-{os.getpid()}")

    rival = Rival(there, act)
    for number in rounds():
        os.close(os.open(f"{here}/x{number}", os.O_CREAT | os.O_WRONLY))
        assert sorted(both(rival, act, here, number)) == [0, errno.ENOENT], number
        assert len([name for name in os.listdir(there) if name.startswith(f"y{number}-")]) == 1 - number % 2
    rival.end()


def appended(here, there):
    """Appends through two open descriptors lose no data. On one mount, each write is atomic. Across two mounts, the
    kernel splits a write at page boundaries (LIMITS in kvfs(8))."""

    def act_with(letter):
        def act(directory, number):
            file = os.open(f"{directory}/log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
            for line in range(20):
                os.write(file, f"{letter}{number}-{line} ".encode() + letter.encode() * (line * 97) + b"\n")
            os.close(file)
            return 0
        return act

    rival, count = Rival(there, act_with("b")), 0
    for number in rounds():
        both(rival, act_with("a"), here, number)
        count += 1
    rival.end()
    with open(f"{there}/log", "rb") as file:
        content = file.read()
    for letter in b"ab":
        assert content.count(letter) == count * sum(1 + line * 97 for line in range(20)), letter
    lines = content.splitlines()
    assert len(lines) == count * 40
    if here == there:
        assert len(set(lines)) == len(lines)
        for line in lines:
            assert line.endswith(b" " + line[:1] * (int(line.split()[0].split(b"-")[1]) * 97)), line[:60]


def main():
    here, there, case = sys.argv[1:]
    os.mkdir(f"{here}/{case}")
    globals()[case](f"{here}/{case}", f"{there}/{case}")


main()
