"""Test cases that cluster_mounts.bats runs on mounts of a cluster: cluster_mounts.py CASE ARGUMENT..."""

import errno
import fcntl
import os
import subprocess
import sys


def kv(*words):
    return subprocess.run(["kv", *words], check=True, stdout=subprocess.PIPE, text=True).stdout


def move(key, shard):
    kv("cluster", "move", "--quiet", "--to", str(shard), "--key", key)


def read(path):
    with open(path) as file:
        return file.read()


def is_locked(path):
    with open(path, "r+") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            assert error.errno == errno.EAGAIN, error
            return True
    return False


def saves(mount, other, temporary, name):
    """Saves a file as an editor does, with the temporary and the final name on different shards."""
    before = None
    for number in range(5):
        with open(f"{mount}/{temporary}", "w") as file:
            file.write(f"text {number}")
            file.flush()
            fcntl.flock(file, fcntl.LOCK_EX)
            inode = os.fstat(file.fileno()).st_ino
            os.rename(f"{mount}/{temporary}", f"{mount}/{name}")
            file.write("!")
            file.flush()
            assert is_locked(f"{other}/{name}")
            fcntl.flock(file, fcntl.LOCK_UN)
        for top in mount, other:
            assert read(f"{top}/{name}") == f"text {number}!"
            assert os.stat(f"{top}/{name}").st_ino == inode
            assert os.listdir(top) == [name]
            assert not os.path.exists(f"{top}/{temporary}")
        if before:
            assert before.read() == f"text {number - 1}!"
            before.close()
        before = open(f"{mount}/{name}")


def moves(mount, other, key):
    """Uses open, locked and unlinked files while their slot migrates from shard to shard."""
    top = f"{mount}/{key}"
    os.mkdir(top)
    files = {name: os.open(f"{top}/{name}", os.O_RDWR | os.O_CREAT | os.O_APPEND) for name in ("named", "removed", "deleted")}
    files["unnamed"] = os.open(top, os.O_RDWR | os.O_TMPFILE | os.O_APPEND)
    fcntl.flock(files["named"], fcntl.LOCK_EX)
    os.unlink(f"{top}/removed")
    expected = b""
    for shard in 2, 3, 1, 3:
        move(key, shard)
        if shard == 2:
            kv("del", f"{key}/deleted")
        expected += b"%d" % shard
        for name, file in files.items():
            os.write(file, b"%d" % shard)
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            assert os.pread(file, 100, 0) == expected, name
        assert read(f"{other}/{key}/named") == expected.decode()
        assert is_locked(f"{other}/{key}/named")
    os.link(f"/proc/self/fd/{files['unnamed']}", "linked", dst_dir_fd=os.open(top, os.O_RDONLY))
    assert read(f"{other}/{key}/linked") == expected.decode()
    fcntl.flock(files["named"], fcntl.LOCK_UN)
    assert not is_locked(f"{other}/{key}/named")


{"saves": saves, "moves": moves}[sys.argv[1]](*sys.argv[2:])
