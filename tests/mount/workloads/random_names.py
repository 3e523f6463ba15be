"""Applies the same random namespace operations to two trees and compares the results.

    random_names.py TREE OTHER STEPS     KV_TEST_SEED=N repeats a run
"""
import errno
import os
import random
import stat
import sys

# Linux file systems differ here, so either error is accepted.
SAME = {errno.EEXIST: errno.ENOTEMPTY}


def main():
    trees, steps = sys.argv[1:3], int(sys.argv[3])
    seed = int(os.environ.get("KV_TEST_SEED") or 1)
    print(f"KV_TEST_SEED={seed}")
    rng = random.Random(seed)
    for step in range(steps):
        act = rng.choice(ACTIONS)
        paths = path_of(rng), path_of(rng)
        results = [attempt(act, *(os.path.join(tree, path) for path in paths)) for tree in trees]
        assert results[0] == results[1], f"step {step}: {act.__name__}{paths}: {results[0]} and {results[1]}"


def path_of(rng):
    return "/".join(rng.choice("abcde") for _ in range(rng.choice((1, 1, 2, 2, 3))))


def attempt(act, one, two):
    try:
        return act(one, two)
    except OSError as error:
        return errno.errorcode[SAME.get(error.errno, error.errno)]


def make_file(one, _):
    os.close(os.open(one, os.O_WRONLY | os.O_CREAT | os.O_EXCL))


def append(one, _):
    with open(one, "a") as file:
        file.write("text")


def make_directory(one, _):
    os.mkdir(one)


def make_link(one, two):
    os.link(one, two, follow_symlinks=False)


def make_symlink(one, two):
    os.symlink(os.path.basename(two), one)


def rename(one, two):
    os.rename(one, two)


def remove(one, _):
    os.unlink(one)


def remove_directory(one, _):
    os.rmdir(one)


def listing(one, _):
    return sorted(os.listdir(one))


def stat_path(one, _):
    status = os.lstat(one)
    size = None if stat.S_ISDIR(status.st_mode) else status.st_size
    return stat.filemode(status.st_mode), status.st_nlink if size is not None else None, size


def read(one, _):
    with open(one, "rb") as file:
        return file.read()


ACTIONS = [make_file, append, append, make_directory, make_directory, make_link, make_symlink, rename, rename, remove,
           remove_directory, listing, stat_path, read]

main()
