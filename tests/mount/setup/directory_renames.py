"""Test cases that directory_renames.bats runs on mounts of a cluster: directory_renames.py CASE ARGUMENT..."""

import ctypes
import errno
import fcntl
import os
import sys
import threading

AT_FDCWD, RENAME_NOREPLACE = -100, 1


def read(path):
    with open(path) as file:
        return file.read()


def write(path, text):
    with open(path, "w") as file:
        file.write(text)


def error_of(function, *arguments):
    try:
        function(*arguments)
    except OSError as error:
        return error.errno
    return 0


def try_lock(path):
    with open(path, "r+") as file:
        return error_of(fcntl.flock, file, fcntl.LOCK_EX | fcntl.LOCK_NB)


def describe(top):
    """Returns the inode number, mode, link count and mtime of everything in a directory."""
    found = {}
    for directory, directories, files in os.walk(top):
        for name in directories + files:
            stat = os.lstat(f"{directory}/{name}")
            found[os.path.relpath(f"{directory}/{name}", top)] = stat.st_ino, stat.st_mode, stat.st_nlink, stat.st_mtime_ns
    return found


def survives(mount, other, *names):
    """Renames a directory that is in use to each name in turn. The other mount has cached everything in it."""
    top = f"{mount}/{names[0]}"
    os.makedirs(f"{top}/sub/deep", 0o750)
    write(f"{top}/cached", "0")
    os.link(f"{top}/cached", f"{top}/sub/link")
    os.symlink("../cached", f"{top}/sub/symlink")
    os.setxattr(f"{top}/sub", "user.colour", b"red")
    file = os.open(f"{top}/sub/open", os.O_RDWR | os.O_CREAT | os.O_APPEND)
    fcntl.flock(file, fcntl.LOCK_EX)
    os.chdir(f"{top}/sub")
    other_dir = os.open(f"{other}/{names[0]}/sub", os.O_RDONLY)
    other_file = os.open(f"{other}/{names[0]}/cached", os.O_RDONLY)
    for number, (old, new) in enumerate(zip(names, names[1:]), 1):
        before = describe(f"{other}/{old}")
        assert not os.path.exists(f"{other}/{new}")
        assert error_of(os.stat, f"{other}/{old}/sub/new{number}") == errno.ENOENT
        assert os.pread(other_file, 100, 0) == str(number - 1).encode()
        os.rename(f"{mount}/{old}", f"{mount}/{new}")
        assert os.getcwd() == os.path.realpath(f"{mount}/{new}/sub")
        assert describe(f"{mount}/{new}") == before
        write("symlink", str(number))
        write(f"new{number}", "new")
        os.write(file, b"x")
        assert os.pread(other_file, 100, 0) == str(number).encode()
        assert os.stat(f"new{number}", dir_fd=other_dir).st_size == 3
        assert f"new{number}" in os.listdir(other_dir)
        assert read(f"{other}/{new}/sub/open") == "x" * number
        assert os.getxattr(f"{other}/{new}/sub", "user.colour") == b"red"
        assert try_lock(f"{other}/{new}/sub/open") == errno.EAGAIN
        for each in mount, other:
            assert not os.path.exists(f"{each}/{old}")
            assert os.path.basename(new) in os.listdir(os.path.dirname(f"{each}/{new}"))
    os.close(file)
    with open(f"{other}/{names[-1]}/sub/open") as unlocked:
        fcntl.flock(unlocked, fcntl.LOCK_EX)


def replaces(mount, other, old, new):
    """Checks the errors of rename(2) for a new name that exists."""
    libc = ctypes.CDLL(None, use_errno=True)
    source, target = f"{mount}/{old}", f"{mount}/{new}"
    os.mkdir(source)
    write(f"{source}/file", "moved")
    os.mkdir(f"{other}/{new}")
    write(f"{other}/{new}/file", "stays")
    assert error_of(os.rename, source, target) == errno.ENOTEMPTY
    os.unlink(f"{other}/{new}/file")
    assert libc.renameat2(AT_FDCWD, source.encode(), AT_FDCWD, target.encode(), RENAME_NOREPLACE) == -1
    assert ctypes.get_errno() == errno.EEXIST
    assert os.listdir(f"{other}/{new}") == []
    os.rename(source, target)
    assert read(f"{other}/{new}/file") == "moved"


def appends(mount, other, stop, *names):
    """Renames a directory in a circle until the file `stop` exists, while the other mount creates files in it."""
    os.mkdir(f"{mount}/{names[0]}")
    directory = os.open(f"{other}/{names[0]}", os.O_RDONLY)
    log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, dir_fd=directory)
    written, failures = [], []

    def append():
        try:
            while not os.path.exists(stop):
                name = f"f{len(written) % 50}"
                os.write(log, b"%d\n" % len(written))
                os.close(os.open(name, os.O_WRONLY | os.O_CREAT, dir_fd=directory))
                written.append(name)
        except OSError as error:
            failures.append(error)

    thread = threading.Thread(target=append, daemon=True)
    thread.start()
    renames = 0
    while thread.is_alive():
        os.rename(f"{mount}/{names[renames % len(names)]}", f"{mount}/{names[(renames + 1) % len(names)]}")
        renames += 1
        write(f"{stop}.new", str(renames))
        os.rename(f"{stop}.new", f"{stop}.renames")
    assert not failures, failures
    name = names[renames % len(names)]
    assert [each for each in names if os.path.exists(f"{other}/{each}")] == [name]
    assert read(f"{mount}/{name}/log").split() == [str(number) for number in range(len(written))]
    assert set(os.listdir(f"{mount}/{name}")) == {"log", *written}


{"survives": survives, "replaces": replaces, "appends": appends}[sys.argv[1]](*sys.argv[2:])
