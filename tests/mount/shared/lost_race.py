"""Two mounts create the same name at once. The one that fails must then find the name, as on a local disk.

    lost_race.py ROUNDS DIRECTORY DIRECTORY
"""
import ctypes
import errno
import multiprocessing
import os
import sys

AT_FDCWD, RENAME_NOREPLACE = -100, 1
LIBC = ctypes.CDLL(None, use_errno=True)


def rename(source, path):
    if LIBC.renameat2(AT_FDCWD, os.fsencode(source), AT_FDCWD, os.fsencode(path), RENAME_NOREPLACE):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def publish(source, path):
    os.mkdir(f"{source}.tree")
    os.rename(source, f"{source}.tree/file")
    os.rename(f"{source}.tree", path)


CALLS = {
    "publish": publish,
    "rename": rename,
    "link": os.link,
    "symlink": os.symlink,
    "mkdir": lambda _, path: os.mkdir(path),
    "mkfifo": lambda _, path: os.mkfifo(path),
    "create": lambda _, path: os.close(os.open(path, os.O_CREAT | os.O_EXCL)),
}


def race(rounds, top, barrier):
    has_missed = False
    for kind, call in CALLS.items():
        lost = missed = 0
        for number in range(rounds):
            directory = f"{top}/{kind}{number}"
            source, path = f"{directory}/{os.getpid()}", f"{directory}/name"
            os.makedirs(directory, exist_ok=True)
            os.close(os.open(source, os.O_CREAT))
            os.path.lexists(path)
            barrier.wait(60)
            try:
                call(source, path)
            except OSError as error:
                assert error.errno in (errno.EEXIST, errno.ENOTEMPTY), error
                lost += 1
                missed += not os.path.lexists(path)
        print(f"{top}: {kind} failed {lost} times, after which the name was missing {missed} times")
        has_missed |= missed > 0
    sys.exit(has_missed)


def main():
    barrier = multiprocessing.Barrier(2)
    racers = [multiprocessing.Process(target=race, args=(int(sys.argv[1]), top, barrier)) for top in sys.argv[2:]]
    for racer in racers:
        racer.start()
    for racer in racers:
        racer.join()
    sys.exit(any(racer.exitcode for racer in racers))


main()
