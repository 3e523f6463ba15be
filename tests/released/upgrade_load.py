"""Load for upgrade.bats: writers that tolerate no error, and a check that each write took effect exactly once.

    upgrade_load.py DIRECTORY STORE OLD_KV NEW_KV MOUNT NAME...

For each top-level NAME, the old and the new `kv` and the mount each append numbered lines to a file of their own. After
each write, another of the three reads the file, and must see exactly the lines so far. DIRECTORY/rounds has the number
of rounds that the slowest writer has completed. The load ends when DIRECTORY/stop exists, or at the first error.
Each writer pauses for $LOAD_PAUSE_S seconds for each NAME after a round.
"""
import os
import pathlib
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

SECONDS_MAX = 300


class KeyClient:
    def __init__(self, program, store):
        self.command = [program, "--timeout", "30s", "-s", store]

    def run(self, *arguments):
        result = subprocess.run([*self.command, *arguments], capture_output=True, text=True)
        assert result.returncode == 0 and not result.stderr, result
        return result.stdout

    def append(self, key, text):
        self.run("append", key, text)

    def read(self, key):
        return self.run("get", key)


class Mount:
    def __init__(self, path):
        self.root = pathlib.Path(path)

    def append(self, key, text):
        with open(self.root / key, "a") as file:
            file.write(text)

    def read(self, key):
        return (self.root / key).read_text()


def lines(count):
    return "".join(f"{number}\n" for number in range(count))


def main(directory, store, old_kv, new_kv, mount, *names):
    stop, deadline = pathlib.Path(directory, "stop"), time.monotonic() + SECONDS_MAX
    clients = [KeyClient(old_kv, store), KeyClient(new_kv, store), Mount(mount)]
    rounds = [0] * len(clients)
    for name in names:
        os.mkdir(f"{mount}/{name}")

    def write(nth):
        while not stop.exists():
            for name in names:
                clients[nth].append(f"{name}/{nth}", f"{rounds[nth]}\n")
                seen = clients[(nth + 1) % len(clients)].read(f"{name}/{nth}")
                assert seen == lines(rounds[nth] + 1), f"{name}/{nth} in round {rounds[nth]} ends with {seen[-30:]!r}"
            rounds[nth] += 1
            time.sleep(len(names) * float(os.environ.get("LOAD_PAUSE_S", 0)))

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, nth) for nth in range(len(clients))]
        while not any(writer.done() for writer in writers) and time.monotonic() < deadline:
            pathlib.Path(directory, "rounds.tmp").write_text(str(min(rounds)))
            os.rename(f"{directory}/rounds.tmp", f"{directory}/rounds")
            time.sleep(0.02)
        stop.touch()
        for writer in writers:
            writer.result()
    assert time.monotonic() < deadline, "the load was never stopped"
    for reader in clients:
        for nth, count in enumerate(rounds):
            assert all(reader.read(f"{name}/{nth}") == lines(count) for name in names)
    print("rounds of the old kv, the new kv and the mount:", *rounds)


if __name__ == "__main__":
    main(*sys.argv[1:])
