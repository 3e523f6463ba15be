"""Makes the same random system calls in two directories, as root and as two users. Compares the result of each call
and, at the end of each round, the two trees.

    random_calls.py DIRECTORY OTHER [--by MOUNT] [--seconds N | --rounds N] [--steps N]

DIRECTORY is under test, and OTHER is on a tmpfs mounted with noatime. Each round starts with empty directories and has
its own seed, which is printed on failure; KV_TEST_SEED=N starts with that round. One process makes all calls and
switches users, so a descriptor opened by one user can be used by the next.

--by names a second mount of DIRECTORY's store. Each call then goes through one of the two mounts at random.

Timestamps that a call has set (before 2001) are compared by value. For the others, only whether they changed since they
were recorded is compared. Inode numbers, block counts and directory sizes differ between file systems and are ignored.
"""
import argparse
import contextlib
import os
import pathlib
import random
import shutil
import sys
import time

import calls
from calls import Tree, User

HISTORY = int(os.environ.get("KV_DIFFER_HISTORY", 25))  # number of calls to print after a mismatch
MAY_CLEAR_SETID = ("write", "pwrite", "fallocate", "copy")
HAS_WRITEBACK = "writeback" in os.environ.get("KV_MOUNT_OPTIONS", "").split(",")


def main():
    options = argparse.ArgumentParser()
    options.add_argument("directories", nargs=2)
    options.add_argument("--by")
    options.add_argument("--seconds", type=float)
    options.add_argument("--rounds", type=int, default=0)
    options.add_argument("--steps", type=int, default=3000)
    options = options.parse_args()
    seed = int(os.environ.get("KV_TEST_SEED") or 1)
    end = time.monotonic() + options.seconds if options.seconds else None
    rounds = 0
    while not rounds or rounds < options.rounds or (end and time.monotonic() < end):
        run_round(seed + rounds, options.directories, options.by, options.steps)
        rounds += 1
    print(f"{rounds} rounds of {options.steps} calls, KV_TEST_SEED={seed} and on: no difference", flush=True)


def run_round(seed, directories, by, steps):
    rng = random.Random(seed)
    trees = [Tree(os.path.join(directory, "round")) for directory in directories]
    users = [User(0, 0, ()), User(calls.ALICE, calls.ALICE, (calls.TEAM,)), User(calls.BOB, calls.BOB, ())]
    user, history = users[0], []
    mounts = [(tree.top, tree.root) for tree in [trees[0]] + ([Tree(os.path.join(by, "round"))] if by else [])]
    for tree in trees:
        tree.begin()
    for step in range(steps):
        if rng.random() < 0.2:
            user = rng.choice(users + users[:2])
        name, arguments = calls.random_call(rng)
        if by:
            trees[0].top, trees[0].root = rng.choice(mounts)
            if not calls.prepare_for_two_mounts(trees[0], name):
                continue
        if HAS_WRITEBACK and name == "record_times":  # the timestamps of a buffered truncation are provisional
            write_back(trees[0], directories[:1])
        user.enter()
        results = [trees[0].call(name, arguments)]
        if by and results[0] == "ESTALE":  # the other mount renamed an open directory: see LIMITS in kvfs(8)
            users[0].enter()
            trees[0].walk()
            user.enter()
            results = [trees[0].call(name, arguments)]
        if not by or results[0] != "EXDEV":  # from a directory open on one mount to a path on the other
            results.append(trees[1].call(name, arguments))
        users[0].enter()
        if name in MAY_CLEAR_SETID and user.uid:
            refresh_modes(trees[0])
        if by and HAS_WRITEBACK:
            write_back(trees[0], [directories[0], by])
        history.append(f"{step} as {user.uid} by {trees[0].top}: {name}{arguments} = {shorten(results[0])}")
        if results[0] != results[-1]:
            fail(seed, trees, history, f"on {trees[0].root}: {results[0]}\non {trees[1].root}: {results[1]}")
    for trees[0].top, trees[0].root in mounts:
        compare(seed, trees, history)
    for tree in trees:
        tree.end()
        shutil.rmtree(tree.top)


def refresh_modes(tree):
    """link(2) checks the kernel's cached mode, which keeps set-id bits that a write has cleared (LIMITS in kvfs(8))."""
    for descriptor in tree.files.values():
        with contextlib.suppress(OSError):
            os.fstat(descriptor)


def write_back(tree, mountpoints):
    """Waits until all changes that the option writeback has buffered are in the store."""
    for descriptor in tree.files.values():
        with contextlib.suppress(OSError):  # not every file can be synced
            os.fsync(descriptor)
    for mountpoint in mountpoints:
        while "writeback.changes: 0" not in pathlib.Path(mountpoint, ".kvfs/stats").read_text():
            time.sleep(0.001)


def compare(seed, trees, history):
    seen = [tree.walk() for tree in trees]
    for path in sorted(set(seen[0]) | set(seen[1])):
        if seen[0].get(path) != seen[1].get(path):
            fail(seed, trees, history, f"at the end, {path}:\non {trees[0].root}: {seen[0].get(path)}\n"
                                       f"on {trees[1].root}: {seen[1].get(path)}")


def shorten(result):
    text = str(result)
    return text if len(text) < 160 else text[:160] + "..."


def fail(seed, trees, history, text):
    print("the last calls:")
    print("\n".join(history[-HISTORY:]))
    for descriptors in zip(*(sorted(tree.files.items()) for tree in trees)):
        slot, descriptor = descriptors[0]
        print(f"slot {slot}: {os.readlink(f'/proc/self/fd/{descriptor}')}")
    sys.exit(f"{text}\nKV_TEST_SEED={seed} repeats the round")


main()
